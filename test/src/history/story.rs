//! Clients and watchers of real managers. Each client cycles through the managers, replaces values
//! that it has read, and creates and lists services, carrying on through any failure. At the end,
//! the responses and the watchers' events are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Status};
use warren_core::split_mix::SplitMix;
use warren_wire::v1::services_client::ServicesClient;
use warren_wire::v1::{
    CreateServiceRequest, GetServiceRequest, ListServicesRequest, Placement, ScaleServiceRequest,
    Service, ServiceSpec, UpdateServiceRequest,
};

use super::register::{self, Versioned};
use super::watchers::{Committed, Watchers};
use super::{Call, set};
use crate::api::channel;
use crate::cluster::Node;
use crate::fleet::SOON;
use crate::{lock, wait};

/// Services whose replicas the clients change. There are few of them, so that writers conflict.
const REGISTERS: [&str; 2] = ["one", "two"];
/// The prefix of services that are only created and listed.
const ELEMENT: &str = "e";
/// The number of parallel clients.
const CLIENTS: usize = 5;
/// The pause between a client's calls.
const PACE: Duration = Duration::from_millis(100);
/// How many calls a client makes at that pace. Then it slows down, for two reasons: the managers
/// keep only 2,000 events, and the check must finish within a second.
const BRISK: usize = 250;
/// The pause between calls after that.
const SLOW: Duration = Duration::from_secs(1);
/// The call timeout. After it, the client doesn't know whether the call took effect.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);

/// The clients and watchers of managers. Dropping the value stops them.
pub struct Story {
    stop: CancellationToken,
    clients: JoinHandle<()>,
    sockets: Vec<PathBuf>,
    start: BTreeMap<String, Versioned>,
    record: Arc<Record>,
    watchers: Watchers,
}

/// The record that all clients write to.
#[derive(Default)]
struct Record {
    /// A logical clock that advances on every invocation and response.
    clock: AtomicU64,
    /// The last value that a client tried to write.
    value: AtomicU64,
    registers: Mutex<BTreeMap<String, Vec<register::Call>>>,
    elements: Mutex<Vec<set::Call>>,
    /// For each manager: when its last acknowledged write started.
    last: Mutex<BTreeMap<usize, u64>>,
}

