//! `test/helpers/report` fails a run that hides a problem behind a retry or a skip.

use std::process::Command;

use warren_test::tree;

const PASSED: &str = "        PASS [   7.250s] (  1/2) warren-test::e2e quick\n\
                      \x20       PASS [ 101.002s] (  2/2) warren-test::e2e slow\n\
                      Summary [ 101.002s] 2 tests run: 2 passed\n";

/// Whether the run passes, and the report.
fn report(log: &str, skips: &str) -> (bool, String) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let files = [("log", log), ("skips", skips)].map(|(name, text)| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect(name);
        path
    });
    let mut script = Command::new(tree::root().join("test/helpers/report"));
    let output =
        script.args(files).env_remove("ALLOW_SKIPS").output().expect("test/helpers/report runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn slowest_tests_come_first() {
    let expected =
        "\n== slowest tests\n  101s  warren-test::e2e slow\n    7s  warren-test::e2e quick\n";
    let (passes, text) = report(PASSED, "");
    assert!(passes && text.starts_with(expected), "{text}");
}

#[test]
fn retry_fails_the_run() {
    let log = format!("{PASSED}  TRY 2 PASS [   1.000s] (  3/3) warren-test::e2e unlucky\n");
    assert!(!report(&log, "").0);
}

#[test]
fn only_listed_skips_pass() {
    let test = "skipped e2e::linters::workflow_passes_actionlint";
    assert!(report(PASSED, &format!("{test}: `actionlint` is not installed\n")).0);
    assert!(!report(PASSED, &format!("{test}: for another reason\n")).0);
    assert!(!report(PASSED, "skipped e2e::other: `actionlint` is not installed\n").0);
}

#[test]
fn incomplete_run_fails() {
    assert!(!report(&PASSED.replace("2 tests run", "2/3 tests run"), "").0);
}
