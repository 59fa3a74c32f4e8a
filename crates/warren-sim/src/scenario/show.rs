//! The output of scenario commands.

use crate::cluster::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use warren_core::id::RevisionNumber;
use warren_core::objects::service::Service;
use warren_core::objects::task::{Desired, Task};
use warren_core::rollout::Phase;
use warren_core::rollout::Rollout;
use warren_core::time::ClusterTime;

/// Formats a time as minutes and seconds.
pub(super) fn clock(at: ClusterTime) -> String {
    let total = at.as_ms() / 1_000;
    let hours = total / 3_600;
    let minutes = total / 60 % 60;
    let seconds = total % 60;
    if hours > 0 {
        format!("{hours}:{minutes:02}:{seconds:02}")
    } else {
        format!("{minutes}:{seconds:02}")
    }
}

/// Whether a service's rollout has reached `until`: a phase, an outcome, `step N`, or `settled`.
pub(super) fn has_reached(cluster: &Cluster, service: &Service, until: &str) -> bool {
    if until == "settled" {
        let wait_count =
            cluster.report().services.get(&service.id).map_or(0, |report| report.waits.len());
        return service.rollout.is_none() && service.queued.is_none() && wait_count == 0;
    }

    // These milestones also count as reached once the rollout has an outcome, because it may skip
    // them.
    if matches!(until, "traffic" | "all traffic" | "verdict")
        && let Some(latest) = service.latest_rollout()
    {
        let is_ready =
            |task: &Arc<Task>| task.revision == latest.to && cluster.observed().is_ready(task.id);
        let has_traffic = latest.has_shifted()
            || (!latest.is_beside() && cluster.state().tasks_of(service.id).any(is_ready));
        let is_reached = (until == "traffic" && has_traffic)
            || (until == "all traffic" && latest.phase == Phase::Monitoring);
        let awaits_verdict = until == "verdict" && service.on_probation().is_some();
        return is_reached || (latest.outcome().is_some() && !awaits_verdict);
    }

    if let Some(rollout) = &service.rollout {
        let is_at_step = !rollout.steps.is_empty() && until == format!("step {}", rollout.step + 1);
        let is_paused = until == "paused" && !rollout.pauses.is_empty();
        return is_at_step || is_paused || rollout.phase.to_string() == until;
    }

    let last = service.past.last().and_then(|last| last.end.as_ref());
    last.is_some_and(|end| end.outcome.to_string() == until)
}

/// Prints a service, its rollout and what it waits for.
pub(super) fn service(cluster: &Cluster, service: &Service) -> String {
    let mut out = String::new();
    let stable = service.stable.map_or_else(|| "nothing".to_owned(), |stable| stable.to_string());
    let report = cluster.report_now().services.get(&service.id).cloned().unwrap_or_default();
    let name = &service.spec.name;
    let _written = writeln!(
        out,
        "{name}: {}, {} of {} ready, stable {stable}",
        report.status, report.ready, report.desired
    );

    if let Some(rollout) = &service.rollout {
        let _written = writeln!(out, "  {}", headline(rollout));
    } else if let Some(last) = service.past.last() {
        let end = last.end.as_ref();
        let outcome = end.map(|end| end.outcome.to_string()).unwrap_or_default();
        let _written = writeln!(out, "  last rollout: {} is {outcome}", summary(last));
    }

    for (revision, line) in tracks(cluster, service) {
        let _written = writeln!(out, "  {revision}: {line}");
    }
    for wait in &report.waits {
        let slot = wait.slot.map(|slot| format!("slot {slot}: ")).unwrap_or_default();
        let _written = writeln!(out, "  waits: {slot}{}", wait.reason);
    }
    out
}

fn summary(rollout: &Rollout) -> String {
    let from = rollout.from.map_or_else(|| "nothing".to_owned(), |from| from.to_string());
    format!("{} from {from} to {} ({})", rollout.kind, rollout.to, rollout.strategy)
}

fn headline(rollout: &Rollout) -> String {
    let step = if rollout.steps.is_empty() {
        String::new()
    } else {
        format!(", step {} of {}", rollout.step + 1, rollout.steps.len())
    };
    let attempt =
        if rollout.attempt > 1 { format!(", attempt {}", rollout.attempt) } else { String::new() };
    format!("{}: {}{step}{attempt}", summary(rollout), rollout.phase)
}

