//! Runs commands inside running containers.

use crate::runtime::docker::cgroup::Cgroup;
use crate::runtime::docker::client::{CHANGE_TIMEOUT, Client, READ_TIMEOUT};
use crate::runtime::docker::interruptions::EventLog;
use crate::runtime::{
    ContainerKey, ExecControl, ExecSession, ExecSpec, Exit, OutputChunk, OutputStream,
    RuntimeError, TtySize, unix_nanos,
};
use async_trait::async_trait;
use bollard::container::{AttachContainerResults, LogOutput};
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ContainerState, ContainerStateStatusEnum, ExecConfig};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, InspectContainerOptions, ResizeContainerTTYOptionsBuilder,
    ResizeExecOptionsBuilder,
};
use futures::{StreamExt, TryStreamExt, future};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The initial and maximum backoff when polling for a command's exit code after its output has
/// ended.
const POLL_BACKOFF_MIN: Duration = Duration::from_millis(10);
const POLL_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The shell exit code for a command that exists but can't be run.
const CANNOT_RUN: i32 = 126;
/// The shell exit code for a missing command.
const NOT_FOUND: i32 = 127;

pub(super) async fn exec(
    client: &Client,
    id: &ContainerKey,
    spec: ExecSpec,
) -> Result<ExecSession, RuntimeError> {
    let what = format!("a command in container {id}");
    let ExecSpec { tty, stdin, .. } = spec;
    let call = client.docker.create_exec(&id.0, config(spec));
    let exec = client.call(&what, CHANGE_TIMEOUT, call).await?.id;

    let options = StartExecOptions { detach: false, tty: tty.is_some(), output_capacity: None };
    let started = client.docker.start_exec(&exec, Some(options));
    let started = client.call(&what, CHANGE_TIMEOUT, started).await?;
    let StartExecResults::Attached { output, input } = started else {
        return Err(client.unavailable(format!("{what} was started without its output")));
    };

    let is_command_missing = Arc::new(AtomicBool::new(false));
    let control = Control {
        client: client.clone(),
        container: id.clone(),
        exec,
        what: what.clone(),
        tty: tty.is_some(),
        is_command_missing: Arc::clone(&is_command_missing),
    };
    if let Some(size) = tty {
        // Ignore errors. Either the command has already exited, which engines report in several
        // ways, or its output merely has the wrong width.
        if let Err(error) = control.resize(size).await {
            tracing::debug!(%error, "terminal not resized");
        }
    }

    let translate = client.translator(what);
    let output = output
        .map_err(move |error| translate(&error))
        .try_filter_map(|frame| future::ready(Ok(chunk(frame))));
    // The engine reports a missing command in the first chunk of output. `Control::wait` needs to
    // know.
    let output = output.enumerate().map(move |(i, frame)| {
        if i == 0 && frame.as_ref().is_ok_and(|frame| is_missing_command_error(&frame.bytes)) {
            is_command_missing.store(true, Ordering::Relaxed);
        }
        frame
    });

    Ok(ExecSession {
        stdin: stdin.then_some(input),
        output: output.boxed(),
        control: Box::new(control),
    })
}

/// Attaches to a container and then starts it, as `docker run` does, so that no output is lost.
pub(super) async fn start_attached(
    client: &Client,
    id: &ContainerKey,
    tty: Option<TtySize>,
    stdin: bool,
) -> Result<ExecSession, RuntimeError> {
    let control =
        Attached { client: client.clone(), id: id.clone(), what: format!("container {id}") };
    let what = control.what.clone();
    if control.state().await?.status != Some(ContainerStateStatusEnum::CREATED) {
        return Err(RuntimeError::Conflict { what, why: "it was started before".to_owned() });
    }

    let query =
        AttachContainerOptionsBuilder::new().stream(true).stdin(stdin).stdout(true).stderr(true);
    let attach = client.docker.attach_container(&id.0, Some(query.build()));
    let AttachContainerResults { output, input } =
        client.call(&what, CHANGE_TIMEOUT, attach).await?;
    super::container::start(client, id).await?;
    if let Some(size) = tty
        && let Err(error) = control.resize(size).await
    {
        tracing::debug!(%error, "terminal not resized");
    }

    let translate = client.translator(what);
    let output = output.map_err(move |error| translate(&error));
    let output = output.try_filter_map(|frame| future::ready(Ok(chunk(frame)))).boxed();
    Ok(ExecSession { stdin: stdin.then_some(input), output, control: Box::new(control) })
}

/// Controls the main process of a container.
struct Attached {
    client: Client,
    id: ContainerKey,
    what: String,
}

/// The exit code of a process that SIGTERM has killed. An interrupted run gets it in place of 0, so
/// that a script doesn't carry on as if it had finished.
const TERMINATED: i32 = 143;

