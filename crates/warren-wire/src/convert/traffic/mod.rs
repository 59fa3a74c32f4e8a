//! The messages of the traffic view, in full or as changes.

mod columns;
mod compression;

pub use columns::{steps, tasks};

use super::{each, node, optional, port, text};
use crate::channel::SESSION_BYTES_MAX;
use crate::internal;
use crate::v1;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use warren_core::id::{RevisionNumber, TaskId};
use warren_core::spec::FieldError;
use warren_core::time::millis;
use warren_core::traffic::{
    Endpoint, Host, PublishedTraffic, RouteTraffic, ServiceTraffic, TrafficView,
};
use warren_core::units::Weight;

/// The maximum number of endpoints in one message, about 40 KiB before compression. A connection
/// keeps a buffer as large as its largest message, and the leader has one connection for each node.
const ITEMS_PER_MESSAGE: usize = 4_000;
/// How many endpoints take as much space as one published port or route.
const ITEMS_PER_PORT: usize = 10;
/// How many endpoints take as much space as one host.
const ITEMS_PER_HOST: usize = 8;

/// The message with the full view, whose digest is `digest`.
#[must_use]
pub fn full(view: &TrafficView, digest: [u8; 32]) -> internal::Traffic {
    internal::Traffic { digest: digest.to_vec(), full: true, ..diff(&TrafficView::default(), view) }
}

/// The message that changes `old` to `new`, whose digest is `digest`. Absent if they are equal.
#[must_use]
pub fn changes(
    old: &TrafficView,
    new: &TrafficView,
    digest: [u8; 32],
) -> Option<internal::Traffic> {
    (old != new).then(|| internal::Traffic { digest: digest.to_vec(), ..diff(old, new) })
}

/// The message that tells a node to serve from `view`, which the node already has.
#[must_use]
pub fn confirm(view: &TrafficView, digest: [u8; 32]) -> internal::Traffic {
    internal::Traffic { digest: digest.to_vec(), ..diff(view, view) }
}

/// Splits `traffic` into messages and encodes them.
#[must_use]
pub fn encode(traffic: internal::Traffic) -> Vec<Vec<u8>> {
    into_parts(traffic).iter().map(internal::Traffic::encode_to_vec).collect()
}

/// Like [`encode`], but compresses large messages, which pays off if they cross the network.
#[must_use]
pub fn encode_compressed(traffic: internal::Traffic) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    for mut part in into_parts(traffic) {
        compression::compress(&mut part);
        messages.push(part.encode_to_vec());
    }
    messages
}

/// Splits a message, and marks which part is the last.
fn into_parts(mut traffic: internal::Traffic) -> Vec<internal::Traffic> {
    let digest = std::mem::take(&mut traffic.digest);
    let mut parts = split(traffic);
    let last = parts.len().saturating_sub(1);
    for (at, part) in parts.iter_mut().enumerate() {
        part.more = at < last;
    }
    parts[last].digest = digest;
    parts
}

/// Decodes one of the messages from [`encode`] or [`encode_compressed`].
///
/// # Errors
/// The bytes are not such a message.
pub fn decode(bytes: &[u8]) -> Result<internal::Traffic, FieldError> {
    let mut message = internal::Traffic::decode(bytes)
        .map_err(|error| FieldError::new("traffic", error.to_string()))?;
    compression::decompress(&mut message, SESSION_BYTES_MAX)?;
    Ok(message)
}

/// Splits a message into messages of limited size, which must be merged in this order.
fn split(mut traffic: internal::Traffic) -> Vec<internal::Traffic> {
    let services = std::mem::take(&mut traffic.services);
    let hosts = std::mem::take(&mut traffic.hosts);
    let empty_part = internal::Traffic {
        epoch: traffic.epoch,
        zone: traffic.zone.clone(),
        pool: traffic.pool.clone(),
        ..internal::Traffic::default()
    };

    let mut parts = Vec::new();
    let mut part = traffic;
    let mut items_left = ITEMS_PER_MESSAGE;
    for service in services.into_iter().flat_map(split_service) {
        let port_items = (service.published.len() + service.routes.len()) * ITEMS_PER_PORT;
        let items = columns::count(service.endpoints.as_ref()).max(1) + port_items;
        if items > items_left {
            parts.push(std::mem::replace(&mut part, empty_part.clone()));
            items_left = ITEMS_PER_MESSAGE;
        }
        items_left = items_left.saturating_sub(items);
        part.services.push(service);
    }

    for host in hosts {
        if items_left < ITEMS_PER_HOST {
            parts.push(std::mem::replace(&mut part, empty_part.clone()));
            items_left = ITEMS_PER_MESSAGE;
        }
        items_left -= ITEMS_PER_HOST;
        part.hosts.push(host);
    }

    parts.push(part);
    parts
}

