//! Decides which commands are actions for the audit log, and how it names them.
//!
//! Every manager computes these texts itself and hashes them into the audit chain, so two releases
//! must produce the same bytes. They consist of codes, `key=value` pairs and text from the command,
//! never of sentences that somebody might reword. The golden state in `test/tests/formats` pins
//! them.

use super::AuditAction;
use super::action::quoted;
use super::volumes::{of_backups, of_copy, of_transfer, of_volume};
use crate::command::{Command, RolloutAction};
use crate::id::ServiceId;
use crate::objects::app::{self, AppChange};
use crate::objects::certificate::CertificateChange;
use crate::objects::node::Availability;
use crate::objects::notification::NotificationChange;
use crate::objects::policy::PolicyChange;
use crate::objects::registry::{LoginChange, RegistryPrefix};
use crate::objects::run::RunChange;
use crate::objects::scaling::ScaleChange;
use crate::objects::secret::NewVersion;
use crate::objects::service::Actor;
use crate::objects::source::SourceChange;
use crate::rollout::{Back, Promotion, Rollout, Transition};
use crate::spec::{Advance, AppName, FileVersion, ServiceName, ServiceSpec};
use crate::state::State;
use crate::units::Weight;

impl AuditAction {
    /// A change of a service's `advance`, which is part of another action.
    pub(crate) fn advance(by: &Actor, service: &ServiceName, to: Advance, cause: &str) -> Self {
        Self::new(by, "advance", service).with(format!("to={to}{}", quoted("reason", cause)))
    }

    /// Whether Warren itself acts. Its actions are only recorded if they succeed, because it
    /// retries those that were based on stale state.
    pub(crate) fn is_own(&self) -> bool {
        !self.by.is_person()
    }

    /// The action that `command` is in `state`, before it is applied. `None` for reports of tasks
    /// and nodes, and for what the planner does with tasks.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the last function of the chain names every command"
    )]
    pub(crate) fn of(command: &Command, state: &State) -> Option<Self> {
        let service = |id: ServiceId| name_of(state, id);
        Some(match command {
            Command::CreateService { spec, by } => {
                Self::new(by, "service create", &spec.name).with(summary(spec))
            }
            Command::UpdateService { service: id, spec, by, cause, .. } => {
                let detail = summary(spec) + &quoted("reason", cause);
                Self::new(by, "service update", service(*id)).with(detail)
            }
            Command::ScaleService { service: id, replicas, by, .. } => {
                Self::new(by, "service scale", service(*id)).with(format!("replicas={replicas}"))
            }
            Command::Autoscale {
                service: id,
                change: ScaleChange::Fixed { replicas, span, by },
            } => {
                let detail = format!("replicas={replicas} for={}s", span.as_secs());
                Self::new(by, "service scale", service(*id)).with(detail)
            }
            Command::RestartService { service: id, by } => {
                Self::new(by, "service restart", service(*id))
            }
            Command::RestartClient { service: id, cause, .. } => {
                Self::new(&Actor::warren(), "service restart", service(*id))
                    .with(format!("reason={cause:?}"))
            }
            Command::MoveTasks { service: id, moves, by, .. } => {
                Self::new(by, "rebalance", service(*id)).with(format!("tasks={}", moves.len()))
            }
            Command::DeleteService { service: id, by } => {
                Self::new(by, "service delete", service(*id))
            }
            Command::SteerRollout { service: id, steer, by, .. } => {
                let (action, detail) = describe_rollout_action(steer);
                Self::new(by, action, service(*id)).with(detail)
            }
            Command::RollbackService { service: id, to, by, reason, .. } => {
                let to = to.map_or_else(|| "previous".to_owned(), |to| to.to_string());
                Self::new(by, "service rollback", service(*id))
                    .with(format!("to={to}{}", quoted("reason", reason)))
            }
            Command::SetFreeze { service: id, reason, by, .. } => {
                let target = id.map_or_else(|| "all services".to_owned(), service);
                let action = if reason.is_some() { "freeze on" } else { "freeze off" };
                Self::new(by, action, target)
                    .with(quoted("reason", reason.as_deref().unwrap_or_default()))
            }
            Command::MoveRollout { service: id, to, .. } => {
                let rollout = state.service(*id).and_then(|service| service.rollout.as_deref());
                // Transitions without a description are bookkeeping, and aren't audited.
                let detail = describe_transition(to, rollout)?;
                Self::new(&Actor::warren(), "rollout", service(*id)).with(detail)
            }
            Command::StartQueued { service: id, .. } => {
                Self::new(&Actor::warren(), "rollout", service(*id)).with("start-queued")
            }
            Command::ChangeRuns { service: id, change } => return of_runs(change, service(*id)),
            Command::ChangeApp { name, change, by } => return of_app(name, change, by),
            Command::PushImage(image) => AuditAction::new(&image.by, "image push", &image.name)
                .with(format!("id={}", image.config.digest)),
            Command::RemoveImage { name, version: None, by } => {
                AuditAction::new(by, "image rm", name)
            }
            Command::RemoveImage { name, version: Some(id), by } => {
                AuditAction::new(by, "image rm", name).with(format!("id={id}"))
            }
            command => return of_administration(command, state),
        })
    }
}

