//! Cluster-wide calls. `GetCluster` works without a leader, because that's when it's needed most.

use super::actor::{actor, principal};
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot, caller};
use crate::managers;
use crate::wall_clock::wall_now;
use tonic::{Code, Request};
use v1::clusters_server::Clusters;
use warren_core::command::{Applied, Command};
use warren_core::id::NodeId;
use warren_core::objects::credentials::JoinToken;
use warren_core::spec::ClusterProxies;
use warren_wire::convert::{self, text};
use warren_wire::pki::{hex, sha256};
use warren_wire::status::ApiError;
use warren_wire::v1::{self, NodeRole};

/// Maximum audit entries per page. An entry is a few hundred bytes, so a page stays far below the
/// response size limit.
const AUDIT_PAGE_MAX: u32 = 1_000;

impl Clusters for Api {
    type BackupStream = super::backup::Parts;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> RpcResult<Self::BackupStream> {
        let by = actor(&request);
        let work = Box::pin(self.stream_backup(by));
        self.call("Backup", CALL_TIMEOUT, work).await
    }

    async fn get_cluster(
        &self,
        _request: Request<v1::GetClusterRequest>,
    ) -> RpcResult<v1::GetClusterResponse> {
        let response = std::future::ready(Ok(self.cluster()));
        self.call("GetCluster", CALL_TIMEOUT, response).await
    }

    async fn get_caller(
        &self,
        request: Request<v1::GetCallerRequest>,
    ) -> RpcResult<v1::GetCallerResponse> {
        let cluster = self.state().display_name();
        let caller = v1::GetCallerResponse { cluster, ..caller::describe(&principal(&request)) };
        let response = std::future::ready(Ok(caller));
        self.call("GetCaller", CALL_TIMEOUT, response).await
    }

