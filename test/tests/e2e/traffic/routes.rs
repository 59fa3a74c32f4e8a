//! Routes: which service gets the requests for a hostname and path, and what clients and operators
//! see if none does.

use std::net::TcpListener;

use anyhow::{Context as _, ensure};
use warren_test::cluster::{Node, Runtime};
use warren_test::http::Site;
use warren_test::wait;

use super::{PORT, has_no_problem, has_problem, ids, leads_to, port_80, refuses, responds};
use crate::node::{SOON, create_web};

#[tokio::test]
async fn longest_path_prefix_wins() {
    if let Err(why) = port_80() {
        return warren_test::skip("longest_path_prefix_wins", &why);
    }
    routes().await.unwrap();
}

async fn routes() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let site = |host: &str| Site::http(node.published(80), host);
    let web = ["--route=shop.test", "--route=*.shop.test", "--env=VERSION=web"];
    create_web(&node, Runtime::Process, "web", &web).await?;
    let api = ["--route=shop.test/health", "--env=VERSION=api"];
    create_web(&node, Runtime::Process, "api", &api).await?;
    for (host, path, version) in [
        ("shop.test", "/", "web"),
        ("Shop.test.", "/?path=/health", "web"),
        ("eu.shop.test", "/health", "web"),
        ("shop.test", "/health", "api"),
        ("shop.test:80", "/health?quick", "api"),
    ] {
        leads_to(&site(host), path, version).await?;
    }
    let (status, text) = site("shop.test").get("/healthy").await?;
    ensure!(status == 404 && text.contains("/socket"), "it is not for the web service: {text}");
    for host in ["shop.example", "test", "a.eu.shop.test"] {
        let (status, text) = site(host).get("/").await?;
        ensure!(status == 421 && text.contains("for this hostname"), "{host}: {status}: {text}");
    }
    shown(&node).await?;
    refused(&node).await?;
    removed(&node).await
}

/// The commands name the service behind a route.
async fn shown(node: &Node) -> anyhow::Result<()> {
    let routes = node.json(&["route", "ls"]).await?;
    let routes = routes.as_array().context("a list")?;
    let places = routes.iter().map(|route| {
        let [host, path, service] =
            ["host", "path", "service"].map(|key| route[key].as_str().unwrap_or_default());
        format!("{host}{path} {service}")
    });
    let places: Vec<_> = places.collect();
    ensure!(places == ["*.shop.test/ web", "shop.test/ web", "shop.test/health api"], "{places:?}");
    let found = node.json(&["route", "test", "http://shop.test/health/db"]).await?;
    ensure!(found["service"] == "api" && found["route"] == "shop.test/health", "{found}");
    let said = node.command(&["route", "test", "shop.example"]).await?;
    ensure!(said.code == Some(3) && said.talk.contains("warren route ls"), "{said:?}");
    Ok(())
}

/// Routes that cannot work are refused, and the message says why.
async fn refused(node: &Node) -> anyhow::Result<()> {
    for (route, why) in [
        ("shop.test", "shop.test already routes to service web"),
        ("api.test,to=admin", "no port named admin"),
        ("api.test,tls=missing", "missing"),
        ("*.api.test,tls=auto", "wildcard"),
    ] {
        let said = node.command(&["service", "update", "api", "--route", route]).await?;
        ensure!(said.code != Some(0) && said.talk.contains(why), "{route}: {said:?}");
    }
    Ok(())
}

/// A removed route stops matching, and removing it replaces no task.
async fn removed(node: &Node) -> anyhow::Result<()> {
    let before = ids(node).await?;
    node.ok(&["service", "update", "web", "--route-rm", "shop.test"]).await?;
    let site = Site::http(node.published(80), "shop.test");
    wait::until("the route is gone", SOON, async || {
        let (status, text) = site.get("/").await?;
        ensure!(status == 404 && text.contains("No service has a route"), "{status}: {text}");
        Ok(())
    })
    .await?;
    leads_to(&site, "/health", "api").await?;
    ensure!(ids(node).await? == before, "a route replaces no task");
    node.ok(&["service", "scale", "api", "0", "--detach"]).await?;
    let why = node.ok(&["why", "api"]).await?;
    ensure!(why.contains("it should run 0 tasks"), "{why}");
    Ok(())
}

#[tokio::test]
async fn entry_point_reports_a_port_conflict_and_can_be_removed() {
    if let Err(why) = port_80() {
        let name = "entry_point_reports_a_port_conflict_and_can_be_removed";
        return warren_test::skip(name, &why);
    }
    entry_point().await.unwrap();
}

async fn entry_point() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    let taken = TcpListener::bind(node.published(80))?;
    let publish = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &[&publish]).await?;
    node.ok(&["service", "update", "web", "--route=shop.test", "--detach"]).await?;
    let who = format!("(process {}) already uses it", std::process::id());
    has_problem(&node, &["port 80/tcp for the routes of services", &who]).await?;
    drop(taken);
    leads_to(&Site::http(node.published(80), "shop.test"), "/", "v1").await?;
    responds(node.published(PORT)).await?;
    has_no_problem(&node).await?;

    node.stop().await?;
    node.set_arguments(&["--ingress=off"]);
    node.resume().await?;
    wait::until("the node is no entry point any more", SOON, async || {
        refuses(node.published(80)).await?;
        refuses(node.published(PORT)).await
    })
    .await
}
