//! Checks from inside the container network that packets arrive (ADR-045). Having written a rule
//! doesn't show that it works: other firewalls and the provider's network have their say too.

mod diagnosis;
mod packets;

use super::subnet::first_host;
use crate::status::conditions::{self, Problems};
use diagnosis::Diagnosis;
use futures::future::try_join_all;
use ipnet::Ipv4Net;
use packets::Delivery;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use warren_agent::Published;
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::objects::node::VIRTUAL_POOL;
use warren_core::paths::{FAILURES_MIN, Paths, PeerProbes};
use warren_core::traffic::{Host, TrafficView};
use warren_drivers::network::kernel::probe_namespace::{ECHO_PORT, ProbeNamespace, probe_address};
use warren_drivers::network::{Backend, Owner};
use warren_drivers::runtime::NetworkSpec;

/// The pause between rounds, and the one after a failure. A failing round takes 2s, so a broken
/// path shows within 16s.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Docker's MTU for a network that sets none.
const DEFAULT_MTU: u16 = 1500;

/// The inputs and outputs of the loop.
pub(crate) struct Prober {
    pub(crate) owner: Owner,
    pub(crate) backend: Backend,
    pub(crate) agent: Published,
    pub(crate) paths: watch::Sender<Option<Paths>>,
    pub(crate) problems: watch::Sender<Problems>,
}

/// What the rounds so far have found.
#[derive(Default)]
struct Findings {
    rounds: u32,
    local_failures: u32,
    peers: PeerProbes,
    paths: Paths,
}

impl Prober {
    /// Never returns.
    pub(crate) async fn run(self) {
        let mut reported = Problems::new();
        loop {
            let network = self.agent.network.borrow().clone();
            let has_view = self.agent.traffic.borrow().epoch > 0;
            if let Some(network) = network
                && has_view
            {
                let ended = self.probe_from_bridge(&network, &mut reported).await;
                self.paths.send_replace(None);
                if let Err(error) = ended {
                    let text = format!("the network of its containers can't be checked: {error}");
                    let problem = NodeProblem::new(NodeProblemKind::NoProbes, text);
                    conditions::report(&self.problems, &mut reported, [problem].into());
                    sleep(INTERVAL).await;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sends and echoes probes for as long as the bridge exists.
    async fn probe_from_bridge(
        &self,
        network: &NetworkSpec,
        reported: &mut Problems,
    ) -> io::Result<()> {
        let mtu = network.mtu.unwrap_or(DEFAULT_MTU).into();
        let namespace = ProbeNamespace::create(network.subnet, network.gateway, mtu).await;
        let namespace = namespace.map_err(io::Error::other)?;
        let socket = namespace.bind(ECHO_PORT).await?;
        conditions::report(&self.problems, reported, Problems::new());

        // Echo to the gateway too, because the probe of the virtual address is SNATed to it.
        let is_prober = |sender| {
            let subnet = Ipv4Net::new_assert(sender, network.subnet.prefix_len());
            sender == network.gateway || sender == probe_address(subnet)
        };
        let rounds = async {
            let mut findings = Findings::default();
            while namespace.is_attached().await {
                self.run_round(&namespace, network.subnet, &mut findings).await?;
                self.publish(&findings);
                sleep(findings.pause()).await;
            }
            Ok(())
        };

        tokio::select! {
            ended = rounds => ended,
            () = packets::serve_echo(&socket, is_prober) => Ok(()),
        }
    }

    async fn run_round(
        &self,
        namespace: &ProbeNamespace,
        subnet: Ipv4Net,
        findings: &mut Findings,
    ) -> io::Result<()> {
        let view = Arc::clone(&self.agent.traffic.borrow());
        let Some((hostname, me)) = view.hosts.iter().find(|(_, host)| host.subnet == Some(subnet))
        else {
            return Ok(());
        };
        let is_peer = |host: &&Host| {
            host.node != me.node && host.subnet.is_some() && self.backend != Backend::None
        };
        let due_nodes =
            findings.peers.next_sample(view.hosts.values().filter(is_peer).map(|host| host.node));
        let sampled_hosts: Vec<_> =
            view.hosts.iter().filter(|(_, host)| due_nodes.contains(&host.node)).collect();

        let (dns_works, virtual_address_works, deliveries) = tokio::try_join!(
            packets::dns(namespace, first_host(subnet), &view.zone),
            packets::full_size_echo(namespace, VIRTUAL_POOL.network()),
            try_join_all(sampled_hosts.iter().map(|(_, host)| probe_peer(namespace, &view, host))),
        )?;

        for ((_, host), delivery) in sampled_hosts.iter().zip(&deliveries) {
            findings.peers.record(host.node, *delivery == Delivery::All);
        }
        findings.end_round(dns_works && virtual_address_works);
        let Findings { local_failures, peers, paths, .. } = findings;

        // Reading the firewall takes several processes, so it waits until there's something to
        // explain.
        let is_broken_here = *local_failures >= FAILURES_MIN;
        if !is_broken_here && !sampled_hosts.iter().any(|(_, host)| peers.is_broken(host.node)) {
            return Ok(());
        }
        let diagnosis = Diagnosis::read(&self.owner, hostname.clone()).await;

        if is_broken_here {
            paths.local =
                Some(if dns_works { diagnosis.virtual_address() } else { diagnosis.dns() });
        }
        for ((name, host), delivery) in sampled_hosts.into_iter().zip(deliveries) {
            if peers.is_broken(host.node) {
                paths.broken.insert(host.node, diagnosis.explain_peer(me, name, host, delivery));
            }
        }
        Ok(())
    }

    /// Until a path could have been found broken, having no findings would mean nothing.
    fn publish(&self, findings: &Findings) {
        let Findings { rounds, paths, .. } = findings;
        if *rounds >= FAILURES_MIN && self.paths.borrow().as_ref() != Some(paths) {
            tracing::info!(?paths, "network probes have new results");
            self.paths.send_replace(Some(paths.clone()));
        }
    }
}

impl Findings {
    /// Counts the local probes, and clears the problems that are over.
    fn end_round(&mut self, works_locally: bool) {
        self.rounds = self.rounds.saturating_add(1);
        if works_locally {
            self.local_failures = 0;
            self.paths.local = None;
        } else {
            self.local_failures = self.local_failures.saturating_add(1);
        }

        self.paths.reaches_peers = self.peers.reaches_any();
        self.paths.broken.retain(|peer, _| self.peers.is_broken(*peer));
    }

    fn pause(&self) -> Duration {
        let is_calm =
            self.rounds >= FAILURES_MIN && self.local_failures == 0 && !self.peers.has_failures();
        if is_calm { INTERVAL } else { RETRY_INTERVAL }
    }
}

async fn probe_peer(
    namespace: &ProbeNamespace,
    view: &TrafficView,
    peer: &Host,
) -> io::Result<Delivery> {
    let Some(subnet) = peer.subnet else { return Ok(Delivery::Nothing) };
    let results = tokio::try_join!(
        packets::full_size_echo(namespace, probe_address(subnet)),
        packets::echo(namespace, probe_address(subnet)),
        packets::dns(namespace, first_host(subnet), &view.zone),
    )?;
    Ok(match results {
        (true, ..) => Delivery::All,
        (_, true, _) => Delivery::OnlySmall,
        (_, _, true) => Delivery::OnlyToNode,
        _ => Delivery::Nothing,
    })
}
