//! `warren __machine`, which `warren node add`, `warren login` and `warren cluster upgrade` run
//! over SSH.

use crate::client::ClientArgs;
use crate::commands::Run;
use crate::config::{NodeFlags, node_config, settings};
use crate::error::Result;
use crate::output;
use crate::ssh::{Member, Report};
use clap::Args;
use std::net::Ipv4Addr;
use warren_core::feature_level::FeatureLevel;
use warren_core::objects::node::Role;
use warren_node::NodeFiles;
use warren_node::doctor::Access;

/// Describe this machine as JSON, and change nothing
#[derive(Args, Debug)]
pub struct Machine {
    /// Address of another node, which the firewall has to let in (repeatable)
    #[arg(long)]
    peer: Vec<Ipv4Addr>,
    #[command(flatten)]
    node: NodeFlags,
}

impl Run for Machine {
    async fn run(self, client: &ClientArgs) -> Result {
        let config = node_config(&settings(&self.node, client, |name| std::env::var(name).ok())?)?;
        warren_node::check_format(&config.data_dir)?;
        let files = match NodeFiles::read(&config.data_dir) {
            Ok(files) => Some(files),
            // A node whose files are damaged must not pass for a new machine.
            Err(error) if warren_node::has_cluster(&config.data_dir) => return Err(error.into()),
            Err(_) => None,
        };

        let member = files.as_ref().map(|files| &files.member);
        let access = Access::read(&config, member, &self.peer).await;
        let report = Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: FeatureLevel::OURS.0,
            data_dir: config.data_dir.display().to_string(),
            address: access.address,
            port: config.listen.port(),
            is_running: warren_node::running_process(&config.data_dir)?.is_some(),
            member: files.map(describe),
            open_to_peers: access.open_to_peers,
            open_to_visitors: access.open_to_visitors,
        };
        output::line(output::json(&report)?)
    }
}

fn describe(files: NodeFiles) -> Member {
    let NodeFiles { member, credentials, .. } = files;
    let authority = credentials.borrow().as_ref().map(|own| own.authority.clone());
    Member {
        cluster: member.cluster,
        node: member.node.to_string(),
        is_manager: member.role == Role::Manager,
        authority: authority.unwrap_or_default(),
        managers: member.managers,
    }
}
