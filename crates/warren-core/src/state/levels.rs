//! Raises the cluster's feature level.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::feature_level::{self, FeatureLevel};
use crate::objects::event::EventKind;
use crate::objects::node::{Node, Role};
use std::sync::Arc;

impl State {
    /// The feature level that all nodes support, if it's above the cluster's. With `force`, only
    /// managers count: they apply the log, so nothing can override them.
    #[must_use]
    pub fn level_to_raise_to(&self, force: bool) -> Option<FeatureLevel> {
        let nodes = self.nodes().filter(|node| !force || node.role == Role::Manager);
        feature_level::next(self.cluster()?.level, nodes.map(|node| node.facts.level))
    }

    /// The nodes, up or down, that keep the cluster from rising to the newest level that any node
    /// supports.
    pub fn nodes_holding_level_back(&self) -> impl Iterator<Item = &Arc<Node>> {
        let newest = self.nodes().map(|node| node.facts.level).max();
        let is_pending = newest > self.cluster().map(|cluster| cluster.level);
        self.nodes().filter(move |node| is_pending && Some(node.facts.level) < newest)
    }

    pub(super) fn raise_level(
        &mut self,
        now: Now,
        to: FeatureLevel,
        force: bool,
    ) -> Result<Applied, Rejection> {
        let stale = || Rejection::Stale(format!("the feature level can't rise to {to}"));
        if self.level_to_raise_to(force) != Some(to) {
            return Err(stale());
        }

        let cluster = self.stored.cluster.as_mut().ok_or_else(stale)?;
        Arc::make_mut(cluster).level = to;
        self.record(now, EventKind::LevelRaised { to });
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::objects::node::NodeFacts;
    use crate::objects::service::Actor;
    use crate::state::tests::{Feed, facts};
    use std::collections::BTreeMap;

    const OLD: FeatureLevel = FeatureLevel::OURS;
    const NEW: FeatureLevel = FeatureLevel(OLD.0 + 1);

    /// Starts a node with a release of this level. Names that begin with `m` are managers.
    fn start(feed: &mut Feed, name: &str, level: FeatureLevel) -> Result<Applied, Rejection> {
        let role = if name.starts_with('m') { Role::Manager } else { Role::Worker };
        let (key, facts) = (name.to_owned(), Box::new(NodeFacts { level, ..facts(name) }));
        feed.apply(Command::RegisterNode {
            key,
            role,
            facts,
            subnet: None,
            labels: BTreeMap::new(),
        })
    }

    fn cluster() -> Feed {
        let mut feed = Feed::cluster();
        for name in ["m1", "m2", "w1"] {
            start(&mut feed, name, OLD).unwrap();
        }
        feed
    }

    fn raise(feed: &mut Feed, forced_by: Option<&str>) -> Result<Applied, Rejection> {
        feed.apply(Command::RaiseLevel { to: NEW, forced_by: forced_by.map(Actor::named) })
    }

    fn holding_back(feed: &Feed) -> Vec<&str> {
        feed.state.nodes_holding_level_back().map(|node| node.key.as_str()).collect()
    }

    #[test]
    fn level_waits_for_the_last_worker() {
        let mut feed = cluster();
        assert!(holding_back(&feed).is_empty());
        start(&mut feed, "m1", NEW).unwrap();
        assert_eq!(holding_back(&feed), ["m2", "w1"]);
        start(&mut feed, "m2", NEW).unwrap();
        assert_eq!(holding_back(&feed), ["w1"]);
        raise(&mut feed, None).unwrap_err();
        start(&mut feed, "w1", OLD).expect("an old worker can still reconnect");

        start(&mut feed, "w1", NEW).unwrap();
        raise(&mut feed, None).unwrap();
        assert_eq!(feed.state.cluster().unwrap().level, NEW);
        raise(&mut feed, None).unwrap_err();
        start(&mut feed, "m2", OLD).expect_err("it's too late to downgrade");
    }

    #[test]
    fn forcing_overrides_workers_but_not_managers() {
        let mut feed = cluster();
        start(&mut feed, "m1", NEW).unwrap();
        raise(&mut feed, Some("ann")).unwrap_err();
        start(&mut feed, "m2", NEW).unwrap();
        raise(&mut feed, Some("ann")).unwrap();
        assert!(holding_back(&feed).is_empty());
        let audited = feed.state.audit().entries().next_back().unwrap();
        assert_eq!((&*audited.by.name, &*audited.action), ("ann", "cluster raise-level"));

        let refused = start(&mut feed, "w1", OLD).unwrap_err().to_string();
        let why = format!("this node supports feature level {OLD}, but the cluster requires {NEW}");
        assert!(refused.starts_with(&why), "{refused}");
    }
}
