//! Tests of the certificate records.

use super::*;
use crate::command::Command;
use crate::objects::certificate::BACK_OFF;
use crate::objects::credentials::{SEAL_ID_BYTES, Trust};
use crate::objects::secret::NewVersion;
use crate::objects::service::Actor;
use crate::spec::tests::service;
use crate::spec::{FileKind, FileName};
use crate::state::tests::Feed;

fn host(name: &str) -> RouteHost {
    RouteHost::parse(name).unwrap()
}

fn create(feed: &mut Feed, name: &str, routes: &[&str]) {
    let mut spec = service(name, 1);
    spec.routes = routes.iter().map(|route| format!("{route},to=80").parse().unwrap()).collect();
    let (spec, by) = (Box::new(spec), Actor::named("ann"));
    feed.apply(Command::CreateService { spec, by }).unwrap();
}

/// Creates the secret `own`.
fn create_secret(feed: &mut Feed) {
    let (kind, name) = (FileKind::Secret, FileName::parse("own").unwrap());
    let file = NewVersion { kind, name, body: sealed(1), bytes: 5, by: Actor::named("ann") };
    feed.apply(Command::CreateFile { file, labels: BTreeMap::new() }).unwrap();
}

/// Replaces the seal key of the cluster.
fn seal_with(feed: &mut Feed, seal: u8) -> Result<Applied, Rejection> {
    let replaces = feed.state.trust().map(|trust| trust.authority.clone()).unwrap_or_default();
    let sealed_key = vec![seal; SEAL_ID_BYTES + 1];
    let trust = Trust { authority: vec![seal], sealed_key, seal_key: Vec::new() };
    feed.apply(Command::SetTrust { trust: Box::new(trust), replaces, by: Actor::named("ann") })
}

fn sealed(seal: u8) -> StoredContent {
    StoredContent(vec![seal; SEAL_ID_BYTES + 5])
}

fn issue(feed: &mut Feed, name: &str, seal: u8) -> Result<Applied, Rejection> {
    let (from, to) = (WallTime(0), WallTime(1_000));
    let issued = IssuedCertificate { chain: "PEM".to_owned(), key: sealed(seal), from, to };
    feed.apply(Command::ChangeCertificate(CertificateChange::Issued { host: host(name), issued }))
}

#[test]
fn https_hostname_has_its_services_and_one_certificate_source() {
    let mut feed = Feed::cluster();
    create_secret(&mut feed);
    create(&mut feed, "shop", &["shop.example,tls=own", "shop.example/old"]);
    create(&mut feed, "api", &["shop.example/api,tls=own", "api.example"]);
    let hosts = feed.state.https_hosts();
    assert_eq!(hosts.len(), 1, "the other one is served over HTTP");
    let shop = &hosts[&host("shop.example")];
    assert_eq!(shop.tls.to_string(), "own");
    let services: Vec<&str> = shop.services.iter().map(|name| name.as_str()).collect();
    assert_eq!(services, ["shop", "api"]);
    let users = feed.state.uses(FileKind::Secret, &FileName::parse("own").unwrap());
    assert_eq!(users.len(), 2, "so nobody can delete it");
}

#[test]
fn failed_order_keeps_the_certificate_and_success_clears_the_failure() {
    let mut feed = Feed::cluster();
    create_secret(&mut feed);
    create(&mut feed, "shop", &["shop.example,tls=auto", "own.example,tls=own"]);
    let name = host("shop.example");
    issue(&mut feed, "shop.example", 1).unwrap();
    let failed = CertificateChange::Failed {
        host: name.clone(),
        why: "refused".to_owned(),
        is_transient: false,
    };
    feed.apply(Command::ChangeCertificate(failed)).unwrap();
    let now = feed.state.time();
    let known = feed.state.host_certificate(&name).unwrap();
    assert!(known.issued.is_some() && !known.is_due(now, WallTime(2_000)));
    assert!(known.is_due(now.after(BACK_OFF), WallTime(2_000)));

    let request = |name: &str| {
        let (host, by) = (host(name), Actor::named("ann"));
        Command::ChangeCertificate(CertificateChange::Requested { host, by })
    };
    feed.apply(request("shop.example")).unwrap();
    assert!(feed.state.host_certificate(&name).unwrap().is_due(now, WallTime(0)));
    issue(&mut feed, "shop.example", 1).unwrap();
    assert!(!feed.state.host_certificate(&name).unwrap().is_due(now, WallTime(0)));
    let refused = feed.apply(request("own.example")).unwrap_err().to_string();
    assert!(refused.contains("`warren secret update own`"), "{refused}");
    let unknown = Rejection::NoHttpsHost(host("other.example"));
    assert_eq!(feed.apply(request("other.example")), Err(unknown));
}

