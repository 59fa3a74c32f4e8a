//! The Grafana dashboards query metrics that exist, and their panels are well formed. `traffic/dashboards.rs` runs
//! their queries against a real Prometheus.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_test::tree;

use super::{alerts, refuse};

const DIR: &str = "docs/dashboards/";
/// The columns of a dashboard.
const COLUMNS: u64 = 24;
/// Grafana's query variables, each with a test value.
const VARIABLES: [(&str, &str); 3] =
    [("$service", ".*"), ("$__rate_interval", "1m"), ("$__range", "1h")];

/// The dashboards, with their paths.
fn dashboards() -> Vec<(String, Value)> {
    let files = tree::files().into_iter().filter(|file| file.path.starts_with(DIR));
    files.map(|file| (file.path, serde_json::from_str(&file.text).expect("it is JSON"))).collect()
}

fn list<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn filled(query: &str) -> String {
    VARIABLES.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value))
}

/// The queries of all panels, each with the name of its panel.
pub(crate) fn queries() -> Vec<(String, String)> {
    let mut queries = Vec::new();
    for (path, dashboard) in dashboards() {
        for panel in list(&dashboard, "panels") {
            for target in list(panel, "targets") {
                let query = filled(text(target, "expr"));
                queries.push((format!("{path}: {}", text(panel, "title")), query));
            }
        }
    }
    queries
}

// req: A29, D32
#[test]
fn dashboards_query_existing_metrics() {
    let (series, queries) = (alerts::series(), queries());
    assert!(queries.len() > 20, "the dashboards have lost their queries");
    let mut offences = Vec::new();
    for (panel, query) in queries {
        let asked = alerts::asked(&query);
        if asked.is_empty() || query.contains('$') {
            offences.push(format!("{panel} asks for {query}"));
        }
        let unknown = asked.into_iter().filter(|name| !series.contains(*name));
        offences.extend(unknown.map(|name| format!("{panel} asks for {name}")));
    }
    refuse("a panel would be empty", "ask for a name of docs/reference/metrics.md", &offences);
}

#[test]
fn panels_do_not_overlap_and_have_descriptions() {
    let mut offences = Vec::new();
    for (path, dashboard) in dashboards() {
        let (mut ids, mut taken) = (BTreeSet::new(), BTreeSet::new());
        for panel in list(&dashboard, "panels") {
            let name = format!("{path}: {}", text(panel, "title"));
            if !ids.insert(panel["id"].as_u64()) {
                offences.push(format!("{name} has the ID of another panel"));
            }
            if text(panel, "type") != "row" && text(panel, "description").is_empty() {
                offences.push(format!("{name} has no description"));
            }
            let [x, y, w, h] =
                ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().unwrap_or_default());
            let mut places = (y..y + h).flat_map(|row| (x..x + w).map(move |column| (row, column)));
            if w * h == 0 || x + w > COLUMNS || !places.all(|place| taken.insert(place)) {
                offences.push(format!("{name} lies over another panel or the edge"));
            }
        }
    }
    refuse("a dashboard is out of order", "arrange it in Grafana, and export it again", &offences);
}
