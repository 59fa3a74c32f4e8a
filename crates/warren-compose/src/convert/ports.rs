//! Converts `ports` and `expose`.

use super::Converter;
use super::service::push;
use crate::node::{Node, Position, child};
use serde_json::{Value as Json, json};

/// Consecutive ports that are published alike, from one entry of the file.
#[derive(Clone, Copy, PartialEq)]
struct Range<'n> {
    at: &'n Position,
    address: Option<&'n str>,
    protocol: &'n str,
    published: i64,
    target: i64,
    count: i64,
}

impl Converter<'_> {
    pub(super) fn ports(&mut self, service: &Node, manifest: &mut Json, path: &str) {
        let (path, mut ranges) = (&child(path, "ports"), Vec::<Range<'_>>::new());
        let exposed = service
            .items("expose")
            .iter()
            .filter_map(|port| port.as_str()?.trim_end_matches("/tcp").parse().ok());
        let mut declared: Vec<i64> = exposed.collect();
        for port in service.items("ports") {
            let (target, protocol) = (
                port.int_at("target").unwrap_or_default(),
                port.str_at("protocol").unwrap_or("tcp"),
            );
            // Of a range, Docker would choose any free port.
            let first =
                port.str_at("published").and_then(|text| text.split('-').next()?.parse().ok());
            let Some(published) = first.filter(|port| *port != 0) else {
                declared.extend((protocol == "tcp").then_some(target));
                self.note(port, path, "opens no port, because a random one is useless in a cluster: write PUBLISHED:TARGET");
                continue;
            };
            if port.str_at("mode") == Some("host") {
                push(
                    manifest,
                    "ports",
                    json!({ "container": target, "protocol": protocol, "host": published }),
                );
                continue;
            }
            let is_http = protocol == "tcp" && speaks_http(service, target);
            declared.extend(is_http.then_some(target));
            let address =
                port.str_at("host_ip").filter(|address| !["", "0.0.0.0", "::"].contains(address));
            let (at, protocol) = (&port.at, if is_http { "http" } else { protocol });
            let next = |last: &Range<'_>| (last.published + last.count, last.target + last.count);
            match ranges.last_mut() {
                Some(last)
                    if (last.at, last.protocol, next(last))
                        == (at, protocol, (published, target)) =>
                {
                    last.count += 1
                }
                Some(_) | None => {
                    ranges.push(Range { at, address, protocol, published, target, count: 1 })
                }
            }
        }
        for Range { address, protocol, published, target, count, .. } in ranges {
            let range = |first: i64| {
                if count == 1 {
                    first.to_string()
                } else {
                    format!("{first}-{}", first + count - 1)
                }
            };
            let mut port =
                json!({ "port": range(published), "to": range(target), "protocol": protocol });
            address.inspect(|address| port["address"] = (*address).into());
            push(manifest, "publish", port);
        }
        declare(service, manifest, declared);
    }
}

/// Names the TCP ports among `declared` that carry HTTP, so that their requests are judged.
fn declare(service: &Node, manifest: &mut Json, mut declared: Vec<i64>) {
    // A route without a port of its own goes to the only one that there is.
    let is_routed = manifest.get("routes").is_some();
    if is_routed && declared.is_empty() {
        declared.extend(service.items("ports").iter().filter_map(|port| port.int_at("target")));
    }
    declared.sort_unstable();
    declared.dedup();
    for &number in &declared {
        let has_host = manifest["ports"]
            .as_array()
            .is_some_and(|ports| ports.iter().any(|port| port["container"] == number));
        if !has_host && (speaks_http(service, number) || (is_routed && declared.len() == 1)) {
            push(
                manifest,
                "ports",
                json!({ "name": format!("http-{number}"), "container": number }),
            );
        }
    }
}

/// Whether the file says that a port carries HTTP, in `app_protocol` or in the URL of its health check. Other ports
/// stay TCP, because guessing wrong would break them.
fn speaks_http(service: &Node, number: i64) -> bool {
    let is_declared = |port: &Node| {
        port.int_at("target") == Some(number) && port.str_at("app_protocol") == Some("http")
    };
    let words = service.items("healthcheck.test").iter().filter_map(Node::as_str);
    let mut urls = words.flat_map(|word| word.split("http://").skip(1));
    service.items("ports").iter().any(is_declared)
        || urls.any(|url| {
            let authority = url
                .split(|letter: char| !letter.is_ascii_alphanumeric() && !".:-".contains(letter))
                .next();
            let (host, port) =
                authority.map(|it| it.split_once(':').unwrap_or((it, "80"))).unwrap_or_default();
            ["localhost", "127.0.0.1", "0.0.0.0"].contains(&host) && port.parse() == Ok(number)
        })
}
