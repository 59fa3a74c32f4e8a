//! Who may take a gate away, and what that takes.

use super::dashboard::by;
use super::rollouts::{canary, promote, settings, update};
use super::*;
use v1::rollouts_server::Rollouts as _;
use v1::services_server::Services as _;
use warren_core::rollout::{Pause, Phase, Trigger, Waiver};

const ROLES: [&str; 5] = ["viewer", "approver", "operator", "deployer", "admin"];

/// A canary whose step at 25% has an approval and a hold of 30 minutes.
fn gated_canary() -> v1::UpdateServiceRequest {
    let step = |weight: &str| v1::Step { weight: weight.to_owned(), ..Default::default() };
    let approve = Some(v1::ApprovalRule { roles: vec!["captain".into()], min: Some(1) });
    let steps =
        vec![step("10"), v1::Step { hold: "30m".into(), approve, ..step("25") }, step("100")];
    let spec = v1::ServiceSpec {
        canary: Some(v1::Canary { steps, ..Default::default() }),
        ..Default::default()
    };
    v1::UpdateServiceRequest {
        spec: Some(spec),
        ..canary("web", "web:v2", v1::UpdateConfig::default())
    }
}

fn hazard_names(error: &ApiError) -> Vec<String> {
    error.hazards.iter().map(v1::Hazard::name).collect()
}

#[tokio::test]
async fn each_waiver_needs_the_role_that_may_change_its_gate() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;

    for (waiver, allowed) in [
        ("older-image", &ROLES[..]),
        ("drops-gate", &ROLES[3..]),
        ("skips-check:web", &ROLES[3..]),
        ("ignores-freeze", &ROLES[4..]),
    ] {
        // The handlers are called directly, so the permission of the call itself isn't checked
        // here.
        for role in ROLES {
            let accept = vec![waiver.to_owned()];
            let update =
                v1::UpdateServiceRequest { accept: accept.clone(), ..update("web", "web:v1") };
            let rollback = v1::RollbackServiceRequest {
                service_id: "web".into(),
                accept: accept.clone(),
                ..Default::default()
            };
            let resume = v1::ResumeRolloutRequest {
                service_id: "web".into(),
                accept: accept.clone(),
                ..Default::default()
            };
            let promote = v1::PromoteRolloutRequest { accept, ..promote("web") };

            let errors = [
                Box::pin(cluster.api.update_service(by(role, update))).await.err(),
                cluster.api.rollback_service(by(role, rollback)).await.err(),
                cluster.api.resume_rollout(by(role, resume)).await.err(),
                cluster.api.promote_rollout(by(role, promote)).await.err(),
            ];
            for error in errors {
                let is_denied =
                    error.as_ref().is_some_and(|error| error.code() == Code::PermissionDenied);
                assert_eq!(is_denied, !allowed.contains(&role), "{role}, {waiver}: {error:?}");
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn new_weights_keep_the_holds_and_gates_of_the_steps() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    cluster.update(gated_canary()).await;

    let config = v1::UpdateConfig { canary_steps: vec![10, 50, 100], ..Default::default() };
    cluster.update(canary("web", "web:v3", config)).await;
    let plan = cluster.rollout("web").await.plan;
    let steps: Vec<_> =
        plan.iter().map(|step| (step.weight_per_mille(), step.approve.is_some())).collect();
    assert_eq!(steps, [(100, true), (500, false), (1000, false)]);
    assert_eq!(plan[0].hold_ms, 30 * 60_000);
    cluster.stop().await;
}

#[tokio::test]
async fn dropping_a_gate_needs_consent_and_leaves_the_rollout_alone() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    cluster.update(gated_canary()).await;

    let rolling = v1::UpdateServiceRequest {
        strategy: Some(v1::DeploymentStrategy::Rolling.into()),
        ..update("web", "web:v3")
    };
    let bare_manifest = v1::UpdateServiceRequest {
        spec: Some(spec("web", "web:v2")),
        update_mask: vec!["*".into()],
        ..update("web", "")
    };
    for request in [rolling, bare_manifest.clone()] {
        let error = cluster.refused(request).await;
        assert_eq!(hazard_names(&error), ["drops-gate:web"]);
        assert!(error.message.ends_with("no longer wait for the approval at 25%"), "{error}");
    }

    let accepted =
        v1::UpdateServiceRequest { accept: vec!["drops-gate:web".into()], ..bare_manifest };
    let warning = cluster.update(accepted).await.plan.unwrap().warning;
    assert!(warning.contains("from the next rollout"), "{warning}");

    let retry = v1::RetryRolloutRequest { service_id: "web".into(), ..Default::default() };
    let rollout =
        cluster.rollouts().retry_rollout(retry).await.unwrap().into_inner().rollout.unwrap();
    assert_eq!(rollout.gates, ["the approval of step 2"]);
    cluster.stop().await;
}

#[tokio::test]
async fn resuming_past_a_finding_needs_consent_and_is_recorded() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    cluster.update(canary("web", "web:v2", v1::UpdateConfig::default())).await;
    cluster.moved(&service, Transition::Enter(Phase::Holding)).await;
    let halt = Transition::Halt {
        pause: Pause::FailureAction,
        trigger: Some(Trigger::Latency),
        reason: "it is slower".to_owned(),
        waiver: Some(Waiver::Latency),
    };
    cluster.moved(&service, halt).await;
    assert_eq!(cluster.rollout("web").await.failure(), v1::RollbackCause::Latency);

    let mut resume = v1::ResumeRolloutRequest { service_id: "web".into(), ..Default::default() };
    let error = refusal(cluster.rollouts().resume_rollout(resume.clone()).await);
    resume.accept = hazard_names(&error);
    assert_eq!(resume.accept, ["skips-check:web"]);

    let response = cluster.api.resume_rollout(by("deployer", resume)).await.unwrap();
    let rollout = response.into_inner().rollout.unwrap();
    assert_eq!(rollout.waivers, ["the latency"]);
    let moment = rollout.timeline.iter().find(|moment| moment.action == "waived").unwrap();
    assert_eq!((&*moment.by, &*moment.text), ("deployer", "waived the latency: it is slower"));
    cluster.stop().await;
}

#[tokio::test]
async fn shorthand_only_weakens_the_rollout_that_it_starts() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    let config = v1::UpdateConfig { failure_action: Some("continue".into()), ..Default::default() };
    cluster.update(canary("web", "web:v2", config)).await;

    let actions = || {
        let state = Arc::clone(&cluster.raft.state().borrow());
        let service = state.service(service.id.parse().unwrap()).unwrap();
        let settings = [&service.rollout.as_ref().unwrap().settings, &service.spec.update];
        settings.map(|settings| settings.failure_action.to_string())
    };
    assert_eq!(actions(), ["continue", "rollback"]);

    // A key of the spec is a setting, and stays.
    let spec =
        settings(v1::UpdateSettings { failure_action: "continue".into(), ..Default::default() });
    cluster.update(v1::UpdateServiceRequest { spec, ..update("web", "web:v3") }).await;
    assert_eq!(actions(), ["continue", "continue"]);
    cluster.stop().await;
}
