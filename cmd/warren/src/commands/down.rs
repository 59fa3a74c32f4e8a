//! `warren down`

use super::confirm;
use crate::client::{ClientArgs, data_dir_flag};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output;
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the command polls a stopping node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node may take to stop its tasks and itself. By default its tasks have a minute, and
/// its own parts 20 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Stop Warren and its tasks on this machine
///
/// This stops and removes the node's containers, then stops the node and its data plane, which
/// serves DNS and published ports. The data directory stays, and `warren up` starts everything
/// again. Volumes stay too, and so do images, unless you pass `--images`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren down", "warren down --keep-tasks"))]
pub struct Down {
    /// Stop only the node; its tasks keep running, with DNS and published ports
    #[arg(long)]
    keep_tasks: bool,
    /// Also delete the images that Warren pulled; a task whose image is no longer available cannot
    /// start again
    #[arg(long, conflicts_with = "keep_tasks")]
    images: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Down {
    async fn run(self, client: &ClientArgs) -> Result {
        let dir = client.data_dir();
        let shown = dir.display();
        let Some((pid, _)) = warren_node::running_process(&dir)? else {
            if !self.keep_tasks && warren_node::stop_data_plane(&dir).await? {
                output::say(format_args!(
                    "Warren was not running on {shown}, but its data plane was; it is now stopped"
                ));
                return left_running(&dir, warren_node::assigned_tasks(&dir).await);
            }
            return Err(Error::new(Exit::Unreachable, format!("Warren is not running on {shown}"))
                .hint("if it crashed and left tasks behind, run `warren up`, then `warren down` again"));
        };

        if !self.keep_tasks {
            confirm(self.yes, &format!("Stop all tasks of the node on {shown}?"))?;
        }

        // The signal tells the node what to take down: only itself, its tasks too, or their images
        // as well.
        let signal = match (self.keep_tasks, self.images) {
            (true, _) => Signal::SIGTERM,
            (false, false) => Signal::SIGUSR1,
            (false, true) => Signal::SIGUSR2,
        };
        let target = i32::try_from(pid).map_err(|e| anyhow::anyhow!("process {pid}: {e}"))?;
        kill(Pid::from_raw(target), signal).map_err(|error| {
            Error::new(Exit::Failed, format!("cannot stop process {pid}: {error}"))
                .hint("run this as the user that runs Warren, usually root: sudo warren down")
        })?;
        wait_gone(&dir, pid).await?;

        let task_note =
            if self.keep_tasks { "its tasks still run" } else { "its tasks are stopped" };
        output::say(format_args!("the node on {shown} is down; {task_note}"));
        Ok(())
    }
}

impl Down {
    /// The command for a caller that has already asked for confirmation.
    pub fn quietly(keep_tasks: bool) -> Self {
        Self { keep_tasks, images: false, yes: true }
    }
}

/// Waits until process `pid` has released the data directory.
///
/// # Errors
/// The process did not release it in time, or has left tasks that it should have removed.
pub async fn wait_gone(dir: &Path, pid: u32) -> Result {
    let started_at = Instant::now();
    while started_at.elapsed() < STOP_TIMEOUT {
        match warren_node::running_process(dir)? {
            Some((holder, _)) if holder == pid => sleep(POLL_INTERVAL).await,
            Some(_) | None => return nothing_left(dir),
        }
    }
    let time = output::duration(STOP_TIMEOUT);
    Err(Error::new(Exit::Unfinished, format!("process {pid} hasn't exited after {time}")).hint(
        format!("its log says what it is waiting for; `kill -9 {pid}` kills it but not its tasks"),
    ))
}

/// Fails if a node that was not running has tasks, because only a running node can stop them.
fn left_running(dir: &Path, tasks: usize) -> Result {
    let (what, them) = match tasks {
        0 => return Ok(()),
        1 => ("1 task of this node still runs".to_owned(), "it"),
        _ => (format!("{tasks} tasks of this node still run"), "them"),
    };
    let flag = data_dir_flag(dir);
    let why = format!("{what}, because Warren was not running to stop {them}");
    Err(Error::new(Exit::Failed, why).hint(format!(
        "start Warren with `warren up --detach{flag}`, then run `warren down{flag}` again"
    )))
}

fn nothing_left(dir: &Path) -> Result {
    let Some(problem) = warren_node::down_problem(dir) else { return Ok(()) };
    Err(Error::new(Exit::Failed, format!("the node has stopped, but {problem}"))
        .hint("run `warren up`, then `warren down` again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::DATA_DIR;

    #[test]
    fn leftover_tasks_fail_with_a_hint() {
        assert!(left_running(Path::new(DATA_DIR), 0).is_ok());
        let failure = left_running(Path::new(DATA_DIR), 4).unwrap_err();
        assert_eq!(failure.exit, Exit::Failed as u8);
        let told = failure.to_string();
        assert!(told.contains("4 tasks of this node still run"), "{told}");
        assert!(told.contains("warren up --detach"), "{told}");
    }
}
