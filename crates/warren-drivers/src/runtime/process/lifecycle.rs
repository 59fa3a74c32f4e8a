//! Creates, starts, stops and deletes tasks.

use crate::remove::remove_tree;
use crate::runtime::process::files::{
    Root, RunRecord, TaskDir, TaskRecord, blocking, make_traversable, not_found, private,
    read_task, unavailable, write_json,
};
use crate::runtime::process::user::{self, UserIds};
use crate::runtime::process::{ProcessOptions, store, supervise};
use crate::runtime::{ContainerKey, ContainerSpec, Labels, NetworkSpec, RuntimeError};
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use warren_core::spec::{Signal, Template};

/// The timeout for starting a task. Reading a large binary from a slow disk takes seconds.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a task may take to exit after SIGKILL. Any longer means that it's stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// The initial and maximum backoff when polling for a task to exit. Each poll is a few reads from
/// `/proc`.
const POLL_BACKOFF_MIN: Duration = Duration::from_millis(2);
const POLL_BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Maximum length of a supervisor's reply.
const REPLY_BYTES_MAX: u64 = 4096;

/// Accepts only loopback subnets. They need no setup, and processes cannot have other addresses.
pub(super) fn check_network(spec: &NetworkSpec) -> Result<(), RuntimeError> {
    if spec.subnet.addr().is_loopback() && spec.subnet.broadcast().is_loopback() {
        return Ok(());
    }
    Err(RuntimeError::Refused {
        what: format!("network {} ({})", spec.name, spec.subnet),
        why: "processes listen on loopback addresses: give this node a subnet of 127.64.0.0/10"
            .to_owned(),
    })
}

pub(super) async fn create(
    root: &Root,
    options: &ProcessOptions,
    spec: &ContainerSpec,
) -> Result<ContainerKey, RuntimeError> {
    let id = ContainerKey(spec.labels.container_name());
    check(&id, spec)?;
    let user = user::of_task(spec.template.user.as_deref(), spec.address);
    let user = user.map_err(|why| refuse(&id, &why))?;
    store::check(root, &spec.image).await?;

    let dir = root.task(&id)?;
    if let Some(user) = user {
        check_access(root, &id, spec, &dir, user).await?;
    }

    let record = record(root, options, spec, user, &dir)?;
    let labels = spec.labels.clone();
    let outcome = blocking(root, move || create_dir(&dir, &record, &labels)).await?;
    match outcome {
        DirOwner::Ours => Ok(id),
        DirOwner::Foreign(path) => Err(RuntimeError::Conflict {
            what: format!("container {id}"),
            why: format!("{} exists, but does not belong to this task: remove it", path.display()),
        }),
    }
}

/// Refuses a task whose user can't reach the task's directories.
async fn check_access(
    root: &Root,
    id: &ContainerKey,
    spec: &ContainerSpec,
    dir: &TaskDir,
    user: UserIds,
) -> Result<(), RuntimeError> {
    let mut task_dirs = vec![dir.path.clone()];
    if let Some(files) = &spec.files {
        task_dirs.push(files.dir.clone());
    }
    // With a file name appended, the check includes the working directory itself.
    let working_dir = spec.template.working_dir.as_ref().map(|dir| Path::new(dir).join("x"));

    let find_blockers = move || {
        Ok((
            user::first_inaccessible(&task_dirs, user)?,
            user::first_inaccessible(working_dir.as_slice(), user)?,
        ))
    };
    let (task_dir_blocker, working_dir_blocker) = blocking(root, find_blockers).await?;

    let uid = user.uid;
    if let Some(blocker) = task_dir_blocker {
        let why = format!(
            "its user {uid} cannot pass through {} to the task's directory: give the node a data directory that \
             every user can reach, such as /var/lib/warren (--data-dir)",
            blocker.display()
        );
        return Err(refuse(id, &why));
    }
    if let Some(blocker) = working_dir_blocker {
        let why = format!(
            "its user {uid} cannot pass through {} to the working directory: leave the working directory out, or \
             name one that every user can reach",
            blocker.display()
        );
        return Err(refuse(id, &why));
    }
    Ok(())
}

