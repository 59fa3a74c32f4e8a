//! Certificates of routes: ordered from a real ACME server, renewed, and taken from secrets.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use hyper::Request;
use warren_test::acme::Acme;
use warren_test::cluster::{Node, REAL_WAITS, Runtime};
use warren_test::http::{self, Client, Site};
use warren_test::program::Program;
use warren_test::tls::{Certificate, trusting};
use warren_test::{pool, wait};
use warren_wire::pki::validity_of;

use super::{leads_to, port_80};
use crate::node::{SOON, create_web};

/// Why there is no ACME server.
const MISSING: &str = "pebble is missing: apt-get install pebble";

/// An ACME server. Without one, this part of a test is reported as skipped.
pub(crate) async fn acme(test: &str) -> anyhow::Result<Option<Acme>> {
    acme_at(test, Ipv4Addr::LOCALHOST).await
}

/// Like [`acme`], at an address that the nodes reach.
pub(super) async fn acme_at(test: &str, ip: Ipv4Addr) -> anyhow::Result<Option<Acme>> {
    let found = match port_80() {
        Ok(()) => Acme::start(ip).await?.ok_or_else(|| MISSING.to_owned()),
        Err(why) => Err(why),
    };
    Ok(found.inspect_err(|why| warren_test::skip(test, why)).ok())
}

/// The first manager of a cluster that orders its certificates from `acme`.
pub(super) async fn manager(runtime: Runtime, acme: Option<&Acme>) -> anyhow::Result<Node> {
    let ordering = acme.map(Acme::arguments);
    let mut arguments = vec!["--hostname", "m1", REAL_WAITS];
    arguments.extend(ordering.iter().flatten().map(String::as_str));
    Node::start_with(runtime, &arguments).await
}

#[tokio::test]
async fn warren_orders_and_renews_the_certificates_of_routes() {
    let test = "warren_orders_and_renews_the_certificates_of_routes";
    let Some(acme) = acme(test).await.unwrap() else { return };
    order(acme).await.unwrap();
}