fn of_runs(change: &RunChange, service: String) -> Option<AuditAction> {
    Some(match change {
        RunChange::Start { by } => AuditAction::new(by, "job run", service),
        RunChange::Command { spec, by, .. } => {
            // Only the first word, because arguments may contain secrets.
            let executable =
                spec.command.iter().chain(&spec.args).next().map_or("", String::as_str);
            let executable = &executable[..executable.floor_char_boundary(256)];
            AuditAction::new(by, "run", service).with(quoted("command", executable))
        }
        RunChange::Stop { number, by } => {
            AuditAction::new(by, "job stop", service).with(format!("run={number}"))
        }
        RunChange::Pause { paused, by } => {
            AuditAction::new(by, if *paused { "job pause" } else { "job resume" }, service)
        }
        RunChange::Due { .. }
        | RunChange::Rewind
        | RunChange::Place { .. }
        | RunChange::Expire { .. } => return None,
    })
}

/// Continues the match of `AuditAction::of` with nodes, tokens, sources and cluster-wide settings.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the last function of the chain names every command"
)]
fn of_administration(command: &Command, state: &State) -> Option<AuditAction> {
    let node = |id| state.host(id);
    Some(match command {
        Command::InitCluster { id, .. } => AuditAction::new(&Actor::warren(), "cluster create", id),
        Command::SetAvailability { node: id, availability, within, by } => {
            let action = match availability {
                Availability::Active => "node activate",
                Availability::Drain => "node drain",
            };
            let within = within.map(|within| format!("within={}s", within.as_secs()));
            AuditAction::new(by, action, node(*id)).with(within.unwrap_or_default())
        }
        Command::LabelNode { node: id, set, remove, by } => {
            let set = set.iter().map(|(key, value)| format!("{key}={value}"));
            let removed = remove.iter().map(|key| format!("{key}-"));
            let changes: Vec<String> = set.chain(removed).collect();
            AuditAction::new(by, "node label", node(*id)).with(changes.join(" "))
        }
        Command::AddJoinToken { token } => AuditAction::new(&token.by, "cluster token", token.role),
        Command::RevokeJoinTokens { role, by } => {
            AuditAction::new(by, "cluster token revoke", role)
        }
        Command::AddAccessToken { token } => {
            let roles: Vec<&str> = token.roles.iter().map(|role| role.as_str()).collect();
            let apps = token.scope.as_ref().map(|scope| scope.apps.join(",")).unwrap_or_default();
            AuditAction::new(&token.by, "token create", &token.name)
                .with(roles.join(",") + &quoted("apps", &apps))
        }
        Command::RevokeAccessToken { name, by } => AuditAction::new(by, "token rm", name),
        Command::JoinNode { facts, by, .. } => AuditAction::new(by, "node join", &facts.hostname),
        Command::SetRole { node: id, role, by } => {
            AuditAction::new(by, "node role", node(*id)).with(role)
        }
        Command::RemoveNode { node: id, force, by } => {
            AuditAction::new(by, "node rm", node(*id)).with(if *force { "forced" } else { "" })
        }
        Command::BeginEpoch { manager, by, expect, .. } => {
            let detail = format!("epoch={} manager={manager}", expect + 1);
            AuditAction::new(by, "cluster recover", state.host(*manager)).with(detail)
        }
        Command::UpdateCluster { name, proxies, by } => {
            let networks: Vec<_> = proxies.trusted.iter().map(ToString::to_string).collect();
            let detail = format!(
                "name={} proxy_protocol={} trusted_proxies={}",
                name.as_ref().map_or("", |name| name.as_str()),
                proxies.proxy_protocol,
                networks.join(",")
            );
            AuditAction::new(by, "cluster update", "the cluster").with(detail)
        }
        Command::RaiseLevel { forced_by: None, .. } => return None,
        Command::RaiseLevel { to, forced_by: Some(by) } => {
            AuditAction::new(by, "cluster raise-level", "the cluster").with(format!("level={to}"))
        }
        Command::ChangeAnalysisTemplate { name, template, by } => {
            let verb = if template.is_some() { "apply" } else { "rm" };
            AuditAction::new(by, format!("analysis template {verb}"), name)
        }
        Command::ChangeLogin { prefix, change, by } => return of_login(prefix, change, by),
        Command::ChangePolicy(change) => return of_policy(change),
        Command::ChangeSource { name, change, by } => return of_source(name, change, by),
        command => return of_the_rest(command),
    })
}

