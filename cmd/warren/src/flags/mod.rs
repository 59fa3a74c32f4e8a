//! Flags that describe a service, shared by `create` and `update`. They change core's spec of the
//! service.

mod canary;
mod change;
mod files;
mod gate;
pub mod health;
mod ingress;
pub mod parse;
mod publish;
mod remove;
mod rollout;
mod split;

pub use change::ChangeFlags;
use files::FileFlags;
pub use remove::RemoveFlags;
use rollout::RolloutFlags;

use crate::error::{Error, Result};
use crate::field_names::flag_or;
use clap::Args;
use health::HealthFlags;
use ingress::IngressFlags;
use publish::Publish;
use std::path::{Path, PathBuf};
use std::time::Duration;
use warren_core::spec::{
    Constraint, FieldError, Image, LabelKey, ModeName, Mount, Placement, Port, PullPolicy,
    Resources, RestartCondition, ServiceSpec, Signal, Template,
};
use warren_core::units::{Bytes, MilliCpu};
use warren_manifest::env_file;

/// What a lower `advance` does to a version that's already accepted.
pub const ACCEPTED: &str =
    "`advance` no longer affects the accepted version; to go back, revert the image";

/// What a service runs and how.
#[derive(Args, Clone, Debug, Default)]
pub struct SpecFlags {
    /// Arguments for the command, replacing those in the image
    #[arg(last = true, value_name = "ARGS")]
    args: Vec<String>,
    #[command(flatten)]
    tasks: TaskFlags,
    #[command(flatten)]
    ingress: IngressFlags,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    resources: ResourceFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    placement: PlacementFlags,
    #[command(flatten)]
    rollout: RolloutFlags,
}

/// What each task runs.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Tasks")]
struct TaskFlags {
    /// Image to run; for the process runtime, the path of an executable
    #[arg(long)]
    image: Option<Image>,
    /// Command to run instead of the image's entrypoint (no shell; quotes keep spaces); "" clears
    /// it
    #[arg(long, value_name = "COMMAND", value_parser = command)]
    command: Option<CommandLine>,
    /// Number of tasks [default: 1]
    #[arg(long, short, value_name = "N", allow_negative_numbers = true, value_parser = replicas)]
    replicas: Option<u32>,
    /// `replicated`, `global` for one task on every node, or `job` [default: replicated]
    #[arg(long, value_name = "MODE", value_parser = parse::word::<ModeName>())]
    mode: Option<ModeName>,
    /// Make it a job that runs at these times, as in "0 3 * * *"; for a zone other than UTC, add
    /// --set schedule.time_zone=Europe/Berlin
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Set an environment variable (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse::pair)]
    env: Vec<(String, String)>,
    /// Read environment variables from a file in the format of Docker Compose; `--env` takes
    /// precedence
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Port that the tasks listen on (repeatable); a named port can be found by a DNS SRV query
    #[arg(long, short, value_name = "[NAME=]PORT[/PROTO]", value_parser = parse::port)]
    port: Vec<Port>,
    /// Open a port on every node that forwards to the ready tasks (repeatable), as in 8080:http or
    /// 127.0.0.1:9000:9000
    ///
    /// TARGET is the name or the number of a port of the tasks. You can also publish a range, as in
    /// 8000-8010:8000-8010. PROTOCOL is tcp, udp, http or http2. By default, it follows from the
    /// name of the target port: http…, grpc… and h2c… carry HTTP, all others TCP. Warren splits
    /// HTTP traffic per request.
    ///
    /// Options: retry=idempotent, max-body=SIZE, trusted-proxy=NETWORK,
    /// proxy-protocol=send|accept|both. With mode=host, only nodes that run a task open the port,
    /// and it forwards to that task.
    #[arg(long, value_name = "[ADDRESS:]PORT:TARGET[/PROTOCOL][,OPTION]", value_parser = publish::parse)]
    publish: Vec<Publish>,
    /// Mount files (repeatable):
    /// type=bind|volume|tmpfs,source=…,target=…[,readonly][,per-task][,size=…]; per-task gives each
    /// task its own volume, bind needs the host role
    #[arg(long, value_name = "MOUNT", value_parser = parse::mount)]
    mount: Vec<Mount>,
    /// User to run as; with the process runtime this needs the host role
    #[arg(long, short, value_name = "NAME|UID[:GID]")]
    user: Option<String>,
    /// Working directory
    #[arg(long, short, value_name = "PATH")]
    workdir: Option<String>,
    /// When to pull the image [default: missing]
    #[arg(long, value_name = "POLICY", value_parser = parse::word::<PullPolicy>())]
    pull: Option<PullPolicy>,
    /// Run an init process as PID 1, which reaps orphans and forwards signals [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    init: Option<bool>,
    /// When to restart a task that has exited [default: any]
    #[arg(long, value_name = "WHEN", value_parser = parse::word::<RestartCondition>())]
    restart: Option<RestartCondition>,
    /// Signal that asks a task to stop [default: the image's STOPSIGNAL, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<Signal>,
    /// How long a task may take to stop before it is killed [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    stop_timeout: Option<Duration>,
    /// Set any key of a manifest (repeatable), as in restart.delay=5s
    ///
    /// Lists and sections are written in YAML, as in 'readiness.http={port: 80, path: /ready}'. An
    /// empty value restores the default, except in a map such as container_labels: to remove an
    /// entry there, set the whole map.
    ///
    /// update.profile applies first, so that other flags override it. All other keys apply last.
    /// docs/reference/manifest.md lists the keys.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    set: Vec<(String, String)>,
    /// Label the service (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse::label)]
    label: Vec<(LabelKey, String)>,
}

