//! `warren app stop`, `start` and `restart`. The cluster knows which services are stopped, and
//! these commands supply the order. After an interruption, they can simply be repeated.

use crate::client::{Client, ClientArgs, change};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::error::{Error, Exit, Result};
use crate::progress::{self, Goal, WaitArgs};
use crate::short_names::AppArg;
use crate::{output, release};
use clap::Args;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_wire::v1::{self, ServiceStatus};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The services that one waits for, each with its condition.
type Dependencies = BTreeMap<String, String>;

/// Stop all services of an app, dependents first
///
/// Its data, routes and published ports stay reserved, and scheduled jobs don't run. It stays
/// stopped, even after a reboot, until `warren app start` or `warren deploy`. With --detach, all
/// services stop at once.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app stop shop"))]
pub struct Stop {
    #[command(flatten)]
    app: AppArg,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Stop {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;
        let app = release::get(&client, &name).await?;
        if self.wait.detach {
            return set_stopped(&client, &app, &app.services, true).await;
        }

        let wait = self.wait.with_shared_timeout();
        for wave in waves(&app).iter().rev() {
            set_stopped(&client, &app, wave, true).await?;
            for name in wave {
                poll(&client, name, "stopped", &wait, |details| {
                    details.tasks.iter().all(v1::Task::has_ended)
                })
                .await?;
                output::say(format_args!("  ✓ {name} stopped"));
            }
        }

        output::say(format_args!(
            "{0} is stopped; `warren app start {0}` starts it again",
            app.name
        ));
        Ok(())
    }
}

/// Start a stopped app, in the order of `depends_on`
///
/// Migrations don't run again. With --detach, all services start at once.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app start shop"))]
pub struct Start {
    #[command(flatten)]
    app: AppArg,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Start {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;
        let app = release::get(&client, &name).await?;
        let wait = self.wait.with_shared_timeout();
        start(&client, &app, &wait).await?;
        check(&client, &app, &wait).await
    }
}

/// Restart the services of an app one after another, in the order of `depends_on`
///
/// Each one restarts as with `warren service restart`. To apply changes to the compose file, use
/// `warren deploy`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren app restart shop"))]
pub struct Restart {
    #[command(flatten)]
    app: AppArg,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Restart {
    async fn run(self, client: &ClientArgs) -> Result {
        let name = self.app.name()?;
        let client = client.connect().await?;
        let app = release::get(&client, &name).await?;

        let wait = self.wait.with_shared_timeout();
        if !app.stopped.is_empty() {
            start(&client, &app, &wait).await?;
        }

        for name in waves(&app).iter().flatten().filter(|name| !app.stopped.contains(name)) {
            if client.service(name).await?.service.as_ref().is_some_and(progress::is_job) {
                continue;
            }

            let service = super::service::restart(&client, name, &self.accept).await?;
            await_tasks(&client, name, &service, &wait).await?;
        }
        check(&client, &app, &wait).await
    }
}

/// Checks the app at the end, so that a problem such as a closed port doesn't leave half of it
/// stopped.
async fn check(client: &Client, app: &v1::App, wait: &WaitArgs) -> Result {
    if wait.detach {
        return Ok(());
    }
    progress::check_app(client, &app.name, wait).await
}

async fn start(client: &Client, app: &v1::App, wait: &WaitArgs) -> Result {
    if wait.detach {
        return set_stopped(client, app, &app.services, false).await;
    }

    let mut ready = Vec::new();
    for wave in waves(app) {
        for (name, condition) in wave.iter().flat_map(|name| dependencies(app, name)) {
            if condition == "started" {
                poll(client, &name, "started", wait, has_started).await?;
            } else if !ready.contains(&name) {
                await_ready(client, &name, wait).await?;
                ready.push(name);
            }
        }
        set_stopped(client, app, &wave, false).await?;
    }

    for name in app.services.iter().filter(|name| !ready.contains(name)) {
        await_ready(client, name, wait).await?;
    }
    Ok(())
}

async fn set_stopped(client: &Client, app: &v1::App, services: &[String], stopped: bool) -> Result {
    let message =
        v1::SetStoppedRequest { app: app.name.clone(), services: services.to_vec(), stopped };
    client.apps().set_stopped(change(message)?).await?;

    let verb = if stopped { "Stopping" } else { "Starting" };
    output::say(format_args!("{verb} {}", services.join(", ")));
    Ok(())
}

async fn await_ready(client: &Client, name: &str, wait: &WaitArgs) -> Result {
    let service = client.service(name).await?.service.unwrap_or_default();
    if progress::is_job(&service) {
        return Ok(());
    }
    await_tasks(client, name, &service, wait).await
}

async fn await_tasks(
    client: &Client,
    name: &str,
    service: &v1::Service,
    wait: &WaitArgs,
) -> Result {
    let goal = Goal::of(service);
    if wait.detach {
        // This only says that the work continues.
        return progress::wait(client, name, goal, wait).await;
    }

    output::say(progress::reach(client, name, goal, wait).await?);
    Ok(())
}

/// Waits until a service `is_done`. `goal` names that state in the error.
async fn poll(
    client: &Client,
    name: &str,
    goal: &str,
    wait: &WaitArgs,
    is_done: fn(&v1::GetServiceResponse) -> bool,
) -> Result {
    let reached = async {
        while !is_done(&client.service(name).await?) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let unfinished = Error::new(Exit::Unfinished, format!("{name} hasn't {goal} yet"))
        .hint(format!("see `warren why {name}`, and repeat this command for the rest of the app"));

    tokio::select! {
        result = reached => result,
        () = tokio::time::sleep(wait.left().unwrap_or(progress::WAIT_TIMEOUT)) => Err(unfinished),
        _ = tokio::signal::ctrl_c() => Err(unfinished),
    }
}

/// A service that crashes has started too. It may need its dependents, and is reported in the end.
fn has_started(details: &v1::GetServiceResponse) -> bool {
    details.service.as_ref().is_some_and(|service| {
        service.running > 0
            || !matches!(
                service.status(),
                ServiceStatus::Pending | ServiceStatus::Stopped | ServiceStatus::Updating
            )
    })
}

/// The dependencies that a service had in the last release, and that still exist.
fn dependencies(app: &v1::App, name: &str) -> Dependencies {
    let step =
        app.releases.last().and_then(|last| last.steps.iter().find(|step| step.service == name));
    let mut after = step.map(|step| step.after.clone()).unwrap_or_default();
    after.retain(|other, _| app.services.contains(other));
    after
}

/// The app's services in groups, each of which only depends on earlier ones. The cluster refuses
/// cycles.
fn waves(app: &v1::App) -> Vec<Vec<String>> {
    let mut waves = Vec::new();
    let mut remaining = app.services.clone();
    loop {
        let is_unblocked =
            |name: &&String| !dependencies(app, name).keys().any(|other| remaining.contains(other));
        let wave: Vec<_> = remaining.iter().filter(is_unblocked).cloned().collect();
        if wave.is_empty() {
            return waves;
        }

        remaining.retain(|name| !wave.contains(name));
        waves.push(wave);
    }
}
