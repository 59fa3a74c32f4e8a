//! Routes, replicated stores, and servers that shut down.

use super::{ROLLED_BACK, Site, browse, stateless_backend, visit};
use anyhow::ensure;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

#[tokio::test]
async fn routed_site_that_redirects_to_localhost_is_rejected() {
    let test = concat!(module_path!(), "::routed_site_that_redirects_to_localhost_is_rejected");
    let run = async {
        let site = Site::new(1, &(stateless_backend() + "    ports: ['8000:8000']\n"), &[]).await?;
        let deploy = |tag: &str, faults: &str| {
            format!("export TAG={tag} FAULT='{faults}'; warren deploy --route web=site.test")
        };
        site.project.expect(0, &deploy("v1", "uploads")).await?;

        let bad = deploy("v2", "uploads localhost");
        let release = site.project.says(ROLLED_BACK, &bad, "redirects visitors to localhost");
        visit(&[site.route(0), site.port(0)], &["/"], release).await?.none_failed()
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn stateless_tasks_move_before_their_server_shuts_down() {
    let test = concat!(module_path!(), "::stateless_tasks_move_before_their_server_shuts_down");
    let run = async {
        let compose = stateless_backend() + "    ports: ['8000:8000']\n";
        let mut site = Site::new(3, &compose, &[]).await?;
        site.deploy("v1", "uploads", 0, "is live").await?;

        let mut home = 0;
        while site.fleet.runs(home).await?.is_empty() {
            home += 1;
        }

        // Stopping only Warren moves nothing. After its restart, systemd says that the machine is
        // shutting down.
        let before = site.fleet.runs(home).await?;
        let node = site.fleet.node_mut(home);
        node.stop().await?;
        node.replace_tool("systemctl", "#!/bin/sh\necho stopping\n")?;
        node.resume().await?;
        ensure!(site.fleet.runs(home).await? == before);

        let ports = [site.port((home + 1) % 3)];
        let shutdown = async {
            site.fleet.node_mut(home).stop().await?;
            let events = site.fleet.node((home + 1) % 3).ok(&["events"]).await?;
            let log = site.fleet.node(home).log_end();
            ensure!(site.fleet.runs(home).await?.is_empty(), "its task stays:\n{events}{log}");
            browse().await
        };
        visit(&ports, &["/"], shutdown).await?.none_failed()
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// Three members, each of which only serves once it has a quorum.
fn etcd_cluster() -> String {
    let members = ["a", "b", "c"];
    let peers = members.map(|name| format!("{name}=http://{name}:2380")).join(",");

    let mut compose = "name: store\nvolumes: {a: {}, b: {}, c: {}}\nservices:\n".to_owned();
    for name in members {
        compose += &format!(
            "  {name}:
    image: etcd:${{TAG}}
    command: >-
      --name {name} --data-dir /data/etcd --initial-cluster {peers}
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://{name}:2380
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{name}:2379
    volumes: ['{name}:/data']
    healthcheck: {{test: [CMD, etcdctl, endpoint, health], interval: 2s}}
"
        );
    }
    compose
}

#[tokio::test]
async fn etcd_peers_are_not_held_apart() {
    let test = concat!(module_path!(), "::etcd_peers_are_not_held_apart");
    let run = async {
        let site = Site::new(1, &etcd_cluster(), &["etcd:v1", "etcd:v2"]).await?;
        let etcdctl = async |arguments: &str| {
            let line = format!("warren service exec store-a -- etcdctl {arguments}");
            wait::until(arguments, SOON, async || site.project.expect(0, &line).await).await
        };

        site.deploy("v1", "", 0, "is live").await?;
        etcdctl("put greeting hello").await?;
        site.deploy("v2", "", 0, "is live").await?;
        ensure!(etcdctl("get greeting").await?.contains("hello"));
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
