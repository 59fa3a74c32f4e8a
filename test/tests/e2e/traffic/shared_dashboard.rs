//! A node serves the dashboard to a team, which logs in with access tokens.

use anyhow::{Context as _, ensure};
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client, Site};
use warren_test::tls::{Certificate, trusting};
use warren_test::wait;

use super::port_80;
use crate::node::SOON;

/// The dashboard's hostname.
const HOST: &str = "warren.test";
/// A page with buttons that a viewer may not press.
const PAGE: &str = "/services/warren-dashboard";

// req: E22
#[tokio::test]
async fn a_team_opens_the_dashboard_with_its_access_tokens() {
    let test = "a_team_opens_the_dashboard_with_its_access_tokens";
    match port_80() {
        Ok(()) => log_in().await.unwrap(),
        Err(why) => warren_test::skip(test, &why),
    }
}

async fn log_in() -> anyhow::Result<()> {
    let node = Node::start_with(Runtime::Process, &["--dashboard", "on"]).await?;
    let certificate = Certificate::create(&[HOST], 2999)?;
    let create = ["secret", "create", "warren-pem"];
    let said = node.command_with_input(&create, &certificate.secret()).await?;
    ensure!(said.code == Some(0), "{said:?}");
    let route = format!("--route={HOST},to=80,tls=warren-pem");
    let create = ["service", "create", "warren-dashboard", "--image", "none", "--skip-resolve"];
    node.ok(&[&create[..], &["--replicas", "0", &route]].concat()).await?;

    let site = Site::https(node.published(443), HOST, &trusting(&certificate.chain)?);
    wait::until("the dashboard asks for an access token", SOON, async || {
        let (status, text) = open(&site, "").await?;
        ensure!(status == 200 && text.contains("Access token"), "{status}: {text}");
        Ok(())
    })
    .await?;
    let token = node.ok(&["token", "create", "ann", "--role", "viewer", "--quiet"]).await?;
    let form = format!("to={PAGE}&token={}", token.trim());
    let form = Request::post("/login").body(Full::new(Bytes::from(form)).boxed_unsync())?;
    let opened = Client::new(site.clone()).send(form).await?;
    ensure!(opened.headers().get("location").is_some_and(|to| to == PAGE), "{opened:?}");
    let cookie = opened.headers().get("set-cookie").context("there is no cookie")?.to_str()?;
    ensure!(cookie.contains("; Secure"), "{cookie}");
    let cookie = cookie.split(';').next().unwrap_or_default();

    let (status, text) = open(&site, cookie).await?;
    ensure!(status == 200 && text.contains("<span>ann</span>"), "{status}: {text}");
    ensure!(text.contains("needs the role"), "a viewer may change services: {text}");
    node.ok(&["token", "rm", "ann"]).await?;
    let (status, text) = open(&site, cookie).await?;
    ensure!(status == 401 && text.contains("revoked"), "{status}: {text}");
    Ok(())
}

/// Opens [`PAGE`] with the cookie of a session.
async fn open(site: &Site, cookie: &str) -> anyhow::Result<(u16, String)> {
    let request = Request::get(PAGE).header("cookie", cookie).body(http::no_body())?;
    http::read(Client::new(site.clone()).send(request).await?).await
}