pub(super) fn refuse(id: &ContainerKey, why: &str) -> RuntimeError {
    RuntimeError::Refused { what: format!("container {id}"), why: why.to_owned() }
}

/// Refuses a task that needs something the process runtime can't provide.
fn check(id: &ContainerKey, spec: &ContainerSpec) -> Result<(), RuntimeError> {
    // No `..`, so that every new field needs a decision.
    let Template {
        mounts,
        ports,
        stop,
        // `container_key` covers these.
        resources: _,
        container: _,
        // The supervisor always reaps orphans and forwards signals.
        init: _,
        // The agent takes care of these.
        pinned: _,
        pull: _,
        health: _,
        readiness: _,
        pre_start: _,
        labels: _,
        // These go into the task's record.
        image: _,
        command: _,
        args: _,
        env: _,
        user: _,
        working_dir: _,
        files: _,
    } = &spec.template;

    if let Some(key) = spec.template.container_key() {
        let why = format!(
            "{key} needs a container: leave it out, or run the service on a node with Docker"
        );
        return Err(refuse(id, &why));
    }

    if let Some(mount) = mounts.first() {
        let why = format!(
            "processes cannot have a mount at {}: leave the mount out and use paths of the node, or \
             run the service on a node with Docker",
            mount.target
        );
        return Err(refuse(id, &why));
    }

    if let Some(port) = ports.iter().find(|port| port.host.is_some()) {
        let why = format!(
            "processes cannot have a host port for their port {}: use the name of the service in \
             DNS, or run it on a node with Docker",
            port.container
        );
        return Err(refuse(id, &why));
    }

    if !spec.address.is_loopback() {
        return Err(refuse(
            id,
            "its address is not a loopback address, and processes have no other",
        ));
    }
    // Refuse an unsupported stop signal now, rather than when the task has to stop.
    signal(id, stop.signal).map(drop)
}

fn signal(
    id: &ContainerKey,
    signal: Option<Signal>,
) -> Result<rustix::process::Signal, RuntimeError> {
    let signal = signal.unwrap_or(Signal::TERM);
    let named = rustix::process::Signal::from_named_raw(i32::from(signal.number()));
    named.ok_or_else(|| {
        let why = format!("processes cannot get the real-time signal {signal}: choose another one");
        refuse(id, &why)
    })
}

fn record(
    root: &Root,
    options: &ProcessOptions,
    spec: &ContainerSpec,
    user: Option<UserIds>,
    dir: &TaskDir,
) -> Result<TaskRecord, RuntimeError> {
    let template = &spec.template;
    let mut argv = template.command.iter().chain(&template.args).cloned();
    let name = if template.command.is_empty() { None } else { argv.next() };

    Ok(TaskRecord {
        labels: spec.labels.to_map(),
        address: spec.address,
        program: store::path(root, &spec.image)?,
        original: template.image.as_str().into(),
        name: name.unwrap_or_else(|| template.image.to_string()),
        args: argv.collect(),
        env: environment(spec, dir),
        user,
        working_dir: template.working_dir.as_ref().map_or_else(|| dir.file("work"), PathBuf::from),
        memory_limit: template.resources.memory.map(|limit| limit.0),
        log_bytes_max: options.log_bytes_max.0,
    })
}

/// A task's environment. A process shares the host's file system, so variables tell it where its
/// own files are.
fn environment(spec: &ContainerSpec, dir: &TaskDir) -> BTreeMap<String, String> {
    let mut environment = spec.environment();
    // Files that a task leaves in the machine's `/tmp` would stay after the task is deleted.
    let work = dir.file("work").display().to_string();
    environment.entry("TMPDIR".to_owned()).or_insert(work);
    if let Some(files) = &spec.files {
        let dir = files.dir.display().to_string();
        environment.insert("WARREN_FILES".to_owned(), dir);
    }
    environment
}

