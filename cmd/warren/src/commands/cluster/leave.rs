//! `warren cluster leave`

use crate::client::{ClientArgs, request};
use crate::commands::{Run, confirm, down, node as nodes};
use crate::error::{Error, Exit, Result};
use crate::output;
use clap::Args;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep};
use tonic::Code;
use warren_core::units::counted;
use warren_node::NodeFiles;
use warren_wire::channel::Target;
use warren_wire::internal;
use warren_wire::internal::membership_client::MembershipClient;

/// How often the command polls the cluster for progress. It is short because people watch this.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the cluster may have no leader. An election takes a second.
const LEADERLESS_MAX: Duration = Duration::from_secs(20);

/// Remove this node from its cluster
///
/// Warren moves the node's tasks to other nodes, gives up its vote, stops on this machine and
/// removes the node from the cluster. It refuses this if the other managers could not continue
/// without the node, or if the node has volumes. The data directory is renamed, not deleted.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren cluster leave"))]
pub struct Leave {
    /// Leave even if the cluster refuses or is unreachable; anything that only this node has is
    /// lost
    #[arg(long)]
    force: bool,
    /// Delete the data directory instead of renaming it
    #[arg(long)]
    remove_data: bool,
    /// How long the tasks may take to move
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = crate::flags::parse::duration)]
    wait_timeout: Duration,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Leave {
    async fn run(self, client: &ClientArgs) -> Result {
        let dir = client.data_dir();
        warren_node::check_format(&dir)?;
        let files = NodeFiles::read(&dir)?;
        let member = files.member.clone();
        let node = member.node;

        let question = if self.force {
            format!(
                "Remove {node} even if the cluster refuses? Its tasks stop. If too few managers remain, nobody can \
             change the cluster any more."
            )
        } else {
            format!("Remove {node} from cluster {}?", files.member.cluster)
        };
        confirm(self.yes, &question)?;

        let mut leader = LeaderClient::new(files, &dir, self.force);
        if let Err(failure) = self.await_drained(&mut leader).await {
            self.ignore_if_forced(failure)?;
        }

        if let Some((pid, _)) = warren_node::running_process(&dir)? {
            let target = i32::try_from(pid).map_err(|e| anyhow::anyhow!("process {pid}: {e}"))?;
            // As with `warren down`, SIGUSR1 makes the node stop its tasks before it exits.
            kill(Pid::from_raw(target), Signal::SIGUSR1).map_err(|error| {
                Error::new(Exit::Failed, format!("cannot stop process {pid}: {error}"))
            })?;
            down::wait_gone(&dir, pid).await?;
        } else if let Err(error) = warren_node::clear_network(&dir, &member).await {
            output::say(format_args!(
                "cannot remove the network of {node} from this machine: {error}"
            ));
        }
        warren_node::stop_data_plane(&dir).await?;

        if let Err(failure) = leader.leave(Stage::Done).await {
            self.ignore_if_forced(failure)?;
            output::say(format_args!(
                "the cluster still lists {node}: to remove it, run `warren node rm {node} --force` on a manager"
            ));
        }

        let data_note = match retire_data_dir(&dir, self.remove_data)? {
            Some(path) => format!("its data is now in {}", path.display()),
            None => format!("{} was deleted", dir.display()),
        };
        output::say(format_args!("{node} has left; {data_note}"));
        Ok(())
    }
}