/// The actions on files and on the cluster as a whole, and the commands that are not actions.
fn of_the_rest(command: &Command) -> Option<AuditAction> {
    Some(match command {
        Command::SetTrust { replaces, .. } if replaces.is_empty() => return None,
        Command::SetTrust { by, .. } => AuditAction::new(by, "cluster rotate-ca", "the cluster"),
        Command::CreateFile { file, .. } => of_file(file, "create"),
        Command::UpdateFile { file, version } => of_file_update(file, *version),
        Command::RemoveFile { kind, name, by } => AuditAction::new(by, format!("{kind} rm"), name),
        Command::ChangeVolume { name, change, by } => return of_volume(name, change, by),
        Command::ChangeBackups { change, by } => return of_backups(change, by),
        Command::ChangeCopy { volume, id, change, by } => return of_copy(volume, *id, *change, by),
        Command::ChangeTransfer { change, by } => return of_transfer(change, by),
        Command::ChangeNotifications { change, by } => return of_notifications(change, by),
        Command::ChangeCertificate(change) => return of_certificate(change),
        Command::Witness { by, action, target, detail } => {
            AuditAction::new(by, action.action_name(), target).with(detail.clone())
        }
        // Reports, plans and bookkeeping are not actions. For a request, the command inside it is
        // recorded.
        Command::Checkpoint
        | Command::Once { .. }
        | Command::Accepting { .. }
        | Command::AcceptRevision { .. }
        | Command::ChangeBaseline { .. }
        | Command::Autoscale { .. }
        | Command::ForgetService { .. }
        | Command::PlaceTasks { .. }
        | Command::DrainTasks { .. }
        | Command::StopTasks { .. }
        | Command::LoseTasks { .. }
        | Command::ForgetTasks { .. }
        | Command::ReportTasks { .. }
        | Command::RecordPlatforms { .. }
        | Command::NoteIncidents { .. }
        | Command::RegisterNode { .. }
        | Command::SetNodeUp { .. }
        | Command::SettleHookCalls { .. }
        | Command::ResealSecrets { .. } => return None,
        // The functions above handle these.
        Command::InitCluster { .. }
        | Command::BeginEpoch { .. }
        | Command::RaiseLevel { .. }
        | Command::UpdateCluster { .. }
        | Command::SetAvailability { .. }
        | Command::LabelNode { .. }
        | Command::AddJoinToken { .. }
        | Command::RevokeJoinTokens { .. }
        | Command::AddAccessToken { .. }
        | Command::RevokeAccessToken { .. }
        | Command::JoinNode { .. }
        | Command::SetRole { .. }
        | Command::RemoveNode { .. }
        | Command::CreateService { .. }
        | Command::UpdateService { .. }
        | Command::ScaleService { .. }
        | Command::RestartService { .. }
        | Command::RestartClient { .. }
        | Command::MoveTasks { .. }
        | Command::DeleteService { .. }
        | Command::MoveRollout { .. }
        | Command::SteerRollout { .. }
        | Command::RollbackService { .. }
        | Command::StartQueued { .. }
        | Command::ChangeRuns { .. }
        | Command::ChangeApp { .. }
        | Command::PushImage(_)
        | Command::RemoveImage { .. }
        | Command::ChangeAnalysisTemplate { .. }
        | Command::ChangeLogin { .. }
        | Command::ChangePolicy(_)
        | Command::ChangeSource { .. }
        | Command::SetFreeze { .. } => return None,
    })
}

