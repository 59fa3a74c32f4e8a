//! `test/helpers/shard` tells flaky tests from broken ones. It reads nextest's output, so this runs
//! the real nextest on a tiny crate.

use std::fs;
use std::process::Command;

use warren_test::tree;

const MANIFEST: &str = "[package]\nname = 'sample'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n";
/// Tests that fail the first `FAILURES` times that they run, each in its own way.
const TESTS: &str = r#"
fn should_fail(name: &str) -> bool {
    let runs = std::fs::read_to_string(name).unwrap_or_default() + ".";
    std::fs::write(name, &runs).unwrap();
    runs.len() <= std::env::var("FAILURES").unwrap().parse().unwrap()
}
#[test] fn panics() { assert!(!should_fail("panics"), "the reason"); }
#[test] fn aborts() { if should_fail("aborts") { std::process::abort() } }
"#;

struct Outcome {
    has_passed: bool,
    output: String,
    recorded_commit: Option<String>,
}

fn run_shard(failures: u32) -> anyhow::Result<Outcome> {
    let directory = tempfile::tempdir()?;
    let root = directory.path();
    let record = root.join("target/test-results/default.passed");
    fs::write(root.join("Cargo.toml"), MANIFEST)?;
    fs::write(root.join("lib.rs"), TESTS)?;
    fs::create_dir_all(root.join("target/test-results"))?;
    fs::write(&record, "an earlier commit")?;

    let output = Command::new(tree::root().join("test/helpers/shard"))
        .args(["default", "c0ffee", "--no-fail-fast"])
        .current_dir(root)
        .env("FAILURES", failures.to_string())
        .env("CARGO_TARGET_DIR", root.join("target"))
        .env_remove("ALLOW_SKIPS")
        .output()?;

    Ok(Outcome {
        has_passed: output.status.success(),
        output: String::from_utf8([output.stdout, output.stderr].concat())?,
        recorded_commit: fs::read_to_string(record).ok(),
    })
}

#[test]
fn passing_shard_records_its_commit() {
    let Outcome { has_passed, output, recorded_commit } = run_shard(0).unwrap();
    assert!(has_passed && !output.contains("FLAKY"), "{output}");
    assert_eq!(recorded_commit.as_deref(), Some("c0ffee\n"));
}

#[test]
fn one_failure_is_reported_as_flaky_with_its_output() {
    let Outcome { has_passed, output, recorded_commit } = run_shard(1).unwrap();
    assert!(has_passed && recorded_commit.is_some(), "{output}");
    for expected in ["FLAKY: sample panics", "FLAKY: sample aborts", "the reason"] {
        assert!(output.contains(expected), "no {expected:?} in {output}");
    }
}

#[test]
fn second_failure_fails_the_shard_and_withdraws_an_earlier_pass() {
    let Outcome { has_passed, output, recorded_commit } = run_shard(2).unwrap();
    assert!(!has_passed && output.contains("sample panics failed twice"), "{output}");
    assert_eq!(recorded_commit, None);
}
