//! Shows which test or document proves each requirement.
//!
//! A test, a scenario or a section of a document proves a requirement with a tag. The tag is the word `req`, a colon
//! and one or more ids, in a comment above the test, at the top of the scenario or below the heading.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};

use super::Page;
use crate::tree::{self, File};

/// A requirement from the documents that Warren was written from.
pub struct Requirement {
    /// The id: a letter for the document, and a number.
    pub id: String,
    /// A short title.
    pub title: String,
    /// What proves it.
    pub needs: Needs,
}

/// What proves a requirement.
#[derive(PartialEq, Eq, Debug)]
pub enum Needs {
    /// A test that shows the behaviour.
    Test,
    /// A document, or a test of it.
    Document,
    /// Nothing can prove it yet, because Warren lacks this. Tags cover only part of it.
    Missing(String),
}

/// A tag in the source tree.
pub struct Proof {
    /// The id in the tag. It may not exist.
    pub id: String,
    /// The file with the tag.
    pub path: String,
    /// The line number of the tag, starting at 1.
    pub line: usize,
    /// The name of the test, or the heading.
    pub name: String,
    /// Whether the tag is in a test, a scenario or a document. Other tags prove nothing.
    pub proves: bool,
}

impl Proof {
    /// Whether the tag is in a document.
    #[must_use]
    pub fn is_document(&self) -> bool {
        self.path.ends_with(".md")
    }
}

const IDS: &str = "docs/reference/requirements-ids.txt";
const PAGE: &str = "docs/reference/requirements.md";
const TAG: &str = "req:";

/// Reads the committed list of requirements, in order.
///
/// # Errors
/// The list is missing, or a line is not an id with a title, with a known mark between them or without one.
pub fn listed() -> anyhow::Result<Vec<Requirement>> {
    let text = std::fs::read_to_string(tree::root().join(IDS)).context(IDS)?;
    let mut listed: Vec<Requirement> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match requirement(line) {
            Some(requirement) => listed.push(requirement),
            None => bail!("{IDS}: `{line}` is not an id, a mark and a title"),
        }
    }
    Ok(listed)
}

/// Parses a line of the list: `A1 title`, `A22 [document] title` or `A5 [open: what is missing] title`.
fn requirement(line: &str) -> Option<Requirement> {
    let (id, rest) = line.split_once(' ').filter(|(id, _)| is_id(id))?;
    let (needs, title) = match rest.strip_prefix('[') {
        None => (Needs::Test, rest),
        Some(marked) => match marked.split_once("] ")? {
            ("document", title) => (Needs::Document, title),
            (mark, title) => (Needs::Missing(mark.strip_prefix("open: ")?.to_owned()), title),
        },
    };
    Some(Requirement { id: id.to_owned(), title: title.to_owned(), needs })
}

/// All tags of the source tree, sorted by path and line.
pub fn proofs() -> Vec<Proof> {
    tree::files().iter().filter(|file| may_carry_tags(file)).flat_map(proofs_in).collect()
}

/// The generated page with the table.
///
/// # Errors
/// The same as for [`listed`].
pub fn page() -> anyhow::Result<Page> {
    let listed = listed()?;
    let mut by_id: BTreeMap<String, Vec<Proof>> = BTreeMap::new();
    for proof in proofs() {
        by_id.entry(proof.id.clone()).or_default().push(proof);
    }
    let is_open = |demand: &&Requirement| matches!(demand.needs, Needs::Missing(_));
    let open = listed.iter().filter(is_open).count();
    let mut text = format!(
        "# Requirements\n\nWritten by `make fix` from `requirements-ids.txt` and the tags in tests and documents; \
         do not edit.\n\n{} of {} requirements have a proof. An open one says what is missing.\n\n\
         | id | requirement | proved by |\n|---|---|---|\n",
        listed.len() - open,
        listed.len()
    );
    for demand in &listed {
        let proofs = by_id.get(&demand.id).into_iter().flatten();
        let links = proofs.map(link).collect::<Vec<_>>().join("<br>");
        let cell = match &demand.needs {
            Needs::Missing(what) if links.is_empty() => format!("open: {what}"),
            Needs::Missing(what) => format!("open: {what}. A part is proved by<br>{links}"),
            Needs::Test | Needs::Document => links,
        };
        text.push_str(&format!("| {} | {} | {cell} |\n", demand.id, demand.title));
    }
    Ok(Page { path: PAGE, text })
}