impl Leave {
    /// Waits until the node has no tasks and no vote.
    async fn await_drained(&self, leader: &mut LeaderClient) -> Result {
        let started_at = Instant::now();
        let mut last_progress = None;
        loop {
            let response = leader.leave(Stage::Draining).await?;
            nodes::warn(&response.warning);
            let has_vote = response.counted;
            if response.tasks == 0 && !has_vote {
                return Ok(());
            }

            let progress = (response.tasks, has_vote);
            if last_progress != Some(progress) {
                output::say(match progress {
                    (0, _) => "no tasks are left; waiting until the node has no vote".to_owned(),
                    (tasks, _) => format!("{} to go", counted(tasks, "task")),
                });
                last_progress = Some(progress);
            }

            if started_at.elapsed() > self.wait_timeout {
                let time = output::duration(self.wait_timeout);
                let tasks = counted(response.tasks, "task");
                let why = format!("not ready to leave after {time}: {tasks} to go");
                return Err(Error::new(Exit::Unfinished, why).hint(
                    "to see what they wait for, run `warren why SERVICE`; to stop them, use --force; to stay in the \
                     cluster, run `warren node activate`",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn ignore_if_forced(&self, failure: Error) -> Result {
        if self.force {
            output::say(format_args!("leaving anyway: {}", failure.message));
            return Ok(());
        }
        if failure.hint.is_empty() {
            return Err(failure.hint("to leave anyway, use --force; it says what you would lose"));
        }
        Err(failure)
    }
}

/// How far the node has come with leaving.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It's giving up its tasks and its vote.
    Draining,
    /// It has stopped, and can be removed.
    Done,
}

/// Why a call to one manager failed.
enum CallError {
    /// The leader refused, which is final.
    Refused(Error),
    /// Another manager or a later attempt may succeed.
    Transient(Error),
}

/// Finds the leader and talks to it.
struct LeaderClient {
    files: NodeFiles,
    managers: Vec<String>,
    force: bool,
}

impl LeaderClient {
    fn new(files: NodeFiles, dir: &Path, force: bool) -> Self {
        let own = warren_node::running_process(dir).ok().flatten().and_then(|(_, run)| run);
        let own = own.map(|run| run.address).filter(|address| !address.is_empty());
        let managers = own.into_iter().chain(files.dialer.managers()).collect();
        Self { files, managers, force }
    }

    /// Tries each known manager until the leader responds.
    async fn leave(&mut self, stage: Stage) -> Result<internal::LeaveResponse> {
        let started_at = Instant::now();
        loop {
            let mut last_error = Error::new(Exit::Unreachable, "no manager is known");
            for manager in self.managers.clone() {
                match self.call_manager(&manager, stage).await {
                    Ok(response) => {
                        let others = response.managers.iter().map(|other| other.address.clone());
                        let new = others.filter(|address| !self.managers.contains(address));
                        let new: Vec<String> = new.collect();
                        self.managers.extend(new);
                        return Ok(response);
                    }
                    Err(CallError::Refused(failure)) => return Err(failure),
                    Err(CallError::Transient(failure)) => last_error = failure,
                }
            }

            if started_at.elapsed() > LEADERLESS_MAX {
                return Err(last_error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn call_manager(
        &self,
        manager: &str,
        stage: Stage,
    ) -> Result<internal::LeaveResponse, CallError> {
        let target = Target::Tcp(manager.to_owned());
        let channel = self.files.dialer.connect(&target).await.map_err(|error| {
            CallError::Transient(Error::new(Exit::Unreachable, format!("{manager}: {error}")))
        })?;

        let done = stage == Stage::Done;
        let mut client = MembershipClient::new(channel);
        let message = internal::LeaveRequest { done, force: self.force };
        let status = match client.leave(request(message)).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };

        match status.code() {
            // The node was removed by an earlier call whose response was lost.
            Code::NotFound | Code::PermissionDenied if done => {
                Ok(internal::LeaveResponse::default())
            }
            Code::FailedPrecondition | Code::NotFound | Code::PermissionDenied => {
                Err(CallError::Refused(status.into()))
            }
            _ => Err(CallError::Transient(status.into())),
        }
    }
}

/// Renames the data directory, or deletes it. Returns the new path, if any.
fn retire_data_dir(dir: &Path, remove: bool) -> Result<Option<PathBuf>> {
    let failed = |error: std::io::Error| {
        let why = format!("the node has left, but {} is still there: {error}", dir.display());
        Error::new(Exit::Failed, why).hint("delete it before you start another node there")
    };

    // The node's tasks have exited, and nobody needs their files any more.
    match std::fs::remove_dir_all(warren_node::tasks_dir(dir)) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }

    if remove {
        std::fs::remove_dir_all(dir).map_err(failed)?;
        return Ok(None);
    }

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut kept = dir.as_os_str().to_owned();
    kept.push(format!(".left-{now}"));
    let kept = PathBuf::from(kept);
    std::fs::rename(dir, &kept).map_err(failed)?;
    Ok(Some(kept))
}
