//! Joins this machine to an existing cluster.

use crate::config::Join;
use crate::error::{Error, Kind, Result, failed};
use crate::identity::{Identity, Member};
use crate::network;
use crate::storage::data_dir::DataDir;
use ipnet::Ipv4Net;
use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use warren_core::ClusterId;
use warren_core::id::NodeId;
use warren_wire::channel::{ConnectError, connect_by_ca};
use warren_wire::convert::managers::parse;
use warren_wire::internal;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::pki::{JoinToken, SealKeys, TokenSecret, hex, pin_authority};

/// The timeout for a join. The cluster commits it within milliseconds, unless it is electing a
/// leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Joins the cluster that `join` names, sends it `hello`, and stores the response. With `has_pool`,
/// tasks get addresses from the cluster's pool.
///
/// # Errors
/// The manager is unreachable or doesn't match the token, the token is rejected, or the pool
/// overlaps one of this machine's networks. In those cases neither this machine nor the cluster
/// stores anything.
pub(crate) async fn join(
    join: &Join,
    hello: internal::Hello,
    identity: &Identity,
    dir: &DataDir,
    has_pool: bool,
) -> Result<Member> {
    let token = join.token.as_ref().ok_or_else(|| {
        Error::usage("--join needs --token")
            .hint("`warren cluster token` on a manager of the cluster prints both")
    })?;

    let authority = authority_of(&join.manager, token).await?;
    let unreachable =
        |error: ConnectError| Error::new(Kind::Unreachable, format!("{}: {error}", join.manager));
    let channel = connect_by_ca(&join.manager, &authority).await.map_err(unreachable)?;
    let mut client = MembershipClient::new(channel);

    if has_pool {
        // Check before joining; afterwards, the cluster would be left waiting for this machine.
        let cluster_info =
            call_with_timeout(&join.manager, client.get_managers(internal::GetManagersRequest {}))
                .await?;
        let pool: Ipv4Net = cluster_info.pool.parse().map_err(|_| invalid_response("pool"))?;
        network::check_free(pool).await.map_err(|failure| pool_taken(&failure.message))?;
    }

    let request = internal::JoinRequest {
        secret: token.secret.to_text().to_string(),
        certificate_request: identity.request()?,
        hello: Some(hello),
    };
    let response = call_with_timeout(&join.manager, client.join(request)).await?;
    let member = member_of(&response, &token.secret)?;

    if let Some(seal) = SealKeys::parse(&response.seal_key) {
        identity.store_seal_keys(dir, &seal)?;
    }
    identity.install_certificate(dir, authority, response.certificate)?;
    // Write this file last: its presence marks the node as joined.
    identity.store_member(dir, &member)?;
    tracing::info!(node = %member.node, role = %member.role, cluster = member.cluster, "joined the cluster");
    Ok(member)
}

/// Makes an existing member trust the managers at `join`, which an operator confirms with a new
/// token that pins their CA. A node needs this when it can't recognize its cluster: after a restore
/// onto other machines, or a CA rotation while the node was offline. Each token works only once.
///
/// # Errors
/// The manager is unreachable, doesn't match the token, or belongs to another cluster.
pub(crate) async fn confirm(
    join: &Join,
    identity: &Identity,
    dir: &DataDir,
    member: &Member,
) -> Result {
    let Some(token) = join.token.as_ref() else { return Ok(()) };
    let token_hash = hex(&token.secret.hash());
    if member.token == token_hash {
        return Ok(());
    }

    let authority = authority_of(&join.manager, token).await?;
    let failure = |why: &dyn std::fmt::Display| {
        Error::new(Kind::Unreachable, format!("{}: {why}", join.manager))
            .hint("`warren status` there says whether the cluster has a leader")
    };
    let channel = connect_by_ca(&join.manager, &authority).await;
    let mut client = MembershipClient::new(channel.map_err(|error| failure(&error))?);

    let reply = timeout(JOIN_TIMEOUT, client.get_managers(internal::GetManagersRequest {})).await;
    let reply = reply.map_err(|_| failure(&format!("no response within {JOIN_TIMEOUT:?}")))?;
    let reply = reply.map_err(|status| failure(&status.message()))?.into_inner();
    let managers = parse(&reply.managers).map_err(|error| failure(&error))?;

    identity.change_member(dir, |member| {
        member.managers = managers;
        member.token = token_hash;
    })?;
    identity.trust_ca(dir, &authority)?;
    tracing::info!(manager = join.manager, "an operator confirmed the managers of the cluster");
    Ok(())
}

