//! What the session with the leader hands to the worker.

use crate::Options;
use crate::cache::Membership;
use crate::image_gc::Recent;
use std::sync::Arc;
use std::time::Duration;
use warren_core::assignment::Assignments;
use warren_core::converge::OrphanPolicy;
use warren_core::time::Tick;

/// What this node must run, as far as the session with the leader knows.
#[derive(Clone, Copy)]
pub(crate) struct DesiredState<'a> {
    /// Absent before the first session.
    pub(crate) membership: Option<&'a Membership>,
    pub(crate) assignments: &'a Arc<Assignments>,
    /// Whether containers without an assignment may be removed.
    pub(crate) orphans: OrphanPolicy,
    pub(crate) lease: Duration,
    /// When the latest acknowledged heartbeat was sent.
    pub(crate) last_contact: Tick,
    /// The images of earlier revisions.
    pub(crate) recent: &'a Recent,
    pub(crate) options: &'a Options,
}
