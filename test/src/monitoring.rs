//! The Grafana dashboards and the alerts that Warren ships, and their PromQL queries.

use serde_json::Value;

use crate::tree;

const DIR: &str = "docs/dashboards/";
const ALERTS: &str = "docs/guides/alerts.yaml";
/// Grafana's query variables, each with a test value.
const VARIABLES: [(&str, &str); 3] =
    [("$service", ".*"), ("$__rate_interval", "1m"), ("$__range", "1h")];

/// The dashboards, with their paths.
///
/// # Panics
/// One of them isn't JSON.
pub fn dashboards() -> Vec<(String, Value)> {
    let files = tree::files().into_iter().filter(|file| file.path.starts_with(DIR));
    files.map(|file| (file.path, serde_json::from_str(&file.text).expect("it is JSON"))).collect()
}

/// The items of the array at `key`. Empty if there is none.
pub fn list<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

/// The string at `key`. Empty if there is none.
pub fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn filled(query: &str) -> String {
    VARIABLES.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value))
}

/// The queries of all panels, each with the name of its panel.
pub fn panel_queries() -> Vec<(String, String)> {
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

/// The name and the expression of each alert.
///
/// # Panics
/// The file of alerts is missing, or isn't YAML.
pub fn alert_expressions() -> Vec<(String, String)> {
    let yaml = std::fs::read_to_string(tree::root().join(ALERTS)).expect(ALERTS);
    let file: Value = serde_saphyr::from_str(&yaml).expect("the alerts are YAML");

    let rules = list(&file, "groups").flat_map(|group| list(group, "rules"));
    rules.map(|rule| (text(rule, "alert").to_owned(), text(rule, "expr").to_owned())).collect()
}