/// Prints one line for each revision with tasks or a traffic weight.
fn tracks(cluster: &Cluster, service: &Service) -> BTreeMap<RevisionNumber, String> {
    let tasks: Vec<_> =
        cluster.state().tasks_of(service.id).filter(|task| task.is_live()).collect();
    let shares = &service.split.weights;
    let revisions: BTreeSet<_> = tasks
        .iter()
        .map(|task| task.revision)
        .chain(shares.iter().map(|(revision, _)| *revision))
        .collect();

    let line = |revision| {
        let of_revision: Vec<_> = tasks.iter().filter(|task| task.revision == revision).collect();
        let ready = of_revision
            .iter()
            .filter(|task| task.is_routable() && cluster.observed().is_ready(task.id));
        let leaving_count = of_revision.iter().filter(|task| task.desired != Desired::Run).count();

        let share = service.split.weight_of(revision);
        let share = share.map_or_else(String::new, |share| format!("{} of the traffic, ", share));
        let leaving =
            if leaving_count > 0 { format!(", {leaving_count} leaving") } else { String::new() };
        let tasks = if of_revision.len() == 1 {
            "1 task".to_owned()
        } else {
            format!("{} tasks", of_revision.len())
        };
        (revision, format!("{share}{tasks}, {} ready{leaving}", ready.count()))
    };
    revisions.into_iter().map(line).collect()
}

/// Prints the running tasks, one per line.
pub(super) fn tasks(cluster: &Cluster, service: &Service) -> String {
    let mut out = String::new();
    let mut tasks: Vec<&Task> = cluster
        .state()
        .tasks_of(service.id)
        .map(AsRef::as_ref)
        .filter(|task| task.is_live())
        .collect();
    tasks.sort_by_key(|task| (task.slot, task.id));

    for task in tasks {
        let node = cluster.state().node(task.node).map(|node| node.facts.hostname.to_string());
        let ready = if cluster.observed().is_ready(task.id) { ", ready" } else { "" };
        let desired = match task.desired {
            Desired::Run => String::new(),
            Desired::Drain { reason, .. } => format!(", out of traffic ({reason})"),
            Desired::Stop { reason } => format!(", stopping ({reason})"),
        };

        let Task { slot, revision, phase, .. } = task;
        let node = node.unwrap_or_default();
        let _written = writeln!(out, "  {slot}  {revision}  {node}  {phase}{ready}{desired}");
    }
    out
}

/// Prints the timeline of the current rollout, or of the last one.
pub(super) fn timeline(service: &Service) -> String {
    let Some(rollout) = service.rollout.as_ref().or_else(|| service.past.last()) else {
        return "no rollout\n".to_owned();
    };
    let mut out = format!("{}\n", summary(rollout));
    for moment in &rollout.timeline {
        let by = if moment.by.is_person() { format!(" (by {})", moment.by) } else { String::new() };
        let text = moment.what.text(rollout.from, rollout.to);
        let _written = writeln!(out, "  {:>7}  {text}{by}", clock(moment.at));
    }
    out
}

/// Prints the ended rollouts and the existing revisions.
pub(super) fn history(service: &Service) -> String {
    let mut out = String::new();
    for past in &service.past {
        let end = past.end.as_ref();
        let outcome = end.map(|end| end.outcome.to_string()).unwrap_or_default();
        let reason = end.map(|end| end.reason.clone()).filter(|reason| !reason.is_empty());
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        let _written = writeln!(out, "  {}, by {}: {outcome}{reason}", summary(past), past.by);
    }
    let accepted: Vec<_> = service.accepted.iter().map(ToString::to_string).collect();
    let _written = writeln!(out, "  accepted, in this order: {}", accepted.join(", "));
    out
}

/// Prints how often each revision answered.
pub(super) fn answers(counts: &BTreeMap<RevisionNumber, u32>, none: u32) -> String {
    let mut parts: Vec<_> =
        counts.iter().map(|(revision, count)| format!("{revision} {count}")).collect();
    if none > 0 || parts.is_empty() {
        parts.push(format!("no answer {none}"));
    }
    format!("  {}\n", parts.join(", "))
}
