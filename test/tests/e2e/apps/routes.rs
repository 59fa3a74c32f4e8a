//! Route options with Socket.IO as the application and curl as the client.

use anyhow::ensure;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

use super::fleet_with;

/// The output of `htpasswd -nbB -C 4 deploy correct-horse`.
const HTPASSWD: &str = "deploy:$2y$04$1Pl8tJwDJGLRThHLQKq4dOTJv1NuU0epg9f0SiND5y3szuLxSqPv6\n\n";

#[tokio::test]
async fn socket_io_keeps_every_session_and_options_reach_the_proxy() {
    let test =
        concat!(module_path!(), "::socket_io_keeps_every_session_and_options_reach_the_proxy");
    testbed::or_skip(test, Box::pin(run()).await);
}

async fn run() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["socketio:v1"]).await?;
    let (node, entry) = (fleet.node(0), fleet.node(0).published(80));
    node.command_with_input(&["secret", "create", "staff"], HTPASSWD).await?;
    let create = [
        "service",
        "create",
        "chat",
        "--image=socketio:v1",
        "--replicas=3",
        "--port=http=8000",
        "--min-ready=0s",
    ];
    let routes = [
        "--route=chat.test,affinity",
        "--route=www.chat.test,redirect=chat.test",
        "--route=*,basic-auth=staff",
    ];
    let hosts = format!("--set=extra_hosts=['chat.test:{}']", entry.ip());
    node.ok(&[&create[..], &routes, &[&hosts]].concat()).await?;
    let url = format!("http://{entry}/socket.io/?transport=polling&EIO=4");
    let curl = async |options: &[&str], expected: &str| {
        wait::until(&format!("{options:?} gets {expected}"), SOON, async || {
            let response =
                testbed::run("curl", &[&["-si", "--noproxy", "*", &url], options].concat(), "")?;
            ensure!(response.contains(expected), "{response}");
            Ok(())
        })
        .await
    };
    curl(&["-HHost: www.chat.test"], "location: http://chat.test/socket.io/?").await?;
    curl(&["-udeploy:guess"], "401 Unauthorized").await?;
    curl(&["-udeploy:correct-horse"], "\"sid\"").await?;
    let shown = node.ok(&["run", "chat", "--", "python3", "client.py", "http://chat.test"]).await?;
    ensure!(shown == "40 sessions on 3 servers\n", "{shown}");

    let said = node.command_with_input(&["secret", "update", "staff"], "deploy:plain").await?;
    ensure!(said.code != Some(0) && said.talk.contains("htpasswd -nB"), "{said:?}");
    let said = node
        .command(&["service", "update", "chat", "--route=chat.test,redirect=www.chat.test"])
        .await?;
    ensure!(said.code != Some(0) && said.talk.contains("redirects in a loop"), "{said:?}");
    node.ok(&["cluster", "update", "--trusted-proxies=0.0.0.0/0 ::/0", "--proxy-protocol=true"])
        .await?;
    curl(&["--haproxy-protocol", "-HHost: chat.test"], "\"sid\"").await
}
