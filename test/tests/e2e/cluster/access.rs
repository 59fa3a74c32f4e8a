//! Who may call what on the network port.

use anyhow::{Context as _, ensure};
use tonic::Code;
use warren_test::cluster::{Node, Runtime};
use warren_test::thief;
use warren_wire::channel::{Target, connect_by_ca};
use warren_wire::internal;
use warren_wire::pki::{Credentials, MANAGER_NAME, install_provider};
use warren_wire::v1;

use super::joined;

/// The credentials that a node presents, read from its data directory.
pub(super) fn credentials(node: &Node) -> anyhow::Result<Credentials> {
    let read = |name: &str| std::fs::read_to_string(node.data_dir().join("pki").join(name));
    Ok(Credentials {
        authority: read("authority.crt")?,
        certificate: read("node.crt")?,
        key: read("node.key")?.into(),
    })
}

#[tokio::test]
async fn anonymous_clients_and_workers_cannot_act_as_users() {
    install_provider();
    refused().await.unwrap();
}

async fn refused() -> anyhow::Result<()> {
    let manager = Node::start(Runtime::Process).await?;
    let worker = joined(&manager, "worker", "w1").await?;
    let shown = credentials(&worker)?;
    let stranger = connect_by_ca(manager.listen(), &shown.authority).await?;
    let target: Target = manager.listen().parse()?;
    let as_worker = thief::dialer(shown).connect(&target, MANAGER_NAME).await?;
    for (channel, code) in [(stranger, Code::Unauthenticated), (as_worker, Code::PermissionDenied)]
    {
        let mut services = v1::services_client::ServicesClient::new(channel.clone());
        let looked = services.list_services(v1::ListServicesRequest::default()).await;
        ensure!(looked.as_ref().err().map(tonic::Status::code) == Some(code), "{looked:?}");
        let mut nodes = v1::nodes_client::NodesClient::new(channel.clone());
        let removed =
            v1::RemoveNodeRequest { node_id: "n1".to_owned(), force: true, accept: Vec::new() };
        let removed = nodes.remove_node(removed).await;
        ensure!(removed.as_ref().err().map(tonic::Status::code) == Some(code), "{removed:?}");
        let mut raft = internal::raft_client::RaftClient::new(channel);
        let vote = raft.vote(internal::RaftMessage::default()).await;
        ensure!(vote.as_ref().err().map(tonic::Status::code) == Some(code), "{vote:?}");
    }
    let said = manager.json(&["cluster", "info"]).await?;
    ensure!(said["managers"].as_array().context("managers")?.len() == 1);
    Ok(())
}