/// Splits a service into parts that fit into messages. The first part has everything except the
/// endpoints that the other parts add.
fn split_service(mut service: internal::ServiceTraffic) -> Vec<internal::ServiceTraffic> {
    let parts = columns::split(service.endpoints.take().unwrap_or_default(), ITEMS_PER_MESSAGE);
    let continuation =
        internal::ServiceTraffic { partial: true, removed_steps: Vec::new(), ..service.clone() };
    let mut pieces = Vec::with_capacity(parts.len());
    for endpoints in parts {
        let piece = if pieces.is_empty() { &service } else { &continuation };
        pieces.push(internal::ServiceTraffic { endpoints: Some(endpoints), ..piece.clone() });
    }
    pieces
}

fn diff(old: &TrafficView, new: &TrafficView) -> internal::Traffic {
    let mut services = Vec::new();
    for (name, service) in &new.services {
        match old.services.get(name) {
            None => services.push(render(name.as_str(), service)),
            // Comparing the pointers is only a shortcut.
            Some(previous) if Arc::ptr_eq(previous, service) || previous == service => {}
            Some(previous) => services.push(change(name.as_str(), previous, service)),
        }
    }
    let removed_services = old.services.keys().filter(|name| !new.services.contains_key(name));

    let hosts = new.hosts.iter().filter(|(name, host)| old.hosts.get(name) != Some(host));
    let removed_hosts = old.hosts.keys().filter(|name| !new.hosts.contains_key(name));

    internal::Traffic {
        epoch: new.epoch,
        zone: new.zone.clone(),
        pool: new.pool.map(|pool| pool.to_string()),
        proxies: (old.proxies != new.proxies).then(|| super::encode(&new.proxies)),
        services,
        removed_services: removed_services.map(ToString::to_string).collect(),
        hosts: hosts.map(|(name, host)| render_host(name.to_string(), host)).collect(),
        removed_hosts: removed_hosts.map(ToString::to_string).collect(),
        ..internal::Traffic::default()
    }
}

fn render_host(hostname: String, host: &Host) -> internal::Host {
    internal::Host {
        hostname,
        address: host.address.to_string(),
        node_id: host.node.to_string(),
        subnet: host.subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
        encryption: node::render_encryption(host.encryption),
        hides_clients: host.hides_clients,
        virtual_share: host.virtual_share.map(|net| net.to_string()).unwrap_or_default(),
    }
}

/// The change to an existing service, with only the endpoints that differ.
fn change(name: &str, old: &ServiceTraffic, new: &ServiceTraffic) -> internal::ServiceTraffic {
    let (changed, removed) = endpoint_changes(old, new);
    internal::ServiceTraffic {
        partial: true,
        endpoints: Some(columns::render(changed)),
        removed_steps: steps(removed),
        ..render_without_endpoints(name, new)
    }
}

/// The endpoints that are new or different in `new`, and the tasks that no longer serve. Both
/// services order their endpoints by task ID, so one pass over both is enough.
fn endpoint_changes<'a>(
    old: &ServiceTraffic,
    new: &'a ServiceTraffic,
) -> (Vec<&'a Endpoint>, Vec<TaskId>) {
    let mut changed = Vec::new();
    let mut removed = Vec::new();
    let mut before = old.endpoints.iter().peekable();
    for endpoint in &new.endpoints {
        while let Some(gone) = before.next_if(|previous| previous.task < endpoint.task) {
            removed.push(gone.task);
        }
        let previous = before.next_if(|previous| previous.task == endpoint.task);
        if previous != Some(endpoint) {
            changed.push(endpoint);
        }
    }
    removed.extend(before.map(|gone| gone.task));
    (changed, removed)
}

