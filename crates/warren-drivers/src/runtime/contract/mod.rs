//! The contract that every runtime must satisfy. Each implementation runs these checks in its
//! tests.
//!
//! A runtime's tests implement [`Fixture`] and call [`runtime_contract!`](crate::runtime_contract),
//! which creates one test for each check. The checks run a small probe binary
//! (`tests/apps/probe.rs`) with different arguments.

#![expect(
    clippy::missing_errors_doc,
    reason = "every check fails in the same way: the runtime broke it"
)]

mod files;
mod images;
mod io;
mod life;
mod limits;

pub use files::*;
pub use images::*;
use io::all;
pub use io::*;
pub use life::*;
pub use limits::*;

use crate::runtime::{
    Container, ContainerKey, ContainerRuntime, ContainerSpec, ContainerState, Dns, Exit, Labels,
    NetworkSpec, PullProgress, RuntimeError, Scope,
};
use async_trait::async_trait;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use warren_core::id::{RevisionNumber, ServiceId, Slot, TaskId};
use warren_core::spec::{Image, PinnedImage, PullPolicy, ServiceName, Template};

/// The timeout for everything that must happen. It is long, so that a busy machine does not fail
/// the checks.
const DEADLINE: Duration = Duration::from_secs(60);

/// The poll interval for conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the checks need from a runtime.
#[async_trait]
pub trait Fixture: Send + Sync {
    /// Opens the runtime, as Warren does after a restart.
    ///
    /// # Errors
    /// The errors of the runtime's own function for this.
    async fn open(&self, scope: Scope) -> Result<Arc<dyn ContainerRuntime>, RuntimeError>;

    /// The scope of the check's containers. Nothing else may use it.
    fn scope(&self) -> Scope;

    /// The probe's image, which must be present on this machine.
    fn image(&self) -> Image;

    /// The path of the probe binary, for commands inside a container.
    fn program(&self) -> String;

    /// The network to use. Its addresses must be free on this machine.
    fn network(&self) -> NetworkSpec;

    /// A valid image name that doesn't exist.
    fn absent_image(&self) -> Image;

    /// A valid image digest that doesn't exist.
    fn absent_bytes(&self) -> PinnedImage {
        PinnedImage(format!("sha256:{}", "0".repeat(64)))
    }

    /// Modifies a probe template so that its task can be created but not started.
    ///
    /// # Errors
    /// It cannot be created.
    async fn unrunnable(&self, template: Template) -> Result<Template, Broken>;

    /// Occupies a container name with something that isn't Warren's.
    ///
    /// # Errors
    /// It cannot be created.
    async fn squat(&self, name: &str) -> Result<(), Broken>;
}

/// A check that failed.
pub struct Broken(String);

impl Broken {
    /// Creates the error for a failed check.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

impl fmt::Debug for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<E: std::error::Error> From<E> for Broken {
    fn from(error: E) -> Self {
        Self(format!("{error} ({error:?})"))
    }
}

/// The result of a check.
pub type Checked = Result<(), Broken>;

macro_rules! ensure {
    ($holds:expr, $($why:tt)+) => {
        if !$holds {
            return Err($crate::runtime::contract::Broken::new(format!($($why)+)));
        }
    };
}
pub(crate) use ensure;

/// Creates one `#[tokio::test]` for each check. `$run` is an async function with two arguments: the
/// check's name, and the check, which is a function of a `&dyn Fixture`.
#[macro_export]
macro_rules! runtime_contract {
    ($run:path) => {
        $crate::runtime_contract! {
            $run:
            machine_info_is_reported,
            image_resolves_to_its_digest,
            missing_image_errors_name_the_image,
            an_image_in_use_or_kept_stays,
            task_lifecycle_steps_are_idempotent,
            a_task_is_created_once,
            an_exit_code_is_kept_and_a_task_starts_again,
            a_task_that_ignores_its_signal_is_killed,
            a_command_that_cannot_run_is_refused,
            a_foreign_container_is_a_conflict,
            an_address_in_use_is_a_conflict,
            tasks_are_adopted_after_a_restart,
            another_node_sees_nothing,
            many_tasks_start_at_once,
            leaving_removes_only_this_node_s_tasks,
            a_task_gets_its_environment_and_arguments,
            task_runs_as_its_user_in_its_working_dir,
            task_is_reachable_at_its_address,
            task_files_are_readable_but_read_only,
            logs_have_lines_streams_and_timestamps,
            logs_follow_until_the_end,
            logs_cut_long_lines_and_keep_bytes,
            exec_returns_output_and_exit_code,
            a_command_reads_its_input,
            exec_input_has_backpressure,
            a_command_may_stop_reading,
            a_command_on_a_terminal,
            a_command_needs_a_running_task,
            task_over_its_memory_limit_is_killed,
            killed_processes_are_counted,
            resource_usage_is_measured,
            changes_are_announced,
        }
    };
    ($run:path: $($check:ident),+ $(,)?) => {
        $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $check() {
                $run(stringify!($check), |fixture| {
                    Box::pin($crate::runtime::contract::$check(fixture))
                })
                .await;
            }
        )+
    };
}

