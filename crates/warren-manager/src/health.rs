//! Whether a manager can do its work, for `/readyz` and `warren status`.

use warren_raft::{Leadership, Raft};

/// The health of a manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    /// Whether this manager is the leader and its loops are running.
    pub leading: bool,
    /// Human-readable problems that keep the manager from working. Empty if there are none.
    pub problems: Vec<String>,
    /// Why the manager accepts no changes now, if its disk is too full. It does everything else.
    pub full: Option<String>,
}

impl Health {
    /// Whether the manager has no problems.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.problems.is_empty() && self.full.is_none()
    }

    /// Checks this manager. `leading` says whether its loops run, and `wedged` names the loop that
    /// has failed.
    pub(crate) fn check(raft: &Raft, leading: bool, wedged: Option<&'static str>) -> Self {
        let status = raft.status();
        let mut problems: Vec<String> = status.fault.into_iter().collect();
        match status.leadership {
            Leadership::None => {
                problems.push("no leader is known: an election is in progress".to_owned())
            }
            Leadership::Leader { .. } if !leading => {
                problems.push("this manager is still taking over as the leader".to_owned());
            }
            Leadership::Leader { .. } | Leadership::Follower { .. } => {}
        }
        if let Some(wedged) = wedged {
            problems.push(format!("the {wedged} loop failed and is being restarted"));
        }
        Self { leading, problems, full: status.full }
    }
}