fn of_certificate(change: &CertificateChange) -> Option<AuditAction> {
    let CertificateChange::Requested { host, by } = change else { return None };
    Some(AuditAction::new(by, "certificate renew", host))
}

fn of_file_update(file: &NewVersion, version: FileVersion) -> AuditAction {
    of_file(file, "update").with(format!("version={version}"))
}

fn name_of(state: &State, id: ServiceId) -> String {
    state.service(id).map_or_else(|| id.to_string(), |service| service.spec.name.to_string())
}

/// Summarizes a spec, without anything that may be secret.
fn summary(spec: &ServiceSpec) -> String {
    format!("image={} strategy={}", spec.template.image, spec.update.strategy)
}

fn percent(weight: Weight) -> String {
    format!("{}%", f32::from(weight.per_mille()) / 10.0)
}

fn describe_rollout_action(steer: &RolloutAction) -> (&'static str, String) {
    match steer {
        RolloutAction::Pause { reason } => ("rollout pause", quoted("reason", reason)),
        RolloutAction::Resume { reason } => ("rollout resume", quoted("reason", reason)),
        RolloutAction::Promote { how, reason, .. } => {
            let to = match how {
                Promotion::Next => "next".to_owned(),
                Promotion::To(weight) => percent(*weight),
                Promotion::Full => "full".to_owned(),
            };
            ("rollout promote", format!("to={to}{}", quoted("reason", reason)))
        }
        RolloutAction::Retry { reason } => ("rollout retry", quoted("reason", reason)),
        RolloutAction::Approve { roles, comment, .. } => {
            let roles: Vec<&str> = roles.iter().map(|role| role.as_str()).collect();
            ("rollout approve", format!("roles={}{}", roles.join(","), quoted("comment", comment)))
        }
    }
}

/// Describes a transition of `rollout`. `None` for mere updates of counters.
fn describe_transition(transition: &Transition, rollout: Option<&Rollout>) -> Option<String> {
    let version = rollout.map(|rollout| rollout.to.to_string()).unwrap_or_default();
    let why = |reason| quoted("reason", reason);

    Some(match transition {
        Transition::Enter(phase) => format!("enter phase={phase}"),
        Transition::Step(step) => format!("enter step={}", step + 1),
        Transition::Shift { weight, .. } => {
            format!("shift version={version} weight={}", percent(*weight))
        }
        Transition::Retreat { weight, .. } => {
            format!("retreat version={version} weight={}", percent(*weight))
        }
        Transition::Leap(weight) => format!("leap weight={}", percent(*weight)),
        Transition::StandIn => {
            format!("stand-in version={version} weight={}", percent(Weight::ZERO))
        }
        Transition::EndStandIn => {
            format!("shift version={version} weight={}", percent(Weight::FULL))
        }
        Transition::Unsplit { .. } => "unsplit".to_owned(),
        Transition::FailSlot { slot, why: reason } => format!("fail slot={slot}{}", why(reason)),
        Transition::Pause { reason, .. } | Transition::Halt { reason, .. } => {
            format!("pause{}", why(reason))
        }
        Transition::PreStart(step) => format!("pre-start step={}", step + 1),
        Transition::CallHooks(point) => format!("call-hooks on={point}"),
        Transition::Accept => format!("accept version={version}"),
        Transition::Abort { reason, back: Back::Gradual, .. } => {
            format!("roll-back-gradually{}", why(reason))
        }
        Transition::Abort { reason, back: Back::Immediate, .. } | Transition::Hasten { reason } => {
            format!("roll-back{}", why(reason))
        }
        Transition::SuspendRollback => "hold-rollback".to_owned(),
        Transition::ResumeRollback => "resume-rollback".to_owned(),
        // The reason for a rollback is in the entry that started it.
        Transition::Finish => {
            let (outcome, _reason) = rollout?.outcome()?;
            format!("end outcome={outcome}")
        }
        Transition::Revoke { reason, .. } => format!("revoke version={version}{}", why(reason)),
        Transition::FinishInDoubt { why: reason } => {
            format!("end outcome=completed{}", why(reason))
        }
        Transition::FinishDown { why: reason } => format!("end outcome=failed{}", why(reason)),
        Transition::Suspect { reason } => format!("suspect version={version}{}", why(reason)),
        Transition::Clock { .. }
        | Transition::Available(_)
        | Transition::Learn(_)
        | Transition::Measure(_)
        | Transition::SmokeTested { .. }
        | Transition::Unpause { .. }
        | Transition::MountsChanged
        | Transition::TakeSnapshots
        | Transition::SaveMounts
        | Transition::RestoreMounts
        | Transition::ForgoUndo
        | Transition::OldTasksCrash
        | Transition::OldPages(_)
        | Transition::Disturb(_)
        | Transition::Recover => return None,
    })
}