impl Story {
    /// Creates the services, and starts clients and one watcher for each of these managers.
    ///
    /// # Errors
    /// The services cannot be created.
    pub async fn begin(managers: &[&Node]) -> anyhow::Result<Self> {
        let sockets: Vec<PathBuf> =
            managers.iter().map(|node| node.data_dir().join("warren.sock")).collect();
        let mut services = client(sockets.first().context("a manager")?);
        let mut start = BTreeMap::new();
        for name in REGISTERS {
            let request = CreateServiceRequest {
                spec: Some(spec(name, 0)),
                skip_resolve: true,
                accept: Vec::new(),
            };
            let made = services.create_service(request).await?.into_inner().service;
            start.insert(name.to_owned(), found(&made.context("a service")?)?);
        }
        let (stop, record) = (CancellationToken::new(), Arc::new(Record::default()));
        let mut work = Vec::new();
        for number in 0..CLIENTS {
            let client = Client {
                number,
                random: SplitMix::new(number as u64),
                managers: sockets.iter().map(|socket| client(socket)).collect(),
                known: start.clone(),
                record: Arc::clone(&record),
            };
            work.push(client.run(stop.clone()));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let clients = std::thread::spawn(move || {
            runtime.block_on(futures::future::join_all(work));
        });
        let watchers = Watchers::start(&sockets)?;
        Ok(Self { stop, clients, sockets, start, record, watchers })
    }

    /// Waits until the manager `place` acknowledges a write that started after this call.
    ///
    /// # Errors
    /// No write is acknowledged in time.
    pub async fn goes_on(&self, place: usize) -> anyhow::Result<()> {
        let now = self.now();
        wait::until(&format!("writes continue through manager {place}"), SOON, async || {
            self.went_on(place, now)
        })
        .await
    }

    /// The current time of the logical clock, for [`Self::went_on`].
    #[must_use]
    pub fn now(&self) -> u64 {
        self.record.tick()
    }

    /// Checks that the manager `place` acknowledged a write that started after `since`.
    ///
    /// # Errors
    /// No such write was acknowledged.
    pub fn went_on(&self, place: usize, since: u64) -> anyhow::Result<()> {
        let last = lock(&self.record.last).get(&place).copied();
        ensure!(last.is_some_and(|last| last > since), "the last began at {last:?} of {since}");
        Ok(())
    }

    /// Stops the clients and checks everything. All managers must be running.
    ///
    /// # Errors
    /// No order of the calls explains the answers, or a watcher did not receive what was committed.
    pub async fn check(self) -> anyhow::Result<()> {
        self.stop.cancel();
        // A client records a call only after it knows the result, so wait for all of them.
        wait::until("the clients have stopped", SOON, async || {
            ensure!(self.clients.is_finished(), "one waits for an answer");
            Ok(())
        })
        .await?;
        // The history ends with one more read of everything.
        let reader = Client {
            number: CLIENTS,
            random: SplitMix::new(0),
            managers: vec![client(&self.sockets[0])],
            known: self.start.clone(),
            record: Arc::clone(&self.record),
        };
        wait::until("all is read", SOON, async || reader.look().await).await?;
        let committed = self.watchers.compared(&self.sockets).await?;
        let (mut calls, mut doubts) = (0, 0);
        for (name, history) in &*lock(&self.record.registers) {
            calls += history.len();
            doubts += history.iter().filter(|call| call.answered.is_none()).count();
            let values = register::values(self.start[name], history).context(name.clone())?;
            explains(name, &values, history, &committed)?;
        }
        let elements = lock(&self.record.elements);
        calls += elements.len();
        doubts += elements.iter().filter(|call| call.answered.is_none()).count();
        set::check(&elements).context("the list of services")?;
        made(&elements, &committed)?;
        crate::say(&format!("{calls} calls in an order, {doubts} in doubt; {committed}"));
        Ok(())
    }
}

impl Drop for Story {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Checks that these values are the committed ones, with one change per version. Indeterminate
/// calls can take effect after the last read.
fn explains(
    name: &str,
    values: &[Versioned],
    history: &[register::Call],
    committed: &Committed,
) -> anyhow::Result<()> {
    let changes = committed.changes_of(name);
    for value in values {
        let change = changes.get(usize::try_from(value.version)? - 1);
        let change = change.with_context(|| format!("nothing is told of {name} as {value:?}"))?;
        let same = scaled_to(&change.text).is_none_or(|to| to == value.value);
        ensure!(same, "{name} became {value:?}, and it is told: {}", change.text);
    }
    let doubts = history.iter().filter(|call| call.answered.is_none());
    let doubts: Vec<_> = doubts.map(|call| call.asked).collect();
    for (version, change) in (1..).zip(&changes).skip(values.len()) {
        let expect = version - 1;
        let late = doubts.iter().any(|asked| match asked {
            register::Ask::Write { expect: of, .. } => *of == expect,
            register::Ask::Read => false,
        });
        ensure!(late, "nobody asked for this change of {name} to {version}: {}", change.text);
    }
    Ok(())
}

/// Checks that the created services are those in the last list. Indeterminate calls can take effect
/// after it.
fn made(elements: &[set::Call], committed: &Committed) -> anyhow::Result<()> {
    let last = elements.iter().rev().find_map(|call| match &call.answered {
        Some((_, set::Answer::Holds(seen))) => Some(seen),
        Some((_, set::Answer::Added | set::Answer::Refused)) | None => None,
    });
    let last = last.context("a list")?;
    let made: Vec<u32> = committed.created().filter_map(element).collect();
    let once: BTreeSet<u32> = made.iter().copied().collect();
    ensure!(made.len() == once.len(), "a service was made twice: {made:?}");
    ensure!(last.is_subset(&once), "listed are {last:?}, and {once:?} were made");
    for late in once.difference(last) {
        let asked = set::Ask::Add(*late);
        let doubt = elements.iter().any(|call| call.asked == asked && call.answered.is_none());
        ensure!(doubt, "{late} was made, and is not in the last list");
    }
    Ok(())
}

/// The number of replicas in the text of an event.
fn scaled_to(text: &str) -> Option<u32> {
    let (_, numbers) = text.split_once(" scaled from ")?;
    numbers.split_whitespace().nth(2)?.parse().ok()
}

impl Record {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn of_register(&self, name: &str, call: register::Call) {
        // A read without a response carries no information.
        if call.answered.is_some() || call.asked != register::Ask::Read {
            lock(&self.registers).entry(name.to_owned()).or_default().push(call);
        }
    }
}

struct Client {
    number: usize,
    random: SplitMix,
    managers: Vec<ServicesClient<Channel>>,
    /// The values that the client last saw.
    known: BTreeMap<String, Versioned>,
    record: Arc<Record>,
}

impl Client {
    async fn run(mut self, stop: CancellationToken) {
        for turn in 0.. {
            if stop.is_cancelled() {
                return;
            }
            sleep(if turn < BRISK { PACE } else { SLOW }).await;
            let place = self.random.below(self.managers.len());
            let name = REGISTERS[self.random.below(REGISTERS.len())];
            match self.random.below(10) {
                0..=3 => self.write(place, name).await,
                4..=7 => self.read(place, name).await,
                8 => self.add(place).await,
                _ => self.list(place).await,
            }
        }
    }

