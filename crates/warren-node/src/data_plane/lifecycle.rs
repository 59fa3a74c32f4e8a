//! Supervises the data plane: adopts one started by an earlier node process, replaces it after an
//! upgrade, and restarts it if it exits.

use super::connection::{Connection, Reports};
use super::instances::Instances;
use super::process::{self, Running};
use super::updates::Updates;
use crate::status::conditions::{self, Problems};
use rustix::process::Pid;
use std::path::PathBuf;
use std::time::Duration;
use tokio::process::Child;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_wire::internal;

/// The initial and maximum restart backoff. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A data plane that has run this long is considered to have started successfully.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The node reports a problem after this many consecutive failures. A single one is repaired before
/// anyone would notice.
const FAILURES_REPORTED: u32 = 3;

/// The node kills a data plane after this many consecutive broken connections.
const DISCONNECTS_MAX: u32 = 3;

/// How long an old data plane may keep running once it's been replaced. It should exit by itself
/// within 10 minutes.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(660);

/// Keeps a data plane with these settings running.
#[derive(Clone)]
pub(super) struct Lifecycle {
    pub(super) data_dir: PathBuf,
    pub(super) settings: internal::DataPlaneSettings,
    pub(super) updates: Updates,
    pub(super) reports: Reports,
}

impl Lifecycle {
    /// Starts by adopting the data planes that are `running`. Never returns.
    pub(super) async fn run(self, running: Vec<Running>, problems: watch::Sender<Problems>) {
        let is_current =
            |instance: &Running| instance.program == self.settings.program && !instance.is_retiring;
        let (mut current, mut old): (Vec<_>, Vec<_>) = running.into_iter().partition(is_current);
        // Adopt one and retire the rest. Several are current if a node process exited during a
        // replacement.
        let mut to_adopt = current.pop();
        old.append(&mut current);

        // Each one added replaces those before it, so the ones already retiring must come first.
        old.sort_by_key(|instance| !instance.is_retiring);
        let mut retiring = JoinSet::new();
        for instance in old {
            let number = self.reports.add(&instance);
            retiring.spawn(self.clone().retire(number, instance));
        }

        let mut child = None;
        let mut failures = 0_u32;
        let mut reported = Problems::new();
        loop {
            let running = match to_adopt.take() {
                Some(running) => Ok(running),
                None => process::start(&self.data_dir, &mut child).await,
            };
            let why = match running {
                Ok(running) => {
                    let number = self.reports.add(&running);
                    let mut serving = Box::pin(self.serve(number, running, &mut child));
                    tokio::select! {
                        why = &mut serving => why,
                        () = sleep(STABLE_AFTER) => {
                            failures = 0;
                            conditions::report(&problems, &mut reported, Problems::new());
                            serving.await
                        }
                    }
                }
                Err(why) => why,
            };

            tracing::warn!(why, "the data plane has ended, starting it again");
            failures += 1;
            if failures >= FAILURES_REPORTED {
                conditions::report(&problems, &mut reported, [problem(&why)].into());
                self.reports.update(Instances::withdraw);
            }
            sleep(backoff(failures)).await;
        }
    }

    /// Serves a data plane until its process exits. Returns the reason.
    async fn serve(&self, number: u32, mut running: Running, child: &mut Option<Child>) -> String {
        let mut disconnect_count = 0;
        loop {
            let started = Instant::now();
            // Prefer the child's PID: a connection made before the child listens has this process
            // as its peer.
            let child_pid =
                child.as_ref().and_then(|child| Pid::from_raw(child.id()?.try_into().ok()?));
            let pid = child_pid.or_else(|| running.channel.peer());
            let connection = Connection { number, running: &running, pid, reports: &self.reports };
            let settings = self.settings.clone();
            let updates = self.updates.clone();
            let why = connection.run(&self.data_dir, settings, updates).await;

            disconnect_count =
                if started.elapsed() < STABLE_AFTER { disconnect_count + 1 } else { 1 };
            // Try to reconnect first, because the process may still be running, for example after a
            // long suspension.
            let reconnected = if disconnect_count < DISCONNECTS_MAX {
                process::connect_or_kill(&running.path, child).await
            } else {
                let how = process::kill_now(&running.path, child).await;
                Err(format!("the node has stopped it{how}"))
            };
            match reconnected {
                Ok(reconnected) => running = reconnected,
                Err(how) => {
                    self.reports.update(|instances| instances.remove(number));
                    return format!("{why}: {how}");
                }
            }

            tracing::warn!(why, "the connection to the data plane broke, connecting again");
            sleep(BACKOFF_MIN).await;
        }
    }

    /// Serves an old data plane until it has drained its connections or run out of time.
    async fn retire(self, number: u32, running: Running) {
        let path = running.path.clone();
        let mut instances = self.reports.instances.subscribe();
        let deadline = async {
            if instances.wait_for(|instances| instances.is_dispensable(number)).await.is_err() {
                std::future::pending::<()>().await;
            }
            sleep(RETIRE_TIMEOUT).await;
        };

        // An earlier node process started it, so it isn't our child.
        let mut child = None;
        tokio::select! {
            _ = self.serve(number, running, &mut child) => {}
            () = deadline => {
                tracing::warn!("an old data plane does not exit, killing it");
                process::kill_now(&path, &mut None).await;
                self.reports.update(|instances| instances.remove(number));
            }
        }
    }
}

/// The backoff before the next start, after this many consecutive failures.
fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(BACKOFF_MAX)
}

fn problem(why: &str) -> NodeProblem {
    let text = format!(
        "DNS and published ports of this node do not respond, because its data plane keeps failing: {why}; see the log \
         of the node"
    );
    NodeProblem::new(NodeProblemKind::DataPlaneDown, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_backoff_starts_short_and_is_capped() {
        assert!((1..=3).map(backoff).sum::<Duration>() < Duration::from_secs(1));
        assert!((1..100).all(|failures| backoff(failures) <= backoff(failures + 1)));
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }
}
