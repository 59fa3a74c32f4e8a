//! Certificates of routes, on their way from a secret to the entry points.

use super::agent::Agent;
use super::site::{Home, OPTIONS, Site, service};
use super::{POLL_INTERVAL, soon};
use crate::Secrets;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::sleep;
use warren_core::command::Command;
use warren_core::objects::secret::NewVersion;
use warren_core::objects::service::Actor;
use warren_core::spec::{FileKind, FileName, FileVersion, LabelKey};
use warren_outbound::acme::{Acme, AcmeOptions};
use warren_raft::{MemoryDisk, StoreKind};
use warren_wire::pki::{
    Authority, CertificateRequest, MANAGER_NAME, NodeKey, SealKey, SealKeys, Subject,
};
use zeroize::Zeroizing;

/// A hostname that a cluster's CA signs certificates for.
const HOST: &str = "n1.node.warren.internal";

/// A certificate for [`HOST`] and [`MANAGER_NAME`], with its private key.
fn certificate() -> String {
    let (now, key) = (SystemTime::now(), NodeKey::generate().unwrap());
    let authority = Authority::generate("test", now).unwrap();
    let request = CertificateRequest::parse(&key.request().unwrap()).unwrap();
    let subject = Subject { node: "n1".to_owned(), manager: true };
    let signed = authority.sign(&request, &subject, now, Duration::from_secs(3_600)).unwrap();
    format!("{signed}{}", key.to_pem().as_str())
}

/// Creates a service with two routes, and the secret with their certificate.
pub(super) async fn create_routes(site: &Site, secrets: &Secrets) {
    let (kind, name, by) = (FileKind::Secret, FileName::parse("own").unwrap(), Actor::named("ann"));
    let text = certificate();
    let body = secrets.seal_file(kind, &name, FileVersion(1), text.as_bytes()).unwrap();
    let file = NewVersion { kind, name, body, bytes: 1, by: by.clone() };
    site.apply(Command::CreateFile { file, labels: BTreeMap::new() }).await.unwrap();
    let mut spec = Box::new(service("web", 1));
    let route = |host: &str| format!("{host},to=80,tls=own").parse().unwrap();
    spec.routes = vec![route(HOST), route(MANAGER_NAME)];
    site.apply(Command::CreateService { spec, by }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn entry_points_get_the_certificate_of_a_route_and_other_nodes_do_not() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let secrets = &site.handle.secrets;
    secrets.unlock(SealKeys::new(SealKey::generate().unwrap()), Zeroizing::default());
    let mut entry = Agent::new("entry");
    entry.hello.ingress = true;
    let mut other = Agent::new("other");
    other.hello.ingress = false;
    let (mut entry, mut other) = (entry.attach(&site).await, other.attach(&site).await);
    create_routes(&site, secrets).await;

    let has_one = |agent: &Agent| !agent.certificates.certificates.is_empty();
    entry.until("it has the certificate", has_one).await;
    let served = entry.agent.certificates.clone();
    assert_eq!(served.certificates.len(), 1, "both hostnames share it");
    assert_eq!(served.certificates[0].hosts, [MANAGER_NAME, HOST]);
    assert!(served.certificates[0].key_pem.starts_with(b"-----BEGIN PRIVATE KEY"));
    let id: warren_core::id::NodeId = entry.welcome.node_id.parse().unwrap();
    let acknowledged = site.published("the leader knows that it serves them", |now| {
        now.observed.nodes.get(&id).is_some_and(|seen| seen.certificates == served.digest)
    });
    entry.during("the leader knows that it serves them", acknowledged).await;

    // Certificates come before the traffic data.
    other.until("it knows the service", |agent| !agent.view.services.is_empty()).await;
    assert!(other.agent.certificates.digest.is_empty());

    // An administrator's label overrides what the node claims about itself.
    drop(entry);
    let set = [(LabelKey::parse("ingress").unwrap(), "off".to_owned())].into();
    let (remove, by) = (BTreeSet::new(), Actor::named("ann"));
    site.apply(Command::LabelNode { node: id, set, remove, by }).await.unwrap();
    let mut again = Agent::new("entry");
    again.hello.ingress = true;
    let mut again = again.attach(&site).await;
    again.until("it knows the service", |agent| !agent.view.services.is_empty()).await;
    assert!(again.agent.certificates.digest.is_empty());
    let shown = site.handle.known_certificates.certificates(&site.state());
    assert_eq!((shown[1].host.as_str(), shown[1].secret.as_str()), (HOST, "own"));
    assert!(shown[1].expires_unix_ms > 0 && shown[1].problem.contains("expires in 0 days"));
    assert_eq!(shown[1].issuer.as_deref(), Some("Warren cluster test"));
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_certificate_is_ordered_that_could_not_be_stored() {
    let (mut home, disk) = (Home::new(), MemoryDisk::new());
    home.store = StoreKind::Memory(disk.clone());
    home.acme = Some(Acme::new(AcmeOptions {
        directory: "https://acme.invalid/directory".to_owned(),
        email: None,
        authorities: Some(Vec::new()),
        lookup: Arc::new(|_: String| Box::pin(async { Err("it was asked".to_owned()) })),
    }));
    let site = home.start(OPTIONS).await;
    let mut spec = Box::new(service("web", 1));
    spec.routes = vec!["shop.example,to=80,tls=auto".parse().unwrap()];
    site.apply(Command::CreateService { spec, by: Actor::named("ann") }).await.unwrap();
    disk.set_nearly_full(true);
    let full = async {
        while site.raft.status().full.is_none() {
            sleep(POLL_INTERVAL).await;
        }
    };
    soon("the disk is full", full).await;
    let keys = SealKeys::new(SealKey::generate().unwrap());
    site.handle.secrets.unlock(keys, Zeroizing::default());
    let known = &site.handle.known_certificates;
    let problem = soon("there is a problem", async {
        loop {
            let mut shown = known.certificates(&site.state()).into_iter();
            if let Some(one) = shown.find(|one| !one.problem.is_empty()) {
                return one.problem;
            }
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
    assert!(problem.contains("no space left"), "{problem}");
    site.stop().await;
}
