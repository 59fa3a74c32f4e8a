//! Offers to open ufw or firewalld for a new node. Each server says which commands it needs.

use super::Cluster;
use crate::commands::confirm;
use crate::error::Result;
use crate::output;
use crate::ssh::{Report, Server};
use std::net::Ipv4Addr;
use warren_wire::v1;

/// Offers to open the ports of routes. The node works without, so the user may decline.
pub(super) async fn open_to_visitors(server: &Server, report: &Report, yes: bool) -> Result {
    let commands = &report.open_to_visitors;
    if commands.is_empty() {
        return Ok(());
    }

    describe(server, "blocks HTTP or HTTPS", commands);
    if confirm(yes, "Run that?").is_err() {
        output::say("left as it is, so routes won't work there");
        return Ok(());
    }
    run(server, commands).await
}

/// Lets the new server and the existing nodes reach each other's ports, and nobody else.
pub(super) async fn connect_peers(
    cluster: &Cluster,
    server: &Server,
    binary: &str,
    settings: &[&str],
    report: &Report,
    yes: bool,
) -> Result {
    let addresses = cluster.nodes.iter().filter_map(|node| node.address.parse::<Ipv4Addr>().ok());
    let peers: Vec<_> = addresses.map(|address| format!("--peer={address}")).collect();
    let arguments: Vec<_> =
        peers.iter().map(String::as_str).chain(settings.iter().copied()).collect();
    open_to_peers(server, &server.report(binary, &arguments).await?, yes).await?;

    // Warren only reads IPv4 firewalls.
    if !report.address.is_ipv4() {
        return Ok(());
    }
    let is_unknown = |node: &&v1::Node| cluster.ssh_hosts().all(|host| host.node != node.id);
    let unknown: Vec<_> =
        cluster.nodes.iter().filter(is_unknown).map(|node| node.hostname.as_str()).collect();
    if !unknown.is_empty() {
        output::say(format_args!(
            "note: this login has no SSH access to {}. A firewall there must let {} in on the cluster's ports; \
             `warren doctor` there prints the commands",
            unknown.join(", "),
            report.address
        ));
    }

    let newcomer = format!("--peer={}", report.address);
    for host in cluster.ssh_hosts() {
        match ask(&host.destination, &newcomer).await {
            Ok((node, report)) => open_to_peers(&node, &report, yes).await?,
            // It may be the dead server that's being replaced.
            Err(error) => output::say(format_args!(
                "warning: cannot check the firewall of {}: {}",
                host.destination, error.message
            )),
        }
    }
    Ok(())
}

async fn ask(destination: &str, peer: &str) -> Result<(Server, Report)> {
    let node = Server::connect(destination).await?;
    // The path that commands get has both places for the binary.
    let report = node.report("warren", &[peer]).await?;
    Ok((node, report))
}

async fn open_to_peers(server: &Server, report: &Report, yes: bool) -> Result {
    let commands = &report.open_to_peers;
    if commands.is_empty() {
        return Ok(());
    }

    describe(server, "blocks other nodes", commands);
    confirm(yes, "Run that?")?;
    run(server, commands).await
}

fn describe(server: &Server, problem: &str, commands: &[String]) {
    let host = server.destination();
    output::say(format_args!(
        "the firewall of {host} {problem}. To open it:\n  {}",
        commands.join("\n  ")
    ));
}

async fn run(server: &Server, commands: &[String]) -> Result {
    // They're written for people, but this is root already, and the server may not have sudo.
    let script = commands.join(" && ").replace("sudo ", "");
    server.run(&script, &[]).await.map(drop)
}
