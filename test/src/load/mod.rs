//! Clients that send requests continuously. Each resolves a name, caches the answer for its TTL,
//! and round-robins over the addresses. Failed requests are what a rollout costs its users.
//!
//! [`PortLoad`] does the same for published ports, which need no DNS, and [`LongUpload`] is a
//! single long-running request. [`Wrk`] runs a third-party client.

mod ports;
mod upload;
mod wrk;

pub use ports::{Clients, PortLoad};
pub use upload::LongUpload;
pub use wrk::Wrk;

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use hickory_proto::rr::{RData, RecordType};
use nix::sched::CloneFlags;
use serde_json::Value;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::{Node, PORT};
use crate::dns::{self, Over};
use crate::{http, lock, wait};

/// The number of clients per name. With this many, some are always using a stale DNS answer.
const CLIENTS: usize = 3;
/// The pause between a client's requests.
const PACE: Duration = Duration::from_millis(40);
/// The shortest time between two requests of all clients of a [`Load`] together. Each costs a
/// connection and a thread of the workload, so a test of many services would otherwise saturate a
/// core.
const TOTAL_PACE: Duration = Duration::from_millis(10);
/// How many failures are kept as text. The others are only counted.
const WORDS_MAX: usize = 8;
/// The timeout for the first response, and for a response from an expected version.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);

/// Running clients on their own thread. Dropping the value stops them.
pub struct Load {
    _stop: DropGuard,
    tallies: BTreeMap<String, Arc<Mutex<Tally>>>,
}

/// The DNS server that the clients use, and the network they run in.
#[derive(Clone, Debug)]
pub enum Resolver {
    /// The DNS server of a node. Its port changes at each start, so this is the path of the file
    /// that names it.
    Node(PathBuf),
    /// Docker's embedded DNS server, in the network of the process with this PID. Clients don't
    /// cache its answers.
    Container(u32),
}

/// The results of the clients of one name.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of requests.
    pub requests: u64,
    /// The number of requests that didn't get a 200 response.
    pub failed: u64,
    /// The first failures, as text.
    pub failures: Vec<String>,
    /// Unanswered DNS queries, for example while the node is down. Clients then keep using the last
    /// answer.
    pub unresolved: u64,
    /// The versions that responded: how often, and when last.
    pub versions: BTreeMap<String, (u64, Instant)>,
    /// Only requests that started after this time count. With `None`, all do.
    since: Option<Instant>,
}

impl Load {
    /// Starts clients for each service in `names`, and waits until each client has received a
    /// response.
    ///
    /// # Errors
    /// A name gets no answer.
    pub async fn start(node: &Node, names: &[&str]) -> anyhow::Result<Self> {
        Self::start_from(&Resolver::Node(node.run_file()), ".warren.", names).await
    }

    /// Like [`Self::start`], with `suffix` added to the names.
    ///
    /// # Errors
    /// The same as for [`Self::start`], or there is no such process.
    pub async fn start_from(from: &Resolver, suffix: &str, names: &[&str]) -> anyhow::Result<Self> {
        let (mut tallies, mut clients) = (BTreeMap::new(), Vec::new());
        let pace = PACE.max(TOTAL_PACE * u32::try_from(CLIENTS * names.len())?);
        for name in names {
            let tally = Arc::new(Mutex::new(Tally::default()));
            for number in 0..CLIENTS {
                let client = Client {
                    from: from.clone(),
                    name: format!("{name}{suffix}"),
                    addresses: Vec::new(),
                    expire: Instant::now(),
                    turn: number,
                };
                clients.push(client.run(pace, Arc::clone(&tally)));
            }
            tallies.insert((*name).to_owned(), tally);
        }
        let load = Self { _stop: run_apart(from.network()?, clients)?, tallies };
        for name in names {
            wait::until(&format!("{name} responds"), RESPONSE_TIME_MAX, async || {
                let seen = load.seen(name)?;
                ensure!(seen.requests > seen.failed, "{seen:?}");
                Ok(())
            })
            .await?;
            // Requests that failed before the name existed do not count.
            load.begin_anew(name)?;
        }
        Ok(load)
    }

    /// The results of the clients of `name` so far.
    ///
    /// # Errors
    /// There are no clients for this name.
    pub fn seen(&self, name: &str) -> anyhow::Result<Tally> {
        Ok(lock(self.tally(name)?).clone())
    }

    /// Returns the results so far and resets the counts.
    ///
    /// # Errors
    /// The same as for [`Self::seen`].
    pub fn take(&self, name: &str) -> anyhow::Result<Tally> {
        let mut tally = lock(self.tally(name)?);
        let empty = Tally { since: tally.since, ..Tally::default() };
        Ok(std::mem::replace(&mut *tally, empty))
    }

    /// Like [`Self::take`], but also discounts requests still in flight. A client that's waiting on
    /// a dead address only notices the failure after its timeout.
    ///
    /// # Errors
    /// The same as for [`Self::seen`].
    pub fn begin_anew(&self, name: &str) -> anyhow::Result<Tally> {
        let empty = Tally { since: Some(Instant::now()), ..Tally::default() };
        Ok(std::mem::replace(&mut *lock(self.tally(name)?), empty))
    }

    /// Checks that no request to `name` has failed since the last reset. Returns the counts.
    ///
    /// # Errors
    /// The message contains the first failures.
    pub fn all_succeeded(&self, name: &str, when: &str) -> anyhow::Result<Tally> {
        let seen = self.take(name)?;
        crate::say(&format!("{name}: {when}: {seen}"));
        ensure!(seen.failed == 0, "{name}: {when}: {seen}: {:#?}", seen.failures);
        ensure!(seen.requests > 0, "{name}: {when}: no requests were sent");
        Ok(seen)
    }

