//! etcd for comparison: one member or several, with its default settings, on the same disk. It is
//! the version installed on this machine.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;
use warren_test::program::Program;
use warren_test::wait;

const READY_TIME_MAX: Duration = Duration::from_secs(30);

/// A running etcd member. Dropping it kills the process.
pub(crate) struct Etcd {
    _program: Program,
    client: String,
}

/// etcd's `PutRequest`, with only the fields that a plain write needs.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The response to a `Put`, with no fields because none are needed. It also serves as an empty
/// request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PutDone {}

/// etcd's `StatusResponse` and its header, with only the fields that name the leader.
#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

impl Etcd {
    /// Starts a member with its data in `dir`. Returns `None` if etcd is not installed.
    pub(crate) async fn start(dir: &Path) -> anyhow::Result<Option<Self>> {
        Ok(Self::start_members(dir, 1).await?.and_then(|mut members| members.pop()))
    }

    /// Starts a cluster of `count` members. The first one returned is the leader.
    pub(crate) async fn start_members(
        dir: &Path,
        count: usize,
    ) -> anyhow::Result<Option<Vec<Self>>> {
        if Command::new("etcd").arg("--version").stdout(Stdio::null()).status().is_err() {
            return Ok(None);
        }
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let ports =
            (0..count).map(|at| Ok((format!("etcd-{at}"), url(free_port()?), url(free_port()?))));
        let ports = ports.collect::<anyhow::Result<Vec<_>>>()?;
        let named = ports.iter().map(|(name, _, peer)| format!("{name}={peer}"));
        let cluster = named.collect::<Vec<_>>().join(",");
        let mut members = Vec::new();
        for (name, client, peer) in ports {
            let child = Command::new("etcd")
                .args(["--name", &name, "--initial-cluster", &cluster])
                .arg("--data-dir")
                .arg(dir.join(&name))
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .context("etcd starts")?;
            members.push(Self { _program: Program(child), client });
        }
        wait::until("etcd takes a write", READY_TIME_MAX, async || {
            for member in &members {
                member.connect().await?.put(0).await?;
            }
            Ok(())
        })
        .await?;
        for at in 0..members.len() {
            if members[at].connect().await?.leads().await? {
                members.swap(0, at);
            }
        }
        Ok(Some(members))
    }

    /// Opens a new connection to the member.
    pub(crate) async fn connect(&self) -> anyhow::Result<EtcdClient> {
        let channel = Endpoint::from_shared(self.client.clone())?.connect().await?;
        Ok(EtcdClient { grpc: Grpc::new(channel) })
    }
}

/// A client of one etcd member.
pub(crate) struct EtcdClient {
    grpc: Grpc<Channel>,
}

impl EtcdClient {
    /// Writes one value of 200 bytes durably.
    pub(crate) async fn put(&mut self, number: u32) -> anyhow::Result<()> {
        let put = Put { key: b"bench".to_vec(), value: format!("{number:0200}").into_bytes() };
        self.grpc.ready().await?;
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let codec = ProstCodec::<Put, PutDone>::default();
        self.grpc.unary(tonic::Request::new(put), path, codec).await?;
        Ok(())
    }

    /// Whether the member of this connection is the leader.
    async fn leads(&mut self) -> anyhow::Result<bool> {
        self.grpc.ready().await?;
        let path = PathAndQuery::from_static("/etcdserverpb.Maintenance/Status");
        let codec = ProstCodec::<PutDone, Status>::default();
        let status = self.grpc.unary(tonic::Request::new(PutDone {}), path, codec).await?;
        let status = status.into_inner();
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }
}

fn free_port() -> anyhow::Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