    /// Replaces the value that the client last saw.
    async fn write(&mut self, place: usize, name: &str) {
        let expect = self.known[name].version;
        let number = self.record.value.fetch_add(1, Ordering::SeqCst) + 1;
        let value = u32::try_from(number).unwrap_or(u32::MAX);
        let by_spec = self.random.below(2) == 0;
        let mut services = self.managers[place].clone();
        let write = Box::pin(async move {
            let (service_id, expect_generation) = (name.to_owned(), expect);
            if by_spec {
                let request = UpdateServiceRequest {
                    service_id,
                    expect_generation,
                    spec: Some(spec(name, value)),
                    ..UpdateServiceRequest::default()
                };
                services.update_service(request).await.map(drop)
            } else {
                let request = ScaleServiceRequest {
                    service_id,
                    expect_generation,
                    replicas: value,
                    for_ms: 0,
                    accept: Vec::new(),
                };
                services.scale_service(request).await.map(drop)
            }
        });
        let begun = self.record.tick();
        let answer = match answered(write).await {
            Some(Ok(())) => Some(register::Answer::Written),
            Some(Err(status)) if status.code() == Code::Aborted => Some(register::Answer::Refused),
            Some(Err(_)) | None => None,
        };
        let asked = register::Ask::Write { expect, value };
        if answer == Some(register::Answer::Written) {
            self.known.insert(name.to_owned(), Versioned { version: expect + 1, value });
            lock(&self.record.last).insert(place, begun);
        }
        self.remember(name, asked, begun, answer);
    }

    async fn read(&mut self, place: usize, name: &str) {
        let begun = self.record.tick();
        let Some(found) = self.ask(place, name).await else { return };
        self.known.insert(name.to_owned(), found);
        self.remember(name, register::Ask::Read, begun, Some(register::Answer::Is(found)));
    }

    async fn ask(&self, place: usize, name: &str) -> Option<Versioned> {
        let mut services = self.managers[place].clone();
        let request = GetServiceRequest { service_id: name.to_owned() };
        let answer = answered(services.get_service(request)).await?.ok()?;
        found(&answer.into_inner().service?).ok()
    }

    fn remember(
        &self,
        name: &str,
        asked: register::Ask,
        begun: u64,
        answer: Option<register::Answer>,
    ) {
        let answered = answer.map(|answer| (self.record.tick(), answer));
        self.record.of_register(name, Call { client: self.number, asked, begun, answered });
    }

    /// Creates a service that no other client creates.
    async fn add(&self, place: usize) {
        let mut services = self.managers[place].clone();
        let number = self.record.value.fetch_add(1, Ordering::SeqCst) + 1;
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        let spec = spec(&format!("{ELEMENT}{number}"), 0);
        let begun = self.record.tick();
        let request =
            CreateServiceRequest { spec: Some(spec), skip_resolve: true, accept: Vec::new() };
        let answer = match answered(Box::pin(services.create_service(request))).await {
            Some(Ok(_)) => Some(set::Answer::Added),
            Some(Err(status)) if status.code() == Code::AlreadyExists => Some(set::Answer::Refused),
            Some(Err(_)) | None => None,
        };
        let answered = answer.map(|answer| (self.record.tick(), answer));
        let call = Call { client: self.number, asked: set::Ask::Add(number), begun, answered };
        lock(&self.record.elements).push(call);
    }

    async fn list(&self, place: usize) {
        let mut services = self.managers[place].clone();
        let begun = self.record.tick();
        let listed = answered(services.list_services(ListServicesRequest::default())).await;
        let Some(Ok(listed)) = listed else { return };
        let specs = listed.into_inner().services.into_iter().filter_map(|service| service.spec);
        let seen = specs.filter_map(|spec| element(&spec.name)).collect();
        let answered = Some((self.record.tick(), set::Answer::Holds(seen)));
        let call = Call { client: self.number, asked: set::Ask::Read, begun, answered };
        lock(&self.record.elements).push(call);
    }

    /// Reads everything once.
    async fn look(&self) -> anyhow::Result<()> {
        for name in REGISTERS {
            let begun = self.record.tick();
            let Some(found) = self.ask(0, name).await else { bail!("{name} was not told") };
            self.remember(name, register::Ask::Read, begun, Some(register::Answer::Is(found)));
        }
        let before = lock(&self.record.elements).len();
        self.list(0).await;
        ensure!(lock(&self.record.elements).len() > before, "the services were not listed");
        Ok(())
    }
}

/// The result of a call. `None` if it did not arrive in time.
async fn answered<T>(call: impl Future<Output = Result<T, Status>>) -> Option<Result<T, Status>> {
    timeout(RESPONSE_TIME_MAX, call).await.ok()
}

/// A service that fits on no node, so that its replicas are only a number.
fn spec(name: &str, replicas: u32) -> ServiceSpec {
    let nowhere = "node.labels.of-no-node==true".to_owned();
    ServiceSpec {
        name: name.to_owned(),
        replicas: Some(replicas),
        image: "/of/nobody".to_owned(),
        placement: Some(Placement { constraints: vec![nowhere], ..Placement::default() }),
        ..ServiceSpec::default()
    }
}

fn found(service: &Service) -> anyhow::Result<Versioned> {
    let Some(value) = service.spec.as_ref().and_then(|spec| spec.replicas) else {
        bail!("no number of replicas: {service:?}")
    };
    Ok(Versioned { version: service.generation, value })
}

fn element(name: &str) -> Option<u32> {
    name.strip_prefix(ELEMENT)?.parse().ok()
}

fn client(socket: &std::path::Path) -> ServicesClient<Channel> {
    ServicesClient::new(channel(socket))
}
