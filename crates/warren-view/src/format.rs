//! Human-readable formatting of numbers, times and versions, shared with the CLI.

use jiff::Timestamp;
use std::time::Duration;
use warren_wire::v1::{self, DesiredState, TaskHealth, TaskPhase};

/// Formats a duration: `3s`, `2m5s`, `4h10m`, `12d3h`.
#[must_use]
pub fn duration(length: Duration) -> String {
    let secs = length.as_secs();
    let pair = |large: u64, unit: char, small: u64, subunit: char| match small {
        0 => format!("{large}{unit}"),
        _ => format!("{large}{unit}{small}{subunit}"),
    };
    match secs {
        0 if !length.is_zero() => format!("{}ms", length.as_millis()),
        0..60 => format!("{secs}s"),
        60..3_600 => pair(secs / 60, 'm', secs % 60, 's'),
        3_600..86_400 => pair(secs / 3_600, 'h', secs % 3_600 / 60, 'm'),
        _ => pair(secs / 86_400, 'd', secs % 86_400 / 3_600, 'h'),
    }
}

/// Formats a per-mille weight as `25%` or `2.5%`.
#[must_use]
pub fn share(per_mille: u32) -> String {
    match per_mille % 10 {
        0 => format!("{}%", per_mille / 10),
        tenth => format!("{}.{tenth}%", per_mille / 10),
    }
}

