//! Reconnect backoff, tested on a paused clock.

use super::{Machine, within};
use crate::connection::{Connection, ConnectionEvent};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use warren_core::objects::node::Encryption;
use warren_wire::channel::{Dialer, Target};
use warren_wire::internal;

/// Runs consecutive sessions of this length, and returns how long the node waited before each but
/// the first.
async fn waits(length: Duration) -> Vec<Duration> {
    const SESSIONS: usize = 8;
    let machine = Machine::new();
    let mut manager = machine.manager().await;
    let (events, mut heard) = mpsc::channel(8);
    let (_, hello) = watch::channel(internal::Hello::default());
    let (_, encryption) = watch::channel(Encryption::default());
    let managers = vec![Target::Unix(machine.socket())];
    let link = watch::channel(None).0;
    let connection =
        Connection { hello, encryption, managers, dialer: Dialer::local(), events, link };
    let shutdown = CancellationToken::new();
    let mut node = JoinSet::new();
    node.spawn(connection.run(shutdown.clone()));
    let mut waits = Vec::new();
    for _ in 0..SESSIONS {
        let session = manager.welcome().await;
        within("a session", async {
            while !matches!(heard.recv().await.unwrap(), ConnectionEvent::Connected { .. }) {}
        })
        .await;
        sleep(length).await;
        drop(session);
        let ended = Instant::now();
        within("its end", async {
            while !matches!(heard.recv().await.unwrap(), ConnectionEvent::Disconnected(_)) {}
        })
        .await;
        waits.push(ended);
    }
    shutdown.cancel();
    waits.windows(2).map(|pair| pair[1] - pair[0] - length).collect()
}

/// When leaders change often, a node must not back off further each time, or it would be considered
/// lost.
#[tokio::test(start_paused = true)]
async fn two_second_sessions_reset_the_backoff() {
    let waits = waits(Duration::from_secs(2)).await;
    assert!(waits.iter().all(|wait| *wait <= Duration::from_millis(100)), "{waits:?}");
}

#[tokio::test(start_paused = true)]
async fn short_sessions_increase_the_backoff() {
    let waits = waits(Duration::from_secs(1)).await;
    assert!(waits[6] > Duration::from_secs(2), "{waits:?}");
    assert!(waits.iter().all(|wait| *wait <= Duration::from_secs(5)), "{waits:?}");
}
