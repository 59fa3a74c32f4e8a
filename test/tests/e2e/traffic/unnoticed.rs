//! Rollouts, route changes, a certificate renewal, killed node processes and an upgrade, all under
//! continuous load: 1,000 WebSockets, keep-alive requests, events, gRPC calls, `wrk`, and a 2 GiB
//! upload. Clients connect over HTTPS, through published ports and to virtual addresses. No request
//! may fail, and a stream may only be closed when its task finishes draining. Only the `recreate`
//! strategy has downtime, during which requests wait and streams end at once.
//!
//! This is tested with processes and with containers, on one node and on three. Only the first test
//! has the full load.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use warren_test::acme::Acme;
use warren_test::cluster::{Node, Runtime};
use warren_test::fleet::Fleet;
use warren_test::http::{Client, Site};
use warren_test::load::{Clients, LongUpload, PortLoad, Wrk};
use warren_test::rollout::{Change, Settings, Web, steps};
use warren_test::testbed::{self, Engines, HUB, Namespace, Plan};
use warren_test::wait;
use warren_wire::v1::{DeploymentStrategy, MatchRule, RolloutOutcome};

use super::certificates::{acme, acme_at, manager, renew};
use super::clients::has;
use super::leads_to;
use super::rules::ask;
use crate::cluster::joined;
use crate::node::{SOON, resolve};

/// The services, each with its own strategy, port and way in. gRPC uses the port plus ten.
const SERVICES: [(DeploymentStrategy, &str, u16, Ingress); 4] = [
    (DeploymentStrategy::Rolling, "rolling", 18_081, Ingress::Route),
    (DeploymentStrategy::Canary, "canary", CANARY_PORT, Ingress::PublishedPort),
    (DeploymentStrategy::BlueGreen, "blue", 18_083, Ingress::VirtualAddress),
    (DeploymentStrategy::Recreate, "recreate", 18_084, Ingress::VirtualAddress),
];
/// The port that `wrk` uses.
const CANARY_PORT: u16 = 18_082;
/// The route's hostname.
const HOST: &str = "shop.test";
/// A client's pause between short requests. At full speed, the clients would starve Warren of both
/// cores on a small machine, and the test would only measure that.
const PAUSE: Duration = Duration::from_millis(200);
/// The number of WebSockets to the service with downtime. They all reconnect at once.
const RETURNING: usize = 10;
/// The file descriptors that this test needs.
const OPEN_FILES: u64 = 2_000;
/// How long a task keeps its streams after it has lost its traffic. The small uploads take a
/// second.
const DRAIN: Duration = Duration::from_secs(6);
/// How long the proxy holds a request while a service is stopped (ADR-057).
const HOLD_MAX: Duration = Duration::from_secs(30);
/// The port of the service that receives the long upload.
const UPLOAD_PORT: u16 = 18_085;
/// The drain time of that service, which is longer than this test.
const UPLOAD_DRAIN: Duration = Duration::from_secs(3600);
/// How many requests to each service show that it's making progress.
const SOME: u64 = 50;
/// The file and the Debian package of `wrk`.
const WRK: (&str, &str) = ("/usr/bin/wrk", "wrk");

/// The scale of a test.
#[derive(Clone, Copy)]
struct Size {
    /// The number of WebSockets per zero-downtime service.
    sockets: usize,
    /// The number of clients per service that send short requests.
    asking: usize,
    /// The size of the long upload, in bytes.
    upload: u64,
    /// The number of routes to add, one at a time.
    routes: usize,
    /// How many nodes are killed at once. The rest follow when those are back.
    killed: usize,
    /// Whether Warren compares the versions during a rollout. This takes 20 s.
    analysis: &'static str,
}

const FULL: Size =
    Size { sockets: 334, asking: 22, upload: 2 << 30, routes: 20, killed: 1, analysis: "on" };
const SMALL: Size =
    Size { sockets: 34, asking: 8, upload: 256 << 20, routes: 5, killed: 3, analysis: "off" };

/// How clients reach a service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ingress {
    /// Over HTTPS.
    Route,
    PublishedPort,
    VirtualAddress,
}

/// A service and its clients.
struct Used {
    web: Web,
    strategy: DeploymentStrategy,
    /// Where the test itself reaches it, on each node.
    sites: Vec<Site>,
    load: PortLoad,
}

