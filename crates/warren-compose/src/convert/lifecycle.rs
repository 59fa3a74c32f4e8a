//! Converts how a service is scaled, restarted and updated.

use super::reader::ServiceReader;
use warren_core::spec::{
    Mode, NetworkMode, Order, Quantity, RETRIES_MAX, Ratio, RestartCondition, ServiceSpec,
    UpdateSettings, profile,
};

const START_FIRST: &str =
    "if two copies may run at once, add `deploy: {update_config: {order: start-first}}`";
const ONE_WRITER: &str = "only one task may write to its volume";
const SHARE_VOLUMES: &str = "if two may, add `x-warren: {update: {share_volumes: true}}`";

impl ServiceReader<'_, '_> {
    pub(super) fn mode(&self, replicas: Option<u32>) -> Mode {
        let mode = self.node.str_at("deploy.mode").unwrap_or_default();
        let has_schedule = self.node.find("x-warren.schedule").is_some();

        if mode == "global" {
            Mode::Global
        } else if mode.ends_with("-job") || has_schedule || self.is_awaited() {
            Mode::Job
        } else {
            Mode::Replicated { replicas: replicas.unwrap_or(1) }
        }
    }

    pub(super) fn set_restart_policy(&mut self, spec: &mut ServiceSpec) {
        let policy = &mut spec.restart;
        let swarm_key = "deploy.restart_policy.condition";
        let key = if self.node.find(swarm_key).is_some() { swarm_key } else { "restart" };
        let at = self.node.find(key).unwrap_or(self.node);

        let text = self.node.str_at(key).unwrap_or_default();
        // As in `on-failure:3`.
        let (condition, attempts_text) = text.split_once(':').unwrap_or((text, ""));
        policy.condition = match condition {
            "always" | "unless-stopped" | "any" => RestartCondition::Any,
            "no" | "none" | "never" | "false" => RestartCondition::Never,
            "on-failure" | "" => RestartCondition::OnFailure,
            _ => return self.invalid(at, key, "write no, always, on-failure or unless-stopped"),
        };

        let attempts =
            attempts_text.parse().ok().or_else(|| self.count("deploy.restart_policy.max_attempts"));
        if spec.mode == Mode::Job {
            if !condition.is_empty() && policy.condition != RestartCondition::Never {
                spec.job.retries = Some(self.job_retries(attempts));
            }
        } else if let Some(attempts) = attempts {
            policy.attempts = attempts;
            self.note(
                self.node,
                "",
                "never gives up: after its restart attempts, a new task replaces it",
            );
        }

        // In Swarm, zero stands for the default.
        let nonzero_duration = |key| self.duration(key).filter(|span| !span.is_zero());
        if let Some(delay) = nonzero_duration("deploy.restart_policy.delay") {
            policy.delay = delay;
            policy.delay_max = policy.delay_max.max(delay);
        }
        if let Some(window) = nonzero_duration("deploy.restart_policy.window") {
            policy.window = window;
        }
    }

    /// Without a number, or with 0, Docker tries for ever. A release has to end.
    fn job_retries(&mut self, attempts: Option<u32>) -> u32 {
        if let Some(attempts @ 1..=RETRIES_MAX) = attempts {
            return attempts;
        }
        self.note(self.node, "", format!("is a job, so it's retried at most {RETRIES_MAX} times"));
        RETRIES_MAX
    }

    pub(super) fn update_settings(&mut self) -> UpdateSettings {
        // A profile only changes the defaults, so it comes first.
        let mut update = match self.value("x-warren.update.profile") {
            Some(name) => UpdateSettings { profile: Some(name), ..profile(name) },
            None => UpdateSettings::default(),
        };

        if let Some(parallelism) = self.count("deploy.update_config.parallelism") {
            update.parallelism = parallelism;
        }
        if let Some(delay) = self.duration("deploy.update_config.delay") {
            update.delay = delay;
        }
        if let Some(monitor) =
            self.duration("deploy.update_config.monitor").filter(|span| !span.is_zero())
        {
            update.monitor = Some(monitor);
        }
        if let Some(action) = self.value("deploy.update_config.failure_action") {
            update.failure_action = action;
        }
        if let Some(Ratio(percent)) = self.value("deploy.update_config.max_failure_ratio") {
            update.max_failure_percent = percent;
        }
        update
    }

    /// Compose never runs two copies of a container, so a service only gets a seamless update where
    /// that is safe.
    pub(super) fn set_update_order(&mut self, spec: &mut ServiceSpec) {
        if spec.mode == Mode::Job {
            return;
        }

        let order = self
            .value("x-warren.update.order")
            .or_else(|| self.value("deploy.update_config.order"));
        let shares_volumes = self.value("x-warren.update.share_volumes") == Some(true);
        match order {
            Some(Order::StartFirst) => {
                if has_exclusive_volume(spec) && !shares_volumes {
                    let why = format!(
                        "stops first in spite of `order: start-first`, because {ONE_WRITER}: {SHARE_VOLUMES}"
                    );
                    self.note(self.node, "", why);
                }
                return;
            }
            Some(Order::StopFirst) => {}
            None => {
                let Some(why) = self.reason_to_stop_first(spec, shares_volumes) else { return };
                self.note(
                    self.node,
                    "",
                    format!("stops before its replacement starts, because {why}"),
                );
            }
        }

        spec.update.order = Order::StopFirst;
        spec.update.max_surge = Quantity::Count(0);
        spec.update.max_unavailable = Quantity::Count(1);
    }

    fn reason_to_stop_first(&self, spec: &ServiceSpec, shares_volumes: bool) -> Option<String> {
        if has_exclusive_volume(spec) && !shares_volumes {
            return Some(ONE_WRITER.to_owned());
        }
        if spec.template.container.network_mode == Some(NetworkMode::Host) {
            return Some("only one task can have its ports in the node's network".to_owned());
        }
        if self.network_owner().is_some() || self.is_network_owner() {
            return Some("it shares its ports with another service".to_owned());
        }
        if spec.template.writes_data() && !shares_volumes {
            return Some(format!("it writes to a mount: {START_FIRST}"));
        }

        let has_ports = self.node.get("ports").is_some() || self.node.get("expose").is_some();
        let is_called = has_ports || self.has_routes() || self.dependents().next().is_some();
        (!is_called).then(|| format!("nothing calls it, so it may be a scheduler: {START_FIRST}"))
    }
}

fn has_exclusive_volume(spec: &ServiceSpec) -> bool {
    spec.template.exclusive_volume(spec.mode.replicas().unwrap_or(1)).is_some()
}