/// Applies `message` to `view`, and returns the new view. A full message replaces everything.
///
/// # Errors
/// The first invalid field.
pub fn merge(view: &TrafficView, message: internal::Traffic) -> Result<TrafficView, FieldError> {
    let mut next = if message.full { TrafficView::default() } else { view.clone() };
    merge_into(&mut next, message)?;
    Ok(next)
}

/// Like [`merge`], but changes the view in place, for a view that arrives in many messages.
///
/// # Errors
/// As [`merge`]. Then the view is unusable.
pub fn merge_into(view: &mut TrafficView, message: internal::Traffic) -> Result<(), FieldError> {
    if message.full {
        *view = TrafficView::default();
    }
    view.epoch = message.epoch;
    view.zone = message.zone;
    view.pool = message.pool.map(|pool| text("pool", &pool)).transpose()?;
    if let Some(proxies) = &message.proxies {
        view.proxies = super::decode("proxies", proxies)?;
    }

    for name in &message.removed_services {
        view.services.remove(&text("removed_services", name)?);
    }
    for (i, service) in message.services.into_iter().enumerate() {
        let name = text(&format!("services[{i}].name"), &service.name)?;
        let old_endpoints = match view.services.get(&name) {
            Some(old) if service.partial => old.endpoints.clone(),
            Some(_) | None => Vec::new(),
        };
        let service =
            parse(service, old_endpoints).map_err(|e| e.within(&format!("services[{i}]")))?;
        view.services.insert(name, Arc::new(service));
    }

    for name in &message.removed_hosts {
        view.hosts.remove(&text("removed_hosts", name)?);
    }
    for host in message.hosts {
        let parsed = Host {
            node: text("hosts.node_id", &host.node_id)?,
            address: text("hosts.address", &host.address)?,
            subnet: optional("hosts.subnet", &host.subnet)?,
            encryption: node::encryption(host.encryption.as_ref())?,
            hides_clients: host.hides_clients,
            virtual_share: optional("hosts.virtual_share", &host.virtual_share)?,
        };
        view.hosts.insert(text("hosts.hostname", &host.hostname)?, parsed);
    }
    Ok(())
}

/// Parses a service. Its `previous` endpoints stay unless the message changes them.
fn parse(
    service: internal::ServiceTraffic,
    previous: Vec<Endpoint>,
) -> Result<ServiceTraffic, FieldError> {
    let revision = |number: u32| (number > 0).then_some(RevisionNumber(number));
    let weights = service.weights.into_iter().map(weight);
    let changed_endpoints = columns::parse(service.endpoints.unwrap_or_default())?;
    let removed_tasks = tasks("removed_steps", &service.removed_steps)?;

    Ok(ServiceTraffic {
        split_epoch: service.split_epoch,
        weights: weights.collect::<Result<_, _>>()?,
        stand_ins: service.stand_ins.into_iter().map(RevisionNumber).collect(),
        stable: revision(service.stable),
        incoming: revision(service.incoming),
        outgoing: revision(service.outgoing),
        ttl: Duration::from_millis(service.ttl_ms),
        ports: each("ports", &service.ports, |port| super::decode("", port))?,
        endpoints: merge_endpoints(previous, changed_endpoints, removed_tasks),
        published: each("published", service.published, parse_published)?,
        drain: Duration::from_millis(service.drain_ms),
        routes: each("routes", service.routes, parse_route)?,
        virtual_address: optional("virtual_address", &service.virtual_address)?,
        address_mode: optional("address_mode", &service.address_mode)?.unwrap_or_default(),
        split: service.split.map(|split| super::decode("split", &split)).transpose()?,
        app: service.app.map(|app| text("app", &app)).transpose()?,
        scope: service.scope.map(|scope| super::decode("scope", &scope)).transpose()?,
        is_set_here: service.is_set_here,
        incoming_was_public: service.incoming_was_public,
        is_held: service.is_held,
        peers: each("peers", &service.peers, |name| text("", name))?,
    })
}

fn parse_published(published: internal::PublishedTraffic) -> Result<PublishedTraffic, FieldError> {
    let port = super::decode("port", &published.port)?;
    let app = text("app", &published.app)?;
    Ok(PublishedTraffic { port: Arc::new(port), app, targets: parse_targets(&published.targets)? })
}

fn parse_route(traffic: internal::RouteTraffic) -> Result<RouteTraffic, FieldError> {
    let route = super::decode("route", &traffic.route)?;
    let app = text("app", &traffic.app)?;
    Ok(RouteTraffic { route: Arc::new(route), app, targets: parse_targets(&traffic.targets)? })
}