/// A fixture with an open runtime, a network and a resolved image. The runtime's other tests can
/// use it too.
pub struct Bench<'a> {
    /// The fixture.
    pub fixture: &'a dyn Fixture,
    /// The runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The probe's image.
    pub image: PinnedImage,
}

impl fmt::Debug for Bench<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bench").field("image", &self.image).finish_non_exhaustive()
    }
}

impl<'a> Bench<'a> {
    /// Opens the runtime and prepares what every check needs.
    pub async fn new(fixture: &'a dyn Fixture) -> Result<Self, Broken> {
        let runtime = fixture.open(fixture.scope()).await?;
        runtime.prepare_network(&fixture.network()).await?;
        let image = runtime.resolve(&fixture.image(), PullPolicy::Missing).await?;
        let (progress, _) = watch::channel(PullProgress::default());
        runtime.pull(&image, &fixture.image(), &progress).await?;
        Ok(Self { fixture, runtime, image })
    }

    /// A task that runs the probe with these arguments. `task` also determines its address.
    #[must_use]
    pub fn spec(&self, task: u8, args: &[&str]) -> ContainerSpec {
        let mut template = Template::new(self.fixture.image());
        template.args = args.iter().map(|word| (*word).to_owned()).collect();
        // The probe has no signal handlers, so as PID 1 it would ignore every signal.
        template.init = true;
        self.spec_of(task, template)
    }

    /// A task with this template.
    #[must_use]
    pub fn spec_of(&self, task: u8, template: Template) -> ContainerSpec {
        let network = self.fixture.network();
        let base = u32::from(network.subnet.network());
        let scope = self.fixture.scope();
        ContainerSpec {
            labels: Labels {
                cluster: scope.cluster,
                epoch: 1,
                service: service(),
                service_id: ServiceId(7),
                task: TaskId(u64::from(task)),
                slot: Slot(u32::from(task)),
                node: scope.node,
                version: RevisionNumber(3),
            },
            template,
            image: self.image.clone(),
            network: network.name,
            address: Ipv4Addr::from(base + 10 + u32::from(task)),
            dns: Dns::default(),
            files: None,
            existing: Vec::new(),
            copies: [].into(),
        }
    }

    /// Creates and starts a task.
    pub async fn run(&self, spec: &ContainerSpec) -> Result<ContainerKey, Broken> {
        let id = self.runtime.create(spec).await?;
        self.runtime.start(&id).await?;
        Ok(id)
    }

    /// Waits for a task to exit.
    pub async fn end(&self, id: &ContainerKey) -> Result<Exit, Broken> {
        eventually(&format!("the end of {id}"), || async {
            Ok(match self.runtime.inspect(id).await?.state {
                ContainerState::Exited(exit) => Some(exit),
                ContainerState::Created | ContainerState::Running(_) => None,
            })
        })
        .await
    }

    /// Runs a task until it exits, and returns its output.
    pub async fn output(
        &self,
        spec: &ContainerSpec,
    ) -> Result<(ContainerKey, Exit, String), Broken> {
        let id = self.run(spec).await?;
        let exit = self.end(&id).await?;
        let lines = all(&*self.runtime, &id).await?;
        let texts = lines.iter().map(|line| String::from_utf8_lossy(&line.bytes).into_owned());
        Ok((id, exit, texts.collect::<Vec<_>>().join("\n")))
    }

    async fn only(&self) -> Result<Container, Broken> {
        let mut containers = self.runtime.list().await?;
        ensure!(containers.len() == 1, "one container was expected: {containers:?}");
        containers.pop().ok_or_else(|| Broken::new("no container"))
    }
}

/// The probe's service name.
fn service() -> ServiceName {
    // Parsing can't fail for this name.
    ServiceName::parse("probe").unwrap_or_else(|error| unreachable!("{error}"))
}

/// Polls `look` until it returns something.
async fn eventually<T, F>(what: &str, look: impl Fn() -> F) -> Result<T, Broken>
where
    F: Future<Output = Result<Option<T>, Broken>>,
{
    let begin = Instant::now();
    loop {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        ensure!(begin.elapsed() < DEADLINE, "{what} did not come within {DEADLINE:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Awaits `work`, failing after [`DEADLINE`].
async fn within<T>(what: &str, work: impl Future<Output = T>) -> Result<T, Broken> {
    let done = tokio::time::timeout(DEADLINE, work).await;
    done.map_err(|_| Broken::new(format!("{what} did not come within {DEADLINE:?}")))
}
