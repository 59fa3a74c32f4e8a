//! Records when the DNS answers for a service change from one set of tasks to another. Clients send
//! queries continuously meanwhile.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{dns, wait};

/// The number of clients. Each sends its next query as soon as it has an answer.
const ASKERS: usize = 4;
/// How long answers must be free of old tasks before the change counts as complete.
const QUIET: Duration = Duration::from_millis(300);
/// The timeout of a change.
const TIME_MAX: Duration = Duration::from_secs(60);

/// Clients that query one name. Dropping the value stops them.
pub struct Watch {
    resolvers: JoinSet<anyhow::Result<()>>,
    seen: Arc<Mutex<Change>>,
    stop: CancellationToken,
}

/// The result: when the answers changed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Change {
    /// When an answer last contained an old task.
    pub last_old: Option<Instant>,
    /// When an answer first contained no old task.
    pub first_new: Option<Instant>,
}

impl Watch {
    /// Starts the queries. `old` contains the addresses of the old tasks.
    #[must_use]
    pub fn start(server: SocketAddr, name: &str, old: &BTreeSet<IpAddr>) -> Self {
        let (seen, stop) = (Arc::default(), CancellationToken::new());
        let mut resolvers = JoinSet::new();
        for _ in 0..ASKERS {
            let (name, old) = (name.to_owned(), old.clone());
            resolvers.spawn(ask(server, name, old, Arc::clone(&seen), stop.clone()));
        }
        Self { resolvers, seen, stop }
    }

    /// Waits until answers no longer contain any old task.
    ///
    /// # Errors
    /// The answers do not change in time, none of them named an old task before, or a query got no
    /// answer.
    pub async fn over(mut self) -> anyhow::Result<Change> {
        let change = wait::until("no answer names an old task", TIME_MAX, async || {
            let seen = *self.seen.lock().map_err(|_| anyhow!("a resolver panicked"))?;
            let last = seen.last_old.context("there was no answer before")?;
            ensure!(seen.first_new.is_some(), "none has changed");
            ensure!(last.elapsed() > QUIET, "one did just now");
            Ok(seen)
        })
        .await?;
        self.stop.cancel();
        while let Some(ended) = self.resolvers.join_next().await {
            ended??;
        }
        Ok(change)
    }
}

async fn ask(
    server: SocketAddr,
    name: String,
    old: BTreeSet<IpAddr>,
    seen: Arc<Mutex<Change>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while !stop.is_cancelled() {
        let found = dns::addresses(server, &name).await?;
        let (now, is_old) = (Instant::now(), found.iter().any(|address| old.contains(address)));
        let mut seen = seen.lock().map_err(|_| anyhow!("a resolver panicked"))?;
        if is_old {
            seen.last_old = Some(now);
        } else {
            seen.first_new.get_or_insert(now);
        }
    }
    Ok(())
}