fn parse_targets(
    targets: &[internal::RevisionPort],
) -> Result<Vec<(RevisionNumber, u16)>, FieldError> {
    let target = |target: &internal::RevisionPort| {
        Ok((RevisionNumber(target.revision), port("targets.port", target.port)?))
    };
    targets.iter().map(target).collect()
}

fn merge_endpoints(
    previous: Vec<Endpoint>,
    received: Vec<Endpoint>,
    removed: Vec<TaskId>,
) -> Vec<Endpoint> {
    if previous.is_empty() {
        return received;
    }
    let removed: BTreeSet<TaskId> = removed.into_iter().collect();
    let kept = previous.into_iter().filter(|endpoint| !removed.contains(&endpoint.task));
    let merged: BTreeMap<_, _> =
        kept.chain(received).map(|endpoint| (endpoint.task, endpoint)).collect();
    merged.into_values().collect()
}

fn render(name: &str, service: &ServiceTraffic) -> internal::ServiceTraffic {
    let endpoints = Some(columns::render(&service.endpoints));
    internal::ServiceTraffic { endpoints, ..render_without_endpoints(name, service) }
}

fn render_without_endpoints(name: &str, service: &ServiceTraffic) -> internal::ServiceTraffic {
    internal::ServiceTraffic {
        name: name.to_owned(),
        split_epoch: service.split_epoch,
        weights: render_weights(&service.weights),
        stand_ins: service.stand_ins.iter().map(|number| number.0).collect(),
        stable: service.stable.map_or(0, |number| number.0),
        incoming: service.incoming.map_or(0, |number| number.0),
        outgoing: service.outgoing.map_or(0, |number| number.0),
        ttl_ms: millis(service.ttl),
        ports: service.ports.iter().map(super::encode).collect(),
        published: service.published.iter().map(render_published).collect(),
        drain_ms: millis(service.drain),
        routes: service.routes.iter().map(render_route).collect(),
        virtual_address: service.virtual_address.map(|ip| ip.to_string()).unwrap_or_default(),
        address_mode: service.address_mode.to_string(),
        split: service.split.as_ref().map(super::encode),
        app: service.app.as_ref().map(ToString::to_string),
        scope: service.scope.as_ref().map(super::encode),
        is_set_here: service.is_set_here,
        incoming_was_public: service.incoming_was_public,
        is_held: service.is_held,
        peers: service.peers.iter().map(ToString::to_string).collect(),
        ..internal::ServiceTraffic::default()
    }
}

fn render_published(published: &PublishedTraffic) -> internal::PublishedTraffic {
    internal::PublishedTraffic {
        port: super::encode(&published.port),
        app: published.app.to_string(),
        targets: render_targets(&published.targets),
    }
}

fn render_route(traffic: &RouteTraffic) -> internal::RouteTraffic {
    internal::RouteTraffic {
        route: super::encode(&traffic.route),
        app: traffic.app.to_string(),
        targets: render_targets(&traffic.targets),
    }
}

fn render_targets(targets: &[(RevisionNumber, u16)]) -> Vec<internal::RevisionPort> {
    let target = |(revision, port): &(RevisionNumber, u16)| internal::RevisionPort {
        revision: revision.0,
        port: u32::from(*port),
    };
    targets.iter().map(target).collect()
}

/// Converts the traffic weights of revisions to messages.
#[must_use]
pub fn render_weights(weights: &[(RevisionNumber, Weight)]) -> Vec<v1::VersionWeight> {
    let share = |(revision, weight): &(RevisionNumber, Weight)| v1::VersionWeight {
        version: revision.0,
        per_mille: weight.per_mille().into(),
    };
    weights.iter().map(share).collect()
}

/// Parses the traffic weight of a revision.
///
/// # Errors
/// It exceeds 100%.
pub fn weight(share: v1::VersionWeight) -> Result<(RevisionNumber, Weight), FieldError> {
    let weight = u16::try_from(share.per_mille).ok().and_then(Weight::from_per_mille);
    let weight = weight.ok_or_else(|| FieldError::new("weights.per_mille", "write 0 to 1000"))?;
    Ok((RevisionNumber(share.version), weight))
}