fn of_file(file: &NewVersion, verb: &str) -> AuditAction {
    AuditAction::new(&file.by, format!("{} {verb}", file.kind), &file.name)
}

fn of_login(prefix: &RegistryPrefix, change: &LoginChange, by: &Actor) -> Option<AuditAction> {
    match change {
        LoginChange::Set { username, .. } => {
            Some(AuditAction::new(by, "registry login", prefix).with(quoted("username", username)))
        }
        LoginChange::Removed => Some(AuditAction::new(by, "registry logout", prefix)),
        LoginChange::Resealed(_) => None,
    }
}

fn of_notifications(change: &NotificationChange, by: &Actor) -> Option<AuditAction> {
    match change {
        NotificationChange::Add(name, channel) => {
            let detail = format!("{} host={}", channel.kind, channel.host);
            Some(AuditAction::new(by, "notify add", name).with(detail))
        }
        NotificationChange::Remove(name) => Some(AuditAction::new(by, "notify rm", name)),
        NotificationChange::Resealed(..)
        | NotificationChange::Raise(_)
        | NotificationChange::Clear(_)
        | NotificationChange::Attempted { .. } => None,
    }
}

fn of_policy(change: &PolicyChange) -> Option<AuditAction> {
    Some(match change {
        PolicyChange::Set(None, by) => AuditAction::new(by, "image policy rm", "the cluster"),
        PolicyChange::Set(Some(policy), by) => {
            let detail = format!("rules={} warn={}", policy.rules.len(), policy.warn);
            AuditAction::new(by, "image policy apply", "the cluster").with(detail)
        }
        PolicyChange::Record(result) => {
            AuditAction::new(result.exempted_by.as_ref()?, "image policy exempt", &result.image)
                .with(quoted("reason", &result.summary))
        }
    })
}

fn of_source(name: &AppName, change: &SourceChange, by: &Actor) -> Option<AuditAction> {
    let (verb, detail) = match change {
        SourceChange::Set { settings, .. } => (
            "add",
            format!(
                "url={} branch={} allow_host={} prune={}",
                settings.url, settings.branch, settings.allow_host, settings.prune
            ),
        ),
        SourceChange::Remove => ("rm", String::new()),
        SourceChange::Pause(pauses) => (if *pauses { "pause" } else { "resume" }, String::new()),
        SourceChange::Retry => ("retry", String::new()),
        SourceChange::Override(span, reason) => {
            ("override", format!("for={}s{}", span.as_secs(), quoted("reason", reason)))
        }
        SourceChange::Sync { declaration, is_confirmed, .. } => {
            ("sync", format!("commit={} confirmed={is_confirmed}", declaration.commit))
        }
        SourceChange::Resealed(_) => return None,
    };

    Some(AuditAction::new(by, format!("source {verb}"), name).with(detail))
}

fn of_app(name: &AppName, change: &AppChange, by: &Actor) -> Option<AuditAction> {
    Some(match change {
        AppChange::Release { members, reason, .. } => AuditAction::new(by, "deploy", name)
            .with(format!("services={}{}", members.len(), quoted("reason", reason))),
        AppChange::Rollback { to, with_data, .. } => {
            let to = to.map_or_else(|| "previous".to_owned(), |to| to.to_string());
            let data = if *with_data { " data=true" } else { "" };
            AuditAction::new(by, "app rollback", name).with(format!("to={to}{data}"))
        }
        AppChange::Advance { release, to: app::Transition::End(outcome), .. } => {
            AuditAction::new(by, "release", name)
                .with(format!("end number={release} outcome={outcome}"))
        }
        AppChange::Advance { .. } => return None,
        AppChange::SetStopped { services, stopped } => {
            let action = if *stopped { "app stop" } else { "app start" };
            AuditAction::new(by, action, name).with(format!("services={}", services.len()))
        }
        AppChange::Move(node) => AuditAction::new(by, "app move", name).with(format!("to={node}")),
        AppChange::Remove => AuditAction::new(by, "app rm", name),
    })
}
