//! Golden tests of the scenarios in `test/data/scenarios`, which contain the last reviewed output.
//! `UPDATE_EXPECT=1 cargo test -p warren-sim --test sim scenarios` regenerates them; review the
//! diff before you keep it.

use std::path::{Path, PathBuf};
use warren_sim::play;

fn scenarios() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../test/data/scenarios");
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|end| end == "txt")).collect();
    paths.sort();
    paths
}

// req: B31
#[test]
fn scenarios_match_their_golden_output() {
    let paths = scenarios();
    assert!(paths.len() >= 40, "{} scenarios", paths.len());
    for path in paths {
        let text = std::fs::read_to_string(&path).unwrap();
        let played = play(&text);
        assert!(!played.contains("BROKEN:"), "{}: {played}", path.display());
        expect_test::expect_file![path].assert_eq(&played);
    }
}

// Regression test: `blue.NAME` resolved to nothing for a second while the old tasks were being
// stopped.
#[test]
fn the_name_of_the_old_revision_is_never_without_an_answer() {
    let text = play(
        "> cluster 3\n> create web --replicas 3 --image web:1 --strategy blue-green --monitor 5s --standby 5s\n\
         > wait web completed\n> update web --image web:2\n> wait web finalizing\n> advance 2s\n\
         > dns 20 blue.web\n> advance 500ms\n> dns 20 blue.web\n> wait web completed\n> dns 20 blue.web\n",
    );
    assert!(!text.contains("no answer"), "{text}");
    assert!(text.contains("v2 20"), "{text}");
}
