//! Tests of user actions on rollouts: what they report, and what's rejected.

use super::Feed;
use crate::command::{Applied, Command, Guard, Rejection, RolloutAction};
use crate::id::ServiceId;
use crate::objects::service::Actor;
use crate::rollout::{Back, Pause, Phase, Promotion, Skip, Transition};
use crate::spec::{
    ApprovalRule, FailureAction, Hook, HookPoint, HookUrl, Image, Step, Strategy, UpdateSettings,
};
use crate::time::ClusterTime;
use crate::units::Weight;
use std::collections::BTreeMap;
use std::time::Duration;

fn by() -> Actor {
    Actor::named("test".to_owned())
}

fn moved(feed: &mut Feed, service: ServiceId, to: Transition) {
    let live = feed.state.service(service).unwrap().rollout.clone().unwrap();
    let rollout = live.id;
    let guard = Guard::new(live.seq, ClusterTime::START);
    feed.apply(Command::MoveRollout { service, rollout, guard, to }).unwrap();
}

/// A service that has completed its first rollout, and has started a canary with `change` applied.
fn canary(change: impl FnOnce(&mut UpdateSettings)) -> (Feed, ServiceId) {
    let mut feed = Feed::cluster();
    let web = feed.create("web", 1);
    moved(&mut feed, web, Transition::Accept);
    moved(&mut feed, web, Transition::Finish);
    let found = feed.state.service(web).cloned().unwrap();
    let mut spec = Box::new(found.spec.clone());
    spec.template.image = Image::parse("web:v2").unwrap();
    spec.update.strategy = Strategy::Canary;
    change(&mut spec.update);
    let expect = found.generation;
    let cause = String::new();
    let by = by();
    feed.apply(Command::UpdateService { service: web, expect, spec, by, cause }).unwrap();
    (feed, web)
}

fn rollback(feed: &mut Feed, service: ServiceId) {
    let command = Command::RollbackService {
        service,
        rollout: None,
        to: None,
        back: Back::Immediate,
        by: by(),
        reason: "too slow".to_owned(),
    };
    feed.apply(command).unwrap();
}

#[test]
fn rollback_hook_receives_the_new_phase() {
    let url = HookUrl::parse("http://127.0.0.1:1/back").unwrap();
    let (mut feed, web) = canary(|update| update.hooks = vec![Hook::new(HookPoint::Rollback, url)]);
    moved(&mut feed, web, Transition::Step(0));
    assert_eq!(feed.state.hook_calls().len(), 0);
    rollback(&mut feed, web);
    let told: Vec<_> = feed.state.hook_calls().map(|hook_call| hook_call.phase).collect();
    assert_eq!(told, [Phase::RollingBack]);
}

// req: D25
#[test]
fn pre_rollout_hooks_are_called_once_despite_split_changes() {
    let url = HookUrl::parse("http://127.0.0.1:1/gate").unwrap();
    let (mut feed, web) =
        canary(|update| update.hooks = vec![Hook::new(HookPoint::PreRollout, url)]);
    moved(&mut feed, web, Transition::CallHooks(HookPoint::PreRollout));
    let answered = feed.state.hook_calls().map(|hook_call| (hook_call.id, None)).collect();
    feed.apply(Command::SettleHookCalls { results: answered, said: BTreeMap::new() }).unwrap();
    let asked = |feed: &Feed| {
        let live = feed.state.service(web).unwrap().rollout.clone().unwrap();
        live.called.as_ref().map(|called| (called.on, called.pending.len(), live.phase))
    };
    let before = Some((HookPoint::PreRollout, 0, Phase::Preparing));
    assert_eq!(asked(&feed), before);
    moved(&mut feed, web, Transition::Shift { weight: Weight::ZERO, next: Phase::Preparing });
    assert_eq!(asked(&feed), before, "a split is no reason to ask again");
    moved(&mut feed, web, Transition::Step(0));
    assert_eq!(asked(&feed), None, "the next gate asks again");
}

