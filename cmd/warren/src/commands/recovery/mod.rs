//! Brings back lost volumes, and the apps that need them. `node replace`, `node add --restore` and
//! `volume restore --all` share these steps. Each looks at the cluster afresh, so an interrupted
//! command can be repeated.

mod preview;
mod silence;

pub(super) use silence::{Silence, give_up};

use crate::client::{Client, change, failover_request};
use crate::commands::accept::AcceptArgs;
use crate::commands::volume::{await_success, summary, warn};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::progress::{self, Goal, WaitArgs};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use warren_wire::convert::hazard::hazard_names;
use warren_wire::status::Code;
use warren_wire::v1;

/// How long an app's tasks may crash after a recovery. Many do until their database is back.
const CRASH_TOLERANCE: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// What would be restored.
pub(super) struct Recovery<'c> {
    client: &'c Client,
    plan: v1::FindLostVolumesResponse,
    /// The hostname or ID of the node that the user has chosen, or empty.
    to: String,
}

/// What a recovery has achieved.
#[derive(Default, Serialize)]
pub(super) struct Outcome {
    pub(super) restores: Vec<v1::Transfer>,
    /// Why each app doesn't work, or each volume outside an app isn't back.
    pub(super) failures: BTreeMap<String, String>,
    /// Whether some data or app hasn't got a node, so that the command has to be repeated.
    #[serde(skip)]
    pub(super) is_incomplete: bool,
    /// The hazards for which restores were refused.
    #[serde(skip)]
    hazards: Vec<v1::Hazard>,
    /// The apps that have got data or a node.
    #[serde(skip)]
    apps: BTreeSet<String>,
}

/// Which apps have to work for a recovery to succeed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Checked {
    /// Those that it has changed.
    Changed,
    /// All, which may have had tasks on the lost node.
    All,
    /// All, and all of them are starting anew.
    AllStarting,
}

impl<'c> Recovery<'c> {
    /// Waits until it's clear what is lost, and plans to restore that.
    pub(super) async fn plan(
        client: &'c Client,
        request: v1::FindLostVolumesRequest,
        silence: Silence,
    ) -> Result<Self> {
        silence::await_restores(client).await?;
        let plan = silence::find_lost(client, &request, silence).await?;
        Ok(Self { client, plan, to: request.to_node_id })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.plan.groups.is_empty() && self.plan.tied_apps.is_empty()
    }

    /// A node with lost volumes that isn't up, and so may have newer data.
    pub(super) fn unreachable_node(&self) -> Option<&str> {
        let down = self.plan.groups.iter().find(|group| !group.node_up).map(|group| &group.node);
        down.or_else(|| self.plan.tied_apps.values().next()).map(String::as_str)
    }

    /// Says what each app will get.
    ///
    /// # Errors
    /// Some data couldn't be restored as things are, although it has a copy.
    pub(super) fn present(&self) -> Result {
        output::say(preview::describe(&self.plan).trim_end());

        let blocked = self.plan.groups.iter().filter(|group| !group.obstacle.is_empty());
        let reasons: Vec<_> =
            blocked.map(|group| format!("{}: {}", preview::title(group), group.obstacle)).collect();
        if reasons.is_empty() {
            return Ok(());
        }
        Err(Error::new(
            Exit::Failed,
            format!("the data can't be restored:\n  {}", reasons.join("\n  ")),
        )
        .hint("no data was changed. Fix that or choose another node, and run this command again"))
    }

    /// Restores as much as it can.
    ///
    /// # Errors
    /// The user has stopped watching.
    pub(super) async fn carry_out(&self, accept: &AcceptArgs) -> Result<Outcome> {
        let mut outcome = Outcome::default();
        for group in &self.plan.groups {
            match self.restore_group(group, accept, &mut outcome).await {
                Ok(()) => {}
                Err(error) if error.exit == Exit::Unfinished as u8 => return Err(error),
                Err(error) => outcome.record_unrestored(preview::title(group), error),
            }
        }

        for app in self.plan.tied_apps.keys() {
            if !outcome.failures.contains_key(app)
                && let Err(error) = self.move_app(app).await
            {
                outcome.record_unrestored(app.clone(), error);
            }
            outcome.apps.insert(app.clone());
        }
        Ok(outcome)
    }

    async fn restore_group(
        &self,
        group: &v1::LostVolumes,
        accept: &AcceptArgs,
        outcome: &mut Outcome,
    ) -> Result {
        // A restore reads from one place: the bucket, or a node.
        let mut by_source: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
        for copy in group.volumes.iter().filter_map(|volume| volume.copy.as_ref()) {
            by_source
                .entry(&copy.node_id)
                .or_default()
                .insert(copy.volume.clone(), copy.id.clone());
        }

        for copy_ids in by_source.into_values() {
            let mut message = v1::RestoreVolumeRequest {
                copy_ids,
                new_name: String::new(),
                node_id: group.to_node_id.clone(),
                accept_loss: true,
                accept: accept.names(),
            };
            let call =
                async |message| Ok(self.client.volumes().restore_volume(change(message)?).await?);
            let started = accept.send(&mut message, call).await?.into_inner().transfer;

            let restore = await_success(self.client, &started.unwrap_or_default()).await?;
            output::say(summary(&restore));
            warn(&restore);
            outcome.restores.push(restore);
        }
        outcome.apps.insert(group.app.clone());

        if let Some(why) = preview::lack_of_copies(group) {
            outcome.is_incomplete = true;
            outcome.failures.insert(preview::title(group), why);
            return Ok(());
        }
        for volume in group.volumes.iter().filter(|volume| volume.copy.is_none()) {
            self.forget(&volume.name).await?;
        }
        Ok(())
    }

