//! Each metric is declared with `warren_core::metrics!`, appears in the reference, and is named for
//! its type.

use std::collections::BTreeSet;

use warren_core::metrics::MetricDescriptor;
use warren_test::{reference, tree};

use super::refuse;

const KINDS: [&str; 3] = ["counter", "gauge", "histogram"];

fn listed() -> impl Iterator<Item = &'static MetricDescriptor> {
    reference::metrics::LISTS.iter().flat_map(|(_, metrics)| *metrics)
}

#[test]
fn every_metric_is_in_the_reference() {
    let mut offences = Vec::new();
    for file in tree::rust_files().iter().filter(|file| !file.path.starts_with("test/")) {
        for (index, line) in tree::code_only(&file.text).lines().enumerate() {
            let declared = line.trim().split_once(' ').filter(|(kind, _)| KINDS.contains(kind));
            let name = declared.and_then(|(_, rest)| rest.strip_suffix(");")?.split('(').next());
            if let Some(name) = name.filter(|name| listed().all(|metric| metric.name != *name)) {
                offences.push(file.at(index, &format!("{name} is in no list")));
            }
            let records = KINDS.iter().any(|kind| line.contains(&format!("{kind}!(")));
            if records && !line.contains("describe_") {
                offences.push(file.at(index, "uses a metric without a declaration"));
            }
        }
    }
    refuse(
        "a metric is not in the reference",
        "declare it with warren_core::metrics!, and add the ALL of a new module to \
         test/src/reference/metrics.rs and crates/warren-node/src/status/metrics.rs",
        &offences,
    );
}

#[test]
fn metric_names_are_unique() {
    let mut names = BTreeSet::new();
    let again = listed().filter(|metric| !names.insert(metric.name));
    let offences: Vec<String> = again.map(|metric| metric.name.to_owned()).collect();
    refuse("two metrics have the same name", "rename one: some tools refuse the page", &offences);
}

/// A counter whose name is fixed by existing dashboards and alerts.
const NAMED_BY_OTHERS: &str = "warren_canary_analysis_failed";

#[test]
fn metric_names_match_their_type() {
    let offences: Vec<String> = listed()
        .filter(|metric| {
            let is_total = metric.name.ends_with("_total") || metric.name == NAMED_BY_OTHERS;
            !metric.name.starts_with("warren_")
                || is_total != (metric.kind == "counter")
                || !metric.help.ends_with('.')
        })
        .map(|metric| format!("{}, a {}: {}", metric.name, metric.kind, metric.help))
        .collect();
    refuse(
        "a metric does not read as the others",
        "it begins with warren_, ends with _total if and only if it is a counter, and its help is a sentence",
        &offences,
    );
}
