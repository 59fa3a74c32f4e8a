//! Rules about the tree itself, each a small file with one test and a message that says how to fix
//! what it found.
//!
//! They work on plain text; a rule that needs a parser should be a lint. `docs/STYLE.md` gives the
//! reasons, and this directory only enforces them.

mod alerts;
mod crates;
mod dashboards;
mod dense;
mod guides;
mod imports;
mod layers;
mod layout;
mod logs;
mod matches;
mod messages;
mod metrics;
mod mutants;
mod paths;
mod release;
mod report;
mod requirements;
mod shard;
mod spawns;
mod stored;
mod unfinished;

/// Reports all violations at once, with the fix, because fixing them one run at a time is tedious.
#[track_caller]
fn refuse(rule: &str, fix: &str, offences: &[String]) {
    assert!(offences.is_empty(), "{rule}\n  fix: {fix}\n  at:\n    {}\n", offences.join("\n    "));
}
