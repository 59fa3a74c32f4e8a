//! Answers DNS queries for the cluster's zone.
//!
//! | name, before the zone | resolves to |
//! |---|---|
//! | `NAME` | the service's ready tasks, weighted by its traffic split, or its virtual address |
//! | `vN.NAME`, `stable.NAME`, `canary.NAME`, `preview.NAME`, `green.NAME`, `blue.NAME` | ready tasks of one revision |
//! | `tID.NAME` | one ready task |
//! | `_PORT._PROTOCOL.` before any of the first two rows | the same tasks, with a named port |
//! | `HOST.node` | a machine |
//!
//! During a rollout, `blue.` is the revision that it started from, and `green.` (or `preview.`,
//! `canary.`) is the new one, whatever the traffic split. Otherwise, `blue.` is the stable
//! revision. Reverse lookups work for tasks and nodes.
//!
//! Each of these names also resolves without the zone, as `db` or `canary.web`. A search domain
//! can't do that: Docker sets `ndots:0`, with which musl never searches and glibc asks for the bare
//! name first, and nginx's `resolver` has no search list at all.
//!
//! A known service never gets NXDOMAIN. Without a ready task the answer is NODATA, so a brief
//! outage can't make resolvers cache that the service doesn't exist.

mod message;
mod names;
mod pool;
mod srv;

pub use message::{Answer, AnswerLimit, Data, QueryType, Question};
use message::{parse_label, records};
use names::{Names, unready_of};
pub use pool::{ANSWER_SIZE_MAX, Drawn, Pool, Target};

use crate::id::TaskId;
use crate::spec::{HostName, ServiceName};
use crate::traffic::scope::Aliases;
use crate::traffic::{Host, TrafficView};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

/// The TTL of negative answers. It equals the shortest TTL of positive ones, so that clients find a
/// service within a second of its first ready task.
pub const TTL_NEGATIVE: Duration = crate::traffic::TTL_LIVE;

/// Answers one question from a view. To answer many, keep an [`Index`].
#[must_use]
pub fn answer(view: &TrafficView, question: &Question<'_>, draw: u64) -> Answer {
    Index::new(view, &BTreeSet::new(), None).answer(question, draw)
}

/// An index of a traffic view. Lookup time barely depends on the size of the cluster.
#[derive(Clone, Debug)]
pub struct Index {
    epoch: u64,
    zone: String,
    /// Sorted by name.
    services: Vec<(ServiceName, Arc<Names>)>,
    hosts: Arc<Hosts>,
    aliases: Arc<Aliases>,
    tasks: imbl::OrdMap<Ipv4Addr, (ServiceName, TaskId)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Hosts {
    by_name: BTreeMap<HostName, Host>,
    by_address: BTreeMap<IpAddr, Vec<HostName>>,
    /// The parents of hostnames with several labels, as in `example` for `a.example`. These are
    /// empty non-terminals: they exist, but have no records.
    suffixes: BTreeSet<String>,
}

impl Index {
    /// Indexes a view. Tasks in `unready` are left out even if the view lists them as ready,
    /// because this node's own agent knows better. Unchanged parts of `previous` are reused.
    #[must_use]
    pub fn new(view: &TrafficView, unready: &BTreeSet<TaskId>, previous: Option<&Self>) -> Self {
        let mut tasks = previous.map(|index| index.tasks.clone()).unwrap_or_default();
        if let Some(previous) = previous {
            for (name, names) in &previous.services {
                if !view.services.contains_key(name) {
                    remove_tasks(&mut tasks, name, Some(names));
                }
            }
        }

        let mut services = Vec::with_capacity(view.services.len());
        let mut changed = Vec::new();
        for (name, traffic) in &view.services {
            let excluded = unready_of(traffic, unready);
            let old = previous.and_then(|index| index.names(name.as_str().as_bytes()));
            let names = match old {
                // `old` holds a reference, so any change to the service's traffic has moved it to a
                // new `Arc`.
                Some(old) if Arc::ptr_eq(&old.traffic, traffic) && old.unready == excluded => {
                    old.clone()
                }
                Some(_) | None => {
                    remove_tasks(&mut tasks, name, old);
                    changed.push((name, traffic));
                    Arc::new(Names::new(traffic, excluded))
                }
            };
            services.push((name.clone(), names));
        }

        for (name, traffic) in changed {
            for endpoint in &traffic.endpoints {
                tasks.insert(endpoint.address, (name.clone(), endpoint.task));
            }
        }

        let hosts = match previous {
            Some(index) if index.hosts.by_name == view.hosts => index.hosts.clone(),
            Some(_) | None => Arc::new(Hosts::new(&view.hosts)),
        };
        let zone = view.zone.to_ascii_lowercase();
        let aliases = Arc::new(Aliases::new(view));
        Self { epoch: view.epoch, zone, services, hosts, aliases, tasks }
    }

