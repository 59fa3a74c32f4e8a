//! `warren doctor`

use crate::boot::Boot;
use crate::client::{ClientArgs, data_dir_flag};
use crate::commands::Run;
use crate::config::{NodeFlags, node_config, settings};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::path::Path;
use warren_core::units::counted;
use warren_node::config::NodeConfig;
use warren_node::doctor::{self, Check, Status};

/// Check whether this machine can be a node
///
/// This checks Docker, the kernel, the firewall, ports, subnets, the disk, the clock and the paths
/// to other nodes, and changes nothing. On a node, it also checks that Warren starts at boot.
/// Before the machine joins, pass the flags that you'd give to `warren up`.
///
/// It exits with 1 if a check fails, and with 0 if there are only warnings.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren doctor",
    "warren doctor --join 10.0.0.1:7400 --token - < join-token"
))]
pub struct Doctor {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    node: NodeFlags,
}

impl Run for Doctor {
    async fn run(self, client: &ClientArgs) -> Result {
        let settings = settings(&self.node, client, |name| std::env::var(name).ok())?;
        let config = node_config(&settings)?;
        let mut checks = Box::pin(doctor::examine(&config)).await?;
        if warren_node::has_cluster(&config.data_dir) {
            checks.push(check_boot(&config.data_dir));
        }

        let printed =
            output::print(self.output.output, &checks, |checks| checks.iter().map(line).collect());
        output::ignore_broken_pipe(printed)?;

        match checks.iter().filter(|check| check.status == Status::Failed).count() {
            0 => Ok(()),
            failed => Err(Error::new(Exit::Failed, format!("{} failed", counted(failed, "check")))),
        }
    }
}

/// Runs the same checks on a machine that's about to become a node, and prints their warnings.
///
/// # Errors
/// A check failed.
pub async fn preflight(config: &NodeConfig) -> Result {
    for warning in Box::pin(doctor::preflight(config)).await? {
        output::say(format_args!("warning: {warning}"));
    }
    Ok(())
}

fn check_boot(data_dir: &Path) -> Check {
    let check = |status, message| Check { name: "boot", status, message };
    let install = format!("`sudo warren install{}`", data_dir_flag(data_dir));

    match Boot::of(data_dir) {
        Boot::Starts => check(Status::Ok, "systemd starts this node at boot".to_owned()),
        Boot::NotEnabled => check(
            Status::Warning,
            format!(
                "this node and its tasks won't start at boot: run {install}, which keeps them running"
            ),
        ),
        Boot::OtherNode(other) => check(
            Status::Warning,
            format!(
                "this node won't start at boot, because systemd starts the one in {}. To replace that, run {install}",
                other.display()
            ),
        ),
        Boot::NoSystemd => check(
            Status::Warning,
            format!(
                "this machine has no systemd, so the node won't start at boot unless your init system \
                 runs `warren up{}`",
                data_dir_flag(data_dir)
            ),
        ),
    }
}

fn line(check: &Check) -> String {
    let mark = match check.status {
        Status::Ok => '✓',
        Status::Skipped => '-',
        Status::Warning => '!',
        Status::Failed => '✗',
    };
    let message = check.message.replace('\n', &format!("\n{:12}", ""));
    format!("{mark} {:9} {message}\n", check.name)
}
