//! The rollout API's responses and error messages.

use super::dashboard::by;
use super::*;
use v1::DeploymentStrategy::{BlueGreen, Canary};
use warren_core::objects::service::Actor;
use warren_core::rollout::Phase;
use warren_core::units::Weight;
use warren_wire::v1::rollouts_server::Rollouts as _;
use warren_wire::v1::{RolloutKind, RolloutOutcome, RolloutPhase};

pub(super) fn update(service: &str, image: &str) -> v1::UpdateServiceRequest {
    let (service_id, image) = (service.to_owned(), image.to_owned());
    v1::UpdateServiceRequest { service_id, image, skip_resolve: true, ..Default::default() }
}

pub(super) fn canary(
    service: &str,
    image: &str,
    config: v1::UpdateConfig,
) -> v1::UpdateServiceRequest {
    let strategy = Some(Canary.into());
    v1::UpdateServiceRequest { strategy, update_config: Some(config), ..update(service, image) }
}

pub(super) fn settings(update: v1::UpdateSettings) -> Option<v1::ServiceSpec> {
    Some(v1::ServiceSpec { update: Some(update), ..Default::default() })
}

fn get(service: &str) -> v1::GetRolloutRequest {
    v1::GetRolloutRequest { service_id: service.to_owned(), ..Default::default() }
}

pub(super) fn back(service: &str) -> v1::RollbackServiceRequest {
    v1::RollbackServiceRequest { service_id: service.to_owned(), ..Default::default() }
}

pub(super) fn promote(service: &str) -> v1::PromoteRolloutRequest {
    v1::PromoteRolloutRequest { service_id: service.to_owned(), ..Default::default() }
}

fn pause(service: &str, reason: &str) -> v1::PauseRolloutRequest {
    v1::PauseRolloutRequest {
        service_id: service.to_owned(),
        reason: reason.to_owned(),
        ..Default::default()
    }
}

impl Cluster {
    /// A service whose first revision is stable.
    pub(super) async fn stable(&self, name: &str) -> v1::Service {
        let service = self.service(name).await;
        self.accepted(&service).await;
        service
    }

    pub(super) async fn update(
        &self,
        request: v1::UpdateServiceRequest,
    ) -> v1::UpdateServiceResponse {
        Box::pin(self.services().update_service(request)).await.unwrap().into_inner()
    }

    pub(super) async fn refused(&self, request: v1::UpdateServiceRequest) -> ApiError {
        refusal(Box::pin(self.services().update_service(request)).await)
    }

    pub(super) async fn rollout(&self, service: &str) -> v1::Rollout {
        let response = self.rollouts().get_rollout(get(service)).await.unwrap();
        response.into_inner().rollout.unwrap()
    }

    /// A canary of `web` to `web:v2`, holding at its first step.
    async fn holding(&self, config: v1::UpdateConfig) -> v1::Service {
        let service = self.stable("web").await;
        self.update(canary("web", "web:v2", config)).await;
        let weight = Weight::from_per_mille(100).unwrap();
        self.moved(&service, Transition::Step(0)).await;
        self.moved(&service, Transition::Shift { weight, next: Phase::Shifting }).await;
        self.moved(&service, Transition::Enter(Phase::Holding)).await;
        service
    }
}