    /// The name of the service that `name` is an alias of for the task at `caller`, or else `name`
    /// itself.
    #[must_use]
    pub fn unalias<'a>(&'a self, caller: IpAddr, name: &'a [u8]) -> &'a [u8] {
        let IpAddr::V4(caller) = caller.to_canonical() else { return name };
        self.aliases.resolve(caller, name).map_or(name, |service| service.as_str().as_bytes())
    }

    /// Like [`Self::unalias`] for a whole name. An alias stands on its own, or right before the
    /// zone.
    #[must_use]
    pub fn unalias_labels<'a>(&'a self, caller: IpAddr, mut name: Vec<&'a [u8]>) -> Vec<&'a [u8]> {
        if let Some(at) = self.strip_zone(&name).and_then(|labels| labels.len().checked_sub(1)) {
            name[at] = self.unalias(caller, name[at]);
        } else if let IpAddr::V4(caller) = caller.to_canonical()
            && let Some(service) = self.aliases.resolve(caller, &name.join(&b'.'))
        {
            name = vec![service.as_str().as_bytes()];
        }
        name
    }

    /// Whether `caller` is a task that may not reach anything outside the cluster.
    #[must_use]
    pub fn is_internal(&self, caller: IpAddr) -> bool {
        let IpAddr::V4(caller) = caller.to_canonical() else { return false };
        self.aliases.is_internal(caller)
    }

    /// The traffic epoch of the view.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The zone, in lower case, without dots at the ends; empty before there is a cluster.
    #[must_use]
    pub fn zone(&self) -> &str {
        &self.zone
    }

    /// The endpoints of `SERVICE` or `QUALIFIER.SERVICE`, their TTL, and the position of the
    /// service in the view. Labels are in lower case. `None` if there is no such name. Names of
    /// single tasks are not found here.
    #[must_use]
    pub fn pool(
        &self,
        service: &[u8],
        qualifier: Option<&[u8]>,
    ) -> Option<(&Pool, Duration, usize)> {
        let at = self.position(service)?;
        let names = &self.services[at].1;
        names.pool(qualifier).map(|pool| (pool, names.traffic.ttl, at))
    }

    /// Like [`Self::pool`], for the short name `SERVICE` without the zone.
    #[must_use]
    pub fn short_pool(&self, service: &[u8]) -> Option<(&Pool, Duration, usize)> {
        if service == self.zone.as_bytes() || service == b"localhost" {
            return None;
        }
        let at = self.position(service)?;
        let names = &self.services[at].1;
        Some((names.short(), names.traffic.ttl, at))
    }

    /// Answers one question. The same question, index and draw have the same answer.
    #[must_use]
    pub fn answer(&self, question: &Question<'_>, draw: u64) -> Answer {
        debug_assert!(
            question.labels.iter().all(|label| !label.iter().any(u8::is_ascii_uppercase)),
            "names are asked in lower case"
        );

        if let Some(address) = reverse_address(&question.labels) {
            return self.answer_reverse(address, question.kind);
        }

        // A name without the zone may still be the short form of one of ours.
        let labels = self.strip_zone(&question.labels);
        let is_short = labels.is_none();
        let answer = match labels.unwrap_or(&question.labels) {
            // Outside the zone, names such as `localhost` and `blue.com` are never ours.
            [] | [b"node"] | [.., b"localhost"] if is_short => Answer::NoSuchName,
            [_, .., last] if is_short && is_top_level_domain(last) => Answer::NoSuchName,
            // The zone itself, and `node.ZONE`.
            [] if question.kind == QueryType::Soa => records(TTL_NEGATIVE, vec![Data::Soa]),
            [] | [b"node"] => Answer::NoData,
            [host @ .., b"node"] => self.answer_host(host, question.kind),
            [rest @ .., service] => match self.names(service) {
                Some(names) => self.answer_service(names, rest, service, question, draw),
                None => Answer::NoSuchName,
            },
        };

        match answer {
            // Leave unknown short names to the upstream servers: a service named `app` must not
            // hide `example.app`.
            Answer::NoSuchName if is_short => Answer::Foreign,
            _ if question.kind == QueryType::Any => Answer::Refused,
            Answer::Foreign
            | Answer::NoSuchName
            | Answer::NoData
            | Answer::Refused
            | Answer::Records { .. } => answer,
        }
    }

