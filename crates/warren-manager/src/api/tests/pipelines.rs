//! What a client needs so that it never acts on, or reports, somebody else's change.

use super::rollouts::{back, canary, promote, settings, update};
use super::*;
use v1::{RolloutOutcome, RolloutPhase};

impl Cluster {
    async fn watch(&self, id: &str) -> Result<tonic::Streaming<v1::WatchRolloutResponse>, Status> {
        let request = v1::WatchRolloutRequest { service_id: "web".into(), rollout_id: id.into() };
        Ok(self.rollouts().watch_rollout(request).await?.into_inner())
    }

    async fn undo(&self, id: &str) -> Result<v1::RollbackServiceResponse, Status> {
        let request = v1::RollbackServiceRequest { rollout_id: id.into(), ..back("web") };
        Ok(self.rollouts().rollback_service(request).await?.into_inner())
    }

    async fn get(&self, name: &str) -> v1::Service {
        let request = v1::GetServiceRequest { service_id: name.into() };
        self.services().get_service(request).await.unwrap().into_inner().service.unwrap()
    }

    fn apps(&self) -> v1::apps_client::AppsClient<Channel> {
        v1::apps_client::AppsClient::new(self.channel.clone())
    }
}

fn queued(image: &str) -> v1::UpdateServiceRequest {
    let spec = settings(v1::UpdateSettings { on_update: "queue".into(), ..Default::default() });
    v1::UpdateServiceRequest { spec, ..update("web", image) }
}

fn release(names: &[&str]) -> v1::ReleaseRequest {
    let member =
        |name: &&str| v1::Member { spec: Some(spec(name, "web:v1")), ..Default::default() };
    let members = names.iter().map(member).collect();
    v1::ReleaseRequest { app: "shop".into(), members, prune: true, ..Default::default() }
}

#[tokio::test]
async fn steering_never_reaches_a_later_rollout() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    let spec = settings(v1::UpdateSettings {
        approve: Some(v1::ApprovalRule { roles: Vec::new(), min: Some(1) }),
        ..Default::default()
    });
    let reviewed =
        cluster.update(v1::UpdateServiceRequest { spec, ..update("web", "web:v2") }).await;
    cluster.update(update("web", "web:v3")).await;
    let before = cluster.get("web").await.generation;

    let mut rollouts = cluster.rollouts();
    for (id, code) in [(reviewed.rollout_id.as_str(), Code::Aborted), ("r9999", Code::NotFound)] {
        macro_rules! named {
            ($request:ident) => {
                v1::$request {
                    service_id: "web".into(),
                    rollout_id: id.into(),
                    ..Default::default()
                }
            };
        }
        let to_v2 = v1::RollbackServiceRequest { to_version: 2, ..named!(RollbackServiceRequest) };
        let errors = [
            refusal(rollouts.approve_rollout(named!(ApproveRolloutRequest)).await),
            refusal(
                rollouts
                    .promote_rollout(v1::PromoteRolloutRequest {
                        rollout_id: id.into(),
                        ..promote("web")
                    })
                    .await,
            ),
            refusal(rollouts.pause_rollout(named!(PauseRolloutRequest)).await),
            refusal(rollouts.resume_rollout(named!(ResumeRolloutRequest)).await),
            refusal(rollouts.retry_rollout(named!(RetryRolloutRequest)).await),
            refusal(rollouts.rollback_service(to_v2).await),
        ];
        assert!(errors.iter().all(|error| error.code == code), "{errors:#?}");
    }

    let unnamed = v1::ApproveRolloutRequest { service_id: "web".into(), ..Default::default() };
    assert_eq!(refusal(rollouts.approve_rollout(unnamed).await).field.unwrap(), "rollout_id");
    assert!(!cluster.undo(&reviewed.rollout_id).await.unwrap().changed, "it was superseded");
    assert_eq!(cluster.get("web").await.generation, before);
    cluster.stop().await;
}

