//! Applies committed entries. The state changes in no other way.

use super::named_rollout::RollbackRequest;
use super::{Cluster, Now, State};
use crate::audit::AuditAction;
use crate::command::{Applied, Command, Entry, Rejection};
use crate::feature_level::FeatureLevel;
use crate::hazard::Consent;
use crate::objects::event::EventKind;
use crate::time::{ClusterTime, WallTime};
use Command::*;
use std::sync::Arc;

impl State {
    /// Applies one committed entry. The same entries in the same order produce the same state on
    /// every manager.
    ///
    /// # Errors
    /// The guard or the request is not valid. In that case, only the log position and the time have
    /// changed.
    pub fn apply(&mut self, entry: Entry) -> Result<Applied, Rejection> {
        let now = self.advance_to(&entry);
        self.apply_and_audit(now, entry.command)
    }

    /// Applies a command, and records it in the audit log if it is an audited action.
    pub(super) fn apply_and_audit(
        &mut self,
        now: Now,
        command: Command,
    ) -> Result<Applied, Rejection> {
        if let Once { request, command } = command {
            return self.apply_once(now, request, *command);
        }

        if let Accepting { consent, command } = command {
            return self.apply_with_consent(now, *command, &consent);
        }
        self.apply_with_consent(now, command, &Consent::default())
    }

    fn apply_with_consent(
        &mut self,
        now: Now,
        command: Command,
        consent: &Consent,
    ) -> Result<Applied, Rejection> {
        // Describe the action first, because the command may delete what it names.
        let action = AuditAction::of(&command, self).map(|action| action.accepting(consent));
        let applied = self
            .check_drift(now, &command)
            .and_then(|()| self.apply_unless_hazardous(now, command, consent));

        // Warren retries its own refused actions, and clients retry outdated ones, so neither is
        // recorded.
        let refused = applied.as_ref().err();
        if let Some(action) = action
            && refused.is_none_or(|refused| !action.is_own() && !refused.is_outdated())
        {
            let refused = refused.map_or("", Rejection::code).to_owned();
            self.stored.audit.add(action, now.index, now.wall, refused);
        }
        applied
    }

