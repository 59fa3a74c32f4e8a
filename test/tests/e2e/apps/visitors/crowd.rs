//! More clients than Warren holds.

use super::{Site, volumes};
use anyhow::ensure;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use std::io::ErrorKind;
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use warren_test::fleet::SOON;
use warren_test::{http, testbed, wait};

const CLIENTS: usize = 5_000;
/// A generous bound on what they may cost the data plane.
const GROWTH_MAX_MIB: u64 = 150;

async fn send_request(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let mut client = TcpStream::connect(address).await?;
    // A client that's refused may be gone already.
    let _ = client.write_all(b"GET / HTTP/1.1\r\nhost: site.test\r\n\r\n").await;
    Ok(client)
}

fn is_waiting(client: &TcpStream) -> bool {
    client.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Sends the crowd to the port and the route of a site that's being updated.
async fn send_crowd(site: &Site) -> anyhow::Result<()> {
    let node = site.fleet.node(0);
    wait::until("the new task", SOON, async || {
        let tasks = site.project.json("warren service ps site-web").await?;
        ensure!(tasks.as_array().into_iter().flatten().any(|task| task["version"] == 2));
        Ok(())
    })
    .await?;

    let before = node.data_plane_memory_mib()?;
    let addresses = [site.address(0), node.published(80)].into_iter().cycle().take(CLIENTS);
    let clients = stream::iter(addresses).map(send_request).buffer_unordered(100);
    let clients: Vec<_> = clients.try_collect().await?;

    for _ in 0..20 {
        let (status, body) = http::get(node.published(8001), "/").await?;
        ensure!(status == 200, "the other service returns {status}: {body}");
    }

    let growth = node.data_plane_memory_mib()?.saturating_sub(before);
    let waiting = clients.iter().filter(|client| is_waiting(client)).count();
    warren_test::say(&format!("{waiting} clients wait, in {growth} MiB"));
    ensure!(waiting > 0 && growth < GROWTH_MAX_MIB, "{waiting} clients wait, in {growth} MiB");
    Ok(())
}

#[tokio::test]
async fn thousands_of_waiting_clients_leave_other_services_alone() {
    let test = concat!(module_path!(), "::thousands_of_waiting_clients_leave_other_services_alone");
    if let Err(why) = warren_test::allow_files(2 * CLIENTS as u64) {
        return warren_test::skip(test, &why);
    }

    let run = async {
        let site = Site::new(1, &volumes::with_peer(), &[]).await?;
        site.project.expect(0, "TAG=v1 FAULT= warren deploy --route web=site.test").await?;

        let release = site.deploy("v2", "slow", 0, "is live");
        futures::future::try_join(release, send_crowd(&site)).await?;
        site.serves("v2").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
