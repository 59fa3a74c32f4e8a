//! What `warren __machine` on a server tells the client.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use warren_core::cluster::known_managers::KnownManager;

/// A server, as Warren sees it with the settings that it has or is about to get.
#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    /// The version of the binary that made the report.
    pub version: String,
    /// That binary's feature level. 0 if it doesn't say.
    #[serde(default)]
    pub feature_level: u32,
    /// The node's data directory.
    pub data_dir: String,
    /// The address at which other nodes reach it.
    pub address: IpAddr,
    /// Its port for the API and for other nodes.
    pub port: u16,
    /// Whether the node is running.
    pub is_running: bool,
    /// Absent if it belongs to no cluster.
    pub member: Option<Member>,
    /// The shell commands that let the peers in through its firewall. Empty if they get in already.
    pub open_to_peers: Vec<String>,
    /// The same for visitors of routes, on ports 80 and 443.
    pub open_to_visitors: Vec<String>,
}

/// A server's place in its cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct Member {
    /// The cluster's ID.
    pub cluster: String,
    /// The node's ID.
    pub node: String,
    /// Whether it's a manager.
    pub is_manager: bool,
    /// The certificate of the cluster's CA, PEM.
    pub authority: String,
    /// The managers that it trusts.
    pub managers: Vec<KnownManager>,
}