// req: A1, A5, A6, A26, B1, B2, B32, C33
#[tokio::test]
async fn zero_downtime_on_one_node() {
    with_processes("zero_downtime_on_one_node", &[], FULL).await.unwrap();
}

/// The other two combinations of runtime and cluster size.
mod nightly {
    use super::*;

    #[tokio::test]
    async fn zero_downtime_on_three_nodes() {
        with_processes("zero_downtime_on_three_nodes", &["w1", "w2"], SMALL).await.unwrap();
    }

    #[tokio::test]
    async fn zero_downtime_on_one_machine_with_containers() {
        let test = concat!(module_path!(), "::zero_downtime_on_one_machine_with_containers");
        with_containers(test, 1, SMALL).await.unwrap();
    }
}

#[tokio::test]
async fn zero_downtime_on_three_machines_with_containers() {
    let test = concat!(module_path!(), "::zero_downtime_on_three_machines_with_containers");
    // Three engines and their containers share this machine with the clients, so only the streams
    // are at full size.
    let size = Size { sockets: FULL.sockets, killed: FULL.killed, ..SMALL };
    with_containers(test, 3, size).await.unwrap();
}

/// Runs a test on a manager and these workers. They share this machine, so each reaches the tasks
/// of the others.
async fn with_processes(test: &'static str, workers: &[&str], size: Size) -> anyhow::Result<()> {
    if !has_files(test) {
        return Ok(());
    }
    let acme = acme(&format!("the part over HTTPS of {test}")).await?;
    let mut nodes = vec![manager(Runtime::Process, acme.as_ref()).await?];
    for name in workers {
        let worker = joined(&nodes[0], "worker", name).await?;
        nodes.push(worker);
    }
    let image = Runtime::Process.web_image("v1").await?;
    Story { test, image, acme, last: None, size }.tell(&mut nodes).await
}

/// Runs a test on this number of machines, each with an engine of its own.
async fn with_containers(test: &'static str, machines: usize, size: Size) -> anyhow::Result<()> {
    if !has_files(test) {
        return Ok(());
    }
    let plan = Plan { engines: Engines::Plain, ..Plan::machines(machines) };
    let built = Fleet::build(plan, 1, &[]).await;
    let Some(mut fleet) = testbed::or_skip(test, built) else { return Ok(()) };
    let acme = acme_at(&format!("the part over HTTPS of {test}"), HUB).await?;
    if let Some(acme) = &acme {
        // The other settings stay as they were at the first start.
        let manager = fleet.node_mut(0);
        manager.stop().await?;
        manager.set_arguments(&acme.arguments().each_ref().map(String::as_str));
        manager.resume().await?;
    }
    let image = fleet.image().await?;
    let last = Some(Arc::clone(&fleet.bed().machine(machines - 1).namespace));
    Story { test, image, acme, last, size }.tell(fleet.nodes_mut()).await
}

/// Whether this test may open enough files. If not, reports it as skipped.
fn has_files(test: &str) -> bool {
    warren_test::allow_files(OPEN_FILES).map_err(|why| warren_test::skip(test, &why)).is_ok()
}

/// The test's context, apart from the nodes.
struct Story {
    /// The name of the test.
    test: &'static str,
    /// The image of the workload, which every node has.
    image: String,
    acme: Option<Acme>,
    /// The last node's machine, if the tasks are containers. A node's virtual addresses are then
    /// only reachable from its own machine, so their clients run there.
    last: Option<Arc<Namespace>>,
    size: Size,
}

