//! Rules about the tree itself, each a small file with one test and a message that says how to fix what it found.
//!
//! They read plain text: no rule here needs a parser, and a rule that would is a lint. `docs/STYLE.md` gives the
//! reasons; this folder only enforces them.

pub(crate) mod alerts;
mod crates;
pub(crate) mod dashboards;
mod imports;
mod layers;
mod layout;
mod linters;
mod logs;
mod matches;
mod messages;
mod metrics;
mod mutants;
mod paths;
mod report;
mod requirements;
mod spawns;
mod unfinished;

/// Fails with every offence at once and the way out, because fixing them one run at a time is tedious.
#[track_caller]
fn refuse(rule: &str, fix: &str, offences: &[String]) {
    assert!(offences.is_empty(), "{rule}\n  fix: {fix}\n  at:\n    {}\n", offences.join("\n    "));
}
