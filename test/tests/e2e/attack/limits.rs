//! Authenticated callers who use more than their share don't affect others.

use anyhow::{Context as _, ensure};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use warren_test::binary;
use warren_test::cluster::{Node, Runtime};
use warren_wire::channel::connect_by_ca;
use warren_wire::pki::install_provider;
use warren_wire::v1;
use warren_wire::v1::services_client::ServicesClient;
use warren_wire::v1::tasks_client::TasksClient;

/// How many streams one caller opens: more than a node serves for all callers combined.
const MANY: usize = 160;

/// A new viewer token, in the form that a request presents it.
async fn viewer(node: &Node, name: &str) -> anyhow::Result<MetadataValue<Ascii>> {
    let token = node.ok(&["token", "create", name, "--role", "viewer", "--quiet"]).await?;
    Ok(format!("Bearer {}", token.trim()).parse()?)
}

#[tokio::test]
async fn viewer_following_every_log_blocks_nobody() {
    follow_all().await.unwrap();
}

async fn follow_all() -> anyhow::Result<()> {
    install_provider();
    let node = Node::start(Runtime::Process).await?;
    let image = binary::web()?.display().to_string();
    node.ok(&["service", "create", "web", "--image", &image, "--min-ready", "0s"]).await?;
    let authority = std::fs::read_to_string(node.data_dir().join("pki/authority.crt"))?;
    let (eve, bob) = (viewer(&node, "eve").await?, viewer(&node, "bob").await?);
    let channel = connect_by_ca(node.listen(), &authority).await?;
    let follow = async |shown: &MetadataValue<Ascii>| {
        let ask = v1::LogsRequest {
            service_id: "web".to_owned(),
            follow: true,
            tail: Some(1),
            ..v1::LogsRequest::default()
        };
        let mut request = Request::new(ask);
        request.metadata_mut().insert("authorization", shown.clone());
        first_line(channel.clone(), request).await
    };
    let mut open = Vec::new();
    let mut refused = None;
    for _ in 0..MANY {
        match follow(&eve).await {
            Ok(lines) => open.push(lines),
            Err(status) => refused = Some(status),
        }
    }
    let refused = refused.context("one caller follows as many logs as it likes")?;
    ensure!(refused.code() == Code::ResourceExhausted, "{refused:?}");
    ensure!(refused.message().contains("eve has 32 requests for logs in progress"), "{refused:?}");
    follow(&bob).await.context("another viewer")?;
    node.ok(&["service", "exec", "web", "--", &image, "env"]).await.context("a command")?;
    let create = ["service", "create", "api", "--image", &image, "--min-ready", "0s"];
    node.ok(&create).await.context("a deployment")?;
    ensure!(open.len() == 32, "{} streams", open.len());
    Ok(())
}

/// Returns the log stream once the node has sent its first line.
async fn first_line(
    channel: Channel,
    request: Request<v1::LogsRequest>,
) -> Result<Streaming<v1::LogsResponse>, Status> {
    let mut lines = TasksClient::new(channel).logs(request).await?.into_inner();
    let first = lines.message().await?.ok_or_else(|| Status::not_found("there are no lines"))?;
    match first.problem.as_str() {
        "" => Ok(lines),
        problem => Err(Status::resource_exhausted(problem)),
    }
}

#[tokio::test]
async fn job_with_a_stale_token_locks_nobody_out() {
    old_token().await.unwrap();
}

async fn old_token() -> anyhow::Result<()> {
    install_provider();
    let node = Node::start(Runtime::Process).await?;
    let authority = std::fs::read_to_string(node.data_dir().join("pki/authority.crt"))?;
    let channel = connect_by_ca(node.listen(), &authority).await?;
    let list = async |shown: &MetadataValue<Ascii>| {
        let mut request = Request::new(v1::ListServicesRequest::default());
        request.metadata_mut().insert("authorization", shown.clone());
        ServicesClient::new(channel.clone()).list_services(request).await.map(drop)
    };
    let (job, ann) = (viewer(&node, "job").await?, viewer(&node, "ann").await?);
    list(&job).await?;
    node.ok(&["token", "rm", "job"]).await?;
    let mut refused = Vec::new();
    for _ in 0..MANY {
        refused.push(list(&job).await.err().context("its token is valid")?.code());
    }
    ensure!(refused.first() == Some(&Code::Unauthenticated), "{refused:?}");
    ensure!(refused.contains(&Code::ResourceExhausted), "{refused:?}");
    list(&ann).await.context("a valid token from the same address")
}
