//! Logging to standard error. The data plane logs in the same way, to the same place.

use crate::config::{LogFormat, NodeConfig};
use crate::error::{Error, Kind, Result};
use warren_proxy::logging::Logging;

/// The consensus library logs every step at `info`, and an error for each message to a manager
/// that's down. Warren itself logs just once that the manager is unresponsive.
const QUIET: &str = "openraft=warn,openraft::replication=off,openraft::core::raft_core=off,\
    openraft::core::heartbeat=off,openraft::engine::handler::replication_handler=off,\
    openraft::raft::raft_inner=off,openraft::raft::responder=off";

/// Starts logging. Call this once per process, before anything else runs.
///
/// # Errors
/// The filter cannot be read, or logging has been started already.
pub fn start(config: &NodeConfig) -> Result {
    let filter = if config.log.contains("openraft") {
        config.log.clone()
    } else {
        format!("{},{QUIET}", config.log)
    };
    let json = config.log_format == LogFormat::Json;
    let colors = config.log_colors;
    let started = Logging { filter, json, colors }.start();
    started.map_err(|why| Error::new(Kind::Failed, format!("cannot start logging: {why}")))
}