#[test]
fn no_part_of_a_plan_applies_after_another_change() {
    let changes: [fn(&mut Feed, ServiceId); 3] = [
        rollback,
        |feed, service| {
            let steer = RolloutAction::Pause { reason: String::new() };
            feed.apply(Command::SteerRollout { service, rollout: None, steer, by: by() }).unwrap();
        },
        // An earlier plan that timed out, but was committed after all.
        |feed, service| moved(feed, service, Transition::Available(1)),
    ];

    for change in changes {
        let (mut feed, service) = canary(|_| {});
        let live = feed.state.service(service).unwrap().rollout.clone().unwrap();
        let plan = [Transition::Available(1), Transition::Step(0), Transition::Accept];
        let guards = Guard::chain(live.seq, ClusterTime::from_ms(1));

        change(&mut feed, service);

        for (guard, to) in guards.zip(plan) {
            let result = feed.apply(Command::MoveRollout { service, rollout: live.id, guard, to });
            assert!(matches!(result, Err(Rejection::Stale(_))), "{result:?}");
        }
    }
}

#[test]
fn plan_from_before_a_freeze_cannot_pass_a_gate() {
    let freeze = |reason, seen| Command::SetFreeze { service: None, reason, by: by(), seen };
    let rolling = |update: &mut UpdateSettings| update.strategy = Strategy::Rolling;
    for (to, (mut feed, web)) in [
        (Transition::Step(0), canary(|_| {})),
        (Transition::Enter(Phase::Updating), canary(rolling)),
    ] {
        let live = feed.state.service(web).unwrap().rollout.clone().unwrap();
        let rollout = live.id;
        let guard = Guard::new(live.seq, ClusterTime::START);
        let late = Command::MoveRollout { service: web, rollout, guard, to };
        feed.apply(freeze(Some("holidays".to_owned()), None)).unwrap();
        assert!(matches!(feed.apply(late.clone()), Err(Rejection::Stale(_))));
        let seen = feed.state.freeze().cloned();
        feed.apply(freeze(None, seen)).unwrap();
        feed.apply(late).unwrap();
    }
}