impl Story {
    /// Changes everything that can change while clients use the services. The first node is a
    /// manager.
    async fn tell(&self, nodes: &mut [Node]) -> anyhow::Result<()> {
        let all: &[Node] = nodes;
        let used = SERVICES.map(|service| self.start(all, service));
        let (upload, used) =
            tokio::try_join!(Box::pin(self.start_upload(all)), try_join_all(used))?;
        let wrk = self.start_wrk(all)?;
        try_join_all(used.iter().map(|used| self.update(used))).await?;
        if self.acme.is_some() {
            self.change_routes(&all[0], &used[0].sites).await?;
            go_on(&used, "after other routes and a new certificate").await?;
        }

        for killed in nodes.chunks_mut(self.size.killed) {
            killed.iter_mut().try_for_each(Node::crash)?;
            go_on(&used, "without a node process").await?;
            try_join_all(killed.iter_mut().map(Node::resume)).await?;
            go_on(&used, "after it was started again").await?;
        }

        if let Some(node) = nodes.last_mut() {
            node.upgrade()?;
            node.stop().await?;
            node.resume().await?;
            // The old one stays for its streams.
            wait::until("another data plane takes over", SOON, async || {
                ensure!(node.data_planes() == 2, "{} data planes", node.data_planes());
                Ok(())
            })
            .await?;
            go_on(&used, "after an upgrade").await?;
            ensure!(node.data_planes() == 2, "the old data plane has closed its streams");
        }
        let version = upload.end().await?;
        ensure!(version == "v1", "{version} has the upload, which had begun before");
        if let Some(wrk) = wrk {
            wrk.end().await?;
        }
        Ok(())
    }

    /// Begins the long upload through the last node, whose data plane will be replaced. Then
    /// replaces the task that receives it.
    async fn start_upload(&self, nodes: &[Node]) -> anyhow::Result<LongUpload> {
        let (manager, last) = (&nodes[0], &nodes[nodes.len() - 1]);
        let files = Web::create_published_of(manager, &self.image, "files", 1, UPLOAD_PORT);
        let files = files.await?;
        let site = Site::from(last.published(UPLOAD_PORT));
        leads_to(&site, "/", "v1").await?;
        let upload = LongUpload::start(site.clone(), self.size.upload).await?;
        let drain_ms = Some(u64::try_from(UPLOAD_DRAIN.as_millis())?);
        // With an analysis, the old task would have traffic for another 20 s.
        let analysis = Some("off".to_owned());
        let config = Settings { drain_ms, analysis, ..Settings::default() };
        files.update(&Change { version: "v2", config, ..Change::default() }).await?;
        leads_to(&site, "/", "v2").await?;
        Ok(upload)
    }

    /// Starts `wrk`, which uses the last node. If it is not installed, this part of the test is
    /// reported as skipped.
    fn start_wrk(&self, nodes: &[Node]) -> anyhow::Result<Option<Wrk>> {
        if !has(&format!("the part with wrk of {}", self.test), WRK) {
            return Ok(None);
        }
        let last = &nodes[nodes.len() - 1];
        Wrk::start(last.published(CANARY_PORT), &last.scratch("wrk")).map(Some)
    }

    /// Creates a service, and starts its clients.
    async fn start(
        &self,
        nodes: &[Node],
        (strategy, name, port, ingress): (DeploymentStrategy, &str, u16, Ingress),
    ) -> anyhow::Result<Used> {
        let web = Web::create_published_of(&nodes[0], &self.image, name, 3, port).await?;
        let grpc = port + 10;
        nodes[0].ok(&["service", "update", name, &format!("--publish={grpc}:8080/http2")]).await?;
        let published: Vec<Site> = nodes.iter().map(|node| node.published(port).into()).collect();
        let sites = match (ingress, &self.acme) {
            (Ingress::Route, Some(acme)) => behind_route(nodes, name, acme).await?,
            (Ingress::VirtualAddress, _) => self.at_virtual_address(nodes, name).await?,
            (Ingress::Route | Ingress::PublishedPort, _) => published.clone(),
        };
        let network = self.last.as_deref().filter(|_| ingress == Ingress::VirtualAddress);
        let is_down = strategy == DeploymentStrategy::Recreate;
        let sockets = if is_down { RETURNING } else { self.size.sockets };
        // The calls use a published port.
        let called = if is_down { &[][..] } else { nodes };
        let calls: Vec<_> = called.iter().map(|node| node.published(grpc)).collect();
        let clients = Clients {
            sites: &sites,
            asking: self.size.asking,
            pause: PAUSE,
            sockets,
            calls: &calls,
            drain: DRAIN,
            hold: if is_down { HOLD_MAX } else { Duration::ZERO },
            network,
        };
        let load = PortLoad::start_all(name, &clients).await?;
        // The test itself is on a different network from these clients.
        let sites = if network.is_some() { published } else { sites };
        Ok(Used { web, strategy, sites, load })
    }

