//! The API as a third-party client uses it: over the socket, with everything that a gRPC client
//! expects.

use std::collections::{BTreeMap, BTreeSet};

use hyper_util::rt::TokioIo;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use warren_test::cluster::{Node, Runtime};
use warren_test::{http, reference};
use warren_wire::v1::{self, services_client::ServicesClient};

/// The maximum message size that these tests' clients send or receive.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

async fn connect(node: &Node) -> Channel {
    let path = node.data_dir().join("warren.sock");
    let connector = tower::service_fn(move |_| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // The address is not used: the connector knows the socket.
    let channel = Endpoint::from_static("http://warren").connect_with_connector(connector).await;
    channel.expect("the socket accepts")
}

fn spec(image: &str, env: BTreeMap<String, String>) -> v1::CreateServiceRequest {
    let spec =
        v1::ServiceSpec { name: "web".into(), image: image.to_owned(), env, ..Default::default() };
    v1::CreateServiceRequest { spec: Some(spec), skip_resolve: false, accept: Vec::new() }
}

// Any program can read the schema of a canary and of the service that it changes.
// req: A42
#[tokio::test]
async fn generic_grpc_clients_can_discover_the_api() {
    let node = Node::start(Runtime::Process).await.unwrap();
    let channel = connect(&node).await;
    let asked = HealthCheckRequest { service: String::new() };
    let health = HealthClient::new(channel.clone()).check(asked).await.unwrap().into_inner();
    assert_eq!(health.status, 1, "SERVING");

    let ask =
        |question| ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let schema = MessageRequest::FileContainingSymbol("warren.v1.UpdateConfig".to_owned());
    let list = MessageRequest::ListServices(String::new());
    let asked = futures::stream::iter([ask(list), ask(schema)]);
    let mut responses = ServerReflectionClient::new(channel)
        .server_reflection_info(asked)
        .await
        .unwrap()
        .into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = response else {
        panic!("no list of services: {response:?}")
    };
    let found: BTreeSet<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    for name in ["Services", "Tasks", "Nodes", "Clusters", "Events", "Rollouts"] {
        assert!(found.contains(&*format!("warren.v1.{name}")), "{name} is not in {found:?}");
    }
    let response = responses.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::FileDescriptorResponse(schema)) = response else {
        panic!("no schema: {response:?}")
    };
    let schema = String::from_utf8_lossy(&schema.file_descriptor_proto[0]).into_owned();
    assert!(["ServiceSpec", "max_surge"].iter().all(|name| schema.contains(name)), "{schema}");
}

#[tokio::test]
async fn oversized_request_is_rejected_without_side_effects() {
    let node = Node::start(Runtime::Process).await.unwrap();
    let image = Runtime::Process.web_image("v1").await.unwrap();
    let mut services =
        ServicesClient::new(connect(&node).await).max_encoding_message_size(MESSAGE_BYTES_MAX);
    let large = |bytes: usize| BTreeMap::from([("LARGE".to_owned(), "x".repeat(bytes))]);
    let error = services.create_service(spec(&image, large(1 << 20))).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument, "{error}");
    assert!(error.message().contains("env"), "{error}");
    let error = services.create_service(spec(&image, large(10 << 20))).await.unwrap_err();
    let codes = [Code::OutOfRange, Code::ResourceExhausted, Code::InvalidArgument];
    assert!(codes.contains(&error.code()), "{error}");
    // It still serves, and nothing was stored.
    let left =
        services.list_services(v1::ListServicesRequest::default()).await.unwrap().into_inner();
    assert!(left.services.is_empty(), "{left:?}");
}

#[tokio::test]
async fn rollout_of_an_unknown_service_is_not_found() {
    let node = Node::start(Runtime::Process).await.unwrap();
    let mut rollouts = v1::rollouts_client::RolloutsClient::new(connect(&node).await);
    let asked = v1::PauseRolloutRequest { service_id: "web".into(), ..Default::default() };
    let error = rollouts.pause_rollout(asked).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound, "{error}");
    assert_eq!(error.message(), "there is no service web");
}

#[tokio::test]
async fn metrics_and_health_are_served_over_http() {
    let node = Node::start(Runtime::Process).await.unwrap();
    let address = node.http_address().unwrap();
    assert_eq!(http::get(address, "/healthz").await.unwrap().0, 200);
    let (status, page) = http::get(address, "/metrics").await.unwrap();
    assert_eq!(status, 200);
    let listed: BTreeSet<&str> = reference::metrics::LISTS
        .iter()
        .flat_map(|(_, list)| list.iter().map(|metric| metric.name))
        .collect();
    let samples = page.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    let mut ours = 0;
    for sample in samples {
        let name = sample.split(['{', ' ']).next().unwrap();
        let stem = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
        let known = listed.contains(name) || stem.is_some_and(|stem| listed.contains(stem));
        assert!(known || !name.starts_with("warren_"), "{name} is not in the reference");
        ours += usize::from(known);
    }
    assert!(ours > 20, "only {ours} samples of ours in\n{page}");
}
