//! Stops Compose's containers and starts the app. The two never run at once, because they share
//! their data.

use super::Adoption;
use super::containers::{Container, docker, list};
use crate::client::{Client, change};
use crate::commands::app::await_deletion;
use crate::commands::confirm;
use crate::commands::volume::{await_success, summary};
use crate::error::{Error, Exit, Result};
use crate::progress::WaitArgs;
use crate::{output, release};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use warren_core::deployment_labels::SERVICE_LABEL;
use warren_core::hazard::HazardKind;
use warren_wire::v1;

/// How long the app's tasks get to stop before the user has to give the project back.
const DELETION_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a container's start is retried. A node closes its published ports shortly after their
/// tasks are gone.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Adoption {
    pub(in crate::commands::deploy) async fn hand_over(
        &self,
        client: &Client,
        request: v1::ReleaseRequest,
        wait: &WaitArgs,
        yes: bool,
        data_dir: &Path,
    ) -> Result {
        let app = request.app.clone();
        let services: Vec<_> = request
            .members
            .iter()
            .filter_map(|member| Some(member.spec.as_ref()?.name.clone()))
            .collect();

        for (volume, mount) in &self.imports {
            output::say(format_args!(
                "The data at {} is copied into {volume} while {app} is down.",
                mount.destination
            ));
        }
        confirm(
            yes,
            &format!("Stop {}, and start {app} with their data?", self.stages.concat().join(", ")),
        )?;

        // The prompt may have been open for long. From here on, an app of this name is ours to
        // delete.
        let lock = File::create(data_dir.join(format!("adopt-{app}.lock")))?;
        lock.try_lock()
            .map_err(|_| Error::new(Exit::Failed, format!("another command is adopting {app}")))?;
        release::plan(client, &request).await?;
        self.check_running(&running_ids(&self.containers)).await?;
        output::say(format_args!("If this command is killed, {}", self.way_back(&app)));

        // While these are registered, the signals don't end the process. So a lost SSH connection
        // changes nothing.
        let _hangup = signal(SignalKind::hangup())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;

        let result = match self.start(client, request).await {
            Err(error) => Err(error),
            Ok(number) => tokio::select! {
                biased;
                _ = interrupt.recv() => Err(Error::new(Exit::Failed, "the adoption was interrupted")),
                _ = terminate.recv() => Err(Error::new(Exit::Failed, "the adoption was interrupted")),
                result = release::follow(client, &app, number, wait) => result,
            },
        };

        let Err(mut error) = result else {
            output::say(
                "Compose's containers are stopped. Remove them with `docker compose down`, without --volumes, so \
                 that nobody starts them on the same data",
            );
            return Ok(());
        };

        if error.exit == Exit::Unfinished as u8 {
            error.message = format!("{app} didn't come up in time");
        }
        output::say(format_args!("Giving {app} back to Compose"));
        Err(match self.give_back(client, &app, &services).await {
            Ok(()) => Error::new(Exit::RolledBack, error.message)
                .hint("Compose's containers were started again"),
            Err(second) => {
                let message =
                    format!("{}; giving it back has failed too: {}", error.message, second.message);
                Error::new(Exit::Failed, message).hint(self.way_back(&app))
            }
        })
    }

    /// Returns the number of the release.
    async fn start(&self, client: &Client, request: v1::ReleaseRequest) -> Result<u32> {
        // With `restart: always`, even a stopped container starts after a reboot.
        for container in &self.containers {
            docker(&["update", "--restart=no", container.name()]).await?;
        }
        for stage in self.stages.iter().rev() {
            output::say(format_args!("Stopping {}", stage.join(", ")));
            docker(&with_verb("stop", stage)).await?;
        }

        for (volume, mount) in &self.imports {
            let is_empty =
                std::fs::read_dir(&mount.source).is_ok_and(|mut entries| entries.next().is_none());
            if is_empty {
                continue;
            }

            let message = v1::ImportVolumeRequest {
                name: volume.to_string(),
                node_id: self.node.clone(),
                data_source: mount.origin().to_owned(),
                accept_loss: false,
            };
            let started = client.volumes().import_volume(change(message)?).await?.into_inner();
            output::say(summary(
                &await_success(client, &started.transfer.unwrap_or_default()).await?,
            ));
        }

        self.check_running(&BTreeSet::new()).await?;
        Ok(client.apps().apply_release(change(request)?).await?.into_inner().number)
    }

    async fn check_running(&self, expected: &BTreeSet<&str>) -> Result {
        if running_ids(&list(&self.project).await?) == *expected {
            return Ok(());
        }
        Err(Error::new(
            Exit::Failed,
            "somebody has started or stopped a container of the project: try again",
        ))
    }

    async fn give_back(&self, client: &Client, app: &str, services: &[String]) -> Result {
        remove_app(client, app, services).await?;

        // These go stale from now on, so no later deploy may find them. Both calls fail if there is
        // nothing to do.
        for volume in self.imports.keys() {
            let name = volume.to_string();
            let _ = client
                .volumes()
                .cancel_transfer(change(v1::CancelTransferRequest { name: name.clone() })?)
                .await;
            if client
                .volumes()
                .forget_volume(change(v1::ForgetVolumeRequest { name })?)
                .await
                .is_ok()
            {
                output::say(format_args!(
                    "whatever the tasks wrote to {volume} is only in `warren volume history {volume}`"
                ));
            }
        }

        for container in &self.containers {
            docker(&["update", &container.restart_flag(), container.name()]).await?;
        }

        // One container that doesn't start is no reason to leave the others down.
        let mut result = Ok(());
        for stage in &self.stages {
            let started = start_containers(stage).await;
            result = result.and(started);
        }
        result
    }

    fn way_back(&self, app: &str) -> String {
        let mut text = format!("run `warren app rm {app}` if the app exists, and then:");
        for volume in self.imports.keys() {
            text += &format!("\n  warren volume forget {volume} --yes");
        }
        for container in
            self.containers.iter().filter(|container| container.restart_flag() != "--restart=no")
        {
            text += &format!("\n  docker update {} {}", container.restart_flag(), container.name());
        }
        format!(
            "{text}\n  docker start {}  # repeat this while a port is still in use",
            self.stages.concat().join(" ")
        )
    }
}

