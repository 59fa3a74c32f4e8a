//! Scenarios: the commands of an operator and their output, in virtual time. In the text of a
//! scenario, lines that start with `> ` are commands, and lines that start with `#` are comments.
//! All other lines are the output of the commands, which [`play`] regenerates.
//!
//! ```text
//! > cluster 3
//! > create web --replicas 4 --image web:1
//! > advance 1m
//! > fault crash:v2@50%
//! > update web --image web:2 --strategy canary --canary-steps 25,100 --canary-window 1m
//! > wait web holding
//! > show web
//! > dns 1000
//! ```
//!
//! `requests 10` sets the number of requests per second to each service with published ports.
//! Proxies only count them during rollouts, because that takes long. After `remember`, they always
//! count them, as real ones do. `fail web 2 20` makes the task in slot 2 fail 20 % of its requests.
//! All metrics are good until a fault, such as `metric:v2:memory=95%`. `client /boom 30` adds 30
//! requests per second to one path, and between `mute` and `unmute`, no proxy's counts reach the
//! leader.
//!
//! `fault` affects the tasks of a revision that start later, and `turn` the running ones too.
//! `sicken web 2 never-ready:v1` affects only the task of v1 in slot 2, until `cure`. Each node has
//! 64 CPUs for `--reserve-cpus`.

mod flags;
mod show;

use super::cluster::Cluster;
use super::fault::{Behaviour, Fault, span};
use flags::Flags;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use warren_core::command::{Applied, Command, Rejection, RolloutAction};
use warren_core::id::{LogIndex, NodeId, RevisionNumber, TaskId};
use warren_core::objects::event::{Event, EventKind, TaskChange};
use warren_core::objects::node::Availability;
use warren_core::objects::service::{Actor, Service};
use warren_core::objects::task::TaskPhase;
use warren_core::rollout::{Back, Promotion};
use warren_core::spec::{Image, RoleName, ServiceName, ServiceSpec};
use warren_core::time::ClusterTime;

/// Runs a scenario. Returns its text with the current output of its commands.
#[must_use]
pub fn play(text: &str) -> String {
    play_with_seed(text, SEED)
}

/// Like [`play`], with a different seed.
#[must_use]
pub fn play_with_seed(text: &str, seed: u64) -> String {
    let mut scenario = Scenario::new(seed);
    let mut out = String::new();
    for line in text.lines() {
        let Some(command) = line.strip_prefix("> ") else {
            if line.starts_with('#') || line.is_empty() {
                let _written = writeln!(out, "{line}");
            }
            continue;
        };

        let _written = writeln!(out, "> {command}");
        let output =
            scenario.perform(command).unwrap_or_else(|refusal| format!("error: {refusal}\n"));
        out.push_str(&output);

        if let Some(broken) = scenario.cluster.broken() {
            let _written = writeln!(out, "BROKEN: {broken}");
            break;
        }
    }
    out
}

/// The seed of all scenarios, so that their output is always the same.
const SEED: u64 = 1;
/// The timeout of `wait`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);
/// How often `wait` checks the state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A scenario in progress, for tests that choose their next command by what has happened. A clone
/// continues on its own.
#[derive(Clone, Debug)]
pub struct Scenario {
    seed: u64,
    cluster: Cluster,
    /// The last log entry whose events were printed.
    printed_up_to: LogIndex,
    by: String,
}

type Output = Result<String, String>;

