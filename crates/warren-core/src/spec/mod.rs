//! The specification of a service: what a user wants to run. Values of these types are always
//! valid. Each field is parsed on input, and [`ServiceSpec::checked`] checks how the fields fit
//! together.

mod admission;
mod advance;
mod amount;
mod analysis;
mod analysis_template;
mod app_protocol;
mod autoscale;
mod canary;
mod catalogue;
mod container;
mod failure_action;
mod file;
mod form;
mod health;
mod hook;
pub mod htpasswd;
mod ingress;
mod job;
mod limit_units;
mod limits;
mod manifest;
mod measurable;
mod metric;
mod metric_check;
mod mount;
mod name;
mod network;
mod node_ports;
mod pinned_image;
mod placement;
mod port;
mod port_range;
mod profile;
mod profile_name;
mod proxy_options;
mod publish;
mod quantity;
mod require;
mod resources;
mod restart;
mod run_spec;
mod safety;
mod scrape_target;
mod smoke;
mod step;
mod template;
mod text;
mod traffic_rule;
mod update;
mod update_rules;
pub(crate) mod url_path;
mod volume_settings;

pub use admission::{OWN_LABEL_PREFIX, check_labels, check_user};
pub use advance::Advance;
pub use amount::{Amount, Unit};
pub use analysis::{
    Analysis, AnalysisSettings, Baseline, Condition, MetricSettings, RollbackTrigger, TemplateUse,
    TriggerAction,
};
pub use analysis_template::AnalysisTemplate;
pub use app_protocol::{AppProtocol, ProxyProtocol, RetryPolicy};
pub use autoscale::{Autoscale, ScaleMetric};
pub use catalogue::built_in_metric;
pub use container::{
    ContainerOptions, Device, ExtraHost, Gpus, LinuxCapability, Logging, Namespace, NetworkMode,
    Ulimit,
};
pub use failure_action::FailureAction;
pub use file::{ALL_VARIABLES, FILES_MAX, FileKind, FileRef, FileVersion};
pub use form::{FILE_MODE_MAX, FileMode, Percent, Ratio};
pub use health::{HealthCheck, Probe};
pub use hook::{
    HOOK_KEY_BYTES_MAX, HOOK_TIMEOUT_MAX, HOOKS_MAX, Hook, HookFormat, HookKey, HookPoint, HookUrl,
    REDACTED,
};
pub use ingress::{
    AddressMode, HTTP_PORT, HTTPS_PORT, IngressRoute, RouteHost, RouteRules, RouteTls,
};
pub use job::{JobSettings, Overlap, RETRIES_MAX, RUN_TIMEOUT, Schedule};
pub use limits::*;
pub use manifest::{Manifest, ModeName, RolloutSections};
pub use metric::{
    Bound, Confidence, ContainerMetric, GpuMetric, Limits, METRIC_SPAN_MIN, METRIC_WINDOW_MAX,
    Measuring, MeasuringChanges, MetricLimits, MetricSource, RequestMetric,
};
pub use metric_check::MetricCheck;
pub use mount::{Mount, MountKind, Propagation, is_system_path, normalize_path, path_below};
pub use name::{
    Alias, AppName, ChannelName, ClusterName, FileName, HostName, Image, InvalidName, LabelKey,
    MetricName, NetworkName, PortName, RoleName, ServiceName, TokenName, VolumeName,
};
pub use network::{DEFAULT_NETWORK, NetworkSettings};
pub(crate) use node_ports::NodePorts;
pub use pinned_image::PinnedImage;
pub use placement::{Constraint, InvalidConstraint, Operator, Placement, Subject};
pub use port::{Port, Protocol};
pub use port_range::TargetPort;
pub use profile::profile;
pub use profile_name::ProfileName;
pub use proxy_options::{ClusterProxies, ProxyOptions};
pub use publish::PublishedPort;
pub use quantity::Quantity;
pub use resources::Resources;
pub use restart::{OnDisconnect, RestartCondition, RestartPolicy};
pub use run_spec::RunSpec;
pub use scrape_target::ScrapeTarget;
pub use smoke::Smoke;
pub use step::{APPROVAL_ROLES_MAX, ApprovalRule, Ramp, STEPS_MAX, Step, StepAnalysis, expand};
pub use template::{PULL_TIMEOUT, PullPolicy, Signal, Stop, Template};
pub use text::check_text;
pub(crate) use traffic_rule::compile_pattern;
pub use traffic_rule::{RuleSource, RuleValue, STICKY_COOKIE, Sticky, TrafficRule};
pub use update::{OnChangedData, OnUpdate, Order, SafetyChecks, Strategy, UpdateSettings};
pub use volume_settings::{
    BackupSettings, BeforeRelease, Keep, PAUSE_DEFAULT, PAUSE_MAX, VolumeSettings,
};

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The error for an invalid field, with a suggestion.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}{}{problem}", if field.is_empty() { "" } else { ": " })]
pub struct FieldError {
    /// The path of the field in the manifest, as in `ports[1].host`.
    pub field: String,
    /// What is wrong and what to write instead.
    pub problem: String,
}

