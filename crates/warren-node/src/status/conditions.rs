//! This node's problems. Each background task reports its own.

use std::collections::BTreeSet;
use tokio::sync::watch;
use warren_core::node_problem::NodeProblem;

/// Non-fatal problems with the node's network, published ports, disk or pending role change.
pub(crate) type Problems = BTreeSet<NodeProblem>;

/// Replaces the problems that a task `reported` earlier with those it has now `found`, in the
/// shared set `all`. Returns the new ones as sentences, for the log.
pub(crate) fn report(
    all: &watch::Sender<Problems>,
    reported: &mut Problems,
    found: Problems,
) -> Vec<String> {
    let news = found.difference(reported).map(ToString::to_string).collect();
    all.send_if_modified(|all| {
        let others = all.difference(reported);
        let next = others.chain(&found).cloned().collect();
        std::mem::replace(all, next) != *all
    });
    *reported = found;
    news
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::node_problem::NodeProblemKind;

    #[test]
    fn each_task_only_replaces_its_own_problems() {
        let of = |problems: &[&str]| -> Problems {
            problems
                .iter()
                .map(|problem| NodeProblem::new(NodeProblemKind::Other, *problem))
                .collect()
        };
        let (sender, mut all) = watch::channel(Problems::new());
        let (mut disk, mut network) = (Problems::new(), Problems::new());
        assert_eq!(report(&sender, &mut disk, of(&["no room"])), ["no room"]);
        assert_eq!(report(&sender, &mut network, of(&["no link"])), ["no link"]);
        assert_eq!(*all.borrow_and_update(), of(&["no link", "no room"]));
        assert_eq!(report(&sender, &mut disk, of(&["no room"])), [""; 0]);
        assert!(!all.has_changed().unwrap(), "nothing is new");
        report(&sender, &mut disk, of(&[]));
        assert_eq!(*all.borrow(), of(&["no link"]));
    }
}
