//! `warren app`

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::accept::AcceptArgs;
use crate::commands::app_lifecycle::{Restart, Start, Stop};
use crate::commands::service::ps;
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::progress::{self, Goal, WaitArgs};
use crate::short_names::AppArg;
use crate::{release, task_output};
use clap::{Args, Subcommand};
use futures::StreamExt as _;
use warren_wire::v1::{self, ProblemUrgency, StepProgress};

/// List, stop, roll back and delete apps
#[derive(Subcommand, Debug)]
pub enum App {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Ps(Ps),
    Logs(Logs),
    Stop(Stop),
    Start(Start),
    Restart(Restart),
    History(History),
    Rollback(Rollback),
    Rm(Rm),
}

run_subcommand!(App: Ls, Ps, Logs, Stop, Start, Restart, History, Rollback, Rm);

/// List apps with their last release and their problems
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let apps = client
            .apps()
            .list_all_apps(request(v1::ListAppsRequest::default()))
            .await?
            .into_inner()
            .apps;

        output::print(self.output.output, &apps, |apps| {
            let header = ["NAME", "SERVICES", "RELEASE", "STATUS", "PROBLEMS", "STARTED", "URL"];
            output::table(&header, apps.iter().map(app_row))
        })
    }
}

fn app_row(app: &v1::App) -> Vec<String> {
    let release = app.releases.last().cloned().unwrap_or_default();
    let status = match app.stopped.len() {
        0 => release.status().to_string(),
        stopped if stopped == app.services.len() => "stopped".to_owned(),
        _ => "partly-stopped".to_owned(),
    };

    // The status already says if the release was rolled back.
    let open =
        release.problems.iter().filter(|problem| problem.urgency() != ProblemUrgency::Resolved);
    let mut kinds: Vec<_> = open.map(|problem| problem.kind().to_string()).collect();
    kinds.dedup();

    vec![
        app.name.clone(),
        app.services.len().to_string(),
        release.number.to_string(),
        status,
        kinds.join(", "),
        output::moment(release.started_unix_ms),
        app.urls.join(", "),
    ]
}

/// List the tasks of an app
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app ps shop"))]
pub struct Ps {
    #[command(flatten)]
    app: AppArg,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ps {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;

        let mut tasks = Vec::new();
        for service_id in release::get(&client, &name).await?.services {
            let message =
                v1::ListTasksRequest { service_id, include_runs: true, ..Default::default() };
            tasks.extend(client.tasks().list_all_tasks(request(message)).await?.into_inner().tasks);
        }
        tasks.retain(|task| !ps::is_past(task));

        output::print(self.output.output, &tasks, |tasks| ps::table(tasks))
    }
}

/// Show the logs of all services of an app
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app logs shop --tail 20 --follow"))]
pub struct Logs {
    #[command(flatten)]
    app: AppArg,
    /// Keep showing new lines
    #[arg(long, short)]
    follow: bool,
    /// Number of lines to show from the end of each task's log
    #[arg(long, short = 'n', value_name = "LINES")]
    tail: Option<u32>,
    /// Show only lines since this time, as in 10m, 14:30 or 2026-01-31, including those of removed
    /// tasks
    #[arg(long, value_name = "TIME", value_parser = super::service::logs::since)]
    since: Option<u64>,
}

impl Run for Logs {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;
        let services = release::get(&client, &name).await?.services;

        let logs = services.into_iter().map(|service_id| {
            let request = v1::LogsRequest {
                service_id,
                follow: self.follow,
                tail: self.tail,
                since_unix_ms: self.since.unwrap_or_default(),
                archived: self.since.is_some(),
                ..Default::default()
            };
            super::service::logs::show(&client, request, |log| {
                let raw = false;
                let prefix = if log.archived {
                    format!("{}@{} | ", log.task, log.node)
                } else {
                    format!("{} | ", log.task)
                };
                task_output::write_line(prefix.into(), log, raw)
            })
        });

        // Without --follow, one service after the other is easier to read.
        let concurrency = if self.follow { logs.len().max(1) } else { 1 };
        let mut streams = futures::stream::iter(logs).buffer_unordered(concurrency);

        let mut result = Ok(());
        while let Some(outcome) = output::while_read(streams.next()).await? {
            match outcome {
                // The reader has closed standard output.
                Err(error) if error.exit == 0 => return Err(error),
                Err(error) => result = result.and(Err(error)),
                Ok(()) => {}
            }
        }
        result
    }
}

/// List the releases of an app
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app history shop"))]
pub struct History {
    #[command(flatten)]
    app: AppArg,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for History {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let app = release::get(&client.connect().await?, &name).await?;

        output::print(self.output.output, &app.releases, |releases| {
            let header = ["RELEASE", "STATUS", "STARTED", "BY", "CHANGED", "DETAIL"];
            output::table(&header, releases.iter().map(release_row))
        })
    }
}

