//! Holds back a task until its node's DNS server and firewall know which networks it's in.

use crate::published::Acked;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use warren_core::assignment::Assignment;
use warren_core::converge::{Failure, FailureKind};
use warren_core::spec::ExtraHost;
use warren_core::traffic::TrafficView;

/// How long to wait before the task's status says why. A new leader may hold back views for almost
/// as long.
const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub(crate) struct ScopeGate {
    pub(crate) traffic: watch::Receiver<Arc<TrafficView>>,
    /// Absent without a data plane, in which case nothing enforces networks.
    pub(crate) acked: Option<watch::Receiver<Acked>>,
}

impl ScopeGate {
    /// Waits until the task may start, and returns the entries for its `/etc/hosts`: applications
    /// bind to their own names, and health checks call them. A run, on the other hand, calls the
    /// service.
    pub(crate) async fn pass(&self, task: &Assignment) -> Result<Vec<ExtraHost>, Failure> {
        if !task.is_scoped || task.template.container.network_mode.is_some() {
            return Ok(Vec::new());
        }

        let Self { mut traffic, acked } = self.clone();
        let scope_in = |view: &TrafficView| {
            let scope = view.services.get(&task.name)?.scope.clone();
            scope.filter(|scope| scope.addresses.contains(&task.address))
        };
        // Wait for a view whose scope includes the task, and then for this node to enforce that
        // view. If nothing acknowledges views, or a channel closes, fail as after a timeout.
        let enforced = async {
            let view = Arc::clone(&*traffic.wait_for(|view| scope_in(view).is_some()).await.ok()?);
            let mut acks = acked?;
            acks.wait_for(|acked| acked.isolates && acked.epoch >= view.epoch).await.ok()?;
            scope_in(&view)
        };
        let Ok(Some(scope)) = timeout(TIMEOUT, enforced).await else {
            let message = "this node doesn't enforce the service's networks yet. That needs Docker, nftables and \
                           br_netfilter: see `warren node inspect`";
            return Err(Failure { kind: FailureKind::Transient, message: message.to_owned() });
        };

        if task.run.is_some() {
            return Ok(Vec::new());
        }
        let aliases = scope.network.aliases.iter();
        Ok(aliases.filter_map(|alias| format!("{alias}:{}", task.address).parse().ok()).collect())
    }
}