#[tokio::test]
async fn watch_shows_only_its_rollout_even_if_that_never_starts() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    cluster.update(canary("web", "web:v2", v1::UpdateConfig::default())).await;
    let id = cluster.update(queued("web:v3")).await.rollout_id;
    assert_eq!(refusal(cluster.watch("r9999").await).code, Code::NotFound);

    let mut watch = cluster.watch(&id).await.unwrap();
    let seen = next(&mut watch).await.unwrap().unwrap().rollout.unwrap();
    assert_eq!((&seen.id, seen.phase(), &*seen.to_image), (&id, RolloutPhase::Queued, "web:v3"));

    cluster.update(queued("web:v4")).await;
    cluster.accepted(&service).await;
    let seen = next(&mut watch).await.unwrap().unwrap().rollout.unwrap();
    assert_eq!((&seen.id, seen.outcome()), (&id, RolloutOutcome::Superseded));
    assert!(next(&mut watch).await.is_none(), "the outcome is the last message");
    cluster.stop().await;
}

#[tokio::test]
async fn undoing_a_rollout_twice_does_nothing_more() {
    let cluster = Cluster::start().await;
    let service = cluster.stable("web").await;
    let good = cluster.update(update("web", "web:v2")).await.rollout_id;
    cluster.accepted(&service).await;

    // The second client's update waits behind the rollback, and the first one's error handler must
    // not drop it.
    let bad = cluster.update(update("web", "web:v3")).await.rollout_id;
    assert_eq!(refusal(cluster.undo(&good).await).reason, "REPLACED");
    assert!(cluster.undo(&bad).await.unwrap().changed);
    let waiting = cluster.update(queued("web:v4")).await.rollout_id;
    assert!(!cluster.undo(&bad).await.unwrap().changed);
    assert!(cluster.get("web").await.queued);

    let withdrawn = cluster.undo(&waiting).await.unwrap();
    assert_eq!(withdrawn.rollout.unwrap().outcome(), RolloutOutcome::Cancelled);
    cluster.moved(&service, Transition::Finish).await;
    assert!(!cluster.undo(&bad).await.unwrap().changed);
    assert_eq!(cluster.get("web").await.version, 2);

    let rollback = cluster.undo(&good).await.unwrap().rollout.unwrap();
    cluster.accepted(&service).await;
    let again = cluster.undo(&good).await.unwrap();
    assert_eq!((again.changed, again.rollout.unwrap().id), (false, rollback.id));
    assert_eq!(cluster.get("web").await.version, 1);
    cluster.stop().await;
}

#[tokio::test]
async fn release_is_refused_if_the_app_has_changed_since_its_plan() {
    let cluster = Cluster::start().await;
    cluster.node("a").await;
    cluster.nodes.has("web:v1", "sha256:01");
    let mut apps = cluster.apps();
    apps.apply_release(release(&["web"])).await.unwrap();

    let request = v1::PlanReleaseRequest { release: Some(release(&["web"])) };
    let expect_release = Some(apps.plan_release(request).await.unwrap().into_inner().last_release);
    apps.apply_release(release(&["web", "worker"])).await.unwrap();

    let late = v1::ReleaseRequest { expect_release, ..release(&["web"]) };
    assert_eq!(refusal(apps.apply_release(late).await).reason, "REPLACED");
    let late = v1::RollbackAppRequest { app: "shop".into(), expect_release, ..Default::default() };
    assert_eq!(refusal(apps.rollback_app(late).await).reason, "REPLACED");
    cluster.stop().await;
}

