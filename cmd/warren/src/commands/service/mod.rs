//! `warren service`. Each large command has a file of its own.

pub mod canary;
pub mod cp;
pub mod create;
pub mod diff;
pub mod exec;
pub mod history;
pub mod inspect;
pub mod logs;
pub mod ls;
mod passwords;
pub mod plan;
pub mod ps;
pub mod rollback;
pub mod scale;
pub mod shared_volumes;
pub mod traffic;
pub mod update;

use crate::client::{Client, ClientArgs, change, service_error};
use crate::commands::accept::AcceptArgs;
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::progress::{self, Goal, WaitArgs};
use clap::{Args, Subcommand};
use warren_wire::v1;

/// Create, update, scale and inspect services
#[derive(Subcommand, Debug)]
pub enum Service {
    Create(Box<create::Create>),
    Update(Box<update::Update>),
    Scale(scale::Scale),
    Restart(Restart),
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    Ps(ps::Ps),
    Inspect(inspect::Inspect),
    #[command(visible_alias = "remove")]
    Rm(Rm),
    Logs(logs::Logs),
    Exec(exec::Exec),
    Cp(cp::Cp),
    Traffic(traffic::Traffic),
    Rollback(rollback::Rollback),
    /// Show and promote the canary of a service
    #[command(subcommand)]
    Canary(canary::Canary),
    History(history::History),
    Diff(diff::Diff),
}

run_subcommand!(
    Service: Create, Update, Scale, Restart, Ls, Ps, Inspect, Rm, Logs, Exec, Cp, Traffic,
    Rollback, Canary, History, Diff
);

/// Restart all tasks of a service, a few at a time
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service restart web"))]
pub struct Restart {
    /// Name or ID of the service
    name: String,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Restart {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let service = restart(&client, &self.name, &self.accept).await?;
        progress::wait(&client, &self.name, Goal::of(&service), &self.wait).await
    }
}

/// Begins to restart a service, and returns it as it is then.
pub async fn restart(client: &Client, name: &str, accept: &AcceptArgs) -> Result<v1::Service> {
    let mut message =
        v1::RestartServiceRequest { service_id: name.to_owned(), accept: accept.names() };
    let call = async |message| {
        client.services().restart_service(change(message)?).await.map_err(service_error)
    };
    Ok(accept.send(&mut message, call).await?.into_inner().service.unwrap_or_default())
}

/// Delete services and their tasks
///
/// Warren removes the services from DNS first, then drains and stops their tasks. Volumes stay;
/// `warren volume rm` deletes them.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service rm web"))]
pub struct Rm {
    /// Names or IDs of the services
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Do not ask for confirmation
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
        for name in &self.names {
            client.service(name).await?;
        }
        confirm(self.yes, &format!("Remove {} with all tasks?", self.names.join(", ")))?;

        let accept = self.accept.with_yes(self.yes);
        let call = async |message| {
            client.services().delete_service(change(message)?).await.map_err(service_error)
        };
        for name in &self.names {
            let mut message =
                v1::DeleteServiceRequest { service_id: name.clone(), accept: accept.names() };
            accept.send(&mut message, &call).await?;
        }

        let wait = self.wait.with_shared_timeout();
        for name in &self.names {
            progress::wait(&client, name, Goal::Gone, &wait).await?;
        }
        Ok(())
    }
}