    /// Waits until this version responds to a request that started after this call.
    ///
    /// # Errors
    /// The version does not respond in time.
    pub async fn served_by(&self, name: &str, version: &str) -> anyhow::Result<()> {
        let start = Instant::now();
        wait::until(&format!("{name} is served by {version}"), RESPONSE_TIME_MAX, async || {
            let seen = self.seen(name)?;
            let last = seen.versions.get(version).map(|(_, last)| *last);
            ensure!(last.is_some_and(|last| last > start), "{seen}");
            Ok(())
        })
        .await
    }

    fn tally(&self, name: &str) -> anyhow::Result<&Mutex<Tally>> {
        Ok(self.tallies.get(name).with_context(|| format!("{name} has no clients"))?)
    }
}

impl Tally {
    /// How many requests this version served.
    #[must_use]
    pub fn of(&self, version: &str) -> u64 {
        self.versions.get(version).map_or(0, |(count, _)| *count)
    }

    /// When this version last responded.
    #[must_use]
    pub fn last_of(&self, version: &str) -> Option<Instant> {
        self.versions.get(version).map(|(_, last)| *last)
    }

    fn count(&mut self, began: Instant, answer: anyhow::Result<String>) {
        if self.since.is_some_and(|since| began < since) {
            return;
        }
        self.requests += 1;
        match answer {
            Ok(version) => {
                let now = Instant::now();
                let (count, last) = self.versions.entry(version).or_insert((0, now));
                *count += 1;
                *last = now;
            }
            Err(error) => {
                self.failed += 1;
                if self.failures.len() < WORDS_MAX {
                    self.failures.push(format!("begun at {}: {error:#}", wall_clock(began)));
                }
            }
        }
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} requests failed", self.failed, self.requests)?;
        for (version, (count, _)) in &self.versions {
            write!(f, ", {count} by {version}")?;
        }
        Ok(())
    }
}

/// A client with its own DNS cache.
struct Client {
    from: Resolver,
    name: String,
    addresses: Vec<SocketAddr>,
    expire: Instant,
    turn: usize,
}

impl Client {
    async fn run(mut self, pace: Duration, tally: Arc<Mutex<Tally>>) {
        // The clients of a name take turns, so that together they notice even a short outage.
        tokio::time::sleep(pace.mul_f64(self.turn as f64 / CLIENTS as f64)).await;
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            pace.tick().await;
            if self.expire <= Instant::now() && self.resolve().await.is_err() {
                lock(&tally).unresolved += 1;
            }
            let began = Instant::now();
            let answer = self.request().await;
            lock(&tally).count(began, answer);
        }
    }

    async fn resolve(&mut self) -> anyhow::Result<()> {
        let answer = dns::ask(self.from.server()?, &self.name, RecordType::A, Over::Udp).await?;
        let found = answer.answers.iter().filter_map(|record| match record.data {
            RData::A(address) => Some(SocketAddr::new(address.0.into(), PORT)),
            _ => None,
        });
        self.addresses = found.collect();
        let ttl = answer.answers.iter().map(|record| record.ttl).min().unwrap_or(0);
        let kept = match self.from {
            Resolver::Node(_) => Duration::from_secs(ttl.into()),
            Resolver::Container(_) => Duration::ZERO,
        };
        self.expire = Instant::now() + kept;
        Ok(())
    }

    async fn request(&mut self) -> anyhow::Result<String> {
        self.turn += 1;
        let count = self.addresses.len().max(1);
        let address = *self.addresses.get(self.turn % count).context("the name has no address")?;
        let (status, text) = http::get(address, "/").await?;
        ensure!(status == 200, "{address} returned {status}: {text}");
        let who: Value = serde_json::from_str(&text)?;
        Ok(who.get("version").and_then(Value::as_str).unwrap_or_default().to_owned())
    }
}

impl Resolver {
    /// The address of Docker's DNS server in every container of a user-defined network.
    pub const CONTAINERS: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);

    fn server(&self) -> anyhow::Result<SocketAddr> {
        let file = match self {
            Self::Container(_) => return Ok(Self::CONTAINERS),
            Self::Node(file) => file,
        };
        let run: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        Ok(run.get("dns").and_then(Value::as_str).context("no DNS address")?.parse()?)
    }

    /// The network of the clients. `None` if it is that of the test.
    fn network(&self) -> anyhow::Result<Option<File>> {
        match self {
            Self::Node(_) => Ok(None),
            Self::Container(process) => Ok(Some(File::open(format!("/proc/{process}/ns/net"))?)),
        }
    }
}

/// Runs clients on their own thread, so that a busy test does not slow them down. The thread can be
/// in another network. Dropping the returned value stops the clients.
pub(crate) fn run_apart(
    network: Option<File>,
    clients: Vec<impl Future<Output = ()> + Send + 'static>,
) -> anyhow::Result<DropGuard> {
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || {
        if let Some(network) = network
            && let Err(error) = nix::sched::setns(network, CloneFlags::CLONE_NEWNET)
        {
            return crate::say(&format!("no way into the container's network: {error}"));
        }
        runtime.block_on(stopped.run_until_cancelled(futures::future::join_all(clients)));
    });
    Ok(stop.drop_guard())
}

/// The UTC time of day of a moment in milliseconds, in the format of events.
fn wall_clock(moment: Instant) -> String {
    let at = SystemTime::now() - moment.elapsed();
    let ms = at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() % 86_400_000);
    let (seconds, minutes) = (ms / 1_000, ms / 60_000);
    format!("{:02}:{:02}:{:02}.{:03}Z", minutes / 60, minutes % 60, seconds % 60, ms % 1_000)
}