/// Whose directory is at the task's path.
enum DirOwner {
    Ours,
    Foreign(PathBuf),
}

/// Creates the directory under a temporary name, and renames it once it's complete.
fn create_dir(dir: &TaskDir, record: &TaskRecord, labels: &Labels) -> io::Result<DirOwner> {
    let staging = hidden_sibling(&dir.path, "new");
    remove_tree(&staging)?;
    make_traversable(&staging)?;
    std::fs::DirBuilder::new().mode(0o700).create(staging.join("work"))?;
    if let Some(UserIds { uid, gid }) = record.user {
        chown(staging.join("work"), Some(uid), Some(gid)).map_err(|error| {
            let why = format!("cannot give the directory to user {uid} of the task: {error}");
            io::Error::new(error.kind(), why)
        })?;
    }
    write_json(&staging.join("task.json"), record)?;

    match std::fs::rename(&staging, &dir.path) {
        Ok(()) => return Ok(DirOwner::Ours),
        Err(error) if is_occupied(&error) => {}
        Err(error) => return Err(error),
    }

    // The directory already exists. That's fine if an earlier attempt created it for the same task.
    remove_tree(&staging)?;
    let old_record = dir.record().ok().flatten();
    let old_labels =
        old_record.and_then(|old| Labels::from_map(&old.labels.into_iter().collect()).ok());
    let is_ours = old_labels.is_some_and(|old| old.is_same_task(labels));
    Ok(if is_ours { DirOwner::Ours } else { DirOwner::Foreign(dir.path.clone()) })
}

fn is_occupied(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AlreadyExists
            | io::ErrorKind::DirectoryNotEmpty
            | io::ErrorKind::NotADirectory
    )
}

/// A hidden sibling of `path`.
fn hidden_sibling(path: &Path, kind: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{kind}-{name}"))
}

pub(super) async fn start(
    root: &Root,
    options: &ProcessOptions,
    id: &ContainerKey,
) -> Result<(), RuntimeError> {
    let timed_out =
        |_| RuntimeError::Timeout { what: "starting the task".to_owned(), after: START_TIMEOUT };
    let started = async {
        // The previous run's supervisor is still exiting, or another attempt is just starting the
        // task.
        while !try_start(root, options, id).await? {
            tokio::time::sleep(POLL_BACKOFF_MAX).await;
        }
        Ok(())
    };
    tokio::time::timeout(START_TIMEOUT, started).await.map_err(timed_out)?
}

/// Starts a task unless it is running. Returns `false` if the task has a supervisor but is not
/// running.
async fn try_start(
    root: &Root,
    options: &ProcessOptions,
    id: &ContainerKey,
) -> Result<bool, RuntimeError> {
    let dir = root.task(id)?;
    let check = {
        let root = root.clone();
        let dir = dir.clone();
        move || check_start(&root, &dir)
    };

    match blocking(root, check).await?.ok_or_else(|| not_found(id))? {
        StartCheck::AlreadyRunning => Ok(true),
        StartCheck::AddressInUse { by, address } => Err(RuntimeError::Conflict {
            what: format!("container {id}"),
            why: format!("its address {address} is in use by container {by}"),
        }),
        StartCheck::Startable => match spawn_supervisor(root, options, &dir).await?.as_str() {
            supervise::STARTED => Ok(true),
            supervise::BUSY => Ok(false),
            "" => Err(unavailable(root, &io::Error::other("the supervisor did not respond"))),
            why => Err(refuse(id, why)),
        },
    }
}

/// Whether a task can be started.
enum StartCheck {
    Startable,
    AlreadyRunning,
    AddressInUse { by: ContainerKey, address: Ipv4Addr },
}