impl FieldError {
    /// An error about `field`.
    pub fn new(field: impl Into<String>, problem: impl ToString) -> Self {
        Self { field: field.into(), problem: problem.to_string() }
    }

    /// The same error about a field or an item inside `parent`, or about `parent` itself if no
    /// field is named.
    #[must_use]
    pub fn within(self, parent: &str) -> Self {
        let dot = if parent.is_empty() || self.field.is_empty() || self.field.starts_with('[') {
            ""
        } else {
            "."
        };
        Self { field: format!("{parent}{dot}{}", self.field), problem: self.problem }
    }
}

/// The number of tasks of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A fixed number of tasks on any nodes that fit, from 0 to [`REPLICAS_MAX`].
    Replicated {
        /// The desired number of tasks.
        replicas: u32,
    },
    /// One task on every node that fits.
    Global,
    /// No standing tasks, only [runs](crate::objects::run::Run).
    Job,
}

impl Mode {
    /// The number of standing tasks. `None` if it depends on the nodes.
    #[must_use]
    pub const fn replicas(self) -> Option<u32> {
        match self {
            Self::Replicated { replicas } => Some(replicas),
            Self::Job => Some(0),
            Self::Global => None,
        }
    }
}

impl Default for Mode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

/// The complete specification of a service. Its serde form is the [`Manifest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(into = "Manifest", try_from = "Manifest")]
pub struct ServiceSpec {
    /// The name of the service in the API and in DNS.
    pub name: ServiceName,
    /// The number of tasks.
    pub mode: Mode,
    /// How the number of tasks follows the load. `mode` then has the current number, which updates
    /// leave alone.
    pub autoscale: Option<Autoscale>,
    /// What each task runs. A change of the template creates a new revision.
    pub template: Template,
    /// Where tasks may run.
    pub placement: Placement,
    /// When and how often a task is restarted after it exits.
    pub restart: RestartPolicy,
    /// How a change of the template is rolled out.
    pub update: UpdateSettings,
    /// How far that rollout may go.
    pub advance: Advance,
    /// Labels of the service, for information and for selection.
    pub labels: BTreeMap<LabelKey, String>,
    /// Ports on every node that forward to the tasks. Changing them starts no rollout and a
    /// rollback leaves them alone, so they may name ports that an earlier template doesn't have.
    pub publish: Vec<PublishedPort>,
    /// Hostnames and paths that every entry point routes to the tasks, on ports 80 and 443. Like
    /// published ports, they do not belong to a revision.
    pub routes: Vec<IngressRoute>,
    /// What the name of the service resolves to in DNS.
    pub address: AddressMode,
    /// The schedule and the limits of a job.
    pub job: JobSettings,
    /// Its networks and aliases.
    pub network: NetworkSettings,
    /// How its volumes are protected.
    pub volume_settings: Vec<VolumeSettings>,
}

