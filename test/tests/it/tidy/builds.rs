//! Builds stay short: no code is compiled twice, and the tour of the README needs no second build.

use warren_test::tree;

use super::refuse;

fn read(path: &str) -> String {
    std::fs::read_to_string(tree::root().join(path)).expect(path)
}

/// The text between two headings.
fn section<'a>(text: &'a str, heading: &str, next: &str) -> &'a str {
    let (_, rest) = text.split_once(heading).expect(heading);
    rest.split(next).next().unwrap_or_default()
}

#[test]
fn users_do_not_wait_for_optimisation_at_link_time() {
    let manifest = read("Cargo.toml");
    let release = section(&manifest, "\n[profile.release]\n", "\n[");
    assert!(release.contains("lto = \"off\"\n"), "`make dist` is for that: {release}");
}

/// What users build. Everything else is built with all packages: with another selection, libraries would get other
/// features, and cargo would compile half of them again.
const PRODUCTS: [&str; 2] = ["warren", "web-app"];

#[test]
fn no_build_compiles_libraries_again() {
    let mut offences = Vec::new();
    for path in ["Makefile", "test/run"] {
        let text = read(path);
        let builds = text.lines().enumerate().filter(|(_, line)| line.contains("CARGO"));
        for (index, line) in builds {
            let named = line.split("--package ").skip(1);
            let mut packages = named.filter_map(|rest| rest.split(' ').next());
            if packages.any(|package| !PRODUCTS.contains(&package)) {
                offences.push(format!("{path}:{}: {}", index + 1, line.trim()));
            }
        }
    }
    refuse("a build compiles libraries again", "use `programs` or `both` of test/run", &offences);
}

#[test]
fn the_tour_needs_no_build_but_that_of_the_demo() {
    let readme = read("README.md");
    let tour = section(&readme, "\n## Try it\n", "\n## ");
    let made: Vec<&str> = tour.lines().filter(|line| line.starts_with("$ make ")).collect();
    assert_eq!(made, ["$ make demo", "$ make example"]);
    let example = read("test/apps/web/Cargo.toml");
    let libraries = section(&example, "\n[dependencies]\n", "\n[");
    assert_eq!(libraries, "nix.workspace = true\n", "the example has to build in seconds");
}