#[test]
fn certificates_without_a_route_make_room_for_others() {
    let mut feed = Feed::cluster();
    create(&mut feed, "shop", &["shop.example,tls=auto"]);
    issue(&mut feed, "shop.example", 1).unwrap();
    let known = Arc::clone(feed.state.host_certificate(&host("shop.example")).unwrap());
    for number in 1..HOSTS_MAX {
        let unused = host(&format!("preview-{number}.example"));
        feed.state.stored.certificates.hosts.insert(unused, Arc::clone(&known));
    }
    create(&mut feed, "blog", &["blog.example,tls=auto"]);
    issue(&mut feed, "blog.example", 1).unwrap();
    assert_eq!(feed.state.stored.certificates.hosts.len(), 2);
}

#[test]
fn a_certificate_that_would_be_refused_is_not_ordered() {
    let mut feed = Feed::cluster();
    let names: Vec<String> = (0..=HOSTS_MAX).map(|number| format!("h{number}.example")).collect();
    for (number, some) in names.chunks(50).enumerate() {
        let routes: Vec<String> = some.iter().map(|name| format!("{name},tls=auto")).collect();
        let routes: Vec<&str> = routes.iter().map(String::as_str).collect();
        create(&mut feed, &format!("s{number}"), &routes);
    }
    issue(&mut feed, &names[0], 1).unwrap();
    let known = Arc::clone(feed.state.host_certificate(&host(&names[0])).unwrap());
    for name in &names[1..HOSTS_MAX] {
        feed.state.stored.certificates.hosts.insert(host(name), Arc::clone(&known));
    }
    let room = |name: &str| feed.state.check_certificate_room(&host(name));
    assert_eq!(room(&names[0]), Ok(()), "it may be renewed");
    assert!(matches!(room(&names[HOSTS_MAX]), Err(Rejection::TooMany { .. })));
}

#[test]
fn resealing_does_not_overwrite_a_renewed_private_key() {
    let mut feed = Feed::cluster();
    seal_with(&mut feed, 1).unwrap();
    create(&mut feed, "shop", &["shop.example,tls=auto"]);
    issue(&mut feed, "shop.example", 1).unwrap();
    seal_with(&mut feed, 2).unwrap();
    // The leader has read the old private key by now.
    issue(&mut feed, "shop.example", 2).unwrap();
    let (host, key) = (host("shop.example"), StoredContent(vec![2; SEAL_ID_BYTES + 9]));
    let resealed = CertificateChange::Resealed { host: host.clone(), key };
    feed.apply(Command::ChangeCertificate(resealed)).unwrap();
    let issued = feed.state.host_certificate(&host).unwrap().issued.as_ref().unwrap();
    assert_eq!(issued.key, sealed(2));
}

#[test]
fn private_keys_are_resealed_before_the_next_rotation() {
    let mut feed = Feed::cluster();
    seal_with(&mut feed, 1).unwrap();
    create(&mut feed, "shop", &["shop.example,tls=auto"]);
    issue(&mut feed, "shop.example", 1).unwrap();
    let account = |seal| {
        let directory = "https://acme.example/directory".to_owned();
        let account = AcmeAccount { directory, credentials: sealed(seal) };
        Command::ChangeCertificate(CertificateChange::Account(account))
    };
    feed.apply(account(1)).unwrap();
    assert_eq!(feed.state.left_to_reseal(), 0);

    seal_with(&mut feed, 2).unwrap();
    assert_eq!(feed.state.left_to_reseal(), 2);
    assert!(matches!(seal_with(&mut feed, 3), Err(Rejection::NotNow(_))));
    assert!(matches!(issue(&mut feed, "shop.example", 1), Err(Rejection::Stale(_))));
    let resealed = CertificateChange::Resealed { host: host("shop.example"), key: sealed(2) };
    feed.apply(Command::ChangeCertificate(resealed)).unwrap();
    assert!(matches!(feed.apply(account(1)), Err(Rejection::Stale(_))));
    feed.apply(account(2)).unwrap();
    assert_eq!(feed.state.left_to_reseal(), 0);
    seal_with(&mut feed, 3).unwrap();
}

#[test]
fn after_a_switch_to_auto_the_secret_serves_until_the_first_order_succeeds() {
    let mut feed = Feed::cluster();
    create_secret(&mut feed);
    create(&mut feed, "shop", &["shop.example,tls=own"]);
    let shop = feed.state.services().next().unwrap().clone();
    let mut spec = Box::new(shop.spec.clone());
    spec.routes[0].tls = RouteTls::Auto;
    let (service, expect, by) = (shop.id, shop.generation, Actor::named("ann"));
    let cause = String::new();
    feed.apply(Command::UpdateService { service, expect, spec, by, cause }).unwrap();
    assert_eq!(feed.state.interim_secret(&host("shop.example")).unwrap().as_str(), "own");
    issue(&mut feed, "shop.example", 1).unwrap();
    assert_eq!(feed.state.interim_secret(&host("shop.example")), None);
}