/// Fetches the CA's certificate from a manager, and checks it against the token.
///
/// # Errors
/// The manager is unreachable, or has another CA.
pub(crate) async fn authority_of(manager: &str, token: &JoinToken) -> Result<String> {
    pin_authority(manager, token.authority).await.map_err(|error| {
        failed(error).hint(
            "--join names a manager of the cluster, as `warren cluster token` printed it; if a firewall \
             may be in the way, run `warren doctor` there",
        )
    })
}

/// The error for a network that overlaps the pool of an existing cluster.
pub(crate) fn pool_taken(overlap: &str) -> Error {
    // Its second line suggests `--pool`, which only the first node can choose.
    Error::new(Kind::Failed, overlap.lines().next().unwrap_or_default()).hint(
        "this is the pool of the cluster: remove the overlapping network from this machine; if it was a \
         node before, look for warren-* in `docker network ls`",
    )
}

/// Refuses to join this process itself, which listens at `listen`.
///
/// # Errors
/// `manager` is the address of this process.
pub(crate) fn check_not_self(manager: &str, listen: Option<SocketAddr>) -> Result {
    let Some(listen) = listen else { return Ok(()) };
    // An unresolvable hostname isn't an error here; the connection attempt will report it.
    let found = manager.to_socket_addrs().into_iter().flatten();
    let is_ours = |address: &SocketAddr| {
        // Only an address of this machine can be bound.
        let here = || UdpSocket::bind((address.ip(), 0)).is_ok();
        address.port() == listen.port()
            && (address.ip() == listen.ip() || (listen.ip().is_unspecified() && here()))
    };
    match found.into_iter().find(is_ours) {
        None => Ok(()),
        Some(_) => Err(Error::usage(format!("--join {manager} is this machine itself")).hint(
            "name a manager of the cluster to join; to create a new cluster, leave out --join",
        )),
    }
}

/// Awaits a manager's response during a join, with a timeout.
async fn call_with_timeout<T>(
    manager: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T> {
    let reply = timeout(JOIN_TIMEOUT, call).await.map_err(|_| {
        Error::new(Kind::Unreachable, format!("{manager} did not respond to the join request"))
            .hint("`warren status` there says whether the cluster has a leader")
    })?;
    reply.map(Response::into_inner).map_err(|status| refused_by(manager, status))
}

fn invalid_response(what: &str) -> Error {
    Error::new(Kind::Failed, format!("the manager's response has an invalid {what}"))
        .hint("check that both machines run the same version of Warren")
}

fn member_of(joined: &internal::JoinResponse, secret: &TokenSecret) -> Result<Member> {
    Ok(Member {
        node: joined.node_id.parse::<NodeId>().map_err(|_| invalid_response("node id"))?,
        role: joined.role.parse().map_err(|_| invalid_response("role"))?,
        cluster: ClusterId(joined.cluster_id).to_string(),
        pool: joined.pool.parse().map_err(|_| invalid_response("pool"))?,
        managers: parse(&joined.managers).map_err(|_| invalid_response("list of managers"))?,
        election: Duration::from_millis(joined.election_ms),
        had_log: false,
        token: hex(&secret.hash()),
    })
}

fn refused_by(manager: &str, status: Status) -> Error {
    let code = status.code();
    let failure = Error::from(status);
    let message = format!("{manager} refuses this machine: {}", failure.message);
    match code {
        Code::Unimplemented => Error::new(Kind::Failed, message).hint(
            "check that it is a manager with the same version: `warren cluster info` lists them",
        ),
        _ => Error { message, ..failure },
    }
}
