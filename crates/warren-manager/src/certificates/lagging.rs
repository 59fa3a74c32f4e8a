//! Tracks entry points that aren't serving the latest certificates yet. They normally catch up
//! within milliseconds.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long the leader waits for an entry point before treating it as hung, so that it can't hold
/// up the cluster's certificates.
pub(super) const LAG_TIMEOUT: Duration = Duration::from_secs(30);

/// The lagging entry points, and when each started to lag.
#[derive(Default)]
pub(super) struct Lagging(BTreeMap<String, Instant>);

impl Lagging {
    /// Notes which entry points lag behind now.
    pub(super) fn update(&mut self, behind: Vec<String>, now: Instant) {
        self.0.retain(|node, _| behind.contains(node));
        for node in behind {
            self.0.entry(node).or_insert(now);
        }
    }

    /// Whether all entry points serve the newest certificates, except those that hang.
    pub(super) fn is_served(&self, now: Instant) -> bool {
        self.0.values().all(|since| now.duration_since(*since) >= LAG_TIMEOUT)
    }

    /// What is wrong with the entry points that hang. `None` if there are none.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let hanging = self.0.iter().filter(|(_, since)| now.duration_since(**since) >= LAG_TIMEOUT);
        let nodes: Vec<&str> = hanging.map(|(node, _)| node.as_str()).collect();
        (!nodes.is_empty()).then(|| {
            let nodes = nodes.join(", ");
            format!(
                "these nodes do not accept new certificates, so their clients get an old one or none: {nodes}. Read \
                 their logs, and restart Warren there"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_entry_point_is_reported_and_blocks_nothing() {
        let behind = |nodes: &[&str]| -> Vec<String> {
            nodes.iter().map(|node| (*node).to_owned()).collect()
        };
        let (mut lagging, begun) = (Lagging::default(), Instant::now());
        assert!(lagging.is_served(begun));
        lagging.update(behind(&["m1", "m3"]), begun);
        assert!(!lagging.is_served(begun) && lagging.problem(begun).is_none());
        // One has caught up, and later lags behind again.
        lagging.update(behind(&["m3"]), begun + LAG_TIMEOUT / 3);
        lagging.update(behind(&["m1", "m3"]), begun + LAG_TIMEOUT / 2);
        assert!(!lagging.is_served(begun + LAG_TIMEOUT), "m1 has time left");
        let problem = lagging.problem(begun + LAG_TIMEOUT).unwrap();
        assert!(problem.contains("none: m3. Read"), "{problem}");
        lagging.update(behind(&["m3"]), begun + LAG_TIMEOUT);
        assert!(lagging.is_served(begun + LAG_TIMEOUT));
    }
}
