//! A project's labels, as the real Traefik reads them.

use anyhow::{Context as _, ensure};
use std::process::Command;
use warren_test::http::Site;
use warren_test::program::Program;
use warren_test::testbed::{self, NotHere};
use warren_test::wait;

use super::{IMAGE, project};
use crate::apps::fleet_with;
use crate::node::SOON;

/// It has neither a port label nor a name for its Traefik service.
const SITE: &str = "
  web:
    <<: *idle
    command: sh -c 'busybox hostname >/index.html; exec httpd -f -p 81 -h /'
    expose: [81]
    labels: {traefik.http.routers.shop.rule: 'Host(`shop.test`)'}
    deploy: {replicas: 2}
";

#[tokio::test]
async fn traefik_finds_every_replica() {
    let test = concat!(module_path!(), "::traefik_finds_every_replica");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &[IMAGE]).await?;
    let project = project(&fleet, SITE)?;
    project.says(0, "warren deploy", "--route web=shop.test,to=81").await?;

    let machine = fleet.bed().machine(0);
    let socket = machine.engine.as_ref().context("an engine")?.socket();
    let mut traefik = Command::new("traefik");
    traefik.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    traefik.args(["--entrypoints.web.address=:8088", "--global.checknewversion=false"]);
    traefik.arg(format!("--providers.docker.endpoint=unix://{}", socket.display()));
    let _traefik = {
        let _inside = machine.namespace.enter()?;
        let started = Program::start_if_installed(&mut traefik, &project.path("traefik.log"))?;
        started.ok_or_else(|| NotHere("`traefik` is not installed".to_owned()))?
    };

    let site = Site::http((machine.address, 8088).into(), "shop.test");
    wait::until("both tasks respond", SOON, async || {
        let first = site.get("/").await?;
        let second = site.get("/").await?;
        ensure!(first.0 == 200 && second.0 == 200 && first != second, "{first:?}, {second:?}");
        Ok(())
    })
    .await
}
