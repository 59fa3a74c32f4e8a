//! The update settings: how a change of the template is rolled out.

use super::form::{As, Percent, Ratio, is_unset};
use super::traffic_rule::Matches;
use crate::spec::{
    Analysis, AnalysisSettings, ApprovalRule, FailureAction, Hook, ProfileName, Quantity, Smoke,
    Step, Sticky, TrafficRule,
};
use crate::units::Span;
use crate::units::Weight;
use crate::variants::unknown_variant;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strum::{Display, EnumIter, EnumString, VariantNames};

/// The strategy of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumIter, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Strategy {
    /// Replaces tasks batch by batch. The default.
    Rolling,
    /// Starts the new version beside the old one and switches all traffic at once.
    BlueGreen,
    /// Gradually increases the new version's traffic weight.
    Canary,
    /// Stops all old tasks, then starts the new version. This causes downtime.
    Recreate,
}

/// Whether a replacement starts before its predecessor stops.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum Order {
    /// The new task starts first. The default.
    StartFirst,
    /// The old task stops first. This is needed if both cannot run on one node.
    StopFirst,
}

/// What happens to an update while an earlier rollout is in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum OnUpdate {
    /// The earlier rollout ends as superseded, and the new one starts from the stable revision. The
    /// default.
    #[default]
    Replace,
    /// The new update waits for the end of the earlier rollout. Only the latest queued update is
    /// kept.
    Queue,
    /// The new update is refused.
    Reject,
}

/// What happens when a new image fails after it has changed the data in its mounts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case", parse_err_ty = String, parse_err_fn = unknown_variant::<Self>)]
pub enum OnChangedData {
    /// As with `Restore` where that's certain to lose nothing and is quick, and otherwise as with
    /// `Pause`. The default.
    #[default]
    Auto,
    /// The rollout pauses, and the new image stays.
    Pause,
    /// The old image starts on the changed data.
    Rollback,
    /// The old image gets a snapshot of its own data, if the new one never got traffic. Otherwise,
    /// as with `Pause`.
    Restore,
}

/// The update settings of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateSettings {
    /// `rolling`, `blue-green`, `canary` or `recreate`.
    pub strategy: Strategy,
    /// A named set of defaults for `update`, `canary` and `analysis`. `warren rollout profile ls`
    /// lists them.
    #[serde(skip_serializing_if = "is_unset")]
    pub profile: Option<ProfileName>,
    /// The number of tasks to replace at a time. With 0, only `max_surge` and `max_unavailable`
    /// limit it.
    pub parallelism: u32,
    /// The pause between batches.
    #[serde(with = "As::<Span>")]
    pub delay: Duration,
    /// `start-first` starts a new task before the old one stops; `stop-first` doesn't.
    pub order: Order,
    /// Whether an old and a new task may write to the same volume at once. Without this, a single
    /// replica with a volume stops first, whatever `order` says. Most databases don't survive it.
    #[serde(skip_serializing_if = "is_unset")]
    pub share_volumes: bool,
    /// How many extra tasks may run during a rollout, such as `1` or `25%`, rounded up.
    pub max_surge: Quantity,
    /// How many tasks may be missing during a rollout, rounded down.
    pub max_unavailable: Quantity,
    /// How long a new task must stay ready before it counts.
    #[serde(with = "As::<Span>")]
    pub min_ready: Duration,
    /// How long a new task may take to become ready before it counts as failed.
    #[serde(with = "As::<Span>")]
    pub healthy_deadline: Duration,
    /// How long a rollout may go without progress before it fails. At least `healthy_deadline`.
    #[serde(with = "As::<Span>")]
    pub progress_deadline: Duration,
    /// What happens when a rollout fails: `rollback`, `pause` or `continue`.
    pub failure_action: FailureAction,
    /// Whether a new task must serve its front page as well as an old one before it gets traffic:
    /// `on`, `off`, or up to 6 more paths that must work, as in `/login /cart`. By default `on`.
    #[serde(skip_serializing_if = "is_unset")]
    pub smoke: Smoke,
    /// What a stop-first rollout does if a new image fails after changing the data in its mounts:
    /// `pause`, `rollback` if the old image can use that data, or `restore` to bring back a
    /// snapshot. The default, `auto`, restores where that's certain to lose nothing, and otherwise
    /// pauses.
    #[serde(skip_serializing_if = "is_unset")]
    pub on_changed_data: OnChangedData,
    /// The fraction of tasks that may fail, such as `0.25` or `25%`, rounded down. At 10%, none may
    /// fail in a service of fewer than 10 tasks.
    #[serde(rename = "max_failure_ratio", with = "As::<Ratio>")]
    pub max_failure_percent: u8,
    /// What an update does while another rollout is in progress: `replace` it, `queue`, or `reject`
    /// the update.
    pub on_update: OnUpdate,
    /// The steps of a canary. If empty, [`UpdateSettings::default_steps`] apply.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(skip)]
    pub steps: Vec<Step>,
    /// How long to watch the new version with all traffic before accepting it. By default 5m for
    /// blue-green, and the last step's hold for a canary. For the others, up to 1m if requests are
    /// analysed, otherwise 0s.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub monitor: Option<Duration>,
    /// How long after a rolling update or `recreate` a failure still rolls it back. Commands don't
    /// wait for this. By default 5m.
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub probation: Option<Duration>,
    /// How long blue-green keeps the old version at full size after accepting the new one.
    #[serde(with = "As::<Span>")]
    pub standby: Duration,
    /// How long to keep tasks without traffic for inspection, after a canary or a rollback.
    #[serde(with = "As::<Span>")]
    pub scale_down_delay: Duration,
    /// How long a task keeps running after it has left DNS.
    #[serde(with = "As::<Span>")]
    pub drain: Duration,
    /// Who must approve a rollout before anything changes.
    #[serde(skip_serializing_if = "is_unset")]
    pub approve: Option<ApprovalRule>,
    /// Webhooks to call during a rollout. At most 16.
    #[serde(skip_serializing_if = "is_unset")]
    pub hooks: Vec<Hook>,
    /// How Warren analyses the new revision.
    #[serde(flatten)]
    pub analysis: AnalysisSettings,
    /// Requests that get the new version during a rollout, whatever its traffic weight. At most 16
    /// headers and cookies.
    #[serde(rename = "match", with = "As::<Matches>", skip_serializing_if = "is_unset")]
    pub match_rules: Vec<TrafficRule>,
    /// How to keep each user on one version during a rollout: `off`, `cookie`, `address` or
    /// `header:NAME`.
    pub sticky: Sticky,
    /// The percentage of GET and HEAD requests that are mirrored to the new version. Its responses
    /// are discarded.
    #[serde(with = "As::<Percent>")]
    pub mirror: u8,
    /// Checks for the one rollout that this update starts. Only updates have them; the stored
    /// service never does.
    #[serde(skip_serializing_if = "is_unset")]
    #[schemars(skip)]
    pub once: Option<SafetyChecks>,
}

