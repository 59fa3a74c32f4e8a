//! Forwards queries for names outside the zone to the machine's own DNS servers.

use crate::metrics;
use crate::reply::Reply;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{LowerQuery, ResponseCode};
use hickory_proto::rr::RecordType;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError, NoRecords};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// The timeout per upstream. Clients retry after 5s, so a second upstream must have answered by
/// then.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an upstream has before the next is asked too. A dead one delays each query by this
/// much.
const HEAD_START: Duration = Duration::from_millis(400);
/// The overall timeout for a forwarded query.
const QUERY_TIMEOUT: Duration = Duration::from_millis(4500);
/// Maximum number of queries waiting for upstreams. The resolver has room for more, so it can still
/// answer for the zone while upstreams are unresponsive.
const QUERIES_MAX: usize = 192;
/// Cache capacity. Each answer takes about 1 KiB.
const CACHE_ANSWERS_MAX: u64 = 4096;
/// Cap on the TTL of cached answers: a day, as is common for DNS servers.
const TTL_MAX: Duration = Duration::from_hours(24);
/// Cap on the TTL of cached negative answers, as RFC 2308 suggests.
const TTL_NEGATIVE_MAX: Duration = Duration::from_hours(1);

/// Sends queries to upstreams and caches their answers.
pub(crate) struct Forwarder {
    /// One for each upstream, in their order.
    resolvers: Vec<TokioResolver>,
    permits: Semaphore,
}

impl Forwarder {
    /// Creates a forwarder for `upstreams`. Returns `None` if there are none, or if the resolver
    /// can't be built.
    pub(crate) fn new(upstreams: &[SocketAddr]) -> Option<Self> {
        let resolvers: Vec<_> =
            upstreams.iter().filter_map(|upstream| resolver(*upstream)).collect();
        (!resolvers.is_empty()).then(|| Self { resolvers, permits: Semaphore::new(QUERIES_MAX) })
    }

    /// Asks the upstreams, each with a head start over the next. A denial only counts once those
    /// before it have failed, because a private server often comes before a faster public one that
    /// doesn't know its names.
    async fn ask<'f, T, F>(&'f self, lookup: impl Fn(&'f TokioResolver) -> F) -> Result<T, NetError>
    where
        F: Future<Output = Result<T, NetError>>,
    {
        let mut lookups = FuturesUnordered::new();
        let mut pending = BTreeSet::new();
        for (position, resolver) in (0..).zip(&self.resolvers) {
            pending.insert(position);
            let lookup = lookup(resolver);
            lookups.push(async move {
                if position > 0 {
                    sleep(HEAD_START * position).await;
                }
                (position, lookup.await)
            });
        }

        let mut last_error = NetError::NoConnections;
        let mut denials = BTreeMap::new();
        while let Some((position, result)) = lookups.next().await {
            pending.remove(&position);
            match result {
                Ok(found) => return Ok(found),
                Err(error @ NetError::Dns(DnsError::NoRecordsFound(_))) => {
                    denials.insert(position, error);
                }
                Err(error) => last_error = error,
            }

            if let Some(denial) = denials.first_entry()
                && pending.first().is_none_or(|waiting| waiting > denial.key())
            {
                return Err(denial.remove());
            }
        }
        Err(last_error)
    }

    /// Answers one query from the cache or from the upstreams.
    pub(crate) async fn forward(&self, query: &LowerQuery) -> Reply {
        if is_meta(query.query_type()) {
            return Reply::code(ResponseCode::Refused);
        }
        let Ok(_permit) = self.permits.try_acquire() else {
            metrics::record_forward("busy", Duration::ZERO);
            return Reply::code(ResponseCode::ServFail);
        };

        let start = Instant::now();
        let mut name = hickory_proto::rr::Name::clone(query.name());
        name.set_fqdn(true);
        let lookup = self.ask(|resolver| resolver.lookup(name.clone(), query.query_type()));
        let lookup = timeout(QUERY_TIMEOUT, lookup).await;

        let (reply, result) = match lookup {
            Ok(Ok(found)) => {
                let mut reply = Reply::code(ResponseCode::NoError);
                reply.answers.extend_from_slice(found.answers());
                (reply, "found")
            }
            Ok(Err(NetError::Dns(DnsError::NoRecordsFound(absent)))) => {
                (negative(absent), "absent")
            }
            Ok(Err(NetError::Dns(DnsError::ResponseCode(code)))) => (Reply::code(code), "refused"),
            Ok(Err(error)) => {
                tracing::debug!(%error, "upstream cannot be asked");
                (Reply::code(ResponseCode::ServFail), "failed")
            }
            Err(_) => (Reply::code(ResponseCode::ServFail), "timeout"),
        };
        metrics::record_forward(result, start.elapsed());
        reply
    }
}

/// A caching client of one upstream.
fn resolver(upstream: SocketAddr) -> Option<TokioResolver> {
    let mut server = NameServerConfig::udp_and_tcp(upstream.ip());
    for connection in &mut server.connections {
        connection.port = upstream.port();
    }
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());

    let options = builder.options_mut();
    options.timeout = ATTEMPT_TIMEOUT;
    options.attempts = 1;
    options.cache_size = CACHE_ANSWERS_MAX;
    options.positive_max_ttl = Some(TTL_MAX);
    options.negative_max_ttl = Some(TTL_NEGATIVE_MAX);
    // The host's /etc/hosts doesn't apply to its containers.
    options.use_hosts_file = ResolveHosts::Never;
    // 0x20 encoding: a spoofed answer must also match the name's randomized case.
    options.case_randomization = true;
    options.max_active_requests = QUERIES_MAX;

    let built = builder.build();
    built.inspect_err(|error| tracing::error!(%upstream, %error, "cannot create a DNS client")).ok()
}

/// Resolves a hostname through `upstreams`, bypassing any cache. An empty list means that it has no
/// addresses.
///
/// # Errors
/// No upstream answers. The error is a human-readable message.
pub async fn addresses_of(upstreams: &[SocketAddr], host: &str) -> Result<Vec<IpAddr>, String> {
    let forwarder = Forwarder::new(upstreams).ok_or("there is no DNS server to ask")?;
    // The trailing dot prevents other names from being tried.
    let lookup = forwarder.ask(|resolver| resolver.lookup_ip(format!("{host}.")));
    match timeout(QUERY_TIMEOUT, lookup).await {
        Ok(Ok(found)) => Ok(found.iter().collect()),
        Ok(Err(NetError::Dns(DnsError::NoRecordsFound(_)))) => Ok(Vec::new()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the DNS servers do not respond".to_owned()),
    }
}

/// Converts an upstream's negative answer (NXDOMAIN or NODATA). It keeps the SOA so that the client
/// can cache it.
fn negative(absent: NoRecords) -> Reply {
    let mut reply = Reply::code(absent.response_code);
    reply.authorities.extend(absent.soa.map(|soa| soa.into_record_of_rdata()));
    reply
}

/// Whether this is a meta or query type rather than a data type (RFC 6895). Such queries aren't
/// forwarded.
fn is_meta(kind: RecordType) -> bool {
    let code = u16::from(kind);
    kind == RecordType::OPT || (128..=255).contains(&code)
}
