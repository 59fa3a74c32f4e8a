//! The top level of a manifest, which is also the serde form of [`ServiceSpec`].
//!
//! The spec groups its fields by what a change to them does, while a manifest has the template's
//! keys at its top level, and three sections for rollouts. Everything below the top level has the
//! same shape in both.

use super::form::{As, is_unset, keyed};
use super::publish::PublishedPortForm;
use super::{
    AddressMode, Advance, Autoscale, FieldError, IngressRoute, JobSettings, LabelKey,
    MetricSettings, Mode, NetworkSettings, Placement, REPLICAS_MAX, RestartPolicy, ServiceName,
    ServiceSpec, Step, Template, UpdateSettings, VolumeSettings,
};
use crate::units::{Span, Weight};
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// A Warren service.
// No `deny_unknown_fields`, which serde can't combine with nested `flatten`. The template gets all
// other keys, and refuses those that it doesn't know.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Manifest {
    /// The service's name in the API and in DNS: one DNS label, such as `web`.
    name: ServiceName,
    /// `replicated`, `global` for one task on every node, or `job` for a command that runs on a
    /// schedule or on demand.
    #[serde(default)]
    mode: ModeName,
    /// The number of tasks, 1 in a new service. If it's absent, `warren apply` keeps the current
    /// number.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(range(max = REPLICAS_MAX))]
    replicas: Option<u32>,
    /// Instead of `replicas`: lets the number of tasks follow the load.
    #[serde(default, skip_serializing_if = "is_unset")]
    autoscale: Option<Autoscale>,
    #[serde(flatten)]
    job: JobSettings,
    #[serde(flatten)]
    network: NetworkSettings,
    #[serde(flatten)]
    template: Template,
    /// The backups and snapshots of the volumes in `mounts`. Changing them restarts nothing.
    #[serde(default, skip_serializing_if = "is_unset")]
    volume_settings: Vec<VolumeSettings>,
    /// Ports that every node opens and forwards to the ready tasks. At most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    publish: Vec<PublishedPortForm>,
    /// Hostnames and paths that every entry point routes to the ready tasks, on ports 80 and 443.
    /// An item may also be the text that `--route` takes. At most 64.
    #[serde(default, skip_serializing_if = "is_unset")]
    routes: Vec<IngressRoute>,
    /// What the service's names resolve to. With `auto`, `web` is a stable virtual address and
    /// `web.warren` lists the ready tasks. With `tasks` or `virtual`, both names have that form.
    #[serde(default)]
    address: AddressMode,
    /// Where tasks may run.
    #[serde(default)]
    placement: Placement,
    /// When to restart a task that has exited.
    #[serde(default)]
    restart: RestartPolicy,
    /// How changes are rolled out.
    #[serde(default)]
    update: UpdateSettings,
    /// How far a canary or blue-green rollout may go: `preview`, a weight such as `25%`, `switched`
    /// or `finished`. Changing it starts no rollout, and lowering it moves the traffic back.
    #[serde(default)]
    advance: Advance,
    /// The steps of a canary, or the gates before a blue-green switch.
    #[serde(default, skip_serializing_if = "is_unset")]
    canary: Canary,
    /// The metrics that a rollout measures, and their thresholds.
    #[serde(default)]
    analysis: MetricSettings,
    /// Labels of the service. At most 64, of up to 4 KiB each. Keys can't begin with `warren.`.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<LabelKey, String>")]
    labels: BTreeMap<LabelKey, String>,
}

/// The word for a [`Mode`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum ModeName {
    /// See [`Mode::Replicated`].
    #[default]
    Replicated,
    /// See [`Mode::Global`].
    Global,
    /// See [`Mode::Job`].
    Job,
}