fn link(proof: &Proof) -> String {
    format!("[{}](../../{}) {}", proof.path, proof.path, proof.name)
}

fn is_id(word: &str) -> bool {
    let digits = word.strip_prefix(['A', 'B', 'C', 'D', 'E']).unwrap_or_default();
    (1..=2).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether tags in this file can prove something. The files with the rules about tags contain only examples.
fn may_carry_tags(file: &File) -> bool {
    file.path != IDS
        && file.path != PAGE
        && file.path != "docs/STYLE.md"
        && file.path != "test/src/reference/requirements.rs"
}

fn proofs_in(file: &File) -> Vec<Proof> {
    let lines: Vec<&str> = file.text.lines().collect();
    let mut proofs = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        for id in tagged(line) {
            proofs.push(Proof {
                id: id.to_owned(),
                path: file.path.clone(),
                line: index + 1,
                name: name_at(file, &lines, index),
                proves: file.path.ends_with(".md")
                    || is_scenario(&file.path)
                    || file.is_test()
                    || index > file.lines_before_tests()
                    || lines[index..].iter().take(4).any(|line| line.trim() == "#[test]"),
            });
        }
    }
    proofs
}

fn is_scenario(path: &str) -> bool {
    path.contains("scenarios/") && path.ends_with(".txt")
}

/// The ids after the tag in a line. Empty if the word is a field or a path in code.
fn tagged(line: &str) -> Vec<&str> {
    let Some((before, after)) = line.split_once(TAG) else { return vec![] };
    if before.ends_with(|c: char| c.is_alphanumeric() || c == '_') {
        return vec![];
    }
    after.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|word| is_id(word)).collect()
}

/// The function below a tag in code. In a scenario, its first line. In a document, the heading above the tag.
fn name_at(file: &File, lines: &[&str], index: usize) -> String {
    if file.path.ends_with(".rs") {
        let head = lines[index..].iter().find_map(|line| line.split_once("fn "));
        return head
            .and_then(|(_, rest)| rest.split(['(', '<']).next())
            .map_or_else(String::new, |name| format!("`{name}`"));
    }
    let lines = if is_scenario(&file.path) { &lines[..1] } else { &lines[..=index] };
    let heading = lines.iter().rev().find(|line| line.starts_with('#'));
    heading.map_or_else(String::new, |line| line.trim_start_matches('#').trim().to_owned())
}

#[test]
fn only_ids_after_the_tag_count() {
    assert_eq!(tagged("// req: B15, B16 and E1"), ["B15", "B16"]);
    assert_eq!(tagged("<!-- req: A4 -->"), ["A4"]);
    assert!(tagged("    req: Request<Body>,").is_empty());
    assert!(tagged("freq: B15").is_empty());
    assert!(tagged("req: F1 B2").is_empty());
}

#[test]
fn a_mark_says_what_a_requirement_needs() {
    let needs = |line| requirement(line).map(|requirement| (requirement.title, requirement.needs));
    let title = || "costs".to_owned();
    assert_eq!(needs("A2 costs"), Some((title(), Needs::Test)));
    assert_eq!(needs("A2 [document] costs"), Some((title(), Needs::Document)));
    let missing = Needs::Missing("a proxy".to_owned());
    assert_eq!(needs("A2 [open: a proxy] costs"), Some((title(), missing)));
    for wrong in ["A2", "F2 costs", "A2 [open] costs", "A2 [documents] costs"] {
        assert_eq!(needs(wrong), None, "{wrong}");
    }
}
