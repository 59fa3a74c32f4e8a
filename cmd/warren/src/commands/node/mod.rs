//! `warren node`. Each large command has a file of its own.

pub mod add;
#[cfg(node)]
pub mod config;
pub mod drain;
pub mod inspect;
pub mod label;
pub mod ls;
pub mod replace;

use crate::client::{Client, ClientArgs, change, node_error};
use crate::commands::accept::AcceptArgs;
use crate::commands::{Run, confirm};
use crate::error::Result;
use crate::output;
use clap::{Args, Subcommand};
use std::time::Duration;
use warren_wire::v1::{self, NodeAvailability, NodeRole};

/// Add, list, drain, label, promote, replace and remove nodes
#[derive(Subcommand, Debug)]
pub enum Node {
    Add(Box<add::Add>),
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    Inspect(inspect::Inspect),
    Drain(drain::Drain),
    Activate(Activate),
    Label(label::Label),
    Promote(Promote),
    Demote(Demote),
    Replace(replace::Replace),
    Rm(Rm),
    #[cfg(node)]
    Config(Box<config::Config>),
}

run_subcommand!(
    Node: Add, Ls, Inspect, Drain, Activate, Label, Promote, Demote, Replace, Rm,
    #[cfg(node)] Config
);

/// Allow tasks on a drained node again
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node activate worker-2"))]
pub struct Activate {
    /// Hostname or ID of the node
    name: String,
}

impl Run for Activate {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::SetNodeAvailabilityRequest {
            node_id: self.name,
            availability: NodeAvailability::Active.into(),
            ..Default::default()
        };
        let node = set_availability(&client, message).await?;
        output::say(format_args!("{} takes tasks again", node.hostname));
        Ok(())
    }
}

/// Promote a worker to manager
///
/// The new manager gets a vote once it has caught up with the log. With an even number of managers,
/// one is on standby without a vote. The tasks of the node keep running.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node promote worker-2"))]
pub struct Promote {
    /// Hostname or ID of the node
    name: String,
}

impl Run for Promote {
    async fn run(self, client: &ClientArgs) -> Result {
        let becomes = "a manager; `warren cluster info` shows when it votes";
        set_role(&client.connect().await?, self.name, NodeRole::Manager, becomes).await
    }
}

/// Demote a manager to worker
///
/// If another manager is on standby, it gets the vote. The tasks of the node keep running.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node demote manager-3"))]
pub struct Demote {
    /// Hostname or ID of the node
    name: String,
}

impl Run for Demote {
    async fn run(self, client: &ClientArgs) -> Result {
        set_role(&client.connect().await?, self.name, NodeRole::Worker, "a worker").await
    }
}

/// Remove a node from the cluster
///
/// Drain the node and stop Warren there first. Its certificate becomes invalid. If the machine is
/// permanently lost, use `warren node replace`, or --force to abandon its tasks and data. That also
/// demotes a manager that's down.
///
/// Without --force, a node that has volumes stays in the cluster. Save their data first.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren node rm worker-2", "warren node rm worker-2 --force"))]
pub struct Rm {
    /// Hostname or ID of the node
    name: String,
    /// Abandon the tasks that the node may still run, and start them on other nodes; tasks with a
    /// volume of the node wait until you run `warren volume forget`
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    accept: AcceptArgs,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        if self.force {
            confirm(self.yes, &format!("Remove {} and give up its tasks?", self.name))?;
        }
        let mut message = v1::RemoveNodeRequest {
            node_id: self.name.clone(),
            force: self.force,
            accept: self.accept.names(),
        };
        let call =
            async |message| client.nodes().remove_node(change(message)?).await.map_err(node_error);
        let removed = self.accept.with_yes(self.yes).send(&mut message, call).await?;

        output::say(format_args!("removed {} from the cluster", self.name));
        warn(&removed.into_inner().warning);
        Ok(())
    }
}

/// Sets the role of a node, and prints what the node becomes.
async fn set_role(client: &Client, node_id: String, role: NodeRole, becomes: &str) -> Result {
    let message = v1::SetNodeRoleRequest { node_id, role: role.into() };
    let changed =
        client.nodes().set_node_role(change(message)?).await.map_err(node_error)?.into_inner();
    output::say(format_args!("{} becomes {becomes}", changed.node.unwrap_or_default().hostname));
    warn(&changed.warning);
    Ok(())
}

/// Prints what a change means for the remaining nodes, given one warning per line.
pub(super) fn warn(warnings: &str) {
    for warning in warnings.lines() {
        output::say(format_args!("warning: {warning}"));
    }
}

/// The time until the deadline of a drain, or `None` if it has no deadline.
pub(super) fn drain_left(node: &v1::Node) -> Option<String> {
    Some(match node.drain_left_ms? {
        0 => "its deadline has passed".to_owned(),
        left => format!("{} left", output::duration(Duration::from_millis(left))),
    })
}

/// Sets whether a node accepts tasks.
async fn set_availability(
    client: &Client,
    message: v1::SetNodeAvailabilityRequest,
) -> Result<v1::Node> {
    let response =
        client.nodes().set_node_availability(change(message)?).await.map_err(node_error)?;
    Ok(response.into_inner().node.unwrap_or_default())
}