fn release_row(release: &v1::Release) -> Vec<String> {
    let changed = release.steps.iter().filter(|step| step.progress() != StepProgress::Unchanged);
    let changed: Vec<_> = changed.map(|step| step.service.as_str()).collect();

    let mut details = Vec::new();
    if !release.reason.is_empty() {
        details.push(release.reason.clone());
    }
    if !release.failure.is_empty() {
        details.push(format!("{}: {}", release.failed_service, release.failure));
    } else if let Some(old) = release.restores {
        details.push(format!("rollback to {old}"));
    }

    vec![
        release.number.to_string(),
        release.status().to_string(),
        output::moment(release.started_unix_ms),
        release.by.clone(),
        changed.join(", "),
        details.join(": "),
    ]
}

/// Return an app to an earlier release
///
/// This starts a new release with the services of the earlier one. It runs no migrations, and data
/// only goes back with --with-data.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app rollback shop", "warren app rollback shop --to 17 --with-data"))]
pub struct Rollback {
    #[command(flatten)]
    app: AppArg,
    /// Release to return to [default: the one that succeeded before the current one]
    #[arg(long, value_name = "RELEASE")]
    to: Option<u32>,
    /// Also restore the snapshots that Warren took before the later releases; the replaced data is
    /// kept
    #[arg(long)]
    with_data: bool,
    /// Don't ask before --with-data replaces data; a hazard that --accept doesn't name is then an
    /// error
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Rollback {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;

        let mut message = v1::RollbackAppRequest {
            app: name.clone(),
            to: self.to,
            accept: self.accept.names(),
            with_data: self.with_data,
            expect_release: None,
        };
        if self.with_data {
            confirm(self.yes, &release::preview_restore(&client, &mut message).await?)?;
        }

        let call = async |message| Ok(client.apps().rollback_app(change(message)?).await?);
        let response = match self.accept.with_yes(self.yes).send(&mut message, call).await {
            Err(error) if !error.hazards.is_empty() && !self.with_data => {
                return Err(release::suggest_snapshot(&client, message, error).await);
            }
            response => response?,
        };

        let v1::ReleaseResponse { number, changed } = response.into_inner();
        if !changed {
            let why =
                format!("nothing was rolled back: that release is the same as release {number}");
            let hint = format!("choose one from `warren app history {name}` with --to");
            return Err(Error::new(Exit::Failed, why).hint(hint));
        }

        output::say(format_args!("Rolling back {name}, release {number}"));
        release::follow(&client, &name, number, &self.wait).await
    }
}

/// Delete an app with its services; its volumes stay
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app rm shop", "warren app rm shop-pr-7 --volumes --yes"))]
pub struct Rm {
    /// Name of the app
    name: String,
    /// Also delete the volumes that it created, with all their data; external, adopted and shared
    /// ones stay
    #[arg(long, conflicts_with = "detach")]
    volumes: bool,
    /// Don't ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let app = release::get(&client, &self.name).await?;

        let mut volumes_to_keep = app.other_volumes;
        let mut volumes_to_delete = Vec::new();
        if self.volumes {
            volumes_to_delete = app.volumes;
        } else {
            volumes_to_keep.extend(app.volumes);
        }

        let data_clause = if volumes_to_delete.is_empty() {
            String::new()
        } else {
            format!(", and all data in {}", volumes_to_delete.join(", "))
        };
        confirm(self.yes, &format!("Delete {}{data_clause}?", app.services.join(", ")))?;

        let mut message = v1::DeleteAppRequest { app: app.name, accept: self.accept.names() };
        let call = async |message| Ok(client.apps().delete_app(change(message)?).await?);
        self.accept.with_yes(self.yes).send(&mut message, call).await?;

        let wait = self.wait.with_shared_timeout();
        if !wait.detach {
            for service in &app.services {
                await_deletion(&client, service, &wait).await?;
            }
        }

        // A volume can't be deleted while a task uses it, so this has to come last.
        for name in volumes_to_delete {
            super::volume::delete(&client, &name).await?;
        }

        let verb = if wait.detach { "deleting" } else { "deleted" };
        let mut summary = format!("{verb} {}", self.name);
        if !volumes_to_keep.is_empty() {
            summary += &format!("; kept the volumes {}", volumes_to_keep.join(", "));
        }
        output::say(summary);
        mention_renamed(&client, &volumes_to_keep).await;
        Ok(())
    }
}

/// Whoever returns to Compose would find outdated data under a volume's own name.
async fn mention_renamed(client: &Client, names: &[String]) {
    let Ok(listed) =
        client.volumes().list_all_volumes(request(v1::ListVolumesRequest::default())).await
    else {
        return;
    };
    for v1::Volume { name, docker_volume, .. } in listed.into_inner().volumes {
        if names.contains(&name) && !docker_volume.is_empty() && docker_volume != name {
            output::say(format_args!(
                "outside Warren, use the Docker volume {docker_volume}: that has the current data of {name}"
            ));
        }
    }
}

pub async fn await_deletion(client: &Client, service: &str, wait: &WaitArgs) -> Result {
    match progress::wait(client, service, Goal::Gone, wait).await {
        Err(error) if error.exit == Exit::NotFound as u8 => Ok(()),
        result => result,
    }
}
