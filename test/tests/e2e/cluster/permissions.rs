//! Tries every RPC as every role over the wire, and checks that the cluster matches the permissions
//! page.

use std::time::Duration;

use anyhow::ensure;
use expect_test::expect_file;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use warren_test::cluster::{Node, Runtime};
use warren_test::thief;
use warren_wire::channel::{Target, connect_by_ca};
use warren_wire::pki::{MANAGER_NAME, install_provider};

use super::access::credentials;
use super::joined;

/// The callers, in the order of the page's columns.
const ROLES: [&str; 5] = ["viewer", "operator", "deployer", "approver", "admin"];

/// An authorized call may run indefinitely, while a denied one fails immediately.
const PATIENCE: Duration = Duration::from_secs(2);

/// Most calls return immediately. The authorized, long-running ones are awaited concurrently.
const CALLS_AT_ONCE: usize = 8;

const HEAD: &str = "\
# Permissions

Which call may be made by whom. A test makes every call as every one of them over the network and
writes down what came of it (`UPDATE_EXPECT=1` writes this page again). Root on a manager's machine
may make every call by its socket; what managers say to each other is theirs alone.

The role `host` adds one call, `Apps/MoveApp`. Creating, changing and entering services also needs it when they have
access to their nodes: [Security](../guides/security.md#what-a-deployer-can-do-to-a-node) lists the fields.

| call | nobody known | worker | viewer | operator | deployer | approver | admin |
|---|---|---|---|---|---|---|---|
";

// req: A38, A41
#[tokio::test]
async fn role_permissions_match_the_reference() {
    install_provider();
    let page = tried().await.unwrap();
    expect_file!["../../../../docs/reference/permissions.md"].assert_eq(&page);
}

/// A caller's connection and the token it presents.
struct Caller {
    channel: Channel,
    token: Option<String>,
}

async fn tried() -> anyhow::Result<String> {
    let manager = Node::start(Runtime::Process).await?;
    let worker = joined(&manager, "worker", "w1").await?;
    let shown = credentials(&worker)?;
    let authority = shown.authority.clone();
    let stranger = connect_by_ca(manager.listen(), &authority).await?;
    let target: Target = manager.listen().parse()?;
    let channel = thief::dialer(shown).connect(&target, MANAGER_NAME).await?;
    let mut callers =
        vec![Caller { channel: stranger.clone(), token: None }, Caller { channel, token: None }];
    for role in ROLES {
        let token = manager.ok(&["token", "create", role, "--role", role, "--quiet"]).await?;
        let token = Some(token.trim().to_owned());
        callers.push(Caller { channel: stranger.clone(), token });
    }
    let row = async |call: String| {
        let tries = callers.iter().map(|caller| may(caller, &call));
        let marks = try_join_all(tries).await?;
        let marks: Vec<_> = marks.iter().map(|may| if *may { "yes" } else { "" }).collect();
        let name =
            call.trim_start_matches("/warren.v1.").trim_start_matches("/warren.internal.v1.");
        anyhow::Ok(format!("| `{name}` | {} |\n", marks.join(" | ")))
    };
    let mut rows: Vec<String> =
        stream::iter(calls()?).map(row).buffered(CALLS_AT_ONCE).try_collect().await?;
    rows.sort();
    Ok(HEAD.to_owned() + &rows.concat())
}

/// The path of every RPC, taken from the descriptors.
fn calls() -> anyhow::Result<Vec<String>> {
    let set = FileDescriptorSet::decode(warren_wire::v1::FILE_DESCRIPTOR_SET)?;
    let mut calls = Vec::new();
    for file in &set.file {
        for service in &file.service {
            let call = |name: &str| format!("/{}.{}/{name}", file.package(), service.name());
            calls.extend(service.method.iter().map(|method| call(method.name())));
        }
    }
    ensure!(calls.len() > 40, "{calls:?}");
    Ok(calls)
}

/// Makes a call with an empty message and returns whether it was authorized. The result itself
/// doesn't matter.
async fn may(caller: &Caller, call: &str) -> anyhow::Result<bool> {
    let mut request = Request::new(stream::iter([Vec::new()]));
    if let Some(token) = &caller.token {
        let value: MetadataValue<_> = format!("Bearer {token}").parse()?;
        request.metadata_mut().insert("authorization", value);
    }
    let mut client = Grpc::new(caller.channel.clone());
    client.ready().await?;
    let path = PathAndQuery::try_from(call)?;
    let response = tokio::time::timeout(PATIENCE, client.streaming(request, path, Raw)).await;
    let Ok(Err(status)) = response else { return Ok(true) };
    ensure!(status.code() != Code::Unimplemented, "{call}: {status}");
    let refused = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
    // A call that's open to everyone may still reject a token or a key.
    let own = ["token", "key", "certificate request"];
    let by_call =
        call.contains("Membership/") && own.iter().any(|word| status.message().contains(word));
    Ok(!refused || by_call)
}

/// A codec that passes messages through as raw bytes.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        use prost::bytes::BufMut as _;
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        use prost::bytes::Buf as _;
        let bytes = from.copy_to_bytes(from.remaining());
        Ok(Some(bytes.to_vec()))
    }
}
