//! `warren service update`

use crate::client::{Client, ClientArgs, change, read_spec};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::commands::service::{plan, shared_volumes};
use crate::error::Result;
use crate::flags::ChangeFlags;
use crate::output::{self, Format};
use crate::progress::{self, Goal, WaitArgs};
use crate::rollout::{self, AwaitedRollout, Show};
use crate::task_output;
use clap::Args;
use std::time::Instant;
use warren_core::spec::profile;
use warren_wire::v1::{self, DeploymentStrategy, RolloutOutcome};

/// Update a service and wait until the rollout is finished
///
/// Settings that you leave out stay as they are. Repeatable flags (--env, --port, --publish,
/// --mount, --label, --constraint, --hook) add a value, or replace the one with the same name or
/// number.
///
/// Flags that weaken a safety check (--analysis, --monitor, --min-ready, --failure-action,
/// --max-failure-ratio) only apply to the rollout that this command starts. To keep one, set it in
/// an update that starts no rollout.
///
/// If the update changes what tasks run, it starts a rollout. The exit code is 0 if the rollout
/// completed, 6 if it was rolled back, 7 if it was superseded or cancelled, and 1 if it failed. It
/// is 4 after --wait-timeout or Ctrl-C: the rollout then continues, and `warren rollout watch`
/// shows it. If you repeat an update that is in progress, the command follows the same rollout.
///
/// Once the new version has all traffic, Warren monitors it before accepting it (--monitor). If you
/// do not want to wait for that, press Ctrl-C or use --detach.
///
/// If a manager fails, the command fails over to another one. If none responds for 30 seconds, the
/// exit code is 5.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service update web --image web:v2",
    "warren service update web --env LOG=debug --memory 512Mi",
    "warren service update web --image web:v2 --strategy canary --canary-steps 10,50,100"
))]
pub struct Update {
    /// Name or ID of the service
    name: String,
    /// Don't ask any questions; a hazard that --accept doesn't name is then an error
    #[arg(long, short)]
    yes: bool,
    /// Print what would change, and change nothing. The exit code is 8 if there are changes
    ///
    /// No node looks the image up, so --image always counts as a change: its tag may have moved.
    #[arg(long)]
    dry_run: bool,
    /// Output format of the dry run
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT", requires = "dry_run")]
    output: Format,
    #[command(flatten)]
    change: ChangeFlags,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Update {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let service = client.service(&self.name).await?.service.unwrap_or_default();
        let name = service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();

        let (mut message, note) = self.change.request(&service)?;
        message.accept.extend(self.accept.names());
        if self.dry_run {
            if let Some(note) = note {
                output::say(note);
            }
            return Box::pin(plan::preview(&client, &service, message, self.output)).await;
        }

        let call = async |message| Ok(client.services().update_service(change(message)?).await?);
        let response = self.accept.with_yes(self.yes).send(&mut message, call).await?.into_inner();

        if !response.changed {
            output::say(format_args!("{name}: no changes"));
        }
        let mut lines = notes(&name, &response);
        lines.extend(note);
        lines.extend(shared_volumes::warning(Some(&service), response.service.as_ref()));
        for line in lines {
            output::say(line);
        }

        AcceptedUpdate { name: &name, response }.wait(&client, &self.wait).await
    }
}

/// Notes about an update that the cluster has accepted: whether there will be downtime, what blocks
/// the rollout, and with `--verbose`, what would cause a rollback.
pub fn notes(name: &str, response: &v1::UpdateServiceResponse) -> Vec<String> {
    let Some(plan) = &response.plan else { return Vec::new() };
    if !plan.warning.is_empty() {
        return vec![format!("warning: {}", plan.warning)];
    }
    if !plan.changes || response.service.as_ref().is_some_and(progress::is_job) {
        return Vec::new();
    }

    let mut lines = Vec::new();
    if plan.strategy() == DeploymentStrategy::Recreate && plan.from_version != 0 {
        lines.push(format!(
            "warning: {name} will be down until new tasks are ready: recreate stops all old tasks first"
        ));
    }
    if output::is_verbose() && !plan.triggers.is_empty() {
        lines.push(format!("{name}: rolls back if {}", plan.triggers.join("; or ")));
    }

    let spec = response.service.as_ref().and_then(|service| read_spec(service.spec.clone()).ok());
    if let Some(mut settings) = spec.map(|spec| spec.update) {
        let usual_checks = settings.profile.map(profile).unwrap_or_default().safety();
        let weakening_flags = settings.restore_weakened(usual_checks);
        if !weakening_flags.is_empty() {
            lines.push(format!(
                "{name}: note: its settings weaken every rollout: {}",
                weakening_flags.join(", ")
            ));
        }
    }

    lines.extend(plan.notes.iter().map(|note| format!("{name}: note: {note}")));
    lines
}