// req: B15 B35 E1
#[tokio::test]
async fn a_rollout_is_shown_while_it_runs_and_afterwards() {
    let cluster = Cluster::start().await;
    let service = Box::pin(cluster.holding(v1::UpdateConfig::default())).await;
    let live = cluster.rollout("web").await;
    assert_eq!((live.strategy(), live.phase()), (Canary, RolloutPhase::Holding));
    assert_eq!((live.from_version, live.to_version), (1, 2));
    assert_eq!((live.step, live.steps, live.weight_per_mille), (1, 4, Some(100)));
    assert_eq!((live.from_image.as_str(), live.to_image.as_str()), ("web:v1", "web:v2"));
    assert_eq!((live.hold_ms, live.progress_percent), (300_000, 10));
    let shares: Vec<_> = live.tasks.iter().map(|of| (of.version, of.per_mille)).collect();
    assert_eq!(shares, [(1, Some(900)), (2, Some(100))]);
    let actions: Vec<_> = live.timeline.iter().map(|moment| moment.action.as_str()).collect();
    assert_eq!(actions, ["started", "scaling", "shifted", "shifting", "holding"]);

    let request = v1::GetServiceRequest { service_id: "web".into() };
    let shown = cluster.services().get_service(request).await.unwrap().into_inner();
    let shown = shown.service.unwrap();
    assert_eq!(shown.rollout.unwrap().id, live.id);

    let request = v1::RollbackServiceRequest { reason: "errors".into(), ..back("web") };
    let response = cluster.rollouts().rollback_service(request).await.unwrap().into_inner();
    let turned = response.rollout.unwrap();
    assert_eq!(
        (turned.phase(), turned.trigger()),
        (RolloutPhase::RollingBack, v1::RollbackCause::Manual)
    );
    cluster.moved(&service, Transition::Finish).await;
    let list = v1::ListRolloutsRequest { service_id: "web".into() };
    let list = cluster.rollouts().list_rollouts(list).await.unwrap().into_inner().rollouts;
    let ends: Vec<_> = list.iter().map(|one| (one.kind(), one.outcome())).collect();
    assert_eq!(
        ends,
        [
            (RolloutKind::Update, RolloutOutcome::RolledBack),
            (RolloutKind::Deploy, RolloutOutcome::Completed)
        ]
    );
    assert_eq!((list[0].reason.as_str(), list[0].to_version), ("errors", 2));
    assert!(list[0].ended_unix_ms >= list[0].started_unix_ms && list[0].ended_unix_ms > 0);
    assert_eq!(cluster.rollout("web").await.id, list[0].id, "the last one");
    cluster.stop().await;
}

#[tokio::test]
async fn watch_streams_each_rollout_and_its_steps() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    let watch = v1::WatchRolloutRequest { service_id: "web".into(), rollout_id: String::new() };
    let mut pictures = cluster.rollouts().watch_rollout(watch).await.unwrap().into_inner();
    let mut seen = async || next(&mut pictures).await.unwrap().unwrap().rollout.unwrap();
    assert_eq!(seen().await.outcome(), RolloutOutcome::Completed);
    cluster.update(canary("web", "web:v2", v1::UpdateConfig::default())).await;
    assert_eq!(seen().await.phase(), RolloutPhase::Preparing);
    cluster.moved(&service, Transition::Step(0)).await;
    let scaling = seen().await;
    assert_eq!((scaling.phase(), scaling.step), (RolloutPhase::Scaling, 1));
    cluster.stop().await;
}

#[tokio::test]
async fn invalid_rollout_actions_are_rejected_with_alternatives() {
    let cluster = Cluster::start().await;
    let service = cluster.service("web").await;
    let mut rollouts = cluster.rollouts();
    let error = refusal(rollouts.rollback_service(back("web")).await);
    assert_eq!(error.code, Code::FailedPrecondition);
    assert_eq!(error.message, "nothing to roll back to: v1 is the first version");
    cluster.accepted(&service).await;
    let error = refusal(rollouts.rollback_service(back("web")).await);
    assert_eq!(error.message, "nothing to roll back to: v1 is the first version");
    let gone = v1::RollbackServiceRequest { to_version: 7, ..back("web") };
    let error = refusal(rollouts.rollback_service(gone).await);
    let message =
        "nothing to roll back to: service web has no v7, or it was deleted: available are v1";
    assert_eq!(error.message, message);
    let both = v1::RollbackServiceRequest { now: true, gradual: true, ..back("web") };
    let error = refusal(rollouts.rollback_service(both).await);
    assert_eq!(error.to_string(), "gradual: conflicts with now: set only one of them");

    let error = refusal(rollouts.promote_rollout(promote("web")).await);
    assert_eq!(error.code, Code::FailedPrecondition);
    assert!(error.message.contains("to v1, is completed): start one with"), "{error}");
    let far = v1::PromoteRolloutRequest { to_percent: Some(101), ..promote("web") };
    let error = refusal(rollouts.promote_rollout(far).await);
    assert_eq!(error.to_string(), "to_percent: 101 is not a percentage: write 1 to 100");
    let both = v1::PromoteRolloutRequest { to_percent: Some(50), full: true, ..promote("web") };
    let error = refusal(rollouts.promote_rollout(both).await);
    assert_eq!(error.field.as_deref(), Some("full"));
    let long = v1::PromoteRolloutRequest { reason: "x".repeat(2000), ..promote("web") };
    let error = refusal(rollouts.promote_rollout(long).await);
    assert_eq!(error.field.as_deref(), Some("reason"));
    let error = refusal(rollouts.pause_rollout(pause("wbe", "")).await);
    assert_eq!(error.code, Code::NotFound);
    let error = refusal(rollouts.pause_rollout(pause("web", &"x".repeat(2000))).await);
    assert_eq!(error.field.as_deref(), Some("reason"));
    cluster.stop().await;
}