/// The settings with which an urgent update can skip checks. See the fields of [`UpdateSettings`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SafetyChecks {
    pub(super) analysis: Analysis,
    #[serde(with = "As::<Option<Span>>", default, skip_serializing_if = "is_unset")]
    pub(super) monitor: Option<Duration>,
    #[serde(with = "As::<Span>")]
    pub(super) min_ready: Duration,
    pub(super) failure_action: FailureAction,
    #[serde(rename = "max_failure_ratio", with = "As::<Ratio>")]
    pub(super) max_failure_percent: u8,
}

impl Default for UpdateSettings {
    fn default() -> Self {
        Self {
            strategy: Strategy::Rolling,
            parallelism: 1,
            delay: Duration::ZERO,
            order: Order::StartFirst,
            share_volumes: false,
            max_surge: Quantity::Count(1),
            max_unavailable: Quantity::Count(0),
            min_ready: Duration::from_secs(10),
            healthy_deadline: Duration::from_secs(300),
            progress_deadline: Duration::from_secs(600),
            failure_action: FailureAction::Rollback,
            smoke: Smoke::default(),
            on_changed_data: OnChangedData::Auto,
            max_failure_percent: 10,
            profile: None,
            on_update: OnUpdate::Replace,
            steps: Vec::new(),
            monitor: None,
            probation: None,
            standby: Duration::from_secs(300),
            scale_down_delay: Duration::from_secs(30),
            drain: Duration::ZERO,
            approve: None,
            hooks: Vec::new(),
            analysis: AnalysisSettings::default(),
            match_rules: Vec::new(),
            sticky: Sticky::Off,
            mirror: 0,
            once: None,
        }
    }
}

impl UpdateSettings {
    /// The default steps of a canary: 10, 25, 50 and 100 per cent, each held for `window`.
    #[must_use]
    pub fn default_steps(window: Duration) -> Vec<Step> {
        let weights = [100, 250, 500, 1000].map(|w| Weight::from_per_mille(w).unwrap_or_default());
        weights.map(|weight| Step::weight(weight, window)).into()
    }

    /// How long each default step of a canary is held.
    pub const CANARY_WINDOW: Duration = Duration::from_secs(300);
}
