//! Checks whether a service supports a rollout strategy.

use crate::command::Rejection;
use crate::spec::{Mode, Order, Quantity, ServiceSpec, Strategy};

impl ServiceSpec {
    /// Checks whether the service supports its strategy at all.
    ///
    /// # Errors
    /// Why it does not, and what to do.
    pub(crate) fn check_strategy(&self) -> Result<(), Rejection> {
        let strategy = self.update.strategy;
        let port = self.template.ports.iter().find_map(|port| port.host);
        let name = &self.name;

        match (strategy, self.mode, port) {
            (Strategy::Canary | Strategy::BlueGreen, Mode::Global, _) => {
                Err(Rejection::Unfit(format!(
                    "strategy: service {name} is global, with one task on every node, so two versions cannot run side \
                     by side: use --strategy rolling"
                )))
            }
            (Strategy::Canary | Strategy::BlueGreen, Mode::Replicated { .. }, Some(port)) => {
                Err(Rejection::Unfit(format!(
                    "strategy: {strategy} runs two versions side by side, and only one task on a node can have host port \
                     {port}: use --strategy rolling --max-unavailable 1, or remove the host port"
                )))
            }
            (Strategy::Canary | Strategy::BlueGreen, Mode::Job, _) => {
                Err(Rejection::Unfit(format!(
                    "strategy: {name} is a job, so it has no traffic to split: leave the strategy out"
                )))
            }
            (Strategy::Rolling | Strategy::Recreate, _, _) | (_, Mode::Replicated { .. }, None) => {
                Ok(())
            }
        }
    }

    /// Checks whether the strategy can replace the tasks. A first deployment replaces none.
    ///
    /// # Errors
    /// Why it cannot, and what to do.
    pub(crate) fn check_replacing(&self) -> Result<(), Rejection> {
        self.check_strategy()?;
        let port = self.template.ports.iter().find_map(|port| port.host);
        match port {
            Some(port)
                if self.update.strategy == Strategy::Rolling && self.is_blocked_by_port() =>
            {
                Err(Rejection::Unfit(format!(
                    "max_unavailable: only one task on a node can have host port {port}, so an old task must stop before \
                     its successor starts: allow this with --max-unavailable 1"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn is_blocked_by_port(&self) -> bool {
        let update = &self.update;
        let allows_no_downtime =
            matches!(update.max_unavailable, Quantity::Count(0) | Quantity::Percent(0));
        update.order == Order::StartFirst && allows_no_downtime
    }
}