#[tokio::test]
async fn errors_name_a_path_in_the_request() {
    let cluster = Cluster::start().await;
    cluster.node("a").await;
    cluster.stable("web").await;
    let path = |status: Status| ApiError::from(status).request_path().unwrap().to_owned();

    let config = |config| canary("web", "web:v2", config);
    let no_window = v1::UpdateConfig { stability_window_seconds: Some(0), ..Default::default() };
    let no_room = v1::UpdateConfig { max_surge: Some(0), ..Default::default() };
    let bad_image =
        v1::UpdateServiceRequest { spec: Some(spec("web", "no image")), ..update("web", "") };
    let bad_mask =
        v1::UpdateServiceRequest { update_mask: vec!["nothing".into()], ..bad_image.clone() };
    for (request, expected) in [
        (config(no_window), "update_config.stability_window_seconds"),
        (config(no_room), "update_config"),
        (bad_image, "spec.image"),
        (bad_mask, "update_mask[0]"),
    ] {
        let mut services = cluster.services();
        assert_eq!(
            path(Box::pin(services.update_service(request.clone())).await.unwrap_err()),
            expected
        );
        let plan = v1::PlanUpdateRequest { update: Some(request) };
        assert_eq!(
            path(Box::pin(services.plan_update(plan)).await.unwrap_err()),
            format!("update.{expected}")
        );
    }

    let specs = vec![spec("a", "web:v1"), spec("b", "no image")];
    let validate = v1::ValidateServicesRequest { specs, skip_resolve: true, accept: Vec::new() };
    assert_eq!(
        path(cluster.services().validate_services(validate).await.unwrap_err()),
        "specs[1].image"
    );

    let mut bad_member = release(&["a", "b"]);
    bad_member.members[1].spec = Some(spec("b", "no image"));
    let error = refusal(cluster.apps().apply_release(bad_member).await);
    assert_eq!(error.request_path(), Some("members[1].spec.image"));
    assert!(error.to_string().starts_with("b: image: "), "{error}");
    cluster.stop().await;
}

#[tokio::test]
async fn a_bool_can_be_cleared() {
    let cluster = Cluster::start().await;
    cluster.stable("web").await;
    for init in [true, false] {
        let spec = Some(v1::ServiceSpec { init: Some(init), ..Default::default() });
        let response = cluster.update(v1::UpdateServiceRequest { spec, ..update("web", "") }).await;
        assert!(response.changed);
        assert_eq!(response.service.unwrap().spec.unwrap().init(), init);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn stock_client_reads_a_large_list_in_pages() {
    let cluster = Cluster::start().await;
    let mut services = cluster.services();
    for number in 0..100 {
        let env = (0..60).map(|key| (format!("KEY_{key}"), "x".repeat(800))).collect();
        let spec = Some(v1::ServiceSpec { env, ..spec(&format!("s{number:03}"), "web:v1") });
        let request = v1::CreateServiceRequest { spec, skip_resolve: true, accept: Vec::new() };
        services.create_service(request).await.unwrap();
    }

    let first =
        services.list_services(v1::ListServicesRequest::default()).await.unwrap().into_inner();
    assert!(first.services.len() < 100 && !first.next_page_token.is_empty());
    for page_size in [0, 7] {
        let request = v1::ListServicesRequest { page_size, ..Default::default() };
        let all = services.list_all_services(request).await.unwrap().into_inner().services;
        let names = all.into_iter().map(|service| service.spec.unwrap().name);
        assert!(names.eq((0..100).map(|number| format!("s{number:03}"))));
    }

    let forged = v1::ListServicesRequest { page_token: "x".into(), ..Default::default() };
    assert_eq!(refusal(services.list_services(forged).await).field.unwrap(), "page_token");
    cluster.stop().await;
}

#[tokio::test]
async fn ids_and_generations_never_match_another_service() {
    let cluster = Cluster::start().await;
    let old = cluster.service("web").await;
    assert!(old.id.parse::<warren_core::spec::ServiceName>().is_err(), "{}", old.id);

    let delete = v1::DeleteServiceRequest { service_id: old.id.clone(), accept: Vec::new() };
    cluster.services().delete_service(delete).await.unwrap();
    cluster.propose(Command::ForgetService { service: old.id.parse().unwrap() }).await;
    cluster.service("web").await;

    let late =
        v1::UpdateServiceRequest { expect_generation: old.generation, ..update("web", "web:v2") };
    assert_eq!(cluster.refused(late).await.code, Code::Aborted);
    cluster.stop().await;
}