impl ServiceSpec {
    /// A service that runs one task of `image`, with default settings.
    #[must_use]
    pub fn new(name: ServiceName, image: Image) -> Self {
        Self {
            name,
            mode: Mode::default(),
            autoscale: None,
            template: Template::new(image),
            placement: Placement::default(),
            restart: RestartPolicy::default(),
            update: UpdateSettings::default(),
            advance: Advance::default(),
            labels: BTreeMap::new(),
            publish: Vec::new(),
            routes: Vec::new(),
            address: AddressMode::default(),
            job: JobSettings::default(),
            network: NetworkSettings::default(),
            volume_settings: Vec::new(),
        }
    }

    /// Whether proxies forward requests to the tasks: through published ports, routes, or an HTTP
    /// port of the virtual address.
    #[must_use]
    pub fn is_proxied(&self) -> bool {
        let mut ports = self.template.ports.iter();
        let has_http =
            ports.any(|port| AppProtocol::of(port).has_requests() || port.is_tcp_with_http());
        let is_virtual = self.address != AddressMode::Tasks && has_http;
        !self.publish.is_empty() || !self.routes.is_empty() || is_virtual
    }

    /// Whether the requests to a new revision are analysed. Proxies count only those that they
    /// forward.
    #[must_use]
    pub fn is_analysed(&self) -> bool {
        let has_tasks = self.mode.replicas() != Some(0);
        self.update.analysis.mode != Analysis::Off && self.is_proxied() && has_tasks
    }