/// Only succeeds once it's certain that no task of the app is running.
async fn remove_app(client: &Client, app: &str, services: &[String]) -> Result {
    // The adoption has failed, so its jobs must stop before Compose gets the data back.
    let accept = vec![HazardKind::InterruptsMigration.to_string()];
    match client
        .apps()
        .delete_app(change(v1::DeleteAppRequest { app: app.to_owned(), accept })?)
        .await
    {
        Err(status) if status.code() != tonic::Code::NotFound => return Err(status.into()),
        Ok(_) | Err(_) => {}
    }

    let wait = WaitArgs { wait_timeout: Some(DELETION_TIMEOUT), ..WaitArgs::default() };
    for service in services {
        await_deletion(client, service, &wait).await?;

        // A deletion doesn't wait for a node that's down, and this one may have lost its leader.
        let filter = format!("--filter=label={SERVICE_LABEL}={service}");
        if !docker(&["ps", "--quiet", &filter]).await?.trim().is_empty() {
            return Err(Error::new(Exit::Failed, format!("a task of {service} is still running")));
        }
    }
    Ok(())
}

async fn start_containers(names: &[String]) -> Result {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match docker(&with_verb("start", names)).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(START_RETRY_DELAY).await,
            result => return result.map(drop),
        }
    }
}

fn with_verb<'a>(verb: &'a str, names: &'a [String]) -> Vec<&'a str> {
    std::iter::once(verb).chain(names.iter().map(String::as_str)).collect()
}

fn running_ids(containers: &[Container]) -> BTreeSet<&str> {
    containers
        .iter()
        .filter(|container| container.state.running)
        .map(|container| container.id.as_str())
        .collect()
}
