//! Checks whether a machine can be a node, before or after it joins. No check changes anything.

mod cluster;
mod machine;
mod setup;

pub use setup::Access;

use crate::config::NodeConfig;
use crate::error::{Error, Kind, Result};
use crate::identity::NodeFiles;
use crate::storage::data_dir::running_process;
use crate::storage::format::check_format;
use serde::Serialize;
use std::fmt::Display;

/// The result of one check.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// What was checked, such as `engine`. A name can occur more than once.
    pub name: &'static str,
    /// How it went.
    pub status: Status,
    /// What was found, and what to do about it.
    pub message: String,
}

/// How a check went.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// It found nothing wrong.
    Ok,
    /// It doesn't apply, or couldn't be made.
    Skipped,
    /// The node can run, but some of its features won't work.
    Warning,
    /// The node can't work.
    Failed,
}

impl Check {
    fn new(name: &'static str, status: Status, message: impl Display) -> Self {
        Self { name, status, message: message.to_string() }
    }
}

/// Runs all checks for a node with these settings.
///
/// # Errors
/// This user can't read the data directory, or it has another format.
pub async fn examine(config: &NodeConfig) -> Result<Vec<Check>> {
    let running = running_process(&config.data_dir)?;
    check_format(&config.data_dir)?;
    let files = NodeFiles::read(&config.data_dir).ok();
    let member = files.as_ref().map(|files| &files.member);

    let (engine, has_containers) = machine::engine(config, member.is_some()).await;
    let mut checks = vec![engine];
    if has_containers {
        checks.extend(machine::kernel(config).await);
    }
    checks.push(machine::firewall(config, member).await);
    if running.is_none() {
        checks.extend(machine::ports(config, member));
    }
    checks.push(machine::disk(config).await);

    let managers = cluster::check_managers(config, member).await;
    if has_containers {
        checks.push(machine::subnets(managers.pool, config, member).await);
    }
    checks.extend(managers.checks);
    checks.extend(cluster::check_node(running.and_then(|(_, run)| run), has_containers).await);
    Ok(checks)
}

/// Runs the checks before a machine first becomes a node, and returns the warnings. A member isn't
/// checked: it has to come back after a reboot whatever state it's in, and then reports its
/// problems itself.
///
/// # Errors
/// The checks that failed.
pub async fn preflight(config: &NodeConfig) -> Result<Vec<String>> {
    if NodeFiles::read(&config.data_dir).is_ok() || crate::has_cluster(&config.data_dir) {
        return Ok(Vec::new());
    }
    if let Some(join) = &config.join {
        crate::identity::join::check_not_self(&join.manager, Some(config.listen))?;
    }

    // The node itself reports a clearer error for a data directory that it can't use.
    let checks = examine(config).await.unwrap_or_default();
    let messages = |status| -> Vec<String> {
        checks
            .iter()
            .filter(|check| check.status == status)
            .map(|check| check.message.clone())
            .collect()
    };

    let failures = messages(Status::Failed);
    if failures.is_empty() {
        return Ok(messages(Status::Warning));
    }
    Err(Error::new(Kind::Failed, failures.join("\n")).hint("nothing was changed"))
}
