//! The marks of a history: the releases, restarts and crashes that may explain its charts.

use crate::v1::{self, MarkKind};
use warren_core::State;
use warren_core::history::{self, Cells, Faults, Period, Streak};
use warren_core::id::NodeId;
use warren_core::objects::event::{EventKind, NodeChange, ServiceChange};
use warren_core::objects::service::Service;
use warren_core::rollout::{Kind, Outcome, Rollout};
use warren_core::time::WallTime;
use warren_core::units::{counted, span};

/// How many marks a history has. More wouldn't fit on a chart.
const MARKS_MAX: usize = 30;

/// Collects the marks of one period.
pub struct Marks {
    period: Period,
    since: WallTime,
    marks: Vec<v1::HistoryMark>,
}

impl Marks {
    /// Starts with none, for the period that ends `now`.
    #[must_use]
    pub fn new(period: Period, now: WallTime) -> Self {
        Self { period, since: period.first_step(now), marks: Vec::new() }
    }

    /// Adds a service's rollouts, and when it was restarted or stopped on purpose.
    pub fn add_service(&mut self, state: &State, service: &Service) {
        let name = &service.spec.name;
        for rollout in service.past.iter().chain(&service.rollout) {
            self.marks.push(v1::HistoryMark {
                at_unix_ms: rollout.started_wall.0,
                kind: MarkKind::Release.into(),
                text: describe_rollout(rollout),
                service: name.to_string(),
                version: rollout.to.0,
            });
        }

        for event in state.events() {
            let EventKind::Service { id, by, change, .. } = &event.kind else { continue };
            let what = match change {
                _ if *id != service.id => continue,
                ServiceChange::Restarted | ServiceChange::RestartedToReconnect(_) => "restarted",
                ServiceChange::Stopped => "stopped",
                ServiceChange::Started => "started",
                _ => continue,
            };
            self.add(event.wall, MarkKind::Restart, Some(service), format!("{what} by {by}"));
        }
    }

    /// Adds when `node` went down, or any node without one.
    pub fn add_outages(&mut self, state: &State, node: Option<NodeId>) {
        for event in state.events() {
            if let EventKind::Node { id, hostname, change: NodeChange::Down } = &event.kind
                && node.is_none_or(|node| node == *id)
            {
                self.add(
                    event.wall,
                    MarkKind::Crash,
                    None,
                    format!("the node {hostname} went down"),
                );
            }
        }
    }

    /// Adds the crashes and OOM kills that nodes have recorded for `service`, or without one for a
    /// whole machine.
    pub fn add_faults(&mut self, service: Option<&Service>, nodes: &[Option<Cells>]) {
        for streak in history::streaks(self.period, nodes) {
            let is_oom = streak.faults.oom_kills > 0;
            let mut text = describe_streak(&streak, self.period);
            match service {
                None => text = format!("tasks {text}"),
                Some(service) if is_oom => text += &describe_limit(service),
                Some(_) => {}
            }

            let kind = if is_oom { MarkKind::OutOfMemory } else { MarkKind::Crash };
            self.add(streak.from, kind, service, text);
        }
    }

    /// Adds when Warren started, as after a reboot or an upgrade.
    pub fn add_starts(&mut self, nodes: &[Option<Cells>]) {
        for (start, cell) in nodes.iter().flatten().flatten() {
            if let Some(at) = cell.started {
                let at = at.clamp(*start, start.after(self.period.step()));
                self.add(at, MarkKind::Restart, None, "Warren started".to_owned());
            }
        }
    }

    /// The last marks of the period, oldest first.
    #[must_use]
    pub fn finish(mut self) -> Vec<v1::HistoryMark> {
        self.marks.retain(|mark| mark.at_unix_ms >= self.since.0);
        self.marks.sort_by_key(|mark| mark.at_unix_ms);
        self.marks.split_off(self.marks.len().saturating_sub(MARKS_MAX))
    }

    fn add(&mut self, at: WallTime, kind: MarkKind, service: Option<&Service>, text: String) {
        let service = service.map(|service| service.spec.name.to_string()).unwrap_or_default();
        self.marks.push(v1::HistoryMark {
            at_unix_ms: at.0,
            kind: kind.into(),
            text,
            service,
            version: 0,
        });
    }
}

/// What to do about an OOM kill.
fn describe_limit(service: &Service) -> String {
    match service.spec.template.resources.memory {
        Some(limit) => {
            format!("; its limit is now {limit}, which `mem_limit` or `--memory` changes")
        }
        None => "; it has no limit now, so check its node's memory".to_owned(),
    }
}

fn describe_rollout(rollout: &Rollout) -> String {
    let what = match rollout.kind {
        Kind::Deploy => "first deploy of",
        Kind::Update => "update to",
        Kind::Rollback => "rollback to",
    };
    let outcome = match rollout.end.as_ref().map(|end| end.outcome) {
        None | Some(Outcome::Completed) => "",
        Some(Outcome::RolledBack) => ", which was rolled back",
        Some(Outcome::Superseded) => ", which another one replaced",
        Some(Outcome::Cancelled) => ", which was cancelled",
        Some(Outcome::Failed) => ", which failed",
    };
    format!("{what} {} by {}{outcome}", rollout.to, rollout.by)
}

fn describe_streak(streak: &Streak, period: Period) -> String {
    let Faults { crashes, oom_kills } = streak.faults;
    let mut parts = Vec::new();
    if oom_kills > 0 {
        parts.push(format!("ran out of memory {}", counted(oom_kills, "time")));
    }
    if crashes > oom_kills {
        let what = if oom_kills > 0 { "otherwise crashed" } else { "crashed" };
        parts.push(format!("{what} {}", counted(crashes - oom_kills, "time")));
    }

    let mut text = parts.join(", and ");
    let first_step = period.step_at(streak.from);
    if streak.last_step > first_step {
        let length = std::time::Duration::from_millis(streak.last_step.0 - first_step.0);
        text += &format!(" within {}", span(length + period.step()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oom_kill_that_ends_a_task_is_not_also_a_crash() {
        let text = |crashes, oom_kills, last_minute: u64| {
            let faults = Faults { crashes, oom_kills };
            let streak =
                Streak { from: WallTime(5), last_step: WallTime(last_minute * 60_000), faults };
            describe_streak(&streak, Period::Hour)
        };
        assert_eq!(text(1, 1, 0), "ran out of memory 1 time");
        assert_eq!(text(0, 2, 0), "ran out of memory 2 times");
        assert_eq!(text(7, 0, 2), "crashed 7 times within 3m");
        assert_eq!(text(3, 1, 0), "ran out of memory 1 time, and otherwise crashed 2 times");
    }
}
