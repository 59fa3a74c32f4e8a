//! Each requirement has a tag, and each tag is on something that can prove it. Also checks that the
//! generated pages are current.

use std::collections::{BTreeMap, BTreeSet};

use warren_test::reference::requirements::Needs;
use warren_test::{reference, tree};

use super::refuse;

#[test]
fn every_tag_names_a_requirement() {
    let listed = reference::requirements::listed().expect("the list of requirements");
    let needs: BTreeMap<&str, &Needs> =
        listed.iter().map(|requirement| (requirement.id.as_str(), &requirement.needs)).collect();
    assert_eq!(
        needs.len(),
        listed.len(),
        "docs/reference/requirements-ids.txt names a requirement twice"
    );
    let mut offences = Vec::new();
    for proof in reference::requirements::proofs() {
        let place = format!("{}:{}: {}", proof.path, proof.line, proof.id);
        match needs.get(proof.id.as_str()) {
            None => {
                offences.push(format!("{place} is not in docs/reference/requirements-ids.txt"));
            }
            Some(_) if !proof.proves => {
                offences.push(format!("{place} is tagged outside tests, scenarios and documents"));
            }
            Some(_) if proof.name.is_empty() => {
                offences.push(format!("{place} belongs to no test and no heading"));
            }
            Some(needs) if proof.is_document() && **needs != Needs::Document => {
                offences.push(format!("{place} asks for more than a document"));
            }
            Some(_) => {}
        }
    }
    refuse(
        "a requirement tag proves nothing",
        "put it above the test that shows the behaviour; only what is marked [document] in \
         docs/reference/requirements-ids.txt can be proved below a heading",
        &offences,
    );
}

#[test]
fn every_requirement_has_a_tag() {
    let proofs = reference::requirements::proofs();
    let tagged: BTreeSet<&str> = proofs.iter().map(|proof| proof.id.as_str()).collect();
    let listed = reference::requirements::listed().expect("the list of requirements");

    let offences: Vec<String> = listed
        .iter()
        .filter(|requirement| !tagged.contains(requirement.id.as_str()))
        .map(|requirement| format!("{} {}", requirement.id, requirement.text))
        .collect();
    refuse(
        "nothing shows that a requirement is met",
        "tag its test. If Warren differs on purpose, tag the test of what it does instead",
        &offences,
    );
}

// req: B49
#[test]
fn pages_generated_from_libraries_are_current() {
    refuse_stale(reference::pages().expect("the pages can be made"));
}

// req: B48
#[test]
fn pages_generated_from_the_binary_are_current() {
    refuse_stale(reference::binary::pages().expect("the binary prints them"));
}

#[track_caller]
fn refuse_stale(pages: Vec<reference::Page>) {
    // As for other golden files. Unlike `make reference`, this needs no build with other features.
    for page in pages.iter().filter(|_| std::env::var_os("UPDATE_EXPECT").is_some()) {
        std::fs::write(tree::root().join(page.path), &page.text).expect(page.path);
    }
    let offences: Vec<String> = pages
        .into_iter()
        .filter(|page| {
            let now = std::fs::read_to_string(tree::root().join(page.path)).unwrap_or_default();
            now != page.text
        })
        .map(|page| page.path.to_owned())
        .collect();
    refuse("a reference page is not current", "run `make reference`", &offences);
}