    /// A task that has just got its other volumes back holds this one until it finds it missing.
    async fn forget(&self, name: &str) -> Result {
        let deadline = Instant::now() + CRASH_TOLERANCE;
        loop {
            let message = v1::ForgetVolumeRequest { name: name.to_owned() };
            match self.client.volumes().forget_volume(change(message)?).await {
                Ok(_) => return Ok(()),
                Err(status)
                    if status.code() == Code::FailedPrecondition && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(status) => return Err(status.into()),
            }
        }
    }

    /// Gives an app a new node, unless restoring its data has done that.
    async fn move_app(&self, app: &str) -> Result {
        if crate::release::get(self.client, app).await?.node != self.plan.tied_apps[app] {
            return Ok(());
        }

        let mut node_id = self.to.clone();
        if node_id.is_empty() {
            let listed = self
                .client
                .nodes()
                .list_all_nodes(failover_request(v1::ListNodesRequest::default()))
                .await?;
            let open = listed.into_inner().nodes.into_iter().filter(|node| {
                node.status() == v1::NodeStatus::Up
                    && node.availability() == v1::NodeAvailability::Active
            });
            node_id = open.min_by_key(|node| node.tasks).unwrap_or_default().id;
        }

        self.client
            .apps()
            .move_app(change(v1::MoveAppRequest { app: app.to_owned(), node_id })?)
            .await?;
        Ok(())
    }
}

impl Outcome {
    /// Waits until the apps work, and records those that don't.
    ///
    /// # Errors
    /// No manager is reachable.
    pub(super) async fn check_apps(&mut self, client: &Client, checked: Checked) -> Result {
        let listed =
            client.apps().list_all_apps(failover_request(v1::ListAppsRequest::default())).await?;
        let mut loose: BTreeSet<_> =
            self.restores.iter().flat_map(|restore| restore.services.clone()).collect();

        for app in listed.into_inner().apps {
            let is_starting = checked == Checked::AllStarting || self.apps.contains(&app.name);
            loose.retain(|service| !app.services.contains(service));
            if self.failures.contains_key(&app.name)
                || (checked == Checked::Changed && !is_starting)
            {
                continue;
            }

            let starting = if is_starting { &app.services[..] } else { &[] };
            let result = Box::pin(await_app(client, &app.name, starting)).await;
            self.record(app.name, result);
        }

        for service in loose {
            let wait = WaitArgs::default();
            let mut result = Box::pin(await_tasks(client, &service)).await;
            if result.is_ok() {
                result = Box::pin(progress::check_working(client, &service, &wait)).await;
            }
            self.record(service, result);
        }
        Ok(())
    }

    fn record_unrestored(&mut self, name: String, error: Error) {
        self.is_incomplete = true;
        self.hazards.extend(error.hazards);
        self.failures.insert(name, error.message);
    }

    fn record(&mut self, name: String, result: Result) {
        match result {
            Ok(()) => output::say(format_args!("{name} is up")),
            Err(error) => drop(self.failures.insert(name, error.message)),
        }
    }

    /// The result of the command.
    ///
    /// # Errors
    /// Something doesn't work.
    pub(super) fn verdict(&self) -> Result {
        if self.failures.is_empty() {
            return Ok(());
        }

        let lines: Vec<_> =
            self.failures.iter().map(|(name, why)| format!("{name}: {why}")).collect();
        let hint = if !self.hazards.is_empty() {
            format!("to go ahead, repeat the command with --accept {}", hazard_names(&self.hazards))
        } else if self.is_incomplete {
            "once that's fixed, run this command again".to_owned()
        } else {
            "see `warren status`".to_owned()
        };
        Err(Error::new(
            Exit::Failed,
            format!("not everything works again:\n  {}", lines.join("\n  ")),
        )
        .hint(hint))
    }
}

/// One service may need another's data, so no page is judged before the `starting` ones all run.
async fn await_app(client: &Client, app: &str, starting: &[String]) -> Result {
    let deadline = Instant::now() + CRASH_TOLERANCE;
    for service in starting {
        while let Err(error) = Box::pin(await_tasks(client, service)).await {
            if error.exit != Exit::Failed as u8 || Instant::now() > deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    Box::pin(progress::check_app(client, app, &WaitArgs::default())).await
}

async fn await_tasks(client: &Client, name: &str) -> Result {
    let service = client.service(name).await?.service.unwrap_or_default();
    if service.desired > 0 && !progress::is_one_off(&service) {
        progress::reach(client, name, Goal::of(&service), &WaitArgs::default()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_that_is_refused_for_a_hazard_says_how_to_accept_it() {
        let hazard = v1::Hazard {
            kind: "older-image".to_owned(),
            subject: "blog-db".to_owned(),
            ..v1::Hazard::default()
        };
        let mut outcome = Outcome::default();
        outcome.record_unrestored("blog".to_owned(), Error::unaccepted(&[hazard]));

        let error = outcome.verdict().unwrap_err().to_string();
        assert!(error.ends_with("with --accept older-image:blog-db"), "{error}");
    }
}