    async fn list_problems(
        &self,
        request: Request<v1::ListProblemsRequest>,
    ) -> RpcResult<v1::ListProblemsResponse> {
        self.read("ListProblems", request, |snapshot, request| {
            self.visible_problems(snapshot, &request)
        })
        .await
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> RpcResult<v1::CreateJoinTokenResponse> {
        self.issue_join_token(request).await
    }

    async fn revoke_join_tokens(
        &self,
        request: Request<v1::RevokeJoinTokensRequest>,
    ) -> RpcResult<v1::RevokeJoinTokensResponse> {
        let apply = |request: v1::RevokeJoinTokensRequest, author: Author| async move {
            let role = request.role().try_into()?;
            let by = author.by.clone();
            self.commit_as(&author, Command::RevokeJoinTokens { role, by }).await
        };
        let respond = |written: &Written| {
            let revoked = if let Applied::Revoked(count) = written.applied { count } else { 0 };
            Ok(v1::RevokeJoinTokensResponse { revoked })
        };
        self.write("RevokeJoinTokens", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn create_access_token(
        &self,
        request: Request<v1::CreateAccessTokenRequest>,
    ) -> RpcResult<v1::CreateAccessTokenResponse> {
        self.issue_access_token(request).await
    }

    async fn list_access_tokens(
        &self,
        _request: Request<v1::ListAccessTokensRequest>,
    ) -> RpcResult<v1::ListAccessTokensResponse> {
        let work = Box::pin(self.access_tokens());
        self.call("ListAccessTokens", CALL_TIMEOUT, work).await
    }

    async fn revoke_access_token(
        &self,
        request: Request<v1::RevokeAccessTokenRequest>,
    ) -> RpcResult<v1::RevokeAccessTokenResponse> {
        let apply = |request: v1::RevokeAccessTokenRequest, author: Author| async move {
            let name = text("name", &request.name)?;
            let by = author.by.clone();
            self.commit_as(&author, Command::RevokeAccessToken { name, by }).await
        };
        let respond = |_: &Written| Ok(v1::RevokeAccessTokenResponse {});
        self.write("RevokeAccessToken", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn rotate_ca(
        &self,
        request: Request<v1::RotateCaRequest>,
    ) -> RpcResult<v1::RotateCaResponse> {
        let by = request.get_ref().start.then(|| actor(&request));
        let work = Box::pin(self.rotate(by));
        self.call("RotateCa", CALL_TIMEOUT, work).await
    }

    async fn raise_feature_level(
        &self,
        request: Request<v1::RaiseFeatureLevelRequest>,
    ) -> RpcResult<v1::RaiseFeatureLevelResponse> {
        let apply = |_, author: Author| async move {
            let to = self.state().level_to_raise_to(true).ok_or_else(|| {
                let message =
                    "the cluster already has the highest feature level that all managers support";
                ApiError::new(Code::FailedPrecondition, message)
                    .hint("upgrade every manager first: `warren node ls` shows their levels")
            })?;
            self.commit_as(&author, Command::RaiseLevel { to, forced_by: Some(author.by.clone()) })
                .await
        };

        let respond = |written: &Written| {
            let state = &written.snapshot.state;
            let feature_level = state.cluster().map_or(0, |cluster| cluster.level.0);
            let refused = state.nodes().filter(|node| node.facts.level.0 < feature_level);
            let refused_nodes = refused.map(|node| node.facts.hostname.to_string()).collect();
            Ok(v1::RaiseFeatureLevelResponse { feature_level, refused_nodes })
        };
        self.write("RaiseFeatureLevel", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn update_cluster(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        let apply = |request: v1::UpdateClusterRequest, author: Author| async move {
            let state = self.linearizable_read().await?.state;
            let name = request.name.map(|name| text("name", &name)).transpose()?;
            let name = name.or_else(|| state.name().cloned());

            let mut proxies = ClusterProxies::clone(state.proxies());
            if let Some(given) = request.trusted_proxies {
                proxies.trusted = ClusterProxies::parse_trusted(&given.networks)?;
            }
            proxies.proxy_protocol = request.proxy_protocol.unwrap_or(proxies.proxy_protocol);
            if proxies.proxy_protocol && proxies.trusted.is_empty() {
                let problem = "is only accepted from trusted proxies: name them, or turn it off";
                return Err(ApiError::field("proxy_protocol", problem));
            }

            self.commit_as(&author, Command::UpdateCluster { name, proxies, by: author.by.clone() })
                .await
        };
        let respond = |_: &Written| Ok(v1::UpdateClusterResponse {});
        self.write("UpdateCluster", CALL_TIMEOUT, request, apply, respond).await
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> RpcResult<v1::ListAuditResponse> {
        self.read("ListAudit", request, |snapshot, request| {
            let limit = match request.limit {
                0 => AUDIT_PAGE_MAX,
                limit if limit > AUDIT_PAGE_MAX => {
                    let message = format!("{limit} is more than {AUDIT_PAGE_MAX}");
                    return Err(ApiError::field("limit", message));
                }
                limit => limit,
            };
            Ok(convert::audit::page(snapshot.state.audit(), request.from, limit as usize))
        })
        .await
    }
}

impl Snapshot {
    /// The managers that Raft knows.
    pub(super) fn managers(&self) -> Vec<v1::Manager> {
        let render = |(node, address): (&NodeId, &String)| {
            let silence = managers::silence(&self.raft, *node);
            let known = self.state.node(*node);
            v1::Manager {
                node_id: node.to_string(),
                hostname: self.state.host(*node),
                address: address.clone(),
                votes: self.raft.voters.contains_key(node),
                up: silence.is_none() && known.is_some_and(|node| node.up),
                key: known.map(|node| node.key.clone()).unwrap_or_default(),
                problem: silence.unwrap_or_default(),
            }
        };
        self.raft.voters.iter().chain(&self.raft.learners).map(render).collect()
    }
}

impl Api {
    fn cluster(&self) -> v1::GetClusterResponse {
        let snapshot = self.local_read();
        let sources = snapshot.sources();
        let status = &snapshot.raft;
        let cluster = snapshot.state.cluster();

        let tasks = snapshot.state.tasks();
        let mut live_tasks = 0_u32;
        let mut ready_tasks = 0_u32;
        for task in tasks.filter(|task| task.is_live()) {
            live_tasks = live_tasks.saturating_add(1);
            if task.is_routable() && sources.observed.is_ready(task.id) {
                ready_tasks += 1;
            }
        }

        let up_nodes = snapshot.state.nodes().filter(|node| node.up);
        let now = wall_now();
        let join_tokens = snapshot.state.join_tokens().filter(|token| token.expires > now);
        let outdated_nodes = snapshot.state.nodes_holding_level_back();
        let ca_fingerprint = snapshot.state.trust().map(|trust| hex(&sha256(&trust.authority)));

        v1::GetClusterResponse {
            id: cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default(),
            name: snapshot.state.name().map(ToString::to_string).unwrap_or_default(),
            display_name: snapshot.state.display_name(),
            epoch: cluster.map_or(0, |cluster| cluster.epoch),
            zone: cluster.map(|cluster| cluster.zone.clone()).unwrap_or_default(),
            trusted_proxies: snapshot
                .state
                .proxies()
                .trusted
                .iter()
                .map(ToString::to_string)
                .collect(),
            proxy_protocol: snapshot.state.proxies().proxy_protocol,
            pool: cluster.map(|cluster| cluster.pool.to_string()).unwrap_or_default(),
            leader_id: managers::leader(status).map(|id| id.to_string()).unwrap_or_default(),
            term: status.term,
            applied_index: status.applied.0,
            snapshot_index: status.snapshot.0,
            store: status.store.to_owned(),
            nodes_up: count(up_nodes.count()),
            nodes: count(snapshot.state.nodes().len()),
            services: count(snapshot.state.services().len()),
            tasks: live_tasks,
            ready: snapshot.published.is_some().then_some(ready_tasks),
            version: self.info.version.clone(),
            cluster_time_ms: snapshot.now.as_ms(),
            dns_addresses: self.info.dns_addresses.borrow().clone(),
            managers: snapshot.managers(),
            join_tokens: join_tokens.map(render_token).collect(),
            feature_level: cluster.map_or(0, |cluster| cluster.level.0),
            level_held_back_by: outdated_nodes
                .map(|node| node.facts.hostname.to_string())
                .collect(),
            ca_fingerprint: ca_fingerprint.unwrap_or_default(),
        }
    }
}

fn render_token(token: &JoinToken) -> v1::JoinTokenInfo {
    v1::JoinTokenInfo {
        role: NodeRole::from(token.role).into(),
        expires_unix_ms: token.expires.0,
        by: token.by.name.clone(),
        labels: convert::labels_text(&token.labels),
    }
}

fn count(of: usize) -> u32 {
    u32::try_from(of).unwrap_or(u32::MAX)
}
