//! The faults of a simulation, as values and as text.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use warren_core::id::RevisionNumber;
use warren_core::spec::{Amount, MetricName};
use warren_core::units::Weight;

/// How the tasks of a revision behave.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Behaviour {
    /// The tasks start, become ready and stay ready.
    #[default]
    Healthy,
    /// The tasks exit on their own some time after each start.
    Crash {
        /// How long each run lasts.
        after: Duration,
    },
    /// The tasks run but never become ready.
    NeverReady,
    /// The tasks take longer to become ready.
    Slow {
        /// The additional time.
        by: Duration,
    },
    /// The tasks alternate between ready and not ready.
    Flap {
        /// How long each state lasts.
        every: Duration,
    },
    /// The image is missing, so the tasks can never start.
    NoImage,
}

/// How the tasks of a revision respond to requests to published ports. Their health checks pass
/// anyway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answering {
    /// This fraction of the requests fails.
    Fail(Weight),
    /// This fraction of the requests gets a 404.
    Reject(Weight),
    /// Responses take this many times as long.
    Slow(u32),
    /// Each task's responses take this many times as long at its first request, and speed up
    /// steadily for this time.
    Jit(u32, Duration),
    /// Each task's responses take this many times as long, for this time from its first request.
    Cache(u32, Duration),
}

/// A fault. Its text form is `KIND[:SUBJECT][@WHEN[+LENGTH]]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// `crash:v2`, `crash:v2@50%` (of its tasks), `crash:v2@90s` (after this time),
    /// `never-ready:v2`, `slow:v2@40s`, `flap:v2`, `no-image:v2`, `healthy:v2`: the behaviour of a
    /// revision's tasks that start from now on.
    Behave {
        /// The revision.
        revision: RevisionNumber,
        /// Their behaviour.
        how: Behaviour,
        /// The percentage of affected tasks.
        percent: u8,
    },
    /// `errors:v2=50%`, `404:v2=50%`, `latency:v2=x3`, `jit:v2=x10/60s`, `cache:v2=x5/2m`: how a
    /// revision responds to requests. `errors:v2:/checkout=100%` and the like affect one path.
    Answer {
        /// The revision.
        revision: RevisionNumber,
        /// The affected path. Absent: all.
        path: Option<String>,
        /// How its tasks respond.
        how: Answering,
    },
    /// `metric:v2:queue_depth=500`, `metric:v2:queue_depth=none`: the value of a metric for all
    /// tasks of a revision. Without this fault, it's within its thresholds.
    Metric {
        /// The revision.
        revision: RevisionNumber,
        /// The name of the metric.
        name: MetricName,
        /// Its value. Absent if the tasks do not report it.
        value: Option<Amount>,
    },
    /// `node-loss:node-2@3m` (add `+1m` to bring it back): a node stops with all of its tasks.
    NodeLoss(Disturbance),
    /// `partition:node-2@1m+30s`: a node keeps running without contact to the leader.
    Partition(Disturbance),
    /// `docker-outage:node-2@1m+30s`: a node's container runtime stops its containers, and is
    /// unavailable for a while.
    RuntimeOutage(Disturbance),
    /// `leader-change@2m`: another manager becomes the leader, and the received reports are lost.
    LeaderChange {
        /// When the fault starts.
        at: Duration,
    },
    /// `quorum-loss@2m+5m`: there is no leader for a while, and cluster time stands still.
    QuorumLoss {
        /// When the fault starts.
        at: Duration,
        /// How long the fault lasts.
        length: Duration,
    },
    /// `clock-jump@1m+10m`: the leader is suspended, and its clock jumps.
    ClockJump {
        /// When the fault starts.
        at: Duration,
        /// The size of the jump.
        length: Duration,
    },
    /// `hook-fails:URL`: hooks whose URL contains this text refuse.
    HookFails {
        /// A part of the URL.
        url: String,
    },
}

/// A fault of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Disturbance {
    /// The name of the node. Default: the last node.
    pub node: Option<String>,
    /// When the fault starts, counted from now.
    pub at: Duration,
    /// How long the fault lasts. Absent if it never ends.
    pub length: Option<Duration>,
}

impl Fault {
    /// When the fault starts. Faults of tasks and hooks start at once.
    #[must_use]
    pub fn at(&self) -> Duration {
        match self {
            Self::Behave { .. }
            | Self::Answer { .. }
            | Self::Metric { .. }
            | Self::HookFails { .. } => Duration::ZERO,
            Self::NodeLoss(disturbance)
            | Self::Partition(disturbance)
            | Self::RuntimeOutage(disturbance) => disturbance.at,
            Self::LeaderChange { at }
            | Self::QuorumLoss { at, .. }
            | Self::ClockJump { at, .. } => *at,
        }
    }
}