/// Resource limits and reservations.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
struct ResourceFlags {
    /// Memory limit of each task; a task above it is killed
    #[arg(long, short, value_name = "SIZE")]
    memory: Option<Bytes>,
    /// CPU limit of each task, as in 0.5 or 500m; a task that reaches it is throttled
    #[arg(long, value_name = "CORES")]
    cpus: Option<MilliCpu>,
    /// Memory to reserve for each task [default: its limit]
    #[arg(long, value_name = "SIZE")]
    reserve_memory: Option<Bytes>,
    /// CPU to reserve for each task [default: its limit]
    #[arg(long, value_name = "CORES")]
    reserve_cpus: Option<MilliCpu>,
}

/// Where tasks may run.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Placement")]
struct PlacementFlags {
    /// Condition that a node must meet, as in node.labels.disk==ssd (repeatable). Labels that a
    /// node gives itself are node.self.KEY
    #[arg(long, value_name = "CONDITION")]
    constraint: Vec<Constraint>,
    /// Maximum number of tasks on one node; 0 for no limit
    #[arg(long, value_name = "N")]
    max_per_node: Option<u32>,
}

/// A command line, split into words. It has its own type because clap takes a plain list for a
/// repeatable flag.
#[derive(Clone, Debug)]
struct CommandLine(Vec<String>);

fn command(text: &str) -> Result<CommandLine, String> {
    if text.is_empty() {
        return Ok(CommandLine(vec![String::new()]));
    }
    parse::command_line(text).map(CommandLine)
}

/// Parses a replica count.
pub fn replicas(text: &str) -> Result<u32, String> {
    let max = warren_core::spec::REPLICAS_MAX;
    text.parse()
        .ok()
        .filter(|count| *count <= max)
        .ok_or_else(|| format!("{text:?} is not a number of tasks: write 0 to {max}"))
}

/// The error for an invalid field, named by its flag.
pub fn invalid(error: FieldError) -> Error {
    let command = SpecFlags::augment_args(clap::Command::new(""));
    let exists =
        |flag: &str| command.get_arguments().any(|arg| arg.get_long() == flag.strip_prefix("--"));
    Error::usage(format!("{}: {}", flag_or(&error.field, exists), error.problem))
}

/// Sets a field, if its flag is given.
fn set<T>(field: &mut T, given: Option<T>) {
    if let Some(given) = given {
        *field = given;
    }
}

/// Adds the given items, or replaces those with the same key in place: a template in another order
/// is another version, and would replace every task. A new key that's given twice is added twice,
/// for admission to refuse.
fn upsert<T: Clone, K: PartialEq>(list: &mut Vec<T>, given: &[T], key: impl Fn(&T) -> &K) {
    let known = list.len();
    for new in given {
        match list[..known].iter_mut().find(|old| key(old) == key(new)) {
            Some(old) => old.clone_from(new),
            None => list.push(new.clone()),
        }
    }
}

impl SpecFlags {
    /// Applies the given flags to `spec`. All other settings stay.
    ///
    /// # Errors
    /// A value is invalid, flags contradict each other, or a file cannot be read.
    pub fn apply_to(&self, spec: &mut ServiceSpec) -> Result {
        // --schedule implies a job, unless a mode is given.
        let mode = self.tasks.mode.or_else(|| self.tasks.schedule.as_ref().map(|_| ModeName::Job));
        spec.mode = spec.mode.changed(mode, self.tasks.replicas).map_err(invalid)?;

        let template = &mut spec.template;
        self.tasks.apply_to(template)?;
        if !self.args.is_empty() {
            template.args.clone_from(&self.args);
        }
        self.files.apply_to(template);
        self.resources.apply_to(&mut template.resources);
        self.health.apply_to(&mut template.health)?;

        publish::apply_to(&self.tasks.publish, spec)?;
        self.ingress.apply_to(spec);
        spec.labels.extend(self.tasks.label.iter().cloned());
        self.placement.apply_to(&mut spec.placement);
        set(&mut spec.restart.condition, self.tasks.restart);

        // A profile replaces the rollout settings, so it has to come before the flags that adjust
        // them.
        if let Some(name) = self.profile() {
            spec.update = std::mem::take(&mut spec.update).with_profile(name);
        }
        self.rollout.apply_to(&mut spec.update)?;
        set(&mut spec.advance, self.rollout.advance);

        self.apply_keys(spec)?;
        if self.tasks.replicas.is_some() && spec.autoscale.is_some() {
            return Err(Error::usage(format!("--replicas: {}", warren_manifest::AUTOSCALED)));
        }
        Ok(())
    }