fn check_start(root: &Root, dir: &TaskDir) -> io::Result<Option<StartCheck>> {
    let Some(record) = dir.record()? else { return Ok(None) };
    if dir.live()?.is_some() {
        return Ok(Some(StartCheck::AlreadyRunning));
    }
    for (by, other) in root.all()? {
        let same = other.record()?.is_some_and(|other| other.address == record.address);
        if same && other.path != dir.path && other.live()?.is_some() {
            return Ok(Some(StartCheck::AddressInUse { by, address: record.address }));
        }
    }
    Ok(Some(StartCheck::Startable))
}

/// Starts a supervisor and returns its first line of output, after which it runs independently. If
/// it exits before this process, Tokio's orphan queue reaps it.
async fn spawn_supervisor(
    root: &Root,
    options: &ProcessOptions,
    dir: &TaskDir,
) -> Result<String, RuntimeError> {
    let failed = |error: io::Error| unavailable(root, &error);
    let log_path = dir.file("supervisor.log");
    let log_file = blocking(root, move || private().append(true).open(log_path)).await?;

    let mut child = command(options)
        .map_err(failed)?
        .args([supervise::RUN.as_ref(), dir.path.as_os_str()])
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log_file)
        .spawn()
        .map_err(failed)?;

    let reply = child.stdout.take().ok_or_else(|| failed(io::Error::other("no output")))?;
    let mut line = String::new();
    let mut reply = BufReader::new(reply.take(REPLY_BYTES_MAX));
    reply.read_line(&mut line).await.map_err(failed)?;
    Ok(line.trim().to_owned())
}

/// The supervisor's command, without its last arguments.
pub(super) fn command(options: &ProcessOptions) -> io::Result<Command> {
    let mut argv = options.supervisor.iter();
    let program = argv.next().ok_or_else(|| io::Error::other("no supervisor command is set"))?;
    let mut command = Command::new(program);
    // This is what `ps` shows. The executable itself is often `/proc/self/exe`.
    command.arg0("warren").args(argv);
    Ok(command)
}

/// The current run of an existing container. `None` if it is not running.
async fn live(root: &Root, id: &ContainerKey) -> Result<Option<RunRecord>, RuntimeError> {
    read_task(root, id, |dir, _| dir.live()).await
}

pub(super) async fn stop(
    root: &Root,
    id: &ContainerKey,
    stop_signal: Option<Signal>,
    limit: Duration,
) -> Result<(), RuntimeError> {
    let Some(run) = live(root, id).await? else { return Ok(()) };
    let signal = signal(id, stop_signal)?;
    blocking(root, move || run.task.signal(signal)).await?;
    match tokio::time::timeout(limit, wait_for_exit(root, id)).await {
        Ok(ended) => ended,
        Err(_) => kill(root, id).await,
    }
}

pub(super) async fn kill(root: &Root, id: &ContainerKey) -> Result<(), RuntimeError> {
    let Some(run) = live(root, id).await? else { return Ok(()) };
    blocking(root, move || run.task.kill_all()).await?;
    let what = || format!("the end of container {id}");
    tokio::time::timeout(KILL_TIMEOUT, wait_for_exit(root, id))
        .await
        .map_err(|_| RuntimeError::Timeout { what: what(), after: KILL_TIMEOUT })?
}

/// Waits until the task has exited and that has been recorded, or until its supervisor is gone too.
async fn wait_for_exit(root: &Root, id: &ContainerKey) -> Result<(), RuntimeError> {
    let mut pause = POLL_BACKOFF_MIN;
    while live(root, id).await?.is_some() {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(POLL_BACKOFF_MAX);
    }
    Ok(())
}

pub(super) async fn remove(root: &Root, id: &ContainerKey) -> Result<(), RuntimeError> {
    match kill(root, id).await {
        Ok(()) => {}
        Err(RuntimeError::NotFound { .. }) => return Ok(()),
        Err(error) => return Err(error),
    }

    let dir = root.task(id)?;
    blocking(root, move || {
        // Rename the directory first, so that nobody sees a half-deleted task.
        let gone = hidden_sibling(&dir.path, "gone");
        remove_tree(&gone)?;
        std::fs::rename(&dir.path, &gone)?;
        remove_tree(&gone)
    })
    .await
}
