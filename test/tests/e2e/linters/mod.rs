//! Linters for what isn't Rust: dependencies, workflows, shell scripts, Python and links.
//! `test/helpers/setup` installs them.

mod schema;

use std::fs::File;
use std::io::ErrorKind;
use std::process::{Command, Output};

use nix::sched::{CloneFlags, setns};
use warren_test::{skip, tree};

const DENY_CONFIG: &str = "--config=.config/deny.toml";
const RUFF_CONFIG: &str = "--config=.config/ruff.toml";

/// Runs a linter in the root of the repository, or skips the test if it isn't installed.
fn run(test: &str, linter: &str, arguments: &[&str]) -> Option<Output> {
    // The advisory database is online, and test/helpers/with-docker isn't. This only moves the
    // test's own thread.
    if let Some(network) = std::env::var_os("WARREN_OUTER_NETWORK") {
        let network = File::open(network).expect("with-docker is still running");
        setns(network, CloneFlags::CLONE_NEWNET).expect("with-docker runs as root");
    }

    match Command::new(linter).args(arguments).current_dir(tree::root()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            skip(test, &format!("`{linter}` is not installed"));
            None
        }
        output => Some(output.expect(linter)),
    }
}

#[track_caller]
fn passes(test: &str, linter: &str, arguments: &[&str]) {
    let Some(Output { status, stdout, stderr }) = run(test, linter, arguments) else { return };
    assert!(status.success(), "{}", String::from_utf8_lossy(&[stdout, stderr].concat()));
}

#[test]
fn dependencies_follow_the_license_and_ban_lists() {
    let test = concat!(module_path!(), "::dependencies_follow_the_license_and_ban_lists");
    passes(test, "cargo-deny", &["--locked", "check", DENY_CONFIG, "licenses", "bans", "sources"]);
}

#[test]
fn dependencies_have_no_advisories() {
    let test = concat!(module_path!(), "::dependencies_have_no_advisories");
    let Some(fetched) = run(test, "cargo-deny", &["fetch", DENY_CONFIG, "db"]) else { return };
    if !fetched.status.success() {
        let error = String::from_utf8_lossy(&fetched.stderr);
        assert!(error.contains("failed to fetch advisory database"), "{error}");
        return skip(test, "the advisory database is unreachable");
    }
    passes(test, "cargo-deny", &["--locked", "check", DENY_CONFIG, "advisories"]);
}

#[test]
fn workflow_passes_actionlint() {
    let test = concat!(module_path!(), "::workflow_passes_actionlint");
    let files = tree::files();
    let paths = files.iter().map(|file| file.path.as_str());
    let is_workflow =
        |path: &&str| path.starts_with(".github/workflows/") || path.contains("/github-");
    let workflows: Vec<_> = paths.filter(is_workflow).collect();
    passes(test, "actionlint", &workflows);
}

#[test]
fn documentation_has_no_broken_links() {
    let test = concat!(module_path!(), "::documentation_has_no_broken_links");
    let directory = tempfile::tempdir().unwrap();
    let site = directory.path().to_str().unwrap();
    let Some(built) = run(test, "mdbook", &["build", "docs", "--dest-dir", site]) else { return };
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let options = ["--offline", "--include-fragments", "--no-progress", "--exclude-path=404.html"];
    passes(test, "lychee", &[&options[..], &[site, "*.md", "test/README.md"]].concat());
}

#[test]
fn scripts_pass_shellcheck() {
    let files = tree::files();
    let is_script = |file: &&tree::File| {
        ["#!/bin/sh\n", "#!/usr/bin/env bash\n"].iter().any(|line| file.text.starts_with(line))
    };
    let mut arguments = vec!["--severity=warning"];
    arguments.extend(files.iter().filter(is_script).map(|file| file.path.as_str()));
    passes(concat!(module_path!(), "::scripts_pass_shellcheck"), "shellcheck", &arguments);
}

#[test]
fn python_passes_ruff() {
    let files = tree::files();
    let is_python = |file: &&tree::File| {
        let first_line = file.text.lines().next().unwrap_or_default();
        file.path.ends_with(".py") || first_line.starts_with("#!") && first_line.contains("python")
    };
    let paths: Vec<&str> = files.iter().filter(is_python).map(|file| file.path.as_str()).collect();

    let test = concat!(module_path!(), "::python_passes_ruff");
    for command in [["check", "--quiet"], ["format", "--diff"]] {
        passes(test, "ruff", &[&command[..], &[RUFF_CONFIG, "--no-cache"], &paths].concat());
    }
}

// req: C30, C34, D33, D34, E30
#[test]
fn alerts_fire_when_they_should_and_only_then() {
    let test = concat!(module_path!(), "::alerts_fire_when_they_should_and_only_then");
    passes(test, "promtool", &["check", "rules", "docs/guides/alerts.yaml"]);
    passes(test, "promtool", &["test", "rules", "test/data/alerts.yaml"]);
}
