//! Jobs, their schedules, and the steps that run before a rollout.

use super::form::{As, is_unset, or, seconds};
use super::require::{Checked, at_least, at_most, require};
use super::{FieldError, HealthCheck, Mode, Probe, RunSpec, ServiceSpec, Template};
use crate::calendar::Calendar;
use crate::units::Span;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// How long a run may take by default.
pub const RUN_TIMEOUT: Duration = seconds::<3600>();
/// The maximum number of `pre_start` steps.
const PRE_START_MAX: usize = 8;
/// The maximum number of retries of a run.
pub const RETRIES_MAX: u32 = 10;
/// The minimum `catch_up`, which outlasts an election.
const CATCH_UP_MIN: Duration = seconds::<10>();
/// The maximum `catch_up`, which limits the search for the latest missed time.
const CATCH_UP_MAX: Duration = seconds::<{ 7 * 24 * 3600 }>();

/// The settings of a service with [`Mode::Job`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobSettings {
    /// When a job runs on its own. It may be just the cron expression. With a schedule, `mode`
    /// defaults to `job`.
    #[serde(skip_serializing_if = "is_unset")]
    pub schedule: Option<Schedule>,
    /// How long a run of a job may take before it's stopped, and how long it may wait for a node.
    /// By default `1h`.
    #[serde(with = "As::<Option<Span>>", skip_serializing_if = "is_unset")]
    pub timeout: Option<Duration>,
    /// How often a failed run of a job is repeated, with the backoff of `restart`. Runs that are
    /// lost, stopped or timed out are never repeated. By default 0.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(range(max = RETRIES_MAX))]
    pub retries: Option<u32>,
}

/// When a job runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = or::<String>)]
pub struct Schedule {
    /// Five cron fields, such as `0 3 * * *`, or `@hourly`, `@daily`, `@weekly`, `@monthly` or
    /// `@yearly`.
    pub cron: String,
    /// The IANA time zone of `cron`, such as `Europe/Berlin`.
    #[serde(default = "utc")]
    pub time_zone: String,
    /// Whether to `skip` a run while the previous one hasn't ended, or `allow` it.
    #[serde(default)]
    pub overlap: Overlap,
    /// How late a run may still start after an outage, from `10s` to a week. Only the latest missed
    /// time runs.
    #[serde(with = "As::<Span>", default = "seconds::<3600>")]
    pub catch_up: Duration,
}

fn utc() -> String {
    "UTC".to_owned()
}

/// What happens if a job is due while its previous run hasn't ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Overlap {
    /// The new run doesn't start.
    #[default]
    Skip,
    /// Both run.
    Allow,
}

impl Schedule {
    /// Its times.
    ///
    /// # Errors
    /// `cron` or `time_zone` is invalid.
    pub fn calendar(&self) -> Result<Calendar, FieldError> {
        let calendar = Calendar::parse(&self.cron).map_err(|why| FieldError::new("cron", why))?;
        calendar.in_zone(&self.time_zone).map_err(|why| FieldError::new("time_zone", why))
    }

    fn check(&self) -> Checked {
        at_least("catch_up", self.catch_up, CATCH_UP_MIN)?;
        require("catch_up", self.catch_up <= CATCH_UP_MAX, || "is longer than a week")?;
        self.calendar().map(drop)
    }
}

impl RunSpec {
    /// The template of a run of a service that has the template `base`. A run has neither ports nor
    /// checks.
    #[must_use]
    pub fn template(&self, base: &Template) -> Template {
        let mut template = Template {
            user: self.user.clone().or_else(|| base.user.clone()),
            working_dir: self.working_dir.clone().or_else(|| base.working_dir.clone()),
            ports: Vec::new(),
            health: Some(HealthCheck::new(Probe::None)),
            readiness: None,
            pre_start: Vec::new(),
            ..base.clone()
        };

        if self.has_command() {
            template.command.clone_from(&self.command);
            template.args.clone_from(&self.args);
        }
        if let Some(image) = &self.image {
            template.image = image.clone();
            template.pinned.clone_from(&self.pinned);
        }

        // The run's variables also override those that come from secrets and configs.
        template.env.extend(self.env.clone());
        for file in &mut template.files {
            file.env.take_if(|name| self.env.contains_key(name));
        }
        template
    }

    /// Passes the arguments to the service's own entrypoint, as `docker compose run` does, unless
    /// the run names another one or another image. It often sets up what they need, such as a
    /// database's URL.
    pub fn inherit_entrypoint(&mut self, base: &Template) {
        if self.command.is_empty() && self.image.is_none() && !self.args.is_empty() {
            self.command.clone_from(&base.command);
        }
    }

    /// A template with nothing but the run's own image, if it has one.
    #[must_use]
    pub fn image_template(&self) -> Option<Template> {
        Some(Template { pinned: self.pinned.clone(), ..Template::new(self.image.clone()?) })
    }

    fn has_command(&self) -> bool {
        self.image.is_some() || !self.command.is_empty() || !self.args.is_empty()
    }

    /// Checks the same limits as for a service's own template.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn check(&self, base: &Template) -> Result<(), FieldError> {
        if let Some(timeout) = self.timeout {
            at_least("timeout", timeout, seconds::<1>())?;
        }
        let template = self.template(base);
        template.check_process()?;
        template.check_sizes()
    }
}

impl ServiceSpec {
    pub(super) fn check_runs(&self) -> Checked {
        let steps = &self.template.pre_start;
        at_most("pre_start", steps.len(), PRE_START_MAX)?;
        for (i, step) in steps.iter().enumerate() {
            let field = format!("pre_start[{i}]");
            require(
                &field,
                step.has_command(),
                || "runs nothing: write a command, args or an image",
            )?;
            step.check(&self.template).map_err(|error| error.within(&field))?;
        }

        let JobSettings { schedule, timeout, retries } = &self.job;
        if let Some(schedule) = schedule {
            schedule.check().map_err(|error| error.within("schedule"))?;
        }
        if let Some(timeout) = timeout {
            at_least("timeout", *timeout, seconds::<1>())?;
        }

        if self.mode == Mode::Job {
            let problem =
                "has no effect on a job, which has neither traffic nor rollouts: leave it out";
            require("publish", self.publish.is_empty(), || problem)?;
            require("routes", self.routes.is_empty(), || problem)?;
            require("pre_start", steps.is_empty(), || problem)
        } else {
            let problem = "is only for jobs: add `mode: job`, or leave it out";
            require("schedule", schedule.is_none(), || problem)?;
            require("timeout", timeout.is_none(), || problem)?;
            require("retries", retries.is_none(), || problem)
        }
    }
}