    /// Gives a service a virtual address. Returns it for each node that has clients of such
    /// addresses.
    async fn at_virtual_address(&self, nodes: &[Node], name: &str) -> anyhow::Result<Vec<Site>> {
        nodes[0].ok(&["service", "update", name, "--address=virtual"]).await?;
        let first = if self.last.is_some() { nodes.len() - 1 } else { 0 };
        let mut sites = Vec::new();
        for node in &nodes[first..] {
            // Until then, it points to all tasks.
            let found = resolve(node, &format!("{name}.warren."), 1).await?;
            sites.extend(found.into_iter().map(Site::from));
        }
        Ok(sites)
    }

    /// Replaces the tasks of a service.
    async fn update(&self, used: &Used) -> anyhow::Result<()> {
        let Used { web, strategy, sites, load } = used;
        let steps = match strategy {
            DeploymentStrategy::Canary => steps(&[(10, 1_000), (50, 1_000), (100, 500)]),
            _ => Vec::new(),
        };
        let drain_ms = Some(u64::try_from(DRAIN.as_millis())?);
        let analysis = Some(self.size.analysis.to_owned());
        let [header, value] = ["x-employee", "true"].map(str::to_owned);
        let rule = MatchRule { header: [(header, value)].into(), ..MatchRule::default() };
        let match_rules = vec![rule];
        let config = Settings { steps, drain_ms, analysis, match_rules, ..Settings::default() };
        let change = Change { version: "v2", strategy: *strategy, config, ..Change::default() };
        let is_down = *strategy == DeploymentStrategy::Recreate;
        if is_down {
            load.expect_hold();
        }

        web.update(&change).await?;
        employees_get_the_new_version(&sites[0]).await?;
        if is_down {
            load.connected().await?;
            load.nothing_lost("a hold")?;
            load.answered(SOME).await?;
        }
        let rollout = web.end().await?;
        ensure!(rollout.outcome() == RolloutOutcome::Completed, "{rollout:#?}");
        web.runs_only(2).await?;
        let seen = load.nothing_lost("a rollout")?;
        // After downtime, the old version is gone. Otherwise, both have responded.
        ensure!(seen.of("v2") > 0 && is_down == (seen.of("v1") == 0), "{seen}");
        Ok(())
    }

    /// Adds other routes, and renews the certificate that the clients at `sites` see.
    async fn change_routes(&self, node: &Node, sites: &[Site]) -> anyhow::Result<()> {
        for number in 0..self.size.routes {
            let route = format!("{number}.{HOST}");
            node.ok(&["service", "update", "canary", "--route", &route]).await?;
        }
        renew(node, HOST, sites).await
    }
}

async fn behind_route(nodes: &[Node], name: &str, acme: &Acme) -> anyhow::Result<Vec<Site>> {
    acme.names.lead_to(&nodes.iter().map(Node::entry).collect::<Vec<_>>());
    let route = format!("{HOST},tls=auto");
    nodes[0].ok(&["service", "update", name, "--route", &route]).await?;
    let tls = acme.trusted().await?;
    let sites = nodes.iter().map(|node| Site::https(node.published(443), HOST, &tls));
    let sites: Vec<_> = sites.collect();
    leads_to(&sites[0], "/", "v1").await?;
    Ok(sites)
}

/// The new version's match rule applies from its first response until it has all traffic.
async fn employees_get_the_new_version(site: &Site) -> anyhow::Result<()> {
    let mut client = Client::new(site.clone());
    wait::until("an employee gets the new version", SOON, async || {
        let (version, _) = ask(&mut client, ("x-employee", "true")).await?;
        ensure!(version == "v2", "{version}");
        Ok(())
    })
    .await?;
    for number in 0..SOME {
        let (version, _) = ask(&mut client, ("x-employee", "true")).await?;
        ensure!(version == "v2", "request {number} of an employee reaches {version}");
    }
    Ok(())
}

/// Waits until every service has served some more requests, and checks that no client has lost
/// anything.
async fn go_on(all: &[Used], when: &str) -> anyhow::Result<()> {
    for Used { load, .. } in all {
        load.answered(SOME).await?;
        load.nothing_lost(when)?;
    }
    Ok(())
}