/// An update that the cluster has accepted, and that the command can wait for.
pub struct AcceptedUpdate<'a> {
    /// The name of the service.
    pub name: &'a str,
    /// The cluster's response.
    pub response: v1::UpdateServiceResponse,
}

impl AcceptedUpdate<'_> {
    /// Follows the rollout that carries out the update, even if an earlier command started it. If
    /// there is none, waits for the tasks. In the end, warns about published ports that are not
    /// open.
    ///
    /// # Errors
    /// The service does not have the requested version in the end, its tasks fail, or waiting ended
    /// first.
    pub async fn wait(self, client: &Client, wait: &WaitArgs) -> Result {
        let name = self.name;
        if !self.response.changed && wait.detach {
            return Ok(());
        }

        let started_at = Instant::now();
        let result = Box::pin(self.await_outcome(client, wait)).await;
        if !wait.detach && result.is_ok() {
            task_output::warn_of_kills(client, name, started_at).await;
        }
        result
    }

    async fn await_outcome(self, client: &Client, wait: &WaitArgs) -> Result {
        let Self { name, response } = self;
        let wait = &wait.awaiting_certificates();
        if is_already_stable(&response) {
            if !wait.detach {
                progress::check_working(client, name, wait).await?;
            }
            output::say(format_args!("{name}: v{} stays the stable version", response.version));
            return Ok(());
        }
        if response.rollout_id.is_empty() {
            let goal = Goal::of(&response.service.unwrap_or_default());
            return progress::wait(client, name, goal, wait).await;
        }

        let awaited =
            AwaitedRollout { id: response.rollout_id, version: response.version, step: None };
        if response.queued {
            output::say(format_args!(
                "{name}: the update is queued as {} until the current rollout ends; see `warren rollout status {name}`",
                awaited.id
            ));
        }
        rollout::follow(client, name, &awaited, Show::Stderr, wait).await?;

        // Also wait for a one-off service's tasks to succeed, because its rollout ends once they've
        // started.
        if let Some(service) = response.service
            && progress::is_one_off(&service)
            && !wait.detach
        {
            progress::wait(client, name, Goal::of(&service), wait).await?;
        }
        Ok(())
    }
}

/// Whether the service already was as requested, and its last rollout only keeps tasks without
/// traffic for a while.
fn is_already_stable(response: &v1::UpdateServiceResponse) -> bool {
    let rollout = response.service.as_ref().and_then(|service| service.rollout.as_ref());
    !response.changed
        && rollout.is_some_and(|rollout| rollout.expected_outcome() != RolloutOutcome::Unspecified)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_notes_cover_freezes_and_recreate_downtime() {
        let plan = v1::PlanUpdateResponse {
            changes: true,
            strategy: DeploymentStrategy::Recreate.into(),
            from_version: 1,
            triggers: vec!["a new task fails".into(), "there is no progress for 10m".into()],
            notes: vec!["rollouts are frozen".into()],
            ..Default::default()
        };
        let notes = |plan| {
            let response = v1::UpdateServiceResponse { plan: Some(plan), ..Default::default() };
            notes("web", &response)
        };
        let lines = notes(plan.clone());
        assert!(lines[0].starts_with("warning: web will be down"), "{lines:?}");
        assert_eq!(lines[1], "web: note: rollouts are frozen");
        let rolling =
            v1::PlanUpdateResponse { strategy: DeploymentStrategy::Rolling.into(), ..plan.clone() };
        assert_eq!(notes(rolling).len(), 1);
        let same = v1::PlanUpdateResponse { changes: false, ..plan };
        assert!(notes(same).is_empty());
    }

    #[test]
    fn a_repeated_update_follows_its_rollout_only_until_the_outcome_is_certain() {
        let response = |changed, expected: RolloutOutcome| {
            let rollout = v1::Rollout { expected_outcome: expected.into(), ..Default::default() };
            let service = v1::Service { rollout: Some(rollout), ..Default::default() };
            v1::UpdateServiceResponse { service: Some(service), changed, ..Default::default() }
        };
        assert!(is_already_stable(&response(false, RolloutOutcome::RolledBack)));
        assert!(
            !is_already_stable(&response(false, RolloutOutcome::Unspecified)),
            "it is in progress"
        );
        assert!(
            !is_already_stable(&response(true, RolloutOutcome::Completed)),
            "this update started another"
        );
        assert!(!is_already_stable(&v1::UpdateServiceResponse::default()));
    }
}
