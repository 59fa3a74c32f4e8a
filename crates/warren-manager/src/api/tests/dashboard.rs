//! Who may change the dashboard's service and certificate, or add routes on its hostnames.

use super::*;
use crate::access::Principal;
use v1::files_server::Files as _;
use v1::rollouts_server::Rollouts as _;
use v1::services_server::Services as _;
use warren_core::objects::secret::{NewVersion, StoredContent};
use warren_core::objects::service::Actor;
use warren_core::spec::{FileKind, FileName};

const DASHBOARD: &str = "warren-dashboard";

/// A request from a caller with this role.
pub(super) fn by<T>(role: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let (name, roles) = (role.to_owned(), [role.to_owned()].into());
    request.extensions_mut().insert(Principal::Person {
        name,
        roles,
        from: String::new(),
        scope: None,
    });
    request
}

fn with_route(name: &str, route: &str) -> v1::ServiceSpec {
    let mut with = crate::api::update::parse(&spec(name, "web:v1")).unwrap();
    with.routes = vec![route.parse().unwrap()];
    warren_wire::convert::spec::render(&with)
}

fn create_with(name: &str, route: &str) -> v1::CreateServiceRequest {
    v1::CreateServiceRequest {
        spec: Some(with_route(name, route)),
        skip_resolve: true,
        accept: Vec::new(),
    }
}

fn update_with(name: &str, route: &str) -> v1::UpdateServiceRequest {
    v1::UpdateServiceRequest {
        service_id: name.to_owned(),
        spec: Some(with_route(name, route)),
        skip_resolve: true,
        ..Default::default()
    }
}

fn needs_admin<T: std::fmt::Debug>(result: Result<T, Status>) {
    let error = refusal(result);
    assert_eq!(error.code, Code::PermissionDenied, "{error}");
    assert!(error.message.ends_with("needs the permission `admin`"), "{error}");
}

#[tokio::test]
async fn only_admins_can_change_the_dashboard_service() {
    let cluster = Cluster::start().await;
    let api = &cluster.api;
    let own = "warren.example,to=80,tls=auto";
    needs_admin(api.create_service(by("deployer", create_with(DASHBOARD, own))).await);
    api.create_service(by("admin", create_with(DASHBOARD, own))).await.unwrap();

    let service_id = DASHBOARD.to_owned();
    let elsewhere = update_with(DASHBOARD, "other.example,to=80");
    needs_admin(api.update_service(by("deployer", elsewhere.clone())).await);
    let scale = v1::ScaleServiceRequest {
        service_id: service_id.clone(),
        replicas: 2,
        ..Default::default()
    };
    needs_admin(api.scale_service(by("deployer", scale)).await);
    let restart = v1::RestartServiceRequest { service_id: service_id.clone(), accept: Vec::new() };
    needs_admin(api.restart_service(by("deployer", restart)).await);
    let pause = v1::PauseRolloutRequest { service_id: service_id.clone(), ..Default::default() };
    needs_admin(api.pause_rollout(by("deployer", pause)).await);
    let back = v1::RollbackServiceRequest { service_id: service_id.clone(), ..Default::default() };
    needs_admin(api.rollback_service(by("operator", back)).await);
    let delete = v1::DeleteServiceRequest { service_id, accept: Vec::new() };
    needs_admin(api.delete_service(by("deployer", delete.clone())).await);

    // No other service may receive requests for its hostname, not even under a path prefix.
    let below = "warren.example/login,to=80";
    api.create_service(by("deployer", create_with("web", "web.example,to=80"))).await.unwrap();
    for refused in [
        refusal(api.create_service(by("deployer", create_with("evil", below))).await),
        refusal(api.update_service(by("deployer", update_with("web", below))).await),
    ] {
        assert_eq!(refused.code, Code::FailedPrecondition, "{refused}");
        let why = "service warren-dashboard has a route at warren.example, and the dashboard ";
        assert!(refused.message.starts_with(why), "{refused}");
    }

    api.update_service(by("admin", elsewhere)).await.unwrap();
    api.delete_service(by("admin", delete)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn only_administrators_replace_the_certificate_of_the_dashboard() {
    let cluster = Cluster::start().await;
    for (service, secret) in [(DASHBOARD, "own"), ("web", "other")] {
        let (kind, name, by) =
            (FileKind::Secret, FileName::parse(secret).unwrap(), Actor::named("ann"));
        let body = StoredContent(vec![1]);
        let file = NewVersion { kind, name, body, bytes: 1, by: by.clone() };
        cluster.propose(Command::CreateFile { file, labels: BTreeMap::new() }).await;
        let spec = with_route(service, &format!("{service}.example,to=80,tls={secret}"));
        let spec = Box::new(crate::api::update::parse(&spec).unwrap());
        cluster.propose(Command::CreateService { spec, by }).await;
    }
    let update = |name: &str| v1::UpdateFileRequest {
        kind: v1::FileKind::Secret.into(),
        name: name.to_owned(),
        content: b"no certificate".to_vec(),
    };
    needs_admin(cluster.api.update_file(by("deployer", update("own"))).await);
    for (role, name) in [("admin", "own"), ("deployer", "other")] {
        let refused = refusal(cluster.api.update_file(by(role, update(name))).await);
        assert_eq!(refused.field.as_deref(), Some("content"), "{role} may do it: {refused}");
    }
    cluster.stop().await;
}