/// How long flapping tasks stay in each state.
const FLAP: Duration = Duration::from_secs(3);
/// The default duration of a quorum loss.
const QUORUM_LOSS: Duration = Duration::from_secs(60);

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `KIND[:SUBJECT][@AT[+LENGTH]]`, as in `node-loss:node-2@3m+1m`.
        let (head, when) = match text.split_once('@') {
            Some((head, when)) => (head, Some(when)),
            None => (text, None),
        };
        let (kind, subject) = match head.split_once(':') {
            Some((kind, subject)) => (kind, Some(subject)),
            None => (head, None),
        };
        let (at, length) = match when.map(|when| when.split_once('+').unwrap_or((when, ""))) {
            None => (None, None),
            Some((at, "")) => (Some(at), None),
            Some((at, length)) => (Some(at), Some(span(length)?)),
        };

        let start = || at.map_or(Ok(Duration::ZERO), span);
        let node = || -> Result<_, String> {
            Ok(Disturbance { node: subject.map(str::to_owned), at: start()?, length })
        };
        match kind {
            "node-loss" => Ok(Self::NodeLoss(node()?)),
            "partition" => Ok(Self::Partition(node()?)),
            "docker-outage" => Ok(Self::RuntimeOutage(node()?)),
            "leader-change" => Ok(Self::LeaderChange { at: start()? }),
            "quorum-loss" => {
                Ok(Self::QuorumLoss { at: start()?, length: length.unwrap_or(QUORUM_LOSS) })
            }
            "clock-jump" => {
                Ok(Self::ClockJump { at: start()?, length: length.unwrap_or(QUORUM_LOSS) })
            }
            "hook-fails" => Ok(Self::HookFails { url: subject.unwrap_or_default().to_owned() }),
            "errors" | "404" | "latency" | "jit" | "cache" => parse_answering(text),
            "metric" => parse_metric(text),
            kind => parse_behaviour(text, kind, subject, at),
        }
    }
}

/// Parses `KIND:REVISION[:PATH]=VALUE`.
fn parse_answering(text: &str) -> Result<Fault, String> {
    let parse = || {
        let (fault, value) = text.rsplit_once('=')?;
        let mut parts = fault.splitn(3, ':');
        let kind = parts.next()?;
        let revision = parts.next()?.parse().ok()?;
        let path = parts.next();

        let share = || value.strip_suffix('%')?.parse().ok();
        let times = |text: &str| text.strip_prefix('x')?.parse().ok().filter(|times| *times > 0);
        let warm_up = || {
            let (factor, length) = value.split_once('/')?;
            Some((times(factor)?, span(length).ok()?))
        };

        let how = match kind {
            "errors" => Answering::Fail(share()?),
            "404" => Answering::Reject(share()?),
            "latency" => Answering::Slow(times(value)?),
            "jit" => warm_up().map(|(times, time)| Answering::Jit(times, time))?,
            _ => warm_up().map(|(times, time)| Answering::Cache(times, time))?,
        };
        Some(Fault::Answer { revision, path: path.map(str::to_owned), how })
    };

    parse().ok_or_else(|| {
        format!("{text:?}: write it as in errors:v2=50%, latency:v2=x3 or jit:v2=x10/60s")
    })
}

/// Parses `metric:REVISION:NAME=VALUE`, or `none` for the value.
fn parse_metric(text: &str) -> Result<Fault, String> {
    let invalid = || format!("{text:?}: write it as in metric:v2:queue_depth=500");
    let (metric, value) = text.split_once('=').ok_or_else(invalid)?;
    let (_, metric) = metric.split_once(':').ok_or_else(invalid)?;
    let (revision, name) = metric.split_once(':').ok_or_else(invalid)?;
    Ok(Fault::Metric {
        revision: revision.parse().map_err(|_| invalid())?,
        name: name.parse().map_err(|_| invalid())?,
        value: if value == "none" { None } else { Some(value.parse()?) },
    })
}