impl Scenario {
    /// Starts with a cluster of three nodes. `seed` determines all random values.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { seed, cluster: Cluster::new(3, seed), printed_up_to: LogIndex(0), by: String::new() }
    }

    /// The simulated cluster.
    pub const fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// Runs one command, without its `> `, and returns its output.
    ///
    /// # Errors
    /// The command is invalid, or the cluster has refused it.
    pub fn perform(&mut self, line: &str) -> Result<String, String> {
        let words = flags::split(line);
        let mut words: Vec<&str> = words.iter().map(String::as_str).collect();

        "ann".clone_into(&mut self.by);
        if let ["as", who, ..] = words[..] {
            who.clone_into(&mut self.by);
            words.drain(..2);
        }

        let Some((verb, rest)) = words.split_first() else { return Ok(String::new()) };
        let flags = Flags::read(rest)?;
        let output = match *verb {
            "cluster" | "advance" | "wait" | "kill" | "start" | "drain" | "activate" | "fault"
            | "turn" | "crash" | "fail" | "requests" | "remember" | "client" | "mute"
            | "unmute" | "sicken" | "cure" => self.change_environment(verb, &flags)?,
            "now" => {
                let now = ClusterTime::START.after(self.cluster.elapsed());
                return Ok(format!("{}\n", show::clock(now)));
            }
            "show" | "tasks" | "timeline" | "history" | "dns" => return self.inspect(verb, &flags),
            verb => self.request(verb, &flags)?,
        };
        Ok(output + &self.new_events())
    }

    /// Runs a command that changes the environment.
    fn change_environment(&mut self, verb: &str, flags: &Flags<'_>) -> Output {
        match verb {
            "cluster" => {
                let nodes: u32 = flags.number(0)?;
                self.cluster = Cluster::new(nodes, self.seed);
                self.printed_up_to = self.cluster.state().applied();
                return Ok(format!("{nodes} nodes are up\n"));
            }
            "advance" => self.cluster.advance(span(flags.arg(0)?)?),
            "wait" => self.wait(flags.arg(0)?, &flags.args[1..].join(" "))?,
            "kill" => self.cluster.disturb(&format!("node-loss:{}", flags.arg(0)?).parse()?)?,
            "start" => self.cluster.heal_nodes(),
            "requests" => self.cluster.set_requests(flags.number(0)?),
            "client" => self.cluster.set_client(flags.arg(0)?, flags.number(1)?),
            "mute" | "unmute" => self.cluster.lose_counts(verb == "mute"),
            "remember" => self.cluster.remember_requests(),
            "drain" => self.set_availability(Availability::Drain, flags)?,
            "activate" => self.set_availability(Availability::Active, flags)?,

            "fault" => {
                for fault in &flags.args {
                    self.cluster.disturb(&fault.parse()?)?;
                }
            }
            "turn" => {
                let (revision, how) = behaviour(flags.arg(0)?)?;
                self.cluster.set_behaviour(revision, how);
            }
            "sicken" => {
                let (revision, how) = behaviour(flags.arg(2)?)?;
                let task = self.task_in_slot(flags, Some(revision))?;
                self.cluster.sicken(task, how);
            }
            "cure" => self.cluster.cure_tasks(),
            "fail" => {
                let task = self.task_in_slot(flags, None)?;
                self.cluster.fail_requests(task, flags.number(2)?);
            }
            _ => {
                let task = self.task_in_slot(flags, None)?;
                self.cluster.kill(task);
            }
        }
        Ok(String::new())
    }

    fn set_availability(
        &mut self,
        availability: Availability,
        flags: &Flags<'_>,
    ) -> Result<(), String> {
        let node = self.node(flags.arg(0)?)?;
        let within = flags.value("within").map(span).transpose()?;
        let command = Command::SetAvailability { node, availability, within, by: self.by() };
        self.cluster.request(command).map_err(|refusal| refusal.to_string())?;
        Ok(())
    }

    /// The task that the arguments `SERVICE SLOT` name: that of `revision`, or else the newest.
    fn task_in_slot(
        &self,
        flags: &Flags<'_>,
        revision: Option<RevisionNumber>,
    ) -> Result<TaskId, String> {
        let service = self.service(flags.arg(0)?)?;
        let slot: u32 = flags.number(1)?;

        let tasks = self.cluster.state().tasks_of(service.id);
        let in_slot = tasks.filter(|task| task.is_wanted() && task.slot.0 == slot);
        let in_slot = in_slot.filter(|task| revision.is_none_or(|only| task.revision == only));
        in_slot.map(|task| task.id).last().ok_or_else(|| "no task runs in that slot".to_owned())
    }

    /// Advances virtual time until the service's rollout reaches a phase, an outcome, `step N` or a
    /// `verdict`, or until its new revision has `traffic` or `all traffic`.
    fn wait(&mut self, name: &str, until: &str) -> Result<(), String> {
        let started = self.cluster.elapsed();
        while self.cluster.broken().is_none() {
            let Ok(service) = self.service(name) else {
                return if until == "gone" {
                    Ok(())
                } else {
                    Err("the service is gone".to_owned())
                };
            };
            if show::has_reached(&self.cluster, &service, until) {
                return Ok(());
            }

            if self.cluster.elapsed() - started >= WAIT_TIMEOUT {
                return Err(format!("{name} did not become {until}"));
            }
            self.cluster.advance(POLL_INTERVAL);
        }
        Ok(())
    }

    fn inspect(&mut self, verb: &str, flags: &Flags<'_>) -> Output {
        if verb == "dns" {
            let times: u32 = flags.number(0)?;
            let name = flags.args.get(1).copied().unwrap_or("web");
            let node = flags.value("at").unwrap_or("node-1");
            let (counts, none) = self.cluster.query(node, name, times);
            return Ok(show::answers(&counts, none));
        }

        let service = self.service(flags.args.first().copied().unwrap_or("web"))?;
        Ok(match verb {
            "show" => show::service(&self.cluster, &service),
            "tasks" => show::tasks(&self.cluster, &service),
            "timeline" => show::timeline(&service),
            _ => show::history(&service),
        })
    }

    /// Runs a command of a user.
    fn request(&mut self, verb: &str, flags: &Flags<'_>) -> Output {
        let command = match verb {
            "create" => self.create(flags)?,
            "freeze" => self.freeze(flags)?,
            verb => {
                let service = self.service(flags.arg(0)?)?;
                self.service_command(verb, &service, flags)?
            }
        };

        let consent = flags.parsed("accept")?.into_iter().collect();
        match self.cluster.request(command.accepting(consent)) {
            Ok(applied) => Ok(describe_result(&applied)),
            Err(Rejection::Conflict { .. }) => Err("somebody else has changed it since".to_owned()),
            Err(refusal) => Err(refusal.to_string()),
        }
    }

    fn service_command(
        &self,
        verb: &str,
        service: &Service,
        flags: &Flags<'_>,
    ) -> Result<Command, String> {
        let id = service.id;
        let by = self.by();
        let steer =
            |steer| Ok(Command::SteerRollout { service: id, rollout: None, steer, by: self.by() });
        match verb {
            "update" => self.update(service, flags),
            "scale" => {
                let replicas = flags.number(1)?;
                Ok(Command::ScaleService { service: id, expect: None, replicas, by })
            }
            "restart" => Ok(Command::RestartService { service: id, by }),
            "delete" => Ok(Command::DeleteService { service: id, by }),
            "rollback" => Ok(Command::RollbackService {
                service: id,
                rollout: None,
                to: flags.parsed::<RevisionNumber>("to")?,
                back: if flags.has("gradual") { Back::Gradual } else { Back::Immediate },
                by,
                reason: flags.value("reason").unwrap_or_default().to_owned(),
            }),

            "pause" => steer(RolloutAction::Pause { reason: flags.args[1..].join(" ") }),
            "resume" => steer(RolloutAction::Resume { reason: String::new() }),
            "retry" => steer(RolloutAction::Retry { reason: String::new() }),
            "promote" => {
                let how = match flags.parsed("to")? {
                    Some(weight) => Promotion::To(weight),
                    None if flags.has("full") => Promotion::Full,
                    None => Promotion::Next,
                };
                steer(RolloutAction::Promote { how, step: None, reason: String::new() })
            }
            "approve" => {
                let roles = flags.value("role").map(RoleName::parse).transpose();
                let roles = roles.map_err(|error| error.to_string())?.into_iter().collect();
                let comment = flags.args[1..].join(" ");
                steer(RolloutAction::Approve { roles, comment, step: None })
            }
            verb => Err(format!("there is no command {verb:?}")),
        }
    }

    fn freeze(&self, flags: &Flags<'_>) -> Result<Command, String> {
        let is_on = flags.arg(0)? == "on";
        let reason = is_on.then(|| flags.args[1..].join(" "));
        let service = flags.value("service").map(|name| self.service(name)).transpose()?;

        // A new freeze expects that none exists. The end of a freeze names the existing one.
        let seen = match &service {
            _ if is_on => None,
            Some(service) => service.frozen.clone(),
            None => self.cluster.state().freeze().cloned(),
        };
        let service = service.map(|service| service.id);
        Ok(Command::SetFreeze { service, reason, by: self.by(), seen })
    }

    fn create(&self, flags: &Flags<'_>) -> Result<Command, String> {
        let image = flags.value("image").unwrap_or("web:1");
        let image = Image::parse(image).map_err(|error| error.to_string())?;
        let name = ServiceName::parse(flags.arg(0)?).map_err(|error| error.to_string())?;
        let mut spec = ServiceSpec::new(name, image);
        flags.apply(&mut spec)?;
        let spec = Box::new(spec.checked().map_err(|error| error.to_string())?);
        Ok(Command::CreateService { spec, by: self.by() })
    }

    fn update(&self, service: &Service, flags: &Flags<'_>) -> Result<Command, String> {
        let mut spec = service.spec.clone();
        flags.apply(&mut spec)?;
        Ok(Command::UpdateService {
            service: service.id,
            expect: flags.parsed("expect")?.map_or(service.generation, warren_core::id::Generation),
            spec: Box::new(spec.checked().map_err(|error| error.to_string())?),
            by: self.by(),
            cause: flags.value("cause").unwrap_or_default().to_owned(),
        })
    }

    fn by(&self) -> Actor {
        Actor::named(self.by.clone())
    }

    fn service(&self, name: &str) -> Result<Arc<Service>, String> {
        let parsed = ServiceName::parse(name).map_err(|error| error.to_string())?;
        let found = self.cluster.state().service_named(&parsed).cloned();
        found.ok_or_else(|| format!("there is no service {name}"))
    }

    fn node(&self, name: &str) -> Result<NodeId, String> {
        let mut nodes = self.cluster.state().nodes();
        let found = nodes.find(|node| node.facts.hostname.as_str() == name).map(|node| node.id);
        found.ok_or_else(|| format!("there is no node {name}"))
    }

    /// Describes the events since the last call. For tasks, it includes only failures.
    fn new_events(&mut self) -> String {
        let mut out = String::new();
        for event in self.cluster.state().events().filter(|event| event.index > self.printed_up_to)
        {
            if is_printed(event) {
                let at = show::clock(event.at);
                let text = event.kind.text(|id| self.cluster.state().host(id));
                let _written = writeln!(out, "  {at:>7}  {text}");
            }
        }
        self.printed_up_to = self.cluster.state().applied();
        out
    }
}