    /// Whether the service runs a command to completion, like a migration: it's never restarted,
    /// and serves nothing.
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        let Template { ports, health, readiness, .. } = &self.template;
        let serves =
            !ports.is_empty() || self.is_proxied() || health.is_some() || readiness.is_some();
        self.restart.condition == RestartCondition::Never && !serves && self.mode != Mode::Job
    }

    /// Checks how the fields fit together, and completes routes that name no port.
    ///
    /// # Errors
    /// The first field that conflicts with the others, by its path.
    pub fn checked(mut self) -> Result<Self, FieldError> {
        for route in &mut self.routes {
            route.complete(&self.template);
        }

        self.check_mode()?;
        self.check_ports()?;
        self.check_published()?;
        self.check_routes()?;

        self.check_mounts()?;
        self.check_writers()?;
        let mounts: Vec<_> = self.template.mounts.iter().map(|mount| &mount.target).collect();
        file::check(&self.template.files, &mounts)?;
        self.template.check_sizes()?;

        self.update.check()?;
        self.check_advance()?;
        self.check_measured()?;
        self.check_autoscale().map_err(|error| error.within("autoscale"))?;
        Ok(self)
    }

    fn check_mode(&self) -> Result<(), FieldError> {
        match self.mode {
            Mode::Replicated { replicas } if replicas > REPLICAS_MAX => Err(FieldError::new(
                "replicas",
                format!("{replicas} is above the limit of {REPLICAS_MAX} for one service"),
            )),
            Mode::Global if self.placement.max_per_node.is_some() => Err(FieldError::new(
                "placement.max_per_node",
                "a global service has one task on each node already: leave max_per_node out",
            )),
            Mode::Replicated { .. } | Mode::Global | Mode::Job => Ok(()),
        }
    }

    fn check_ports(&self) -> Result<(), FieldError> {
        let mut container_ports = BTreeSet::new();
        let mut host_ports = BTreeSet::new();
        let mut names = BTreeSet::new();

        for (i, port) in self.template.ports.iter().enumerate() {
            let field = |part: &str| format!("ports[{i}].{part}");
            if !container_ports.insert((port.container, port.protocol)) {
                let problem = format!("{}/{} is listed twice", port.container, port.protocol);
                return Err(FieldError::new(field("container"), problem));
            }
            if let Some(host) = port.host
                && !host_ports.insert((host, port.protocol))
            {
                let problem = format!("host port {host}/{} is published twice", port.protocol);
                return Err(FieldError::new(field("host"), problem));
            }
            if let Some(name) = &port.name
                && !names.insert((name, port.protocol))
            {
                return Err(FieldError::new(field("name"), format!("{name} names two ports")));
            }
        }
        Ok(())
    }

    fn check_published(&self) -> Result<(), FieldError> {
        let count: usize = self.publish.iter().map(|port| usize::from(port.count)).sum();
        if count > PUBLISHED_PORTS_MAX {
            let problem = format!(
                "{count} ports are more than {PUBLISHED_PORTS_MAX}, the maximum for one service"
            );
            return Err(FieldError::new("publish", problem));
        }

        // `NodePorts::of` starts with one item for each entry of `publish`, in order.
        let node_ports: Vec<_> = NodePorts::of(self, &self.template).collect();
        let (published, host_and_route_ports) = node_ports.split_at(self.publish.len());
        for (i, port) in self.publish.iter().enumerate() {
            let field = format!("publish[{i}]");
            port.check(&self.template).map_err(|error| error.within(&field))?;

            let conflict = |other: &NodePorts| Some((published[i].conflict(other)?, *other));
            let mut others = published[..i].iter().chain(host_and_route_ports);
            if let Some(((number, protocol), other)) = others.find_map(conflict) {
                let problem = if other.is_for_routes() {
                    format!("the routes of the service need port {number}: publish another one")
                } else {
                    format!("port {number}/{protocol} is published twice")
                };
                return Err(FieldError::new(field + ".port", problem));
            }
        }
        Ok(())
    }

    fn check_routes(&self) -> Result<(), FieldError> {
        if self.routes.len() > ROUTES_MAX {
            return Err(FieldError::new("routes", format!("more than {ROUTES_MAX} routes")));
        }

        for (i, route) in self.routes.iter().enumerate() {
            let field = format!("routes[{i}]");
            route.check(&self.template).map_err(|error| error.within(&field))?;

            if self.routes[..i].iter().any(|other| other.is_at(&route.host, &route.path)) {
                return Err(FieldError::new(
                    field,
                    format!("{} is listed twice", route.host_and_path()),
                ));
            }
            if let Some(other) = self.routes[..i].iter().find(|other| other.conflicts_with(route)) {
                let problem = format!(
                    "{} has tls={}: write the same, or tls=inherit",
                    other.host_and_path(),
                    other.tls
                );
                return Err(FieldError::new(field + ".tls", problem));
            }
        }
        Ok(())
    }

    fn check_mounts(&self) -> Result<(), FieldError> {
        let mut targets = BTreeSet::new();
        for (i, mount) in self.template.mounts.iter().enumerate() {
            if !targets.insert(&mount.target) {
                let problem = format!("{} is mounted twice", mount.target);
                return Err(FieldError::new(format!("mounts[{i}].target"), problem));
            }
            if let MountKind::VolumePerTask(name) = &mount.kind
                && name.as_str().len() > VOLUME_PER_TASK_BYTES_MAX
            {
                let field = format!("mounts[{i}].volume_per_task");
                let problem = format!(
                    "{name} is longer than {VOLUME_PER_TASK_BYTES_MAX} characters: the number of the task is added to it"
                );
                return Err(FieldError::new(field, problem));
            }
        }
        Ok(())
    }

    /// Refuses strategies with which two versions would write to the same volume at the same time.
    ///
    /// # Errors
    /// The strategy and the volume.
    pub fn check_writers(&self) -> Result<(), FieldError> {
        let Mode::Replicated { replicas } = self.mode else { return Ok(()) };
        let strategy = self.update.strategy;
        match (strategy, self.update.exclusive_volume(&self.template, replicas)) {
            (Strategy::Canary | Strategy::BlueGreen, Some(volume)) => {
                let problem = format!(
                    "{strategy} runs two versions side by side, and both would write to volume {volume}: use rolling, \
                     which stops the old task first, mount the volume read-only, or allow it with `update.share_volumes`"
                );
                Err(FieldError::new("update.strategy", problem))
            }
            (Strategy::Canary | Strategy::BlueGreen, None)
            | (Strategy::Rolling | Strategy::Recreate, _) => Ok(()),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