async fn order(acme: Acme) -> anyhow::Result<()> {
    let node = &manager(Runtime::Process, Some(&acme)).await?;
    acme.names.lead_to(&[node.entry()]);
    create_web(node, Runtime::Process, "web", &["--route=shop.test,tls=auto"]).await?;
    let tls = acme.trusted().await?;
    let site = Site::https(node.published(443), "shop.test", &tls);
    leads_to(&site, "/", "v1").await?;
    let (_, head) = site.get("/echo").await?;
    ensure!(head.to_ascii_lowercase().contains("x-forwarded-proto: https\r\n"), "{head}");
    redirects(node).await?;

    renew(node, "shop.test", std::slice::from_ref(&site)).await?;
    let renewed = site.certificate().await?;

    leads_elsewhere(node, &acme, &Site::https(node.published(443), "blog.test", &tls)).await?;
    leaves_secret(node, &acme).await?;
    drop(acme);
    let said = node.command(&["certificate", "renew", "shop.test"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains("ACME server"), "{said:?}");
    ensure!(site.certificate().await? == renewed, "the old certificate stays");
    Ok(())
}

/// HTTP clients are redirected to HTTPS.
async fn redirects(node: &Node) -> anyhow::Result<()> {
    let mut client = Client::new(Site::http(node.published(80), "shop.test"));
    let response = client.send(Request::get("/cart?id=7").body(http::no_body())?).await?;
    let (status, to) = (response.status().as_u16(), response.headers().get("location"));
    let to = to.and_then(|to| to.to_str().ok()).unwrap_or_default();
    ensure!(status == 308 && to == "https://shop.test/cart?id=7", "{status} to {to:?}");
    Ok(())
}

/// Renews a hostname's certificate, and waits until all `sites` serve the new one.
pub(super) async fn renew(node: &Node, host: &str, sites: &[Site]) -> anyhow::Result<()> {
    let before = sites.first().context("a site")?.certificate().await?;
    // The command waits for the expiry time to change, and that has a resolution of one second.
    let begun = validity_of(&before)?.from;
    wait::until("the next certificate ends later", SOON, async || {
        let later = begun + Duration::from_secs(2);
        ensure!(SystemTime::now() > later, "it would end at the same time");
        Ok(())
    })
    .await?;
    node.ok(&["certificate", "renew", host]).await?;
    for site in sites {
        wait::until("clients get the new certificate", SOON, async || {
            ensure!(site.certificate().await? != before, "it is the old one");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Warren doesn't order a certificate for a hostname while it points elsewhere.
async fn leads_elsewhere(node: &Node, acme: &Acme, site: &Site) -> anyhow::Result<()> {
    let elsewhere = pool::loopback();
    acme.names.lead_to(&[elsewhere]);
    let address = elsewhere.to_string();
    let said = node.command(&["service", "update", "web", "--route=blog.test,tls=auto"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains(&address), "it isn't live: {said:?}");
    let said =
        node.command(&["service", "update", "web", "--label=a=b", "--wait-timeout=3s"]).await?;
    ensure!(said.code == Some(4), "the timeout applies to the certificate: {said:?}");
    let said = node.command(&["service", "scale", "web=2"]).await?;
    ensure!(said.code == Some(0) && said.talk.contains("no certificate"), "it warns: {said:?}");

    has_problem(node, "blog.test", &[&address, "port 80"]).await?;
    let why = node.ok(&["why", "web"]).await?;
    ensure!(why.contains("blog.test") && why.contains(&address), "{why}");
    let (status, text) = Site::http(node.published(80), "blog.test").get("/").await?;
    ensure!(status == 503 && text.contains("no certificate"), "plain HTTP got {status}: {text}");
    acme.names.lead_to(&[node.entry()]);
    leads_to(site, "/", "v1").await
}

/// After a change to `tls=auto`, the certificate from a secret stays in use until Warren has
/// ordered one.
async fn leaves_secret(node: &Node, acme: &Acme) -> anyhow::Result<()> {
    let own = Certificate::create(&["old.test"], 2999)?;
    let said = node.command_with_input(&["secret", "create", "old-pem"], &own.secret()).await?;
    ensure!(said.code == Some(0), "{said:?}");
    node.ok(&["service", "update", "web", "--route=old.test,tls=old-pem"]).await?;
    let site = Site::https(node.published(443), "old.test", &trusting(&own.chain)?);
    leads_to(&site, "/", "v1").await?;
    acme.names.lead_to(&[pool::loopback()]);
    node.ok(&["service", "update", "web", "--route=old.test,tls=auto"]).await?;
    has_problem(node, "old.test", &["port 80"]).await?;
    site.certificate().await?;
    acme.names.lead_to(&[node.entry()]);
    leads_to(&Site::https(node.published(443), "old.test", &acme.trusted().await?), "/", "v1").await
}

/// Waits until a hostname's certificate reports a problem containing all these words.
async fn has_problem(node: &Node, host: &str, words: &[&str]) -> anyhow::Result<()> {
    wait::until(&format!("{host} has a problem: {words:?}"), SOON, async || {
        let all = node.json(&["certificate", "ls"]).await?;
        let mut all = all.as_array().into_iter().flatten();
        let found = all.find(|one| one["host"] == host).context("no such hostname")?;
        let problem = found["problem"].as_str().unwrap_or_default();
        ensure!(words.iter().all(|words| problem.contains(words)), "{found}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_route_uses_the_newest_certificate_in_its_secret() {
    if let Err(why) = port_80() {
        let name = "a_route_uses_the_newest_certificate_in_its_secret";
        return warren_test::skip(name, &why);
    }
    from_secret().await.unwrap();
}

async fn from_secret() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    let secret = async |verb: &str, content: &str| {
        node.command_with_input(&["secret", verb, "shop-pem"], content).await
    };
    let expired = Certificate::create(&["*.shop.test"], 2020)?;
    let said = secret("create", &expired.secret()).await?;
    ensure!(said.code == Some(0), "{said:?}");
    create_web(&node, Runtime::Process, "web", &[]).await?;
    let said =
        node.command(&["service", "update", "web", "--route=eu.shop.test,tls=shop-pem"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains("expired"), "it isn't live: {said:?}");
    has_problem(&node, "eu.shop.test", &["expired", "warren secret update shop-pem"]).await?;

    // Warren refuses what clients would not accept, and keeps the old certificate.
    let valid = Certificate::create(&["*.shop.test"], 2999)?;
    let foreign = Certificate::create(&["example.com"], 2999)?;
    for (content, why) in [
        (format!("{}{}", valid.chain, foreign.key), "does not belong"),
        (foreign.secret(), "example.com"),
        (valid.chain.clone(), "private key"),
        (expired.secret(), "has expired"),
    ] {
        let said = secret("update", &content).await?;
        ensure!(said.code != Some(0) && said.talk.contains(why), "{why}: {said:?}");
    }
    let said = secret("update", &valid.secret()).await?;
    ensure!(said.code == Some(0) && !said.talk.contains("--secret-rotate"), "{said:?}");
    let site = Site::https(node.published(443), "eu.shop.test", &trusting(&valid.chain)?);
    leads_to(&site, "/", "v1").await?;

    // The data plane has the certificate itself.
    node.crash()?;
    leads_to(&site, "/", "v1").await
}

#[tokio::test]
async fn order_outlasts_an_outage_of_the_acme_server() -> anyhow::Result<()> {
    let Some(acme) = acme("order_outlasts_an_outage_of_the_acme_server").await? else {
        return Ok(());
    };
    let front = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = front.local_addr()?.to_string();
    let arguments = acme.arguments().map(|word| word.replace(&acme.address.to_string(), &address));
    let node =
        Node::start_with(Runtime::Process, &arguments.each_ref().map(String::as_str)).await?;
    acme.names.lead_to(&[node.entry()]);
    create_web(&node, Runtime::Process, "web", &[]).await?;
    node.ok(&["service", "update", "web", "--route=shop.test,tls=auto", "--detach"]).await?;

    // One more than the immediate retries cover.
    let flaky = async {
        for _ in 0..4 {
            front.accept().await?;
        }
        loop {
            let (mut client, _) = front.accept().await?;
            let mut server = tokio::net::TcpStream::connect(acme.address).await?;
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        }
    };
    let site = Site::https(node.published(443), "shop.test", &acme.trusted().await?);
    tokio::select! {
        failed = flaky => failed,
        served = leads_to(&site, "/", "v1") => served,
    }
}

#[tokio::test]
async fn first_certificate_is_issued_behind_a_cdn() -> anyhow::Result<()> {
    let Some(acme) = acme("first_certificate_is_issued_behind_a_cdn").await? else {
        return Ok(());
    };

    // Managers trust the CDN's certificate as they trust that of the ACME server.
    let edge = Certificate::create(&["shop.test"], 2999)?;
    let arguments = acme.arguments();
    let authorities = arguments[1].trim_start_matches("--acme-ca=");
    std::fs::write(authorities, std::fs::read_to_string(authorities)? + &edge.chain)?;
    let node = manager(Runtime::Process, Some(&acme)).await?;

    let cdn = pool::loopback();
    let origin = node.published(443);
    let directory = tempfile::tempdir()?;
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{
           access_log off;
           server {{ listen {cdn}:80; return 301 https://$host$request_uri; }}
           server {{
             listen {cdn}:443 ssl; ssl_certificate edge.pem; ssl_certificate_key edge.pem;
             location / {{
               proxy_pass https://{origin}; proxy_set_header Host $host;
               proxy_ssl_server_name on; proxy_ssl_name $host;
             }}
           }}
         }}"
    );
    std::fs::write(directory.path().join("nginx.conf"), config)?;
    std::fs::write(directory.path().join("edge.pem"), edge.secret())?;
    let mut nginx = Command::new("nginx");
    nginx.arg("-p").arg(directory.path()).args(["-c", "nginx.conf"]);
    let started = Program::start_if_installed(&mut nginx, &directory.path().join("log"))?;
    let _nginx = started.context("nginx is missing")?;
    acme.names.lead_to(&[cdn]);

    create_web(&node, Runtime::Process, "web", &["--route=shop.test,tls=auto"]).await?;
    leads_to(&Site::https(origin, "shop.test", &acme.trusted().await?), "/", "v1").await
}