/// Formats a number of requests per second.
#[must_use]
pub fn rate(per_second: f64) -> String {
    if per_second < 100.0 { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

pub use warren_wire::percent;

/// Formats a latency in milliseconds.
#[must_use]
pub fn latency(ms: f64) -> String {
    warren_wire::latency(Duration::try_from_secs_f64(ms / 1_000.0).unwrap_or_default())
}

/// Formats a number of things: `1 task`, `3 tasks`.
#[must_use]
pub fn counted(count: usize, thing: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {thing}{ending}")
}

/// Formats a size in the largest binary unit that gives at least 1, with one decimal: `15.6Gi`.
#[must_use]
pub fn size(bytes: u64) -> String {
    let units = [(1_u64 << 40, "Ti"), (1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki")];
    match units.iter().find(|(factor, _)| bytes >= *factor) {
        None => bytes.to_string(),
        Some((factor, unit)) => {
            let tenths = u128::from(bytes) * 10 / u128::from(*factor);
            match tenths % 10 {
                0 => format!("{}{unit}", tenths / 10),
                rest => format!("{}.{rest}{unit}", tenths / 10),
            }
        }
    }
}

/// Formats the versions of a rollout: `v1 → v2`, or `v1` for a first deployment.
#[must_use]
pub fn version_change(rollout: &v1::Rollout) -> String {
    match rollout.from_version {
        0 => format!("v{}", rollout.to_version),
        from => format!("v{from} → v{}", rollout.to_version),
    }
}

/// Shortens an image reference to its last path segment, with seven digits of a digest: `shop:42`,
/// `shop@9c1e07a`.
#[must_use]
pub fn image(reference: &str) -> String {
    let name = reference.rsplit('/').next().unwrap_or(reference);
    let pinned = name.split_once("@sha256:");
    pinned.map_or_else(|| name.to_owned(), |(name, digest)| format!("{name}@{digest:.7}"))
}

/// A service's image reference. All builds of a project are pushed under one name, so those include
/// their digest.
#[must_use]
pub fn image_of(spec: &v1::ServiceSpec) -> String {
    let is_pushed = spec.image.starts_with(warren_wire::PUSHED);
    if is_pushed { image(&format!("{}@{}", spec.image, spec.pinned)) } else { spec.image.clone() }
}

/// Formats a change of image as `shop:41 → shop:42`. Without a change, or if `old` is empty, it's
/// only the new one.
#[must_use]
pub fn images(old: &str, new: &str) -> String {
    match (image(old), image(new)) {
        (_, short) if old.is_empty() || old == new => short,
        // Only the registry or the repository has changed.
        (from, to) if from == to => format!("{old} → {new}"),
        (from, to) => format!("{from} → {to}"),
    }
}

/// Formats the versions of a rollout with their images: `v1 (shop:41) → v2 (shop:42)`, or
/// `v1 → v2 (shop:41)`.
#[must_use]
pub fn versions(rollout: &v1::Rollout) -> String {
    let images = images(&rollout.from_image, &rollout.to_image);
    match images.split_once(" → ") {
        Some((old, new)) => {
            format!("v{} ({old}) → v{} ({new})", rollout.from_version, rollout.to_version)
        }
        None if images.is_empty() => version_change(rollout),
        None => format!("{} ({images})", version_change(rollout)),
    }
}

/// Formats the CPU in cores and the memory that something uses. An unknown value is `-`.
#[must_use]
pub fn usage(usage: Option<v1::Usage>) -> [String; 2] {
    let usage = usage.unwrap_or_default();
    let cpu = usage.cpu_milli.map(|milli| format!("{:.2}", f64::from(milli) / 1000.0));
    [cpu, usage.memory_bytes.map(size)].map(|text| text.unwrap_or_else(|| "-".to_owned()))
}

/// Formats a step of a rollout: `25% for 5m, then 1 approval by approver`.
#[must_use]
pub fn step(step: &v1::RolloutStep) -> String {
    let mut text = match step.weight_per_mille {
        Some(0) => "no traffic".to_owned(),
        Some(per_mille) => share(per_mille),
        None => "all tasks".to_owned(),
    };
    if step.hold_ms > 0 {
        text.push_str(&format!(" for {}", duration(Duration::from_millis(step.hold_ms))));
    }
    if let Some(rule) = &step.approve {
        let roles = rule.roles.join(" or ");
        let by = if roles.is_empty() { String::new() } else { format!(" by {roles}") };
        text.push_str(&format!(", then {}{by}", counted(rule.min() as usize, "approval")));
    }
    text
}

/// Formats the state of a task in one or two words.
#[must_use]
pub fn task_state(task: &v1::Task) -> String {
    if task.restarting && task.desired() == DesiredState::Run {
        return "restarting".to_owned();
    }
    if task.phase() != TaskPhase::Running {
        return if task.crashed { "failed".to_owned() } else { task.phase().to_string() };
    }
    match task.desired() {
        DesiredState::Run if task.ready() => "ready".to_owned(),
        DesiredState::Run if task.health() == TaskHealth::Unspecified => "running".to_owned(),
        DesiredState::Run => format!("running, {}", task.health()),
        DesiredState::Drain => "draining".to_owned(),
        DesiredState::Stop | DesiredState::Unspecified => "stopping".to_owned(),
    }
}

/// Formats a time of day: `12:00:00 UTC`.
#[must_use]
pub fn time_of_day(unix_ms: u64) -> String {
    timestamp(unix_ms).strftime("%H:%M:%S UTC").to_string()
}

/// Formats a date and time: `2026-01-31 12:00:00 UTC`.
#[must_use]
pub fn utc(unix_ms: u64) -> String {
    timestamp(unix_ms).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// The current time in milliseconds since the Unix epoch.
#[must_use]
pub fn now_unix_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default()
}

/// The point in time, or the Unix epoch if it's out of range.
#[must_use]
pub fn timestamp(unix_ms: u64) -> Timestamp {
    let ms = i64::try_from(unix_ms).ok();
    ms.and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_human_readable() {
        assert_eq!(duration(Duration::from_millis(250)), "250ms");
        assert_eq!(duration(Duration::from_secs(59)), "59s");
        assert_eq!(duration(Duration::from_secs(125)), "2m5s");
        assert_eq!(duration(Duration::from_secs(90_000)), "1d1h");
        assert_eq!((share(250), share(25)), ("25%".to_owned(), "2.5%".to_owned()));
        assert_eq!([percent(0.0), percent(0.0004), percent(0.125)], ["0.0%", "<0.1%", "12.5%"]);
        assert_eq!([latency(2.34), latency(45.2), latency(1_260.0)], ["2.3ms", "45ms", "1.3s"]);
        assert_eq!([counted(1, "task"), counted(0, "task")], ["1 task", "0 tasks"]);
        assert_eq!([size(512), size(64 << 20), size(16_777_216_000)], ["512", "64Mi", "15.6Gi"]);
    }

    #[test]
    fn images_are_shortened_unless_that_hides_the_change() {
        assert_eq!(
            images("hub.example:5000/a/shop:41", "hub.example:5000/a/shop:42"),
            "shop:41 → shop:42"
        );
        assert_eq!(images("a/shop:41", "b/shop:41"), "a/shop:41 → b/shop:41");
        assert_eq!(images("", &format!("a/shop@sha256:{}", "0".repeat(64))), "shop@0000000");
        assert_eq!(images("a/shop:41", "a/shop:41"), "shop:41");
    }

    #[test]
    fn a_task_that_waits_for_its_restart_does_not_run() {
        let phase = TaskPhase::Running.into();
        let desired = DesiredState::Run.into();
        let mut task = v1::Task { phase, desired, restarting: true, ..v1::Task::default() };
        assert_eq!(task_state(&task), "restarting");
        task.restarting = false;
        assert_eq!(task_state(&task), "running");
    }

    #[test]
    fn a_task_that_crashed_before_it_was_stopped_has_failed() {
        let phase = TaskPhase::Stopped.into();
        let desired = DesiredState::Stop.into();
        let mut task = v1::Task { phase, desired, ..v1::Task::default() };
        assert_eq!(task_state(&task), "stopped");
        task.crashed = true;
        assert_eq!(task_state(&task), "failed");
    }
}