#[test]
fn approval_for_one_step_does_not_apply_to_another() {
    let rule = || Some(ApprovalRule { roles: Vec::new(), min: 1 });
    let (mut feed, web) = canary(|update| {
        let tenth = Weight::from_per_mille(100).unwrap();
        let mut step = Step::weight(tenth, Duration::ZERO);
        step.approve = rule();
        update.approve = rule();
        update.steps = vec![step, Step::weight(Weight::FULL, Duration::ZERO)];
    });
    let approve = |feed: &mut Feed, who: &str, step| {
        let steer = RolloutAction::Approve { roles: Vec::new(), comment: String::new(), step };
        let by = Actor::named(who.to_owned());
        feed.apply(Command::SteerRollout { service: web, rollout: None, steer, by })
    };
    let waits = |feed: &Feed| {
        let live = feed.state.service(web).unwrap().rollout.clone().unwrap();
        live.approval_wanted().map(|(step, _)| step)
    };
    assert_eq!(waits(&feed), Some(0));
    approve(&mut feed, "ann", Some(0)).unwrap();
    // Both users reviewed the start, but the rollout moves on before the second approval arrives.
    moved(&mut feed, web, Transition::Step(0));
    assert_eq!(waits(&feed), Some(1));
    match approve(&mut feed, "bob", Some(0)) {
        Err(Rejection::NotNow(why)) => {
            assert!(why.contains("step 1 waits for approval now, not the start"), "{why}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(waits(&feed), Some(1), "a refused approval counts for nothing");
    assert!(matches!(approve(&mut feed, "bob", Some(1)), Ok(Applied::Rollout { .. })));
    assert_eq!(waits(&feed), None);
}

#[test]
fn rollout_that_a_failure_has_paused_is_not_promoted() {
    let (mut feed, web) = canary(|update| update.failure_action = FailureAction::Pause);
    moved(&mut feed, web, Transition::Step(0));
    let reason = "it has crashed".to_owned();
    moved(&mut feed, web, Transition::Pause { pause: Pause::FailureAction, reason });

    for how in [Promotion::Next, Promotion::Full, Promotion::To(Weight::FULL)] {
        let steer = RolloutAction::Promote { how, step: None, reason: String::new() };
        let command = Command::SteerRollout { service: web, rollout: None, steer, by: by() };
        let refusal = feed.apply(command).unwrap_err().to_string();
        assert!(refusal.contains("it has failed, and is paused"), "{refusal}");
    }
}

#[test]
fn promotion_to_a_weight_skips_no_approval() {
    let share = |percent: u16| Weight::from_per_mille(percent * 10).unwrap();
    let (mut feed, web) = canary(|update| {
        let step = |percent, asks: bool| Step {
            approve: asks.then(|| ApprovalRule { roles: Vec::new(), min: 1 }),
            ..Step::weight(share(percent), Duration::ZERO)
        };
        update.steps = vec![step(10, true), step(25, false), step(50, true), step(100, false)];
    });
    moved(&mut feed, web, Transition::Step(0));
    let mut steer = |steer| {
        feed.apply(Command::SteerRollout { service: web, rollout: None, steer, by: by() })
            .map(|_| ())
    };
    let to = |percent| RolloutAction::Promote {
        how: Promotion::To(share(percent)),
        step: None,
        reason: String::new(),
    };
    let expect_refusal = |refused: Result<(), Rejection>, expected: [&str; 2]| match refused {
        Err(Rejection::NotNow(why)) => assert!(expected.iter().all(|it| why.contains(it)), "{why}"),
        other => panic!("{other:?}"),
    };
    for percent in [11, 25, 100] {
        expect_refusal(
            steer(to(percent)),
            ["without the approval of step 1", &format!("{percent}%")],
        );
    }
    steer(RolloutAction::Approve { roles: Vec::new(), comment: String::new(), step: None })
        .unwrap();
    for percent in [51, 100] {
        expect_refusal(steer(to(percent)), ["can't get", "without the approval of step 3"]);
    }
    steer(to(50)).unwrap();
    expect_refusal(steer(to(51)), ["can't get", "without the approval of step 3"]);
}

#[test]
fn the_reason_of_each_decision_is_in_the_timeline_and_in_the_audit_log() {
    let (mut feed, web) = canary(|_| {});
    moved(&mut feed, web, Transition::Step(0));
    let steer = |feed: &mut Feed, steer: RolloutAction| {
        feed.apply(Command::SteerRollout { service: web, rollout: None, steer, by: by() }).unwrap();
        let live = feed.state.service(web).unwrap().rollout.clone().unwrap();
        let told = live.timeline.last().unwrap().what.clone();
        let noted = feed.state.audit().entries().next_back().unwrap().detail.clone();
        (told.code(), told.text(live.from, live.to), noted)
    };
    let expect = |seen: (String, String, String), expected: [&str; 3]| {
        assert_eq!([seen.0, seen.1, seen.2], expected);
    };
    let pause = RolloutAction::Pause { reason: "lunch".to_owned() };
    expect(steer(&mut feed, pause), ["paused", "paused: lunch", r#"reason="lunch""#]);
    let resumed = steer(&mut feed, RolloutAction::Resume { reason: "back again".to_owned() });
    expect(resumed, ["resumed", "resumed: back again", r#"reason="back again""#]);
    let reason = "all is quiet".to_owned();
    let promoted =
        steer(&mut feed, RolloutAction::Promote { how: Promotion::Next, step: None, reason });
    let (next, why) =
        ("promoted to the next step: all is quiet", r#"to=next reason="all is quiet""#);
    expect(promoted, ["promoted", next, why]);
    let retried = steer(&mut feed, RolloutAction::Retry { reason: String::new() });
    expect(retried, ["retried", "attempt 2", ""]);
}

#[test]
fn second_rollback_speeds_up_the_first_instead_of_reversing_it() {
    let (mut feed, web) = canary(|_| {});
    moved(&mut feed, web, Transition::Accept);
    moved(&mut feed, web, Transition::Finish);
    for _ in 0..2 {
        rollback(&mut feed, web);
        let live = feed.state.service(web).unwrap().rollout.clone().unwrap();
        assert_eq!((live.from, live.to.0), (Some(crate::id::RevisionNumber(2)), 1));
        assert!(!live.phase.is_back(), "{}", live.phase);
    }
}

#[test]
fn second_rollback_reverses_a_stalled_one() {
    let (mut feed, web) = canary(|update| {
        update.strategy = Strategy::Rolling;
        update.failure_action = FailureAction::Continue;
    });
    moved(&mut feed, web, Transition::Accept);
    moved(&mut feed, web, Transition::Finish);
    rollback(&mut feed, web);
    let live = |feed: &Feed| feed.state.service(web).unwrap().rollout.clone().unwrap();
    let late = live(&feed).progress_at.after(live(&feed).settings.progress_deadline);
    feed.clock = Some(ClusterTime::from_ms(late.as_ms() - 1));
    rollback(&mut feed, web);
    assert_eq!((live(&feed).phase, live(&feed).skip), (Phase::Updating, Skip::Full));
    feed.clock = Some(late);
    rollback(&mut feed, web);
    assert_eq!(live(&feed).phase, Phase::RollingBack);
    assert_eq!(feed.state.service(web).unwrap().current, crate::id::RevisionNumber(2));
}

#[test]
fn global_service_with_canary_strategy_is_rejected_on_create_and_update() {
    let mut feed = Feed::cluster();
    let mut spec = crate::spec::tests::service("all", 1);
    spec.mode = crate::spec::Mode::Global;
    spec.update.strategy = Strategy::Canary;
    let before = feed.state.clone();
    let create = Command::CreateService { spec: Box::new(spec), by: by() };
    match feed.apply(create) {
        Err(Rejection::Unfit(why)) => assert!(why.contains("use --strategy rolling"), "{why}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(feed.state.services().len(), before.services().len());
    let web = feed.create("web", 1);
    let found = feed.state.service(web).cloned().unwrap();
    let mut spec = Box::new(found.spec.clone());
    spec.mode = crate::spec::Mode::Global;
    spec.update.strategy = Strategy::BlueGreen;
    let (expect, cause) = (found.generation, String::new());
    let update = Command::UpdateService { service: web, expect, spec, by: by(), cause };
    assert!(matches!(feed.apply(update), Err(Rejection::Unfit(_))), "no template has changed");
}

#[test]
fn the_image_of_a_rollout_outlives_its_revision() {
    let (mut feed, web) = canary(|_| {});
    moved(&mut feed, web, Transition::Step(0));
    for image in 3..20 {
        let found = feed.state.service(web).cloned().unwrap();
        let mut spec = Box::new(found.spec.clone());
        spec.template.image = Image::parse(&format!("web:v{image}")).unwrap();
        let (expect, cause) = (found.generation, String::new());
        let by = by();
        feed.apply(Command::UpdateService { service: web, expect, spec, by, cause }).unwrap();
    }
    let service = feed.state.service(web).unwrap();
    let second = service.past.iter().find(|past| past.to.0 == 2).unwrap();
    assert!(!service.revisions.contains_key(&second.to), "it is pruned");
    assert_eq!(second.to_image.as_ref().unwrap().image.as_str(), "web:v2");
    assert_eq!(second.from_image.as_ref().unwrap().image.as_str(), "web:v1");
}

#[test]
fn rollback_is_reversed_by_naming_the_revision_it_leaves() {
    let (mut feed, web) = canary(|_| {});
    moved(&mut feed, web, Transition::Accept);
    moved(&mut feed, web, Transition::Finish);
    rollback(&mut feed, web);
    let command = Command::RollbackService {
        service: web,
        rollout: None,
        to: Some(crate::id::RevisionNumber(2)),
        back: Back::Immediate,
        by: by(),
        reason: String::new(),
    };
    feed.apply(command).unwrap();
    let service = feed.state.service(web).unwrap();
    let turned = service.rollout.as_ref().or_else(|| service.past.last()).unwrap();
    assert!(turned.abort.is_some() || turned.end.is_some(), "{turned:?}");
    assert_eq!(service.current.0, 2);
}