impl Attached {
    async fn was_interrupted(&self, state: &ContainerState) -> Result<bool, RuntimeError> {
        let at = unix_nanos(super::read::time(state.finished_at.as_deref()));
        let exit = Exit { at, code: Some(0), out_of_memory: false, interruption: None };
        Ok(EventLog::read(&self.client).await?.interruption_of(&self.id, exit).is_some())
    }

    async fn state(&self) -> Result<ContainerState, RuntimeError> {
        let call =
            self.client.docker.inspect_container(&self.id.0, None::<InspectContainerOptions>);
        Ok(self.client.call(&self.what, READ_TIMEOUT, call).await?.state.unwrap_or_default())
    }
}

#[async_trait]
impl ExecControl for Attached {
    async fn resize(&self, size: TtySize) -> Result<(), RuntimeError> {
        let query =
            ResizeContainerTTYOptionsBuilder::new().h(size.rows.into()).w(size.columns.into());
        let call = self.client.docker.resize_container_tty(&self.id.0, query.build());
        self.client.call(&self.what, READ_TIMEOUT, call).await
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let mut pause = POLL_BACKOFF_MIN;
        loop {
            let state = self.state().await?;
            if let Some(code) = state.exit_code
                && state.running != Some(true)
            {
                if code == 0 && self.was_interrupted(&state).await? {
                    return Ok(TERMINATED);
                }
                return Ok(i32::try_from(code).unwrap_or(i32::MAX));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(POLL_BACKOFF_MAX);
        }
    }
}

fn config(spec: ExecSpec) -> ExecConfig {
    ExecConfig {
        attach_stdin: Some(spec.stdin),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(spec.tty.is_some()),
        env: Some(spec.env.into_iter().map(|(name, value)| format!("{name}={value}")).collect()),
        cmd: Some(spec.command),
        user: spec.user,
        ..Default::default()
    }
}

fn chunk(frame: LogOutput) -> Option<OutputChunk> {
    let (stream, bytes) = match frame {
        LogOutput::StdErr { message } => (OutputStream::Stderr, message),
        LogOutput::StdOut { message } | LogOutput::Console { message } => {
            (OutputStream::Stdout, message)
        }
        LogOutput::StdIn { .. } => return None,
    };
    Some(OutputChunk { stream, bytes })
}

/// Whether this is the engine's error message for a missing command.
fn is_missing_command_error(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let why = ["no such file or directory", "executable file not found"];
    text.starts_with("OCI runtime exec failed") && why.iter().any(|why| text.contains(why))
}

#[derive(Debug)]
struct Control {
    client: Client,
    container: ContainerKey,
    exec: String,
    what: String,
    tty: bool,
    /// Whether the engine reported that there is no such command.
    is_command_missing: Arc<AtomicBool>,
}

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, size: TtySize) -> Result<(), RuntimeError> {
        if !self.tty {
            let why = "it has no terminal to resize".to_owned();
            return Err(RuntimeError::Refused { what: self.what.clone(), why });
        }
        let rows = i32::from(size.rows);
        let columns = i32::from(size.columns);
        let query = ResizeExecOptionsBuilder::new().h(rows).w(columns).build();
        let call = self.client.docker.resize_exec(&self.exec, query);
        self.client.call(&self.what, READ_TIMEOUT, call).await
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        let mut pause = POLL_BACKOFF_MIN;
        loop {
            let call = self.client.docker.inspect_exec(&self.exec);
            let state = self.client.call(&self.what, READ_TIMEOUT, call).await?;
            if let Some(code) = state.exit_code
                && state.running != Some(true)
            {
                let is_command_missing = self.is_command_missing.load(Ordering::Relaxed);
                return Ok(match i32::try_from(code).unwrap_or(i32::MAX) {
                    // Engines return different codes for a missing command. Shells always return
                    // this one.
                    CANNOT_RUN if is_command_missing => NOT_FOUND,
                    code => code,
                });
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(POLL_BACKOFF_MAX);
        }
    }

    /// Docker's API can't kill an exec, so this signals the process itself. It does nothing if
    /// Docker runs elsewhere.
    async fn kill(&self) {
        let call = self.client.docker.inspect_exec(&self.exec);
        let Ok(state) = self.client.call(&self.what, READ_TIMEOUT, call).await else { return };
        if state.running != Some(true) || Cgroup::of(&self.container, state.pid).await.is_none() {
            return;
        }

        // The command leads a process group, which also has the children of a shell.
        if let Some(pid) = state.pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            let killed =
                kill_process_group(pid, Signal::KILL).or_else(|_| kill_process(pid, Signal::KILL));
            if let Err(error) = killed {
                tracing::debug!(%error, "command not killed");
            }
        }
    }
}
