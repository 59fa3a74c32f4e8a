//! Volumes, as the API shows and deletes them.

use super::{Cluster, refusal, spec};
use tonic::Code;
use v1::volumes_client::VolumesClient;
use warren_core::command::{Command, TaskEdge};
use warren_core::objects::task::{TaskEnd, TaskPhase};
use warren_core::spec::VolumeName;
use warren_wire::v1;

fn create(node_id: &str, all_nodes: bool) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest {
        adopt: false,
        name: "data".into(),
        node_id: node_id.into(),
        all_nodes,
    }
}

/// A service with a task that mounts the volume `data`.
async fn database(cluster: &Cluster) -> v1::Service {
    let mut spec = spec("db", "web:v1");
    spec.mounts =
        vec![v1::Mount { target: "/data".into(), volume: "data".into(), ..Default::default() }];
    let request =
        v1::CreateServiceRequest { spec: Some(spec), skip_resolve: true, accept: Vec::new() };
    cluster.services().create_service(request).await.unwrap().into_inner().service.unwrap()
}

#[tokio::test]
async fn a_volume_is_deleted_from_its_node_once_no_task_uses_it() {
    let cluster = Cluster::start().await;
    let node = cluster.node("a").await;
    let mut volumes = VolumesClient::new(cluster.channel.clone());
    for (wrong, field) in [(create("", false), "node_id"), (create("a", true), "all_nodes")] {
        let refused = refusal(volumes.create_volume(wrong).await);
        assert_eq!(refused.field.as_deref(), Some(field));
    }
    let created = volumes.create_volume(create("a", false)).await.unwrap().into_inner();
    assert_eq!(created.volume.map(|volume| volume.node), Some("a".to_owned()));
    let again = refusal(volumes.create_volume(create("a", false)).await);
    assert_eq!(again.code, Code::AlreadyExists);

    let service = database(&cluster).await;
    let task = cluster.task(&service, 1, node).await;
    let listed =
        volumes.list_volumes(v1::ListVolumesRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.volumes[0].tasks, ["db.1"]);
    let name = || "data".to_owned();
    let delete = || v1::DeleteVolumeRequest { name: name() };
    let used = refusal(volumes.delete_volume(delete()).await);
    assert_eq!(used.code, Code::FailedPrecondition);
    assert!(used.message.contains("task db.1 on a "), "{used}");
    let forget = volumes.forget_volume(v1::ForgetVolumeRequest { name: name() }).await;
    assert_eq!(refusal(forget).code, Code::FailedPrecondition);

    let edges = vec![TaskEdge { task, phase: TaskPhase::Completed, end: None }];
    cluster.propose(Command::ReportTasks { node, edges }).await;
    volumes.delete_volume(delete()).await.unwrap();
    let deleted = cluster.nodes.volumes.lock().unwrap().clone();
    assert_eq!(deleted, [(node, VolumeName::parse("data").unwrap())]);
    let gone = refusal(volumes.get_volume(v1::GetVolumeRequest { name: name() }).await);
    assert_eq!(gone.code, Code::NotFound);
    cluster.stop().await;
}

/// The problem that the API reports for the only volume.
async fn problem(cluster: &Cluster) -> String {
    let mut volumes = VolumesClient::new(cluster.channel.clone());
    let listed =
        volumes.list_volumes(v1::ListVolumesRequest::default()).await.unwrap().into_inner();
    listed.volumes[0].problem.clone()
}

#[tokio::test]
async fn a_missing_volume_is_shown_with_what_to_do() {
    let cluster = Cluster::start().await;
    let node = cluster.node("a").await;
    let service = database(&cluster).await;
    let task = cluster.task(&service, 1, node).await;
    assert_eq!(problem(&cluster).await, "");
    let end = TaskEnd { missing_volume: VolumeName::parse("data").ok(), ..TaskEnd::default() };
    let edges = vec![TaskEdge { task, phase: TaskPhase::Failed, end: Some(end) }];
    cluster.propose(Command::ReportTasks { node, edges }).await;
    let told = problem(&cluster).await;
    assert!(told.starts_with("volume data is missing on a. "), "{told}");
    assert!(told.contains("warren volume create data --node a"), "{told}");
    assert!(told.contains("warren volume forget data"), "{told}");
    VolumesClient::new(cluster.channel.clone()).create_volume(create("a", false)).await.unwrap();
    assert_eq!(problem(&cluster).await, "");
    cluster.stop().await;
}

#[tokio::test]
async fn a_service_is_not_scaled_to_a_single_writer_beside_another_version() {
    let cluster = Cluster::start().await;
    cluster.node("a").await;
    let mut spec = spec("db", "web:v1");
    spec.mounts =
        vec![v1::Mount { target: "/data".into(), volume: "data".into(), ..Default::default() }];
    spec.update.get_or_insert_default().strategy = "canary".into();
    spec.replicas = Some(3);
    let request =
        v1::CreateServiceRequest { spec: Some(spec), skip_resolve: true, accept: Vec::new() };
    cluster.services().create_service(request).await.unwrap();
    let scale = v1::ScaleServiceRequest {
        service_id: "db".into(),
        replicas: 1,
        ..v1::ScaleServiceRequest::default()
    };
    let refused = refusal(cluster.services().scale_service(scale).await);
    assert_eq!(refused.field.as_deref(), Some("update.strategy"));
    cluster.stop().await;
}