#[derive(PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Canary {
    /// The steps, by default 10%, 25%, 50% and 100%. A plain number is a traffic weight that's held
    /// for `window`. At most 100, with rising weights.
    #[serde(skip_serializing_if = "is_unset")]
    steps: Vec<Step>,
    /// Instead of `steps`: the traffic weight of the first step. Later steps that don't exceed it
    /// are dropped.
    #[serde(skip_serializing_if = "is_unset")]
    weight: Option<Weight>,
    /// How long to hold each step that has no time of its own, by default `5m`.
    #[serde(with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    window: Option<Duration>,
}

/// [`UpdateSettings`] as the three sections of a manifest.
#[derive(Serialize)]
pub struct RolloutSections {
    update: UpdateSettings,
    #[serde(skip_serializing_if = "is_unset")]
    canary: Canary,
    analysis: MetricSettings,
}

impl From<UpdateSettings> for RolloutSections {
    fn from(mut update: UpdateSettings) -> Self {
        let canary = Canary { steps: std::mem::take(&mut update.steps), ..Canary::default() };
        let analysis = std::mem::take(&mut update.analysis.metrics);
        Self { update, canary, analysis }
    }
}

impl From<ServiceSpec> for Manifest {
    fn from(spec: ServiceSpec) -> Self {
        let (mode, replicas) = match spec.mode {
            Mode::Replicated { replicas } => (ModeName::Replicated, Some(replicas)),
            Mode::Global => (ModeName::Global, None),
            Mode::Job => (ModeName::Job, None),
        };
        let RolloutSections { update, canary, analysis } = spec.update.into();

        Self {
            name: spec.name,
            mode,
            replicas,
            autoscale: spec.autoscale,
            job: spec.job,
            network: spec.network,
            volume_settings: spec.volume_settings,
            template: spec.template,
            publish: spec.publish.into_iter().map(Into::into).collect(),
            routes: spec.routes,
            address: spec.address,
            advance: spec.advance,
            placement: spec.placement,
            restart: spec.restart,
            update,
            canary,
            analysis,
            labels: spec.labels,
        }
    }
}

impl TryFrom<Manifest> for ServiceSpec {
    type Error = FieldError;

    fn try_from(manifest: Manifest) -> Result<Self, FieldError> {
        let Manifest { mut update, canary, .. } = manifest;
        update.steps = canary.steps;
        update.analysis.metrics = manifest.analysis;
        update.shape_canary(&[], canary.window, canary.weight)?;

        let publish = manifest.publish.into_iter().enumerate().map(|(i, port)| {
            port.try_into().map_err(|error: FieldError| error.within(&format!("publish[{i}]")))
        });
        Ok(Self {
            name: manifest.name,
            mode: Mode::default().changed(Some(manifest.mode), manifest.replicas)?,
            template: manifest.template,
            autoscale: manifest.autoscale,
            placement: manifest.placement,
            restart: manifest.restart,
            update,
            labels: manifest.labels,
            publish: publish.collect::<Result<_, _>>()?,
            routes: manifest.routes,
            address: manifest.address,
            advance: manifest.advance,
            job: manifest.job,
            network: manifest.network,
            volume_settings: manifest.volume_settings,
        })
    }
}

impl Mode {
    /// This mode with another name or number of replicas, or both.
    ///
    /// # Errors
    /// A global service or a job would get a number of replicas.
    pub fn changed(
        self,
        name: Option<ModeName>,
        replicas: Option<u32>,
    ) -> Result<Self, FieldError> {
        let mode = match name {
            Some(ModeName::Global) => Self::Global,
            Some(ModeName::Job) => Self::Job,
            Some(ModeName::Replicated) if !matches!(self, Self::Replicated { .. }) => {
                Self::default()
            }
            Some(ModeName::Replicated) | None => self,
        };

        let problem = match (mode, replicas) {
            (_, None) => return Ok(mode),
            (Self::Replicated { .. }, Some(replicas)) => return Ok(Self::Replicated { replicas }),
            (Self::Global, Some(_)) => "a global service has one task on each node",
            (Self::Job, Some(_)) => "a job has one task for each run",
        };
        let problem = format!("{problem}: leave it out, or set the mode to replicated");
        Err(FieldError::new("replicas", problem))
    }
}