    /// The state after `commands` at the time `at`. `None` if there are no commands. It is only for
    /// planning: refused commands change nothing, and the real time and the IDs of new objects will
    /// differ.
    #[must_use]
    pub(crate) fn predict(&self, commands: &[Command], at: ClusterTime) -> Option<Self> {
        if commands.is_empty() {
            return None;
        }

        let mut state = self.clone();
        for command in commands {
            let entry =
                Entry { index: self.applied(), at, wall: WallTime(0), command: command.clone() };
            // The plan has a guard: if a predicted change does not happen, its plan is refused.
            let _refused = state.apply(entry);
        }
        Some(state)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the next function names every command")]
    pub(super) fn apply_command(
        &mut self,
        now: Now,
        command: Command,
    ) -> Result<Applied, Rejection> {
        match command {
            MoveRollout { service, rollout, guard, to } => {
                self.move_rollout(now, service, rollout, guard, to)
            }
            SteerRollout { service, rollout, steer, by } => {
                self.steer(now, service, rollout, steer, by)
            }
            RollbackService { service, rollout, to, back, by, reason } => self.rollback_for_user(
                now,
                service,
                rollout,
                RollbackRequest { to, back, by, reason },
            ),
            ChangeBaseline { service, since, change } => {
                self.change_baseline(now, service, since, change)
            }
            StartQueued { service, expect } => self.start_queued(now, service, expect),
            SetFreeze { service, reason, by, seen } => {
                self.set_freeze(now, service, reason, by, seen.as_ref())
            }
            CreateFile { file, labels } => self.create_file(now, file, labels),
            UpdateFile { file, version } => self.update_file(now, file, version),
            RemoveFile { kind, name, by } => self.remove_file(now, kind, name, by),
            ChangeVolume { name, change, by } => self.change_volume(now, name, change, by),
            ChangeBackups { change, by } => self.change_backups(now, *change, &by),
            ChangeNotifications { change, by: _ } => self.change_notifications(now, change),
            ChangeCopy { volume, id, change, by: _ } => self.change_copy(now, &volume, id, change),
            ChangeTransfer { change, by } => self.change_transfer(now, change, by),
            ChangeRuns { service, change } => self.change_runs(now, service, change),
            ChangeApp { name, change, by } => self.change_app(now, &name, change, by),
            Autoscale { service, change } => self.autoscale(now, service, change),
            ChangePolicy(change) => self.change_policy(now, *change),
            ChangeSource { name, change, by } => self.change_source(now, &name, *change, by),
            PushImage(image) => self.push_image(now, *image),
            RemoveImage { name, version, by: _ } => self.remove_image(&name, version.as_ref()),
            UpdateCluster { name, proxies, by: _ } => Ok(self.update_cluster(name, proxies)),
            ChangeLogin { prefix, change, by } => self.change_login(now, prefix, change, by),
            ChangeCertificate(change) => self.change_certificate(now, change),
            ChangeAnalysisTemplate { name, template, by } => {
                self.change_analysis_template(now, name, template.map(|template| *template), by)
            }
            InitCluster { id, zone, pool, timings } => {
                let level = FeatureLevel::FIRST;
                self.init_cluster(now, Cluster { id, epoch: 1, zone, pool, timings, level })
            }
            JoinNode { token, key, facts, subnet, labels, by: _ } => {
                self.join_node(now, &token, key, *facts, subnet, labels)
            }
            command => self.apply_the_rest(now, command),
        }
    }

    /// Continues the match of `apply_command`, and is exhaustive so that no command is forgotten.
    ///
    /// Witnessed actions change nothing here. They are only in the audit log. `apply_and_audit`
    /// unpacks requests.
    fn apply_the_rest(&mut self, now: Now, command: Command) -> Result<Applied, Rejection> {
        match command {
            Checkpoint | Witness { .. } | Once { .. } | Accepting { .. }
            // The function above handles these.
            | InitCluster { .. } | JoinNode { .. } | UpdateCluster { .. } | SetFreeze { .. }
            | MoveRollout { .. } | SteerRollout { .. } | RollbackService { .. } | StartQueued { .. }
            | CreateFile { .. } | UpdateFile { .. } | RemoveFile { .. } | ChangeVolume { .. }
            | ChangeLogin { .. } | ChangePolicy(_) | PushImage(_) | RemoveImage { .. }
            | ChangeRuns { .. } | ChangeApp { .. } | ChangeSource { .. } | ChangeCertificate(_)
            | ChangeAnalysisTemplate { .. } | Autoscale { .. } | ChangeCopy { .. }
            | ChangeTransfer { .. } | ChangeBackups { .. } | ChangeNotifications { .. }
            | ChangeBaseline { .. } => Ok(Applied::Done),
            CreateService { spec, by } => self.create_service(now, *spec, by),
            UpdateService { service, expect, spec, by, cause } => {
                self.check_network_is_unshared(service, spec.replicas_max())?;
                self.update_service(now, service, expect, *spec, by, cause)
            }
            ScaleService { service, expect, replicas, by } => {
                self.scale_service(now, service, expect, replicas, by)
            }
            RestartService { service, by } => self.restart_service(now, service, by),
            RestartClient { service, expect, cause } => {
                self.restart_client(now, service, expect, cause)
            }
            DeleteService { service, by } => self.delete_service(now, service, by),
            AcceptRevision { service, expect, revision } => {
                self.accept_revision(now, service, expect, revision)
            }
            ForgetService { service } => self.forget_service(now, service),
            PlaceTasks { service, expect, placements } => {
                self.place_tasks(now, service, expect, &placements)
            }
            MoveTasks { service, expect, moves, by } => {
                self.move_tasks(now, service, expect, &moves, by)
            }
            DrainTasks { service, expect, tasks, reason } => {
                self.drain_tasks(now, service, expect, &tasks, reason)
            }
            StopTasks { tasks, reason } => Ok(self.stop_tasks(now, &tasks, reason)),
            LoseTasks { node, runtime_down, tasks } => {
                self.lose_tasks(now, node, runtime_down, &tasks)
            }
            RecordPlatforms { image, platforms } => {
                Ok(self.record_platforms(now, image, platforms))
            }
            ForgetTasks { tasks } => Ok(self.forget_tasks(&tasks)),
            NoteIncidents { incidents } => Ok(self.note_incidents(now, incidents)),
            ReportTasks { node, edges } => Ok(self.report_tasks(now, node, edges)),
            RegisterNode { key, role, facts, subnet, labels } => {
                self.register_node(now, key, role, *facts, subnet, labels)
            }
            SetNodeUp { node, up } => self.set_node_up(now, node, up),
            SetAvailability { node, availability, within, by: _ } => {
                self.set_availability(now, node, availability, within)
            }
            LabelNode { node, set, remove, by: _ } => self.label_node(now, node, set, &remove),
            SettleHookCalls { results, said } => Ok(self.settle_hook_calls(now, results, &said)),
            SetTrust { trust, replaces, by: _ } => self.set_trust(*trust, &replaces),
            ResealSecrets { secrets } => Ok(self.reseal(secrets)),
            AddJoinToken { token } => self.add_join_token(now, token),
            RevokeJoinTokens { role, by: _ } => Ok(self.revoke_join_tokens(role)),
            AddAccessToken { token } => self.add_access_token(now, token),
            RevokeAccessToken { name, by: _ } => self.revoke_access_token(&name),
            SetRole { node, role, by: _ } => self.set_role(now, node, role),
            BeginEpoch { expect, manager, key, .. } => self.begin_epoch(now, expect, manager, key),
            RemoveNode { node, force, by: _ } => self.remove_node(now, node, force),
            RaiseLevel { to, forced_by } => self.raise_level(now, to, forced_by.is_some()),
        }
    }

    /// Advances the log position and the time to those of an entry. Time never decreases.
    fn advance_to(&mut self, entry: &Entry) -> Now {
        self.stored.applied = self.stored.applied.max(entry.index);
        self.stored.time = self.stored.time.max(entry.at);
        Now { index: entry.index, at: self.stored.time, wall: entry.wall }
    }

    fn init_cluster(&mut self, now: Now, cluster: Cluster) -> Result<Applied, Rejection> {
        if self.stored.cluster.is_some() {
            return Err(Rejection::AlreadyInitialised);
        }
        self.stored.cluster = Some(Arc::new(cluster));
        self.record(now, EventKind::ClusterCreated);
        Ok(Applied::Done)
    }
}