/// Parses a revision's behaviour, such as `crash:v2`.
fn behaviour(text: &str) -> Result<(RevisionNumber, Behaviour), String> {
    let Fault::Behave { revision, how, .. } = text.parse()? else {
        return Err(format!("{text:?}: write it as in crash:v2"));
    };
    Ok((revision, how))
}

fn is_printed(event: &Event) -> bool {
    match &event.kind {
        EventKind::Task { change, .. } => match change {
            TaskChange::Reached(phase, _) => {
                *phase > TaskPhase::Running && *phase != TaskPhase::Stopped
            }
            TaskChange::Placed
            | TaskChange::Draining(_)
            | TaskChange::Stopping(_)
            | TaskChange::Incident(_) => false,
        },
        EventKind::ClusterCreated
        | EventKind::EpochBegan { .. }
        | EventKind::LevelRaised { .. }
        | EventKind::Service { .. }
        | EventKind::Node { .. }
        | EventKind::Rollout { .. }
        | EventKind::Freeze { .. }
        | EventKind::File { .. }
        | EventKind::Volume { .. }
        | EventKind::Transfer { .. }
        | EventKind::StateBackupFailed { .. }
        | EventKind::Certificate { .. }
        | EventKind::App { .. }
        | EventKind::AnalysisTemplate { .. } => true,
    }
}

fn describe_result(applied: &Applied) -> String {
    match applied {
        Applied::Queued { behind, rollout, .. } => {
            format!("queued behind {behind}, as {rollout}\n")
        }
        Applied::Service { changed: false, .. } => "unchanged\n".to_owned(),
        Applied::Service { .. }
        | Applied::Done
        | Applied::Node { .. }
        | Applied::File { .. }
        | Applied::Freeze { .. }
        | Applied::Revoked(_)
        | Applied::Transfer(_)
        | Applied::Tasks(_)
        | Applied::Run { .. }
        | Applied::Release { .. }
        | Applied::Rollout { dropped: None, .. } => String::new(),
        Applied::Rollout { dropped: Some(author), .. } => {
            format!("the queued update by {author} was dropped\n")
        }
    }
}