// req: A4 B10 D17 D28 D29
#[tokio::test]
async fn canary_is_paused_resumed_promoted_and_retried() {
    let cluster = Cluster::start().await;
    let config = v1::UpdateConfig {
        canary_steps: vec![10, 50, 100],
        stability_window_seconds: Some(60),
        ..Default::default()
    };
    let service = Box::pin(cluster.holding(config)).await;
    let mut rollouts = cluster.rollouts();
    let paused = rollouts.pause_rollout(pause("web", "lunch")).await.unwrap().into_inner();
    let pauses = paused.rollout.unwrap().pauses;
    assert!(pauses[0].starts_with("by ") && pauses[0].ends_with(": lunch"), "{pauses:?}");
    let reason = "back again".to_owned();
    let resume =
        v1::ResumeRolloutRequest { service_id: "web".into(), reason, ..Default::default() };
    let resumed = rollouts.resume_rollout(resume.clone()).await.unwrap().into_inner();
    let resumed = resumed.rollout.unwrap();
    assert!(resumed.pauses.is_empty());
    assert_eq!(resumed.timeline.last().unwrap().text, "resumed: back again");
    let error = refusal(rollouts.resume_rollout(resume).await);
    assert!(error.message.contains("is holding: it is not paused: see what it waits"), "{error}");
    let late = v1::PromoteRolloutRequest { step: Some(2), ..promote("web") };
    let error = refusal(rollouts.promote_rollout(late).await);
    assert!(error.message.contains("now at step 1, not at step 2"), "{error}");
    let to = |percent| v1::PromoteRolloutRequest { to_percent: Some(percent), ..promote("web") };
    let seen = v1::PromoteRolloutRequest { step: Some(1), ..to(50) };
    let there = rollouts.promote_rollout(seen).await.unwrap().into_inner().rollout.unwrap();
    assert_eq!((there.step, there.phase()), (2, RolloutPhase::Scaling));
    assert_eq!((there.plan.len(), there.plan[0].hold_ms), (3, 60_000));
    let error = refusal(rollouts.promote_rollout(to(20)).await);
    assert!(error.message.contains("it is on its way to 50%"), "{error}");
    assert!(error.message.contains("choose a larger weight, or roll back"), "{error}");
    let reason = "it was the disk".to_owned();
    let retry = v1::RetryRolloutRequest { service_id: "web".into(), reason, ..Default::default() };
    let again = rollouts.retry_rollout(retry).await.unwrap().into_inner().rollout.unwrap();
    assert_eq!(again.attempt, 2);
    assert_eq!(again.timeline.last().unwrap().text, "attempt 2: it was the disk");
    cluster.moved(&service, Transition::Accept).await;
    let error = refusal(rollouts.promote_rollout(promote("web")).await);
    assert!(error.message.contains("it is done: only old tasks are left to stop"), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn an_approval_needs_the_role_that_the_rule_names() {
    let mut cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    let rule = v1::ApprovalRule { roles: vec!["release-captain".into()], min: Some(1) };
    let spec = settings(v1::UpdateSettings { approve: Some(rule), ..Default::default() });
    let canary = canary("web", "web:v2", v1::UpdateConfig::default());
    cluster.update(v1::UpdateServiceRequest { spec, ..canary }).await;
    let wanted = cluster.rollout("web").await.approval_wanted;
    assert_eq!(wanted, "the start needs 1 approval by release-captain, and has 0");
    let mut elsewhere = cluster.outside().await;
    let rollout_id = cluster.rollout("web").await.id;
    let approve = v1::ApproveRolloutRequest {
        service_id: "web".into(),
        rollout_id,
        comment: "go".into(),
        step: Some(0),
    };
    let error = refusal(elsewhere.approve_rollout(approve.clone()).await);
    assert_eq!(error.code, Code::PermissionDenied);
    let message = "127.0.0.1 cannot approve this step: it requires the role release-captain";
    assert_eq!(error.message, message);
    assert!(error.hint.unwrap().contains("warren token ls"));

    let outcome = cluster.rollouts().approve_rollout(approve.clone()).await;
    if services::is_root() {
        let approved = outcome.unwrap().into_inner().rollout.unwrap();
        assert_eq!(approved.approvals, ["root as release-captain approved the start: go"]);
        assert_eq!(approved.approval_wanted, "");
        let error = refusal(cluster.rollouts().approve_rollout(approve).await);
        assert!(error.message.contains("nothing in it waits for an approval"), "{error}");
    } else {
        assert_eq!(refusal(outcome).code, Code::PermissionDenied);
    }
    cluster.moved(&service, Transition::Step(0)).await;
    cluster.stop().await;
}

#[tokio::test]
async fn freeze_queues_new_rollouts_until_lifted_or_overridden() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    cluster.stable("api").await;
    let mut rollouts = cluster.rollouts();
    let freeze = |service: &str, frozen, reason: &str| v1::SetFreezeRequest {
        service_id: service.into(),
        frozen,
        reason: reason.into(),
    };
    let error = refusal(rollouts.set_freeze(freeze("", true, " ")).await);
    assert_eq!(error.field.as_deref(), Some("reason"));
    assert!(error.message.contains("give a reason"), "{error}");
    rollouts.set_freeze(freeze("", true, "holidays")).await.unwrap();
    rollouts.set_freeze(freeze("api", true, "audit")).await.unwrap();
    let list = rollouts.list_freezes(v1::ListFreezesRequest {}).await.unwrap().into_inner();
    let list: Vec<_> =
        list.freezes.iter().map(|one| (one.service.as_str(), one.reason.as_str())).collect();
    assert_eq!(list, [("", "holidays"), ("api", "audit")]);

    let held = cluster.update(canary("web", "web:v2", v1::UpdateConfig::default())).await;
    let held = held.service.unwrap();
    assert_eq!(held.rollout.unwrap().phase(), RolloutPhase::Queued);
    assert_eq!(held.freeze.unwrap().reason, "holidays");
    let urgent = v1::UpdateServiceRequest {
        accept: vec!["ignores-freeze".into()],
        ..canary("api", "api:v2", v1::UpdateConfig::default())
    };
    let urgent = cluster.update(urgent).await.service.unwrap();
    assert_eq!(urgent.rollout.unwrap().waivers, ["the freeze"; 2]);
    let error = refusal(rollouts.promote_rollout(promote("web")).await);
    assert_eq!(error.code, Code::FailedPrecondition);
    assert!(error.message.contains("has frozen all rollouts: holidays\n"), "{error}");
    let error = refusal(rollouts.set_freeze(freeze("api", true, "mine")).await);
    assert_eq!(error.code, Code::FailedPrecondition);
    assert!(error.message.contains("already frozen by"), "{error}");
    assert!(
        error.message.contains("audit. End that freeze with `warren freeze off api` first"),
        "{error}"
    );
    let over = rollouts.set_freeze(freeze("", false, "")).await.unwrap().into_inner();
    assert_eq!(over.replaced.unwrap().reason, "holidays");
    let error = refusal(rollouts.set_freeze(freeze("", false, "")).await);
    assert_eq!(error.code, Code::NotFound);
    let list = rollouts.list_freezes(v1::ListFreezesRequest {}).await.unwrap().into_inner();
    assert_eq!(list.freezes.len(), 1);
    cluster.stop().await;
}

#[tokio::test]
async fn an_update_during_a_rollout_replaces_waits_or_is_refused() {
    let cluster = Cluster::start().await;
    Box::pin(cluster.holding(v1::UpdateConfig::default())).await;
    let on = |word: &str, image| {
        let spec = settings(v1::UpdateSettings { on_update: word.into(), ..Default::default() });
        v1::UpdateServiceRequest { spec, ..update("web", image) }
    };
    let error = cluster.refused(on("reject", "web:v3")).await;
    assert_eq!(error.code, Code::FailedPrecondition);
    assert!(error.message.contains("wait for its end, or roll it back"), "{error}");
    let queued = cluster.update(on("queue", "web:v3")).await;
    assert!(queued.queued && queued.service.unwrap().queued);
    let live = cluster.rollout("web").await;
    assert_eq!(live.to_version, 2);
    let waits = live.queued.unwrap();
    assert_eq!((waits.id.as_str(), waits.image.as_str()), (queued.rollout_id.as_str(), "web:v3"));
    let replaced = cluster.update(on("replace", "web:v4")).await;
    assert!(!replaced.queued && !replaced.service.unwrap().queued);
    assert_eq!(cluster.rollout("web").await.to_version, 3);
    let reverted = cluster.update(update("web", "web:v1")).await.service.unwrap();
    assert_eq!(reverted.version, 1);
    let last = cluster.rollout("web").await;
    // The rollout doesn't end until v2's leftovers are gone.
    assert_eq!(
        (last.trigger(), last.phase()),
        (v1::RollbackCause::Reverted, RolloutPhase::RollingBack)
    );
    let same = cluster.update(update("web", "web:v1")).await;
    assert!(!same.changed, "equal to the stable revision");
    cluster.update(on("queue", "web:v5")).await;
    let back = cluster.rollouts().rollback_service(back("web")).await.unwrap().into_inner();
    assert!(!back.dropped.is_empty(), "the dropped update is reported");
    assert_eq!(back.rollout.unwrap().queued, None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_repeated_update_names_its_rollout_which_can_be_followed_to_the_end() {
    let cluster = Cluster::start().await;
    Box::pin(cluster.holding(v1::UpdateConfig::default())).await;
    let first = cluster.rollout("web").await.id;
    let again = cluster.update(canary("web", "web:v2", v1::UpdateConfig::default())).await;
    assert_eq!((again.changed, &again.rollout_id, again.version), (false, &first, 2));

    let spec = settings(v1::UpdateSettings { on_update: "queue".into(), ..Default::default() });
    let queue = v1::UpdateServiceRequest { spec, ..update("web", "web:v3") };
    let (queued, again) = (cluster.update(queue.clone()).await, cluster.update(queue).await);
    assert!(queued.queued && again.queued);
    assert_eq!(queued.rollout_id, again.rollout_id, "it keeps its place");

    cluster.update(update("web", "web:v4")).await;
    let (service_id, rollout_id) = ("web".to_owned(), first.clone());
    let asked = v1::WatchRolloutRequest { service_id, rollout_id };
    let mut watched = cluster.rollouts().watch_rollout(asked).await.unwrap().into_inner();
    let seen = next(&mut watched).await.unwrap().unwrap().rollout.unwrap();
    assert_eq!((seen.outcome(), seen.id), (RolloutOutcome::Superseded, first));
    cluster.stop().await;
}

#[tokio::test]
async fn conflicting_update_names_the_other_writer() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    let read = cluster.raft.state().borrow().service(service.id.parse().unwrap()).unwrap().clone();
    let by = Actor::named("alice".to_owned());
    let steer = Command::ScaleService { service: read.id, expect: None, replicas: 2, by };
    cluster.propose(steer).await;
    let expect_generation = read.generation.0;
    let late = v1::UpdateServiceRequest { expect_generation, ..update("web", "web:v2") };
    let error = cluster.refused(late).await;
    assert_eq!(error.code, Code::Aborted);
    assert!(error.message.starts_with("service web was changed by alice in the meantime"));
    assert!(error.message.ends_with("look at it again and repeat the change"), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn impossible_strategy_is_rejected_with_an_alternative() {
    let cluster = Cluster::start().await;
    let mut global = spec("everywhere", "web:v1");
    global.mode = "global".into();
    let request =
        v1::CreateServiceRequest { spec: Some(global), skip_resolve: true, accept: Vec::new() };
    cluster.services().create_service(request).await.unwrap();
    let error = cluster.refused(canary("everywhere", "web:v2", v1::UpdateConfig::default())).await;
    assert_eq!(error.code, Code::InvalidArgument);
    assert!(error.message.starts_with("strategy: service everywhere is global"), "{error}");
    assert!(error.message.ends_with("use --strategy rolling"), "{error}");

    cluster.node("one").await;
    let mut holder = spec("web", "web:v1");
    let port = v1::Port { container: Some(80), host: Some(8080), ..Default::default() };
    holder.ports = vec![port];
    let request =
        v1::CreateServiceRequest { spec: Some(holder), skip_resolve: true, accept: Vec::new() };
    let made = cluster.services().create_service(request).await.unwrap().into_inner();
    cluster.accepted(&made.service.unwrap()).await;
    let error = cluster.refused(update("web", "web:v2")).await;
    assert_eq!(error.code, Code::InvalidArgument);
    let begin = "max_unavailable: only one task on a node can have host port 8080";
    assert!(error.message.starts_with(begin), "{error}");
    assert!(error.message.ends_with("--max-unavailable 1"), "{error}");
    let blue = v1::UpdateServiceRequest { strategy: Some(BlueGreen.into()), ..update("web", "b") };
    let error = cluster.refused(blue).await;
    assert!(error.message.contains("remove the host port"), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn profiles_are_shown_with_all_their_settings() {
    let cluster = Cluster::start().await;
    let response = cluster.services().list_profiles(v1::ListProfilesRequest {}).await.unwrap();
    let profiles = response.into_inner().profiles;
    let names: Vec<_> = profiles.iter().map(|profile| profile.name.as_str()).collect();
    assert_eq!(names, ["default", "llm", "progressive", "enterprise", "bluegreen-5m"]);
    assert_eq!(profiles[4].settings.clone().unwrap().update.unwrap().strategy, "blue-green");
    assert_eq!(profiles[2].settings.clone().unwrap().canary.unwrap().steps.len(), 4);
    cluster.stop().await;
}

#[tokio::test]
async fn plan_previews_an_update_without_side_effects() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    let before = cluster.raft.state().borrow().services().cloned().collect::<Vec<_>>();
    let plan = async |update| {
        let request = v1::PlanUpdateRequest { update: Some(update) };
        Box::pin(cluster.services().plan_update(request)).await.map(tonic::Response::into_inner)
    };
    let seen = plan(canary("web", "web:v2", v1::UpdateConfig::default())).await.unwrap();
    assert!(seen.changes);
    assert_eq!((seen.strategy(), seen.from_version, seen.to_version), (Canary, 1, 0));
    assert_eq!((seen.tasks_max, seen.replicas), (2, 1));
    assert!(seen.steps[0].text.starts_with("step 1 of 4: 1 task of v2, 10% of the traffic"));
    assert_eq!(seen.at_least_ms, seen.steps.iter().map(|step| step.at_least_ms).sum::<u64>());
    assert!(seen.triggers.last().unwrap().contains("warren service rollback web"));
    let same = plan(update("web", "web:v1")).await.unwrap();
    assert!(!same.changes && same.steps.is_empty());
    let late = v1::UpdateServiceRequest { expect_generation: 9, ..update("web", "web:v2") };
    let error = refusal(plan(late).await);
    assert!(error.message.contains("you read 9"), "{error}");
    let unknown = v1::UpdateServiceRequest { skip_resolve: false, ..update("web", "web:v7") };
    let seen = plan(unknown).await.unwrap();
    assert!(seen.changes && seen.notes.iter().any(|note| note.ends_with("digest of web:v7")));
    assert!(cluster.nodes.asked.lock().unwrap().is_empty(), "a plan asks no node");
    let after = cluster.raft.state().borrow().services().cloned().collect::<Vec<_>>();
    assert_eq!(before, after);
    cluster.stop().await;
}

#[tokio::test]
async fn rollback_to_a_version_that_was_never_accepted_is_an_update() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    let freeze =
        v1::SetFreezeRequest { frozen: true, reason: "holidays".into(), ..Default::default() };
    cluster.rollouts().set_freeze(freeze).await.unwrap();
    cluster.update(update("web", "web:v2")).await;
    cluster.update(update("web", "web:v3")).await;

    let to_v2 = v1::RollbackServiceRequest { to_version: 2, ..back("web") };
    let error = refusal(cluster.api.rollback_service(by("operator", to_v2.clone())).await);
    assert_eq!(error.code, Code::PermissionDenied, "{error}");
    assert_eq!(cluster.rollout("web").await.to_version, 3);

    let response = cluster.api.rollback_service(by("deployer", to_v2)).await.unwrap();
    let rollout = response.into_inner().rollout.unwrap();
    assert_eq!((rollout.kind(), rollout.to_version), (RolloutKind::Update, 2));
    assert_eq!(rollout.phase(), RolloutPhase::Queued, "the freeze holds it");

    // The way back to an accepted version stays open to operators.
    let to_v1 = v1::RollbackServiceRequest { to_version: 1, ..back("web") };
    cluster.api.rollback_service(by("operator", to_v1)).await.unwrap();
    cluster.stop().await;
}