    /// The labels before the zone; `None` for a name outside of it.
    fn strip_zone<'q, 'a>(&self, labels: &'q [&'a [u8]]) -> Option<&'q [&'a [u8]]> {
        if self.zone.is_empty() {
            return None;
        }

        let zone = self.zone.split('.').rev().map(str::as_bytes);
        let depth = zone.clone().count();
        let split = labels.len().checked_sub(depth)?;
        let is_in_zone = labels.iter().rev().zip(zone).all(|(label, expected)| *label == expected);
        is_in_zone.then(|| &labels[..split])
    }

    fn names(&self, service: &[u8]) -> Option<&Arc<Names>> {
        self.position(service).map(|at| &self.services[at].1)
    }

    fn position(&self, service: &[u8]) -> Option<usize> {
        self.services.binary_search_by(|(name, _)| name.as_str().as_bytes().cmp(service)).ok()
    }

    /// Answers for `PREFIX.SERVICE`. The examples below are for a service `web`.
    fn answer_service(
        &self,
        names: &Names,
        prefix: &[&[u8]],
        service: &[u8],
        question: &Question<'_>,
        draw: u64,
    ) -> Answer {
        let service = String::from_utf8_lossy(service);
        let kind = question.kind;
        let pick = |pool| pick_targets(pool, question.room, draw);

        match prefix {
            // The TXT record of `web`, which describes its traffic split.
            [] if kind == QueryType::Txt => {
                records(names.traffic.ttl, vec![names.text(self.epoch)])
            }
            // `web` without the zone, which prefers the virtual address.
            [] if kind == QueryType::A && question.labels.len() == 1 => {
                addresses(&pick(names.short()), names.traffic.ttl)
            }
            // `t42.web`. This must precede the next arm, which would take `t42` for a qualifier.
            [task] if let Some(task) = parse_label::<TaskId>(task) => names.task(task, kind),
            // `web`, or with a qualifier: `canary.web`, `v3.web`.
            [] | [_] => match names.pool(prefix.first().copied()) {
                Some(pool) if kind == QueryType::A => addresses(&pick(pool), names.traffic.ttl),
                Some(_) => Answer::NoData,
                // `_tcp.web` exists only as the parent of SRV names.
                None if names.has_protocol(prefix) => Answer::NoData,
                None => Answer::NoSuchName,
            },
            // `_http._tcp.web` or `_http._tcp.canary.web`.
            [port, protocol, qualifier @ ..] if qualifier.len() <= 1 => {
                let pool = names.pool(qualifier.first().copied());
                match (names.port(port, protocol), pool) {
                    (Some(port), Some(pool)) if kind == QueryType::Srv => {
                        let domain = format!("{service}.{}", self.zone);
                        srv::answer(pool, port, &domain, question, names.traffic.ttl, draw)
                    }
                    (Some(_), Some(_)) => Answer::NoData,
                    (Some(_), None) | (None, Some(_) | None) => Answer::NoSuchName,
                }
            }
            [..] => Answer::NoSuchName,
        }
    }

    fn answer_host(&self, labels: &[&[u8]], kind: QueryType) -> Answer {
        let name = String::from_utf8_lossy(&labels.join(&b'.')).into_owned();
        let Ok(host) = HostName::parse(&name) else { return Answer::NoSuchName };
        match (self.hosts.by_name.get(&host).map(|host| host.address), kind) {
            (Some(IpAddr::V4(address)), QueryType::A) => {
                records(crate::traffic::TTL, vec![Data::A(address)])
            }
            (Some(IpAddr::V6(address)), QueryType::Aaaa) => {
                records(crate::traffic::TTL, vec![Data::Aaaa(address)])
            }
            (Some(_), _) => Answer::NoData,
            (None, _) if self.hosts.suffixes.contains(&name) => Answer::NoData,
            (None, _) => Answer::NoSuchName,
        }
    }

    /// Answers a reverse lookup. For addresses outside of the cluster, an upstream server has to
    /// answer.
    fn answer_reverse(&self, address: IpAddr, kind: QueryType) -> Answer {
        let mut data = Vec::new();
        if let IpAddr::V4(address) = address
            && let Some((service, task)) = self.tasks.get(&address)
        {
            data.push(Data::Ptr(format!("{task}.{service}.{}", self.zone)));
        }
        let hosts = self.hosts.by_address.get(&address).into_iter().flatten();
        data.extend(hosts.map(|host| Data::Ptr(format!("{host}.node.{}", self.zone))));

        match kind {
            _ if data.is_empty() || self.zone.is_empty() => Answer::Foreign,
            QueryType::Ptr => records(crate::traffic::TTL, data),
            QueryType::Any => Answer::Refused,
            QueryType::A
            | QueryType::Aaaa
            | QueryType::Srv
            | QueryType::Txt
            | QueryType::Soa
            | QueryType::Other => Answer::NoData,
        }
    }
}