fn parse_behaviour(
    text: &str,
    kind: &str,
    subject: Option<&str>,
    at: Option<&str>,
) -> Result<Fault, String> {
    let revision = subject.and_then(|subject| subject.parse().ok());

    // `@` is followed by a share of the tasks (`crash:v2@50%`) or by a duration (`crash:v2@10s`).
    let percent = at.and_then(|at| at.strip_suffix('%')).map(str::parse);
    let (percent, at) = match percent {
        Some(Ok(percent)) if percent <= 100 => (percent, None),
        Some(Ok(_) | Err(_)) => return Err(format!("{text:?}: write a share as in crash:v2@50%")),
        None => (100, at.map(span).transpose()?),
    };

    let how = match kind {
        "healthy" => Behaviour::Healthy,
        "crash" => Behaviour::Crash { after: at.unwrap_or(Duration::from_secs(1)) },
        "never-ready" => Behaviour::NeverReady,
        "slow" => Behaviour::Slow { by: at.unwrap_or(Duration::from_secs(30)) },
        "flap" => Behaviour::Flap { every: at.unwrap_or(FLAP) },
        "no-image" => Behaviour::NoImage,
        _ => {
            return Err(format!(
                "there is no fault {kind:?}: write crash, never-ready, slow, flap, no-image or healthy with a \
                 revision (crash:v2@50%), errors:v2=50%, latency:v2=x3, metric:v2:memory=95%, node-loss, partition or \
                 docker-outage with a node (node-loss:node-2@3m+1m), leader-change, quorum-loss, clock-jump, or \
                 hook-fails:URL"
            ));
        }
    };

    let revision = revision.ok_or_else(|| format!("{text:?}: name a revision, as in {kind}:v2"))?;
    Ok(Fault::Behave { revision, how, percent })
}

/// Parses a duration: `250ms`, `40s`, `5m`, `1h`, `1m30s`.
pub(crate) fn span(text: &str) -> Result<Duration, String> {
    // No simulation lasts longer.
    const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
    let parsed = humantime::parse_duration(text).ok().filter(|time| *time <= DURATION_MAX);
    parsed.ok_or_else(|| {
        format!(
            "{text:?} is not a duration of up to 30 days: write it as in 250ms, 40s, 5m, 1m30s, 1h"
        )
    })
}

impl fmt::Display for Behaviour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Healthy => f.write_str("healthy"),
            Self::Crash { after } => write!(f, "crash after {}s", after.as_secs_f32()),
            Self::NeverReady => f.write_str("never ready"),
            Self::Slow { by } => write!(f, "slower by {}s", by.as_secs_f32()),
            Self::Flap { every } => write!(f, "flap every {}s", every.as_secs_f32()),
            Self::NoImage => f.write_str("without their image"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_read_as_they_are_documented() {
        let v2 = RevisionNumber(2);
        let crash = Behaviour::Crash { after: Duration::from_secs(1) };
        assert_eq!(
            "crash:v2@50%".parse(),
            Ok(Fault::Behave { revision: v2, how: crash, percent: 50 })
        );
        let slow = Behaviour::Slow { by: Duration::from_secs(40) };
        assert_eq!(
            "slow:v2@40s".parse(),
            Ok(Fault::Behave { revision: v2, how: slow, percent: 100 })
        );
        let cut = Disturbance {
            node: Some("node-2".to_owned()),
            at: Duration::from_secs(60),
            length: Some(Duration::from_secs(30)),
        };
        assert_eq!("partition:node-2@1m+30s".parse(), Ok(Fault::Partition(cut)));
        let gone = Disturbance { node: None, at: Duration::from_secs(180), length: None };
        assert_eq!("node-loss@3m".parse(), Ok(Fault::NodeLoss(gone)));
        for wrong in ["", "crash", "crash:2", "crash:v2@500%", "node-loss@soon", "rain"] {
            assert!(wrong.parse::<Fault>().is_err(), "{wrong}");
        }
        assert_eq!(span("1m30s"), Ok(Duration::from_secs(90)));
        span("18446744073709551615s").unwrap_err();
    }

    #[test]
    fn faults_of_requests_have_a_value() {
        let v2 = RevisionNumber(2);
        let answer = |how| Ok(Fault::Answer { revision: v2, path: None, how });
        assert_eq!("errors:v2=50%".parse(), answer(Answering::Fail("50".parse().unwrap())));
        assert_eq!("latency:v2=x3".parse(), answer(Answering::Slow(3)));
        for wrong in ["errors:v2", "errors:v2=101%", "errors:v2=5%@1m", "latency:v2=x0"] {
            assert!(wrong.parse::<Fault>().is_err(), "{wrong}");
        }
        let metric =
            |value| Ok(Fault::Metric { revision: v2, name: "memory".parse().unwrap(), value });
        assert_eq!("metric:v2:memory=95%".parse(), metric("95%".parse().ok()));
        assert_eq!("metric:v2:memory=none".parse(), metric(None));
        for wrong in
            ["metric:v2=5", "metric:memory=95%", "metric:v2:memory", "metric:v2:memory=full"]
        {
            assert!(wrong.parse::<Fault>().is_err(), "{wrong}");
        }
    }
}
