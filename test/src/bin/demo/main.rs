//! `make demo`: one node, a crash, good and bad rollouts, and with Docker a bad release of an app
//! with data. It explains each step and removes everything at the end, even after Ctrl-C. With
//! `--stay`, the node and its dashboard run until then.
//!
//! A line that starts with `$` is a command that you could type yourself. The demo runs it with the
//! same binary.

mod data;
mod rollouts;

use std::io::{IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use warren_test::cluster::{Node, PORT, Runtime};
use warren_test::rollout::Web;
use warren_test::{dns, http, image, wait};
use warren_wire::v1::RolloutOutcome;

/// The timeout of each step. The error says what the step was waiting for.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);
/// How long people can look at the dashboard at the end.
const LOOK_TIME: Duration = Duration::from_secs(60);
/// The exit code of a command whose rollout was rolled back.
const ROLLED_BACK: i32 = 6;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let stays = match std::env::args().nth(1).as_deref() {
        None => false,
        Some("--stay") => true,
        Some(other) => bail!("`{other}` is unknown: there is only --stay"),
    };
    let start = Instant::now();
    let shown = tokio::select! {
        shown = show(stays) => shown,
        _ = tokio::signal::ctrl_c() => {
            say("\nInterrupted: the node, its tasks and its directory are being removed.");
            Ok(())
        }
    };

    let volumes_removed = data::remove_volumes().await;
    let images_removed = image::forget().await;
    shown.and(volumes_removed).and(images_removed)?;
    say(&format!("\nThat took {:.0}s. Everything it made is gone.", start.elapsed().as_secs_f64()));
    Ok(())
}

fn say(text: &str) {
    let mut out = std::io::stdout().lock();
    // Nobody is reading the output anymore. The demo continues to the end, where it cleans up.
    let _ = writeln!(out, "{text}");
}

/// Prints the heading of the next step.
fn step(text: &str) {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    say(&format!("\n\x1b[1m{number}. {text}\x1b[0m"));
}

/// Runs a command that must exit with `code`. Prints the command as typed, and then its output and
/// its messages.
async fn run(node: &Node, arguments: &[&str], code: i32) -> anyhow::Result<()> {
    say(&format!("   $ warren {}", arguments.join(" ")));
    let said = node.command(arguments).await?;
    for line in said.out.lines().chain(said.talk.lines()) {
        say(&format!("     {line}"));
    }
    ensure!(said.code == Some(code), "it exited with {:?}\n{}", said.code, node.log_end());
    Ok(())
}

async fn show(stays: bool) -> anyhow::Result<()> {
    let runtime = if image::docker().await.is_some() { Runtime::Docker } else { Runtime::Process };
    step("A node. It is manager, agent and DNS server in one process.");
    let node = Node::start(runtime).await?;
    say(&format!(
        "   It runs tasks with the {} runtime, in a directory of its own.",
        runtime.name()
    ));
    run(&node, &["status"], 0).await?;

    step("A service: three tasks of a small web server, probed over HTTP.");
    let image = runtime.web_image("v1").await?;
    let health = format!("{PORT}/health");
    let port = format!("http={PORT}");
    let create =
        ["service", "create", "web", "--image", &image, "--replicas", "3", "--port", &port];
    let fast = ["--health-http", &health, "--health-interval", "500ms", "--min-ready", "1s"];
    run(&node, &[&create[..], &fast[..]].concat(), 0).await?;
    run(&node, &["service", "ps", "web"], 0).await?;
    let first = Web::of(&node, "web", image.clone()).end().await?;
    ensure!(first.outcome() == RolloutOutcome::Completed, "{first:#?}");
    say("   It was ready for long enough: v1 is stable, and a later rollback returns to it.");

    step("Its name resolves, and every task responds.");
    let before = addresses(&node, 3).await?;
    greet(&before).await?;

    step("An accident: one task is told to crash.");
    let (status, _) = http::post(before[0], "/admin/faults", "crash_after_s=0").await?;
    say(&format!("   {} was told so (HTTP {status}).", before[0]));
    heal(&node, before[0]).await?;
    run(&node, &["service", "ps", "web"], 0).await?;

    let mut dashboard = node.dashboard()?;
    say("\n   You can watch the rollouts in your browser. This link works once:");
    say(&format!("   {}", dashboard.link().await?));
    rollouts::show(&node, runtime).await?;

    if runtime == Runtime::Docker {
        data::show(&node).await?;
    }

    step("Your turn: the dashboard has the history of all rollouts.");
    look_around(&node, stays).await
}

/// Opens the dashboard, and gives people some time for it.
async fn look_around(node: &Node, stays: bool) -> anyhow::Result<()> {
    let mut dashboard = node.dashboard()?;
    say("   $ warren dashboard");
    say(&format!("     {}", dashboard.link().await?));
    if stays {
        say("   It runs until you press Ctrl-C.");
        std::future::pending::<()>().await;
    }
    // Without a terminal, nobody reads the link.
    if std::io::stdout().is_terminal() {
        say("   It is removed in a minute. To keep it for longer, run `make demo STAY=1`.");
        tokio::time::sleep(LOOK_TIME).await;
    }
    Ok(())
}

/// The addresses that the name resolves to. Waits until there are as many as `wanted`.
async fn addresses(node: &Node, wanted: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let server = node.dns_address()?;
    wait::until("the name has all its addresses", STEP_TIME_MAX, async || {
        let mut found = dns::addresses(server, "web.warren.").await?;
        found.sort_unstable();
        ensure!(found.len() == wanted, "{} of {wanted}", found.len());
        Ok(found.into_iter().map(|address| SocketAddr::new(address, PORT)).collect())
    })
    .await
}

async fn greet(addresses: &[SocketAddr]) -> anyhow::Result<()> {
    for address in addresses {
        let (status, text) = http::get(*address, "/").await?;
        say(&format!("   web.warren -> {address} -> {status} {}", text.trim()));
    }
    Ok(())
}

/// Waits until the crashed address disappears from the DNS answers and returns.
async fn heal(node: &Node, crashed: SocketAddr) -> anyhow::Result<()> {
    let server = node.dns_address()?;
    let start = Instant::now();
    wait::until("the crashed task leaves the answers", STEP_TIME_MAX, async || {
        let found = dns::addresses(server, "web.warren.").await?;
        ensure!(!found.contains(&crashed.ip()), "it is still in the answers");
        Ok(())
    })
    .await?;
    say(&format!("   Out of the answers after {}ms.", start.elapsed().as_millis()));
    addresses(node, 3).await?;
    say(&format!("   Three again after {:.1}s.", start.elapsed().as_secs_f64()));
    Ok(())
}