impl Hosts {
    fn new(by_name: &BTreeMap<HostName, Host>) -> Self {
        let mut by_address: BTreeMap<IpAddr, Vec<HostName>> = BTreeMap::new();
        let mut suffixes = BTreeSet::new();
        for (name, host) in by_name {
            by_address.entry(host.address).or_default().push(name.clone());
            let mut rest = name.as_str();
            while let Some((_, suffix)) = rest.split_once('.') {
                suffixes.insert(suffix.to_owned());
                rest = suffix;
            }
        }
        Self { by_name: by_name.clone(), by_address, suffixes }
    }
}

/// The endpoints that an answer names, in its order.
fn pick_targets(pool: &Pool, room: AnswerLimit, draw: u64) -> Vec<&Target> {
    match room {
        AnswerLimit::Packet(_) => pool.draw(draw).iter().collect(),
        AnswerLimit::Stream => pool.draw_all(draw),
    }
}

fn addresses(targets: &[&Target], ttl: Duration) -> Answer {
    if targets.is_empty() {
        return Answer::NoData;
    }
    records(ttl, targets.iter().map(|target| Data::A(target.address)).collect())
}

fn remove_tasks(
    tasks: &mut imbl::OrdMap<Ipv4Addr, (ServiceName, TaskId)>,
    service: &ServiceName,
    names: Option<&Arc<Names>>,
) {
    let Some(names) = names else { return };
    for endpoint in &names.traffic.endpoints {
        let is_same_task =
            |(name, task): &(ServiceName, TaskId)| name == service && *task == endpoint.task;
        if tasks.get(&endpoint.address).is_some_and(is_same_task) {
            tasks.remove(&endpoint.address);
        }
    }
}

/// The address in a reverse name such as `4.3.2.1.in-addr.arpa`.
fn reverse_address(labels: &[&[u8]]) -> Option<IpAddr> {
    match labels {
        [digits @ .., b"in-addr", b"arpa"] if digits.len() == 4 => {
            let mut octets = [0; 4];
            for (octet, label) in octets.iter_mut().rev().zip(digits) {
                *octet = parse_label::<u8>(label).filter(|n| n.to_string().as_bytes() == *label)?;
            }
            Some(IpAddr::from(octets))
        }
        [digits @ .., b"ip6", b"arpa"] if digits.len() == 32 => {
            let mut bits: u128 = 0;
            for label in digits.iter().rev() {
                let [digit] = label else { return None };
                bits = bits << 4 | u128::from(char::from(*digit).to_digit(16)?);
            }
            Some(IpAddr::from(bits.to_be_bytes()))
        }
        [..] => None,
    }
}

/// Whether a service with this name could shadow real domains, as a service `com` would `blue.com`.
/// That covers every country code and the common generic domains.
fn is_top_level_domain(label: &[u8]) -> bool {
    const GENERIC: &str =
        "app biz cloud com dev edu gov info int mil net online org page site store tech xyz";
    label.len() == 2 || GENERIC.split(' ').any(|domain| domain.as_bytes() == label)
}

#[cfg(test)]
mod tests;
