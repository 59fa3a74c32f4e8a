//! Write responses and request idempotency.

use super::*;
use tonic::Request;
use warren_core::objects::credentials::Trust;
use warren_wire::request::{REQUEST_ID, RequestId};

fn with_id<T>(id: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().append(REQUEST_ID, id.parse().unwrap());
    request
}

fn scale(replicas: u32) -> v1::ScaleServiceRequest {
    v1::ScaleServiceRequest {
        service_id: "web".to_owned(),
        replicas,
        expect_generation: 0,
        for_ms: 0,
        accept: Vec::new(),
    }
}

#[tokio::test]
async fn response_reflects_its_own_write_and_no_later_one() {
    let cluster = Cluster::start().await;
    cluster.service("web").await;
    let mut writers = JoinSet::new();
    for replicas in 2..=60 {
        let mut services = cluster.services();
        writers.spawn(async move {
            let response = services.scale_service(scale(replicas)).await.unwrap().into_inner();
            (replicas, response.service.unwrap())
        });
    }
    let mut generations = Vec::new();
    while let Some(written) = timeout(SOON, writers.join_next()).await.unwrap() {
        let (replicas, shown) = written.unwrap();
        generations.push(shown.generation);
        assert_eq!(shown.spec.unwrap().replicas, Some(replicas));
    }
    generations.sort_unstable();
    assert_eq!(generations, (2..=60).collect::<Vec<_>>(), "one for each write");
    cluster.stop().await;
}

#[tokio::test]
async fn request_with_an_id_is_idempotent() {
    let cluster = Cluster::start().await;
    cluster.nodes.has("web:v1", "sha256:1");
    let (id, other) = (RequestId::generate().unwrap(), RequestId::generate().unwrap());
    let (id, other) = (id.to_string(), other.to_string());
    let mut services = cluster.services();
    let made = services.create_service(with_id(&id, create("web", "web:v1"))).await.unwrap();
    // Without the id, the name would be taken.
    let again = services.create_service(with_id(&id, create("web", "web:v1"))).await.unwrap();
    let (made, again) = (made.into_inner().service.unwrap(), again.into_inner().service.unwrap());
    assert_eq!((&made.id, made.generation), (&again.id, again.generation));

    let first = services.scale_service(with_id(&other, scale(5))).await.unwrap().into_inner();
    services.scale_service(scale(7)).await.unwrap();
    let again = services.scale_service(with_id(&other, scale(5))).await.unwrap().into_inner();
    assert_eq!(again.service.unwrap().generation, first.service.unwrap().generation);
    let get = v1::GetServiceRequest { service_id: "web".into() };
    let now = services.get_service(get).await.unwrap().into_inner().service.unwrap();
    assert_eq!(now.spec.unwrap().replicas, Some(7));

    let reused = refusal(services.scale_service(with_id(&other, scale(6))).await);
    assert_eq!(reused.code, Code::InvalidArgument);
    assert!(reused.message.contains("was used for another request"), "{reused}");
    for wrong in ["", "1", "0123456789ABCDEF0123456789ABCDEG"] {
        let refused = refusal(services.scale_service(with_id(wrong, scale(6))).await);
        assert_eq!(refused.field.as_deref(), Some(REQUEST_ID), "{refused}");
    }
    let mut two = with_id(&id, scale(6));
    two.metadata_mut().append(REQUEST_ID, other.parse().unwrap());
    assert_eq!(refusal(services.scale_service(two).await).field.as_deref(), Some(REQUEST_ID));
    cluster.stop().await;
}

#[tokio::test]
async fn retried_token_creation_explains_that_the_token_is_shown_once() {
    let cluster = Cluster::start().await;
    let trust = Box::new(Trust { authority: vec![1], sealed_key: vec![2], seal_key: Vec::new() });
    let by = warren_core::objects::service::Actor::named("root");
    cluster.propose(Command::SetTrust { trust, replaces: Vec::new(), by }).await;
    let id = RequestId::generate().unwrap().to_string();
    let asked = v1::CreateAccessTokenRequest {
        apps: Vec::new(),
        routes: Vec::new(),
        name: "ci".to_owned(),
        roles: vec!["deployer".to_owned()],
        lifetime_ms: 0,
    };
    let mut clusters = cluster.clusters();
    let made = clusters.create_access_token(with_id(&id, asked.clone())).await.unwrap();
    assert!(made.into_inner().token.starts_with("WRA-1-"));
    let again = refusal(clusters.create_access_token(with_id(&id, asked)).await);
    assert_eq!(again.code, Code::FailedPrecondition);
    assert!(again.hint.unwrap().contains("`warren token rm ci`"));
    cluster.stop().await;
}
