//! The shipped alerts query metrics that exist, fire when they should, and link to a runbook.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use warren_test::{monitoring, reference, tree};

use super::refuse;

const ALERTS: &str = "docs/guides/alerts.yaml";
/// The `promtool` test cases for when each alert does and doesn't fire.
const TRIALS: &str = "test/data/alerts.yaml";
const GUIDE: &str = "docs/guides/observability.md";
const RUNBOOKS: &str = "docs/guides/operational-runbooks.md";
/// Metrics that the rules expect from the services themselves. The example service exports them.
const OF_SERVICES: [(&str, &str); 2] =
    [("http_requests_total", "counter"), ("request_duration_seconds", "histogram")];
const EXAMPLE: &str = "test/data/apps/web/src/metrics.rs";
/// PromQL keywords that contain an underscore.
const PROMQL: [&str; 2] = ["histogram_quantile", "group_left"];
/// The severity levels.
const SEVS: [&str; 4] = ["sev1", "sev2", "sev3", "sev4"];

#[derive(Deserialize)]
struct File {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    #[serde(rename = "name")]
    _name: String,
    interval: String,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    alert: String,
    expr: String,
    #[serde(default, rename = "for")]
    _for: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Trials {
    tests: Vec<Trial>,
}

/// An alert under test. `promtool` reads the other fields.
#[derive(Deserialize)]
struct Trial {
    name: String,
    #[serde(rename = "promql_expr_test")]
    fires: Vec<Fires>,
    #[serde(rename = "alert_rule_test")]
    silent: Vec<Silent>,
}

#[derive(Deserialize)]
struct Fires {
    exp_samples: Vec<Expected>,
}

#[derive(Deserialize)]
struct Expected {
    labels: String,
}

#[derive(Deserialize)]
struct Silent {
    alertname: String,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(tree::root().join(path)).expect(path)
}

fn groups() -> Vec<Group> {
    serde_saphyr::from_str::<File>(&read(ALERTS)).expect("the alerts are YAML").groups
}

/// Every possible series name. A histogram has three.
pub(super) fn series() -> BTreeSet<String> {
    let ours = reference::metrics::LISTS.iter().flat_map(|(_, list)| *list);
    let all = ours.map(|metric| (metric.name, metric.kind)).chain(OF_SERVICES);
    let mut names = BTreeSet::new();
    for (name, kind) in all {
        match kind {
            "histogram" => {
                names.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
            }
            _ => {
                names.insert(name.to_owned());
            }
        }
    }
    names
}

/// The names of series in an expression: words with an underscore that are neither labels nor
/// functions.
pub(super) fn asked(expr: &str) -> Vec<&str> {
    let unquoted = expr.split('"').step_by(2);
    let words = unquoted.flat_map(|part| part.split(|c: char| c != '_' && !c.is_alphanumeric()));
    words.filter(|word| word.contains('_') && !PROMQL.contains(word)).collect()
}

// req: C30 A33 A34 A36 A37 D33 D34 E30
#[test]
fn alerts_query_existing_metrics() {
    let series = series();
    let mut offences = Vec::new();
    for rule in groups().iter().flat_map(|group| &group.rules) {
        let asked = asked(&rule.expr);
        if asked.is_empty() {
            offences.push(format!("{} asks for nothing", rule.alert));
        }
        for name in asked.into_iter().filter(|name| !series.contains(*name)) {
            offences.push(format!("{} asks for {name}", rule.alert));
        }
    }
    for (name, _) in OF_SERVICES {
        if !read(EXAMPLE).contains(&format!("# TYPE {name} ")) {
            offences.push(format!("{EXAMPLE} does not tell {name}"));
        }
    }
    refuse("an alert would never fire", "ask for a name of docs/reference/metrics.md", &offences);
}

// req: E32 D34
#[test]
fn alerts_have_a_severity_and_say_where_to_look() {
    let guide = read(GUIDE);
    let mut offences = Vec::new();
    for group in groups() {
        assert_eq!(group.interval, "30s");
        for rule in group.rules {
            let sev = rule.labels.get("sev").map(String::as_str).unwrap_or_default();
            let row = guide.lines().find(|line| line.starts_with(&format!("| {sev} |")));
            if !SEVS.contains(&sev) || !rule.labels.contains_key("severity") {
                offences.push(format!("{} has no severity", rule.alert));
            } else if !row.is_some_and(|row| row.contains(&format!("`{}`", rule.alert))) {
                offences.push(format!("{} is not in the row {sev} of {GUIDE}", rule.alert));
            }
            let wanted = format!("operational-runbooks.md#{}", rule.alert.to_lowercase());
            if rule.annotations.get("runbook") != Some(&wanted) {
                offences.push(format!("{} does not lead to {wanted}", rule.alert));
            }
        }
    }
    refuse("an alert leaves people alone", "give it a sev and a runbook", &offences);
}

/// Describes the names that are in only one of two sets.
fn unpaired(some: &BTreeSet<String>, others: &BTreeSet<String>, lacks: &str) -> Vec<String> {
    some.difference(others).map(|name| format!("{name} {lacks}")).collect()
}

// req: B51, C34
#[test]
fn each_alert_has_a_runbook_and_a_test() {
    let alerts: BTreeSet<String> =
        monitoring::alert_expressions().into_iter().map(|(alert, _)| alert).collect();
    let runbooks = read(RUNBOOKS);
    let runbooks = runbooks.lines().filter_map(|line| line.strip_prefix("### "));
    let runbooks: BTreeSet<String> = runbooks.map(str::to_owned).collect();
    let trials = serde_saphyr::from_str::<Trials>(&read(TRIALS)).expect("the trials are YAML");
    let has_both = |trial: &&Trial| {
        let label = format!("alertname=\"{}\"", trial.name);
        let mut fires = trial.fires.iter().flat_map(|fires| &fires.exp_samples);
        let mut silent = trial.silent.iter().map(|silent| &silent.alertname);
        fires.any(|expected| expected.labels.contains(&label)) && silent.any(|of| *of == trial.name)
    };
    let trials = trials.tests.iter().filter(has_both).map(|trial| trial.name.clone());
    let trials: BTreeSet<String> = trials.collect();
    let offences = [
        unpaired(&alerts, &runbooks, &format!("has no section in {RUNBOOKS}")),
        unpaired(&runbooks, &alerts, &format!("has a section in {RUNBOOKS}, but is no alert")),
        unpaired(&alerts, &trials, &format!("does not both fire and stay silent in {TRIALS}")),
        unpaired(&trials, &alerts, &format!("is on trial in {TRIALS}, but is no alert")),
    ];
    refuse("an alert lacks something", "write it, or delete the alert", &offences.concat());
}

#[test]
fn names_are_found_in_expressions() {
    let expr = "sum by (le) (rate(a_total{why=\"x_y\"}[5m])) > histogram_quantile(1, b_bucket)";
    assert_eq!(asked(expr), ["a_total", "b_bucket"]);
}
