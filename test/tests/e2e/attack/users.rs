//! Authenticated users: their input can't harm others, and they only see what their role allows.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tonic::metadata::MetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use warren_test::cluster::{Node, Runtime};
use warren_test::sink::Sink;
use warren_test::{thief, wait};
use warren_wire::channel::connect_by_ca;
use warren_wire::pki::install_provider;
use warren_wire::v1::rollouts_client::RolloutsClient;
use warren_wire::v1::services_client::ServicesClient;
use warren_wire::v1::{
    GetRolloutRequest, GetServiceRequest, Hook, ListServicesRequest, PlanUpdateRequest,
    RollbackServiceRequest, Rollout, ServiceSpec, UpdateServiceRequest, UpdateSettings,
};

/// A generous timeout for anything that a single node does.
const SOON: Duration = Duration::from_secs(30);
/// The secret part of a webhook URL, which grants access to someone's chat.
const SECRET: &str = "T0-canary-token";

/// A user with an access token.
#[derive(Clone)]
struct User {
    channel: Channel,
    token: String,
}

impl User {
    async fn with_role(node: &Node, role: &str) -> anyhow::Result<Self> {
        install_provider();
        let token = node.ok(&["token", "create", role, "--role", role, "--quiet"]).await?;
        let authority = thief::credentials(&node.data_dir())?.authority;
        let channel = connect_by_ca(node.listen(), &authority).await?;
        Ok(Self { channel, token: token.trim().to_owned() })
    }

    fn shown(
        &self,
    ) -> InterceptedService<Channel, impl FnMut(Request<()>) -> Result<Request<()>, Status> + use<>>
    {
        let token = self.token.clone();
        InterceptedService::new(self.channel.clone(), move |mut request: Request<()>| {
            let value: Result<MetadataValue<_>, _> = format!("Bearer {token}").parse();
            let value = value.map_err(|_| Status::internal("the token is text"))?;
            request.metadata_mut().insert("authorization", value);
            Ok(request)
        })
    }
}

async fn with_web() -> anyhow::Result<Node> {
    let node = Node::start(Runtime::Process).await?;
    let create = ["service", "create", "web", "--image", "/bin/sleep", "--min-ready", "0s"];
    node.ok(&[&create[..], &["--", "86400"]].concat()).await?;
    Ok(node)
}

#[tokio::test]
async fn reason_cannot_inject_lines_or_terminal_escapes() {
    forged_reason().await.unwrap();
}

async fn forged_reason() -> anyhow::Result<()> {
    let node = with_web().await?;
    let operator = User::with_role(&node, "operator").await?;
    let mut rollouts = RolloutsClient::new(operator.shown());
    for evil in ["ok\n99  2026-01-01  root  token create", "\u{1b}]0;owned\u{7}", "\u{202e}txt"] {
        let asked = RollbackServiceRequest {
            service_id: "web".to_owned(),
            reason: evil.to_owned(),
            ..Default::default()
        };
        let refused = rollouts.rollback_service(asked).await.err().context("it was taken")?;
        ensure!(refused.code() == Code::InvalidArgument, "{refused:?}");
        ensure!(refused.message().starts_with("reason: has the invisible character"), "{refused}");
    }
    // Input other than a reason can still reach the audit log, where it's escaped.
    node.command(&["service", "exec", "web", "--", "/bin/true\n99  root"]).await?;
    let audit = node.ok(&["audit"]).await?;
    let line = audit.lines().find(|line| line.contains("service exec")).context("the exec")?;
    ensure!(line.ends_with("\\n99  root"), "{audit}");
    ensure!(!audit.contains(['\u{1b}', '\u{202e}']), "{audit}");
    Ok(())
}

#[tokio::test]
async fn viewer_cannot_probe_files_on_nodes() {
    Box::pin(probed_files()).await.unwrap();
}

async fn probed_files() -> anyhow::Result<()> {
    let node = with_web().await?;
    let program = node.scratch("program");
    std::fs::copy("/bin/true", &program)?;
    let asked = |image: &str| PlanUpdateRequest {
        update: Some(UpdateServiceRequest {
            service_id: "web".to_owned(),
            image: image.to_owned(),
            ..Default::default()
        }),
    };
    let program = program.to_str().context("a path")?;
    let viewer = User::with_role(&node, "viewer").await?;
    let refused = ServicesClient::new(viewer.shown()).plan_update(asked(program)).await;
    let refused = refused.err().context("a viewer may plan")?;
    ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");
    let deployer = User::with_role(&node, "deployer").await?;
    let mut services = ServicesClient::new(deployer.shown());
    let before = files_below(&node.data_dir())?;
    let there = services.plan_update(asked(program)).await?.into_inner();
    let missing = services.plan_update(asked("/no/such/program")).await?.into_inner();
    ensure!(there.changes && there.steps == missing.steps, "{there:?} tells {missing:?} apart");
    ensure!(files_below(&node.data_dir())? == before, "planning copied the program");
    Ok(())
}

/// How many binaries the node stores.
fn files_below(dir: &std::path::Path) -> anyhow::Result<usize> {
    let program = std::fs::metadata("/bin/true")?.len();
    let mut count = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            count += files_below(&entry.path())?;
        } else if kind.is_file() && entry.metadata()?.len() == program {
            count += 1;
        }
    }
    Ok(count)
}

#[tokio::test]
async fn hooks_block_ssrf_and_hide_secrets_from_viewers() {
    Box::pin(hooks()).await.unwrap();
}

async fn hooks() -> anyhow::Result<()> {
    let node = with_web().await?;
    let internal = Sink::open().await?;
    let deployer = User::with_role(&node, "deployer").await?;
    let url = internal.url(SECRET);
    let hook = Hook { on: "pre_rollout".to_owned(), url: url.clone(), ..Default::default() };
    let config = UpdateSettings { hooks: vec![hook], ..Default::default() };
    let update = UpdateServiceRequest {
        service_id: "web".to_owned(),
        spec: Some(ServiceSpec { update: Some(config), ..Default::default() }),
        ..Default::default()
    };
    let mut services = ServicesClient::new(deployer.shown());
    services.update_service(update).await?;
    node.ok(&["service", "update", "web", "--env", "VERSION=v2", "--detach"]).await?;
    let asked = || GetRolloutRequest { service_id: "web".to_owned(), ..Default::default() };
    wait::until("the hook is given up", SOON, async || {
        let response = RolloutsClient::new(deployer.shown()).get_rollout(asked()).await?;
        let rollout: Rollout = response.into_inner().rollout.context("a rollout")?;
        ensure!(rollout.reason.contains("hook_targets"), "{rollout:?}");
        Ok(())
    })
    .await?;
    ensure!(internal.calls().is_empty(), "the manager called a service of its own machine");

    let viewer = User::with_role(&node, "viewer").await?;
    let mut services = ServicesClient::new(viewer.shown());
    let get = || GetServiceRequest { service_id: "web".to_owned() };
    let one = services.get_service(get()).await?.into_inner();
    let all = services.list_services(ListServicesRequest::default()).await?.into_inner();
    let rollout = RolloutsClient::new(viewer.shown()).get_rollout(asked()).await?.into_inner();
    let seen = format!("{one:?}{all:?}{rollout:?}");
    ensure!(seen.contains("/***") && !seen.contains(SECRET), "{seen}");
    let full = ServicesClient::new(deployer.shown()).get_service(get()).await?.into_inner();
    ensure!(format!("{full:?}").contains(&url), "who may deploy sees it");
    Ok(())
}
