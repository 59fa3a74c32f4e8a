//! The Grafana dashboards query metrics that exist, and their panels are well formed.
//! `traffic/dashboards.rs` runs their queries against a real Prometheus.

use std::collections::BTreeSet;

use warren_test::monitoring::{dashboards, list, panel_queries, text};

use super::{alerts, refuse};

/// The columns of a dashboard.
const COLUMNS: u64 = 24;

// req: A29, D32
#[test]
fn dashboards_query_existing_metrics() {
    let (series, queries) = (alerts::series(), panel_queries());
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