    /// Applies `--schedule` and `--set`. Even without them, this validates the spec, as the manager
    /// will.
    fn apply_keys(&self, spec: &mut ServiceSpec) -> Result {
        let mut values = Vec::new();
        if let Some(cron) = &self.tasks.schedule {
            values.push(("schedule.cron".to_owned(), cron.clone()));
        }
        values.extend_from_slice(&self.tasks.set);

        *spec = warren_manifest::set(spec, &values).map_err(|error| {
            let is_cause = |(key, _): &(String, String)| {
                error.field.starts_with(key) || key.starts_with(&error.field)
            };
            if values.iter().any(is_cause) {
                Error::usage(format!("--set {error}"))
            } else {
                invalid(error)
            }
        })?;
        Ok(())
    }

    /// A note about a flag that would do more together with another one. `spec` has these flags.
    pub fn note(&self, spec: &ServiceSpec) -> Option<String> {
        publish::note(&self.tasks.publish, &spec.template).or_else(|| self.rollout.note(spec))
    }

    /// The rollout profile, if `--set` names a valid one.
    pub fn profile(&self) -> Option<warren_core::spec::ProfileName> {
        let (_, name) = self.tasks.set.iter().rfind(|(key, _)| key == "update.profile")?;
        name.parse().ok()
    }

    /// The image, if one is given.
    pub fn image(&self) -> Option<&Image> {
        self.tasks.image.as_ref()
    }
}

impl TaskFlags {
    fn apply_to(&self, template: &mut Template) -> Result {
        set(&mut template.image, self.image.clone());
        set(&mut template.command, self.command.clone().map(|command| command.0));

        for file in &self.env_file {
            template.env.extend(read_env(file)?);
        }
        template.env.extend(self.env.iter().cloned());

        check_unique_ports(&self.port)?;
        for port in &self.port {
            add_port(&mut template.ports, port);
        }

        upsert(&mut template.mounts, &self.mount, |mount| &mount.target);
        template.user = self.user.clone().or_else(|| template.user.take());
        template.working_dir = self.workdir.clone().or_else(|| template.working_dir.take());
        set(&mut template.pull, self.pull);
        set(&mut template.init, self.init);
        template.stop.signal = self.stop_signal.or(template.stop.signal);
        set(&mut template.stop.timeout, self.stop_timeout);
        Ok(())
    }
}

/// Whether both describe the same port of the container.
fn is_same(one: &Port, other: &Port) -> bool {
    (one.container, one.protocol) == (other.container, other.protocol)
}

/// Refuses a port that is given twice.
fn check_unique_ports(ports: &[Port]) -> Result {
    for (i, port) in ports.iter().enumerate() {
        if ports[..i].iter().any(|other| is_same(port, other)) {
            let number = port.container;
            return Err(Error::usage(format!("--port: port {number} is named twice: keep one")));
        }
    }
    Ok(())
}

/// Adds or names a port. An existing port keeps its name, unless the flag gives one.
fn add_port(ports: &mut Vec<Port>, port: &Port) {
    match ports.iter_mut().find(|other| is_same(port, other)) {
        None => ports.push(port.clone()),
        Some(other) => other.name = port.name.clone().or_else(|| other.name.take()),
    }
}

/// Reads the file of an `--env-file`.
pub fn read_env(path: &Path) -> Result<Vec<(String, String)>> {
    let refuse = |why: String| Error::usage(format!("--env-file {}: {why}", path.display()));
    let text = parse::file(path, env_file::BYTES_MAX).map_err(refuse)?;
    env_file::parse(&text, &|name| std::env::var(name).ok()).map_err(refuse)
}

impl ResourceFlags {
    fn apply_to(&self, resources: &mut Resources) {
        resources.memory = self.memory.or(resources.memory);
        resources.cpus = self.cpus.or(resources.cpus);
        resources.reserve_memory = self.reserve_memory.or(resources.reserve_memory);
        resources.reserve_cpus = self.reserve_cpus.or(resources.reserve_cpus);
    }
}

impl PlacementFlags {
    fn apply_to(&self, placement: &mut Placement) {
        for constraint in &self.constraint {
            if !placement.constraints.contains(constraint) {
                placement.constraints.push(constraint.clone());
            }
        }
        placement.max_per_node = self.max_per_node.or(placement.max_per_node);
    }
}

#[cfg(test)]
mod tests;
