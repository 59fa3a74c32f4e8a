//! States and times as HTML.

use maud::{Html, html};
use std::time::Duration;
use warren_view::format::{duration, latency, percent, rate, time_of_day, timestamp, usage, utc};
use warren_wire::v1::{self, ReleaseStatus, RunStatus, SourceState};

/// A status badge. `class` selects its colour and symbol.
pub(crate) fn badge(label: &str, class: &str) -> Html {
    html! { span.mark.(class) { (label) } }
}

/// The badge for the status of a release.
pub(crate) fn release_badge(status: ReleaseStatus) -> Html {
    let class = match status {
        ReleaseStatus::Succeeded | ReleaseStatus::Probation => "fine",
        ReleaseStatus::Saving | ReleaseStatus::Deploying | ReleaseStatus::Verifying => "running",
        ReleaseStatus::Waiting | ReleaseStatus::Paused => "waiting",
        ReleaseStatus::RollingBack
        | ReleaseStatus::RolledBack
        | ReleaseStatus::PartlyRolledBack
        | ReleaseStatus::Failed => "failed",
        ReleaseStatus::Superseded | ReleaseStatus::Unspecified => "ended",
    };
    status_badge(&status.to_string(), class)
}

/// The badge for the state of a source.
pub(crate) fn source_badge(state: SourceState) -> Html {
    let class = match state {
        SourceState::Synced => "fine",
        SourceState::Pending | SourceState::Deploying => "running",
        SourceState::Waiting
        | SourceState::Paused
        | SourceState::Overridden
        | SourceState::Held => "waiting",
        SourceState::Error
        | SourceState::RollingBack
        | SourceState::RolledBack
        | SourceState::PartlyRolledBack
        | SourceState::Failed => "failed",
        SourceState::Superseded | SourceState::Unspecified => "ended",
    };
    status_badge(&state.to_string(), class)
}

/// The badge for the status of a run.
pub(crate) fn run_badge(status: RunStatus) -> Html {
    let class = match status {
        RunStatus::Succeeded => "fine",
        RunStatus::Pending | RunStatus::Starting | RunStatus::Running => "running",
        RunStatus::Missed => "waiting",
        RunStatus::Failed | RunStatus::TimedOut | RunStatus::Lost => "failed",
        RunStatus::Stopped | RunStatus::Skipped | RunStatus::Unspecified => "ended",
    };
    status_badge(&status.to_string(), class)
}

/// A badge that shows `rolled-back` as "Rolled back".
fn status_badge(status: &str, class: &str) -> Html {
    let mut label = status.replace('-', " ");
    if let Some(initial) = label.get_mut(..1) {
        initial.make_ascii_uppercase();
    }
    badge(&label, class)
}

/// The header cells above [`usage_cells`].
pub(crate) fn usage_head() -> Html {
    html! { th.number.wide { "CPU" } th.number.wide { "Memory" } }
}

/// Two table cells with the cores and the memory in use.
pub(crate) fn usage_cells(used: Option<v1::Usage>) -> Html {
    html! { @for amount in usage(used) { td.number.wide { (amount) } } }
}

/// The names of the values of [`traffic`].
pub(crate) const TRAFFIC: [&str; 3] = ["Requests", "Errors", "p95"];

/// The request rate, error rate and latency, or dashes where they're unknown.
pub(crate) fn traffic(traffic: Option<v1::Traffic>) -> [String; 3] {
    let values = [
        traffic.map(|traffic| format!("{}/s", rate(traffic.requests_per_second))),
        traffic.map(|traffic| percent(traffic.errors_per_second / traffic.requests_per_second)),
        traffic.and_then(|traffic| traffic.p95_ms).map(latency),
    ];
    values.map(|value| value.unwrap_or_else(|| "-".to_owned()))
}

/// The values of [`traffic`] as entries of a description list.
pub(crate) fn traffic_facts(of: Option<v1::Traffic>) -> Html {
    let facts = TRAFFIC.iter().zip(traffic(of));
    html! { @for (name, value) in facts { div { dt { (name) } dd { (value) } } } }
}

/// A time of day. The script shows it in the time zone of the visitor.
pub(crate) fn clock(unix_ms: u64) -> Html {
    let exact = timestamp(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ");
    html! { time datetime=(exact) data-clock { (time_of_day(unix_ms)) } }
}

/// A date and time, which the script shows relative to now.
pub(crate) fn moment(unix_ms: u64) -> Html {
    let exact = timestamp(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ");
    html! { time datetime=(exact) { (utc(unix_ms)) } }
}

/// A date and time, which the script shows in the visitor's time zone. People match it against
/// charts and logs.
pub(crate) fn local_time(unix_ms: u64) -> Html {
    let exact = timestamp(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ");
    html! { time datetime=(exact) data-exact { (utc(unix_ms)) } }
}

/// A remaining time, which the script counts down.
pub(crate) fn countdown(ms: u64) -> Html {
    html! { span data-left=(ms) { (duration(Duration::from_millis(ms))) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_exact_for_the_script_and_readable_without_it() {
        let clock = clock(1_309_000).into_string();
        let expected = r#"<time datetime="1970-01-01T00:21:49Z" data-clock>00:21:49 UTC</time>"#;
        assert_eq!(clock, expected);
        let left = countdown(228_000).into_string();
        assert_eq!(left, r#"<span data-left="228000">3m48s</span>"#);
    }
}
