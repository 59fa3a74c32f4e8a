//! The output of a simulated rollout, in human-readable and machine-readable form.

use crate::output;
use crate::rollout;
use serde::Serialize;
use std::time::Duration;
use warren_sim::{Finish, Scene, Trace};

/// The result of a simulated rollout.
#[derive(Debug, Serialize)]
pub struct SimulationReport {
    service: String,
    strategy: String,
    from_version: u32,
    to_version: u32,
    replicas: u32,
    nodes: u32,
    /// `completed`, `rolled-back`, `cancelled`, `superseded` or `failed`. If the rollout did not
    /// end: `waits`, `time-up`, `too-much` or `broken`.
    outcome: String,
    reason: String,
    lasted_ms: u64,
    /// How much traffic was lost because no task could take it.
    lost_ms: u64,
    /// The largest share of the traffic that was lost at one moment.
    lost_worst_per_mille: u16,
    /// How much traffic reached the new version.
    met_new_ms: u64,
    timeline: Vec<Line>,
    /// Number of lines that are not shown.
    more: u32,
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Line {
    after_ms: u64,
    phase: String,
    step: u32,
    steps: u32,
    weight_per_mille: u16,
    old_ready: u32,
    old_live: u32,
    new_ready: u32,
    new_live: u32,
    text: String,
    waits: Vec<String>,
}

fn ms(span: Duration) -> u64 {
    warren_core::time::millis(span)
}

impl SimulationReport {
    /// Summarizes a simulation.
    pub fn new(service: &str, nodes: u32, trace: &Trace, notes: Vec<String>) -> Self {
        let (outcome, reason) = match &trace.finish {
            Finish::Ended { outcome, reason } => (outcome.to_string(), reason.clone()),
            Finish::Waits(waits) => ("waits".to_owned(), waits.join("; ")),
            Finish::TimeUp(waits) => ("time-up".to_owned(), waits.join("; ")),
            Finish::TooMuch => ("too-much".to_owned(), String::new()),
            Finish::Broken(invariant) => ("broken".to_owned(), invariant.clone()),
        };

        Self {
            service: service.to_owned(),
            strategy: trace.strategy.to_string(),
            from_version: trace.from.0,
            to_version: trace.to.0,
            replicas: trace.replicas,
            nodes,
            outcome,
            reason,
            lasted_ms: ms(trace.lasted),
            lost_ms: ms(trace.risk.lost),
            lost_worst_per_mille: trace.risk.worst.per_mille(),
            met_new_ms: ms(trace.risk.met_new),
            timeline: trace.scenes.iter().map(Line::new).collect(),
            more: trace.more,
            notes,
        }
    }
}

impl Line {
    fn new(scene: &Scene) -> Self {
        Self {
            after_ms: ms(scene.after),
            phase: scene.phase.map(|phase| phase.to_string()).unwrap_or_default(),
            step: scene.step,
            steps: scene.steps,
            weight_per_mille: scene.share.per_mille(),
            old_ready: scene.old.ready,
            old_live: scene.old.live,
            new_ready: scene.new.ready,
            new_live: scene.new.live,
            text: scene.what.clone(),
            waits: scene.waits.clone(),
        }
    }

    fn row(&self) -> Vec<String> {
        let text = match (self.text.as_str(), self.waits.first()) {
            (text, None) => text.to_owned(),
            ("", Some(wait)) => format!("waits: {wait}"),
            (text, Some(wait)) => format!("{text}; waits: {wait}"),
        };
        let step = if self.steps == 0 {
            String::new()
        } else {
            format!("{} of {}", self.step, self.steps)
        };

        vec![
            format!("+{}", rollout::span(self.after_ms)),
            self.phase.clone(),
            step,
            rollout::share(self.weight_per_mille.into()),
            format!("{}/{}", self.old_ready, self.old_live),
            format!("{}/{}", self.new_ready, self.new_live),
            text,
        ]
    }
}

fn model(report: &SimulationReport) -> String {
    let count = |count: u32, what: &str| match count {
        1 => format!("1 {what}"),
        count => format!("{count} {what}s"),
    };
    format!("{} on {}", count(report.replicas, "task"), count(report.nodes, "node"))
}

/// The result as human-readable text.
pub fn page(report: &SimulationReport) -> String {
    let from = report.from_version;
    let to = report.to_version;
    let mut text = output::pairs(&[
        ("rollout", format!("{}, v{from} → v{to}, {}", report.service, report.strategy)),
        ("model", model(report)),
    ]);

    let old = format!("V{from}");
    let new = format!("V{to}");
    let header = ["AFTER", "PHASE", "STEP", "SHARE", &old, &new, "WHAT"];
    text.push('\n');
    text.push_str(&output::table(&header, report.timeline.iter().map(Line::row)));
    if report.more > 0 {
        text.push_str(&format!("and {} more\n", report.more));
    }

    let lost = match report.lost_ms {
        0 => "no request".to_owned(),
        ms => format!(
            "{} worth of all requests, {} of them at the worst moment",
            rollout::span(ms),
            rollout::share(report.lost_worst_per_mille.into())
        ),
    };
    let outcome = match report.reason.as_str() {
        "" => report.outcome.clone(),
        reason => format!("{}: {reason}", report.outcome),
    };
    text.push('\n');
    text += &output::pairs(&[
        ("outcome", outcome),
        ("took", rollout::span(report.lasted_ms)),
        ("at risk", lost),
        (
            &format!("to v{to}"),
            format!("{} worth of all requests", rollout::span(report.met_new_ms)),
        ),
    ]);

    for note in &report.notes {
        text += &format!("note: {note}\n");
    }
    text
}
