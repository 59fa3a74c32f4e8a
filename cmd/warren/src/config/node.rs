//! Reads the values of the settings into the configuration of a node.

use super::keys::FREEZE_WINDOWS;
use super::{Settings, Source, saved};
use crate::error::{Error, Result};
use crate::flags::parse;
use crate::output;
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use tracing_subscriber::EnvFilter;
use warren_core::host_access::{self, OpenPath};
use warren_core::objects::node::{LOOPBACK_POOL, LOOPBACK_PREFIX_LEN};
use warren_core::spec::{HookUrl, HostName, LABEL_VALUE_BYTES_MAX, LabelKey};
use warren_core::timings::Timings;
use warren_drivers::network::{Backend, TUNNEL_PORT};
use warren_manager::FreezeWindow;
use warren_node::config::{Join, LogFormat, NodeConfig, RuntimeChoice, StoreChoice, Upstreams};
use warren_outbound::hook::Targets;
use warren_wire::channel::Target;
use warren_wire::pki::JoinToken;

/// The maximum number of freeze windows: one for each week of a year, and some more. The leader
/// checks each of them every two seconds.
const FREEZE_WINDOWS_MAX: usize = 64;

/// The maximum length of the second metrics prefix. Product names are shorter.
const METRICS_PREFIX_BYTES_MAX: usize = 40;

/// The allowed lifetimes of certificates. A node needs time to renew its certificate, and no
/// certificate lasts forever.
const CERTIFICATE_LIFETIME: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(366 * 24 * 3_600);

/// The allowed prefix lengths of a pool. It has room for at least two nodes, and is no larger than
/// a private network.
const POOL_PREFIXES: std::ops::RangeInclusive<u8> = 8..=23;

/// Reads the settings.
///
/// # Errors
/// The first invalid value, with its key and its source.
pub fn node_config(settings: &Settings) -> Result<NodeConfig> {
    let reader = Reader(settings);
    let path = |key| reader.with(key, |text| Ok::<_, String>(PathBuf::from(text)));
    Ok(NodeConfig {
        data_dir: reader.with("data_dir", |text| {
            std::path::absolute(text).map_err(|e| format!("not a path: {e}"))
        })?,
        runtime: reader.one_of(
            "runtime",
            &[
                ("auto", RuntimeChoice::Auto),
                ("docker", RuntimeChoice::Docker),
                ("process", RuntimeChoice::Process),
            ],
        )?,
        docker_socket: path("docker_socket")?,
        http: reader.with("http", |text| match text {
            "off" => Ok(None),
            _ => address(text).map(Some),
        })?,
        metrics_alias_prefix: reader.with("metrics_alias_prefix", metrics_prefix)?,
        dns: reader.with("dns", address)?,
        dns_upstreams: reader.with("dns_upstreams", upstreams)?,
        dns_fast_path: reader.one_of("dns_fast_path", &[("on", true), ("off", false)])?,
        publish_addresses: reader.with("publish_address", publish_addresses)?,
        ingress: reader.one_of("ingress", &[("on", true), ("off", false)])?,
        dashboard: reader.one_of("dashboard", &[("on", true), ("off", false)])?,
        store: reader
            .one_of("store", &[("redb", StoreChoice::Redb), ("sled", StoreChoice::Sled)])?,
        zone: reader.with("zone", zone)?,
        pool: reader.with("pool", pool)?,
        timings: reader.with("timings", str::parse::<Timings>)?,
        process_subnet: reader.with("process_subnet", process_subnet)?,
        network: reader.with("network", Backend::from_str)?,
        wireguard_port: reader.with("wireguard_port", wireguard_port)?,
        wireguard_sockets: path("wireguard_sockets")?,
        listen: reader.with("listen", address)?,
        calls_per_second: reader.with("calls_per_second", calls_per_second)?,
        image_space: reader.with("image_space", str::parse::<warren_core::units::Bytes>)?,
        open_paths: reader.with("open_paths", open_paths)?,
        hook_targets: reader.with("hook_targets", Targets::from_str)?,
        prometheus: reader.with("prometheus", prometheus)?,
        certificate_life: reader.with("certificate_life", certificate_life)?,
        acme_directory: reader.with("acme_directory", acme_directory)?,
        acme_email: reader.with("acme_email", acme_email)?,
        acme_ca: reader.with("acme_ca", |text| {
            Ok::<_, String>((!text.is_empty()).then(|| PathBuf::from(text)))
        })?,
        advertise: reader.with("advertise", advertised)?,
        join: join(&reader)?,
        hostname: reader.with("hostname", |text| match text {
            "" => Ok(None),
            _ => HostName::from_str(text).map(Some),
        })?,
        node_labels: reader.with("node_label", labels)?,
        log: reader.with("log", |text| {
            let filter = EnvFilter::builder().parse(text);
            filter.map(|_| text.to_owned()).map_err(|e| format!("{text:?} is not a filter: {e}"))
        })?,
        log_format: reader
            .one_of("log_format", &[("text", LogFormat::Text), ("json", LogFormat::Json)])?,
        log_colors: output::colours(),
        freeze_windows: reader.with(FREEZE_WINDOWS, freeze_windows)?,
        stop_timeout: reader.with("stop_timeout", parse::duration)?,
        saved: saved::text(settings),
    })
}

struct Reader<'a>(&'a Settings);

impl Reader<'_> {
    fn with<T, E: Display>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T> {
        let Some(setting) = self.0.get(key) else {
            return Err(Error::usage(format!("there is no setting {key}")));
        };
        parse(setting.value.trim()).map_err(|why| {
            Error::usage(match &setting.source {
                Source::File(path) | Source::LastStart(path) => {
                    format!("{}: {key}: {why}", path.display())
                }
                Source::Default | Source::Env(_) | Source::Flag(_) => {
                    format!("{}: {why}", setting.source)
                }
            })
        })
    }

    fn one_of<T: Copy>(&self, key: &str, list: &[(&'static str, T)]) -> Result<T> {
        self.with(key, |text| {
            let named = list.iter().find(|(name, _)| *name == text).map(|(_, value)| *value);
            named.ok_or_else(|| {
                format!("{text:?} is not valid: write {}", parse::names(list).join(" or "))
            })
        })
    }
}

fn join(read: &Reader<'_>) -> Result<Option<Join>> {
    let manager = read.with("join", |text| match text {
        "" => Ok(None),
        text => match text.parse() {
            Ok(Target::Tcp(address)) => Ok(Some(address)),
            _ => Err(format!("{text:?} is not a manager's address: write it as in 10.0.0.1:7400")),
        },
    })?;
    let token = read.with("token", |text| match text {
        "" => Ok(None),
        text => text.parse::<JoinToken>().map(Some),
    })?;
    match (manager, token) {
        (Some(manager), token) => Ok(Some(Join { manager, token })),
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Error::usage("--token needs --join")
            .hint("`warren cluster token` on a manager of the cluster prints both")),
    }
}

fn wireguard_port(text: &str) -> Result<u16, String> {
    let port = text.parse::<u16>().ok().filter(|port| *port > 0);
    let port = port.ok_or_else(|| format!("{text:?} is not a port: write 1 to 65535"))?;
    if port == TUNNEL_PORT {
        return Err(format!("port {port} is for unencrypted tunnels (VXLAN): choose another port"));
    }
    Ok(port)
}

fn calls_per_second(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| {
        format!("{text:?} is not a number of calls: write it as in 500, or 0 for no limit")
    })
}

fn open_paths(text: &str) -> Result<Vec<OpenPath>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let paths = parts.map(str::parse).collect::<Result<Vec<OpenPath>, _>>()?;
    host_access::check_open(&paths)?;
    Ok(paths)
}

fn prometheus(text: &str) -> Result<Option<HookUrl>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    HookUrl::parse(text).map(Some).map_err(|_| {
        format!("{text:?} is not the URL of a server: write it as in http://127.0.0.1:9090")
    })
}

fn certificate_life(text: &str) -> Result<Duration, String> {
    let life = parse::duration(text)?;
    if CERTIFICATE_LIFETIME.contains(&life) {
        return Ok(life);
    }
    Err(format!("{text} is not a lifetime for certificates: write 10s to 366d"))
}

fn acme_directory(text: &str) -> Result<String, String> {
    if text.starts_with("https://") {
        return Ok(text.to_owned());
    }
    Err(format!(
        "{text:?} is not the URL of an ACME server: write it as in https://acme.example/directory"
    ))
}

fn acme_email(text: &str) -> Result<Option<String>, String> {
    let is_address = text.bytes().all(|byte| byte.is_ascii_graphic())
        && text.split_once('@').is_some_and(|(name, host)| {
            !name.is_empty() && !host.is_empty() && !host.contains('@')
        });
    if text.is_empty() || is_address {
        return Ok((!text.is_empty()).then(|| text.to_owned()));
    }
    Err(format!("{text:?} is not an e-mail address: write it as in ops@example.com"))
}

fn advertised(text: &str) -> Result<Option<IpAddr>, String> {
    if text.is_empty() { Ok(None) } else { machine_address(text).map(Some) }
}

fn publish_addresses(text: &str) -> Result<Vec<IpAddr>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(machine_address).collect()
}

fn machine_address(text: &str) -> Result<IpAddr, String> {
    let ip: IpAddr = text
        .parse()
        .map_err(|_| format!("{text:?} is not an IP address: write it as in 10.0.0.1"))?;
    if ip.is_unspecified() || ip.is_multicast() {
        return Err(format!("{text} is not the address of one machine"));
    }
    Ok(ip)
}

fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!(
            "{text:?} is not an address with a port: write it as in 127.0.0.1:7401 or [::1]:7401"
        )
    })
}

fn upstreams(text: &str) -> Result<Upstreams, String> {
    match text {
        "" => return Ok(Upstreams::Host),
        "off" => return Ok(Upstreams::These(Vec::new())),
        _ => {}
    }
    let one = |text: &str| {
        let text = text.trim();
        let bare = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53));
        bare.or_else(|_| text.parse()).map_err(|_| {
            format!(
                "{text:?} is not an address: write it as in 192.0.2.1 or 192.0.2.1:53, or `off`"
            )
        })
    };
    text.split(',').map(one).collect::<Result<_, _>>().map(Upstreams::These)
}

fn metrics_prefix(text: &str) -> Result<String, String> {
    let legal = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let begins = text.is_empty() || text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if !begins || !text.chars().all(legal) || text.len() > METRICS_PREFIX_BYTES_MAX {
        return Err(format!(
            "{text:?} is not the prefix of a metric: write up to {METRICS_PREFIX_BYTES_MAX} letters, digits and _, as in veritas_"
        ));
    }
    if text == "warren_" {
        return Err(
            "the metrics have the prefix warren_ already: write another, or nothing".to_owned()
        );
    }
    Ok(text.to_owned())
}

fn zone(text: &str) -> Result<String, String> {
    let bare = text.trim_matches('.').to_ascii_lowercase();
    // A zone and a hostname allow the same characters; 100 leaves room for the names in it.
    match HostName::parse(&bare) {
        Ok(_) if bare.len() <= 100 => Ok(bare),
        _ => Err(format!("{text:?} is not a DNS zone: write it as in warren or warren.example")),
    }
}

fn pool(text: &str) -> Result<Ipv4Net, String> {
    let refuse = || format!("{text:?} is not a pool: write a network, as in 10.210.0.0/16");
    let net: Ipv4Net = text.parse().map_err(|_| refuse())?;
    if !POOL_PREFIXES.contains(&net.prefix_len()) {
        return Err(format!("{text} has the wrong size: write a network from /8 to /23"));
    }
    if net != net.trunc() {
        return Err(format!("{text} is an address inside of {}: write that", net.trunc()));
    }
    Ok(net)
}

fn process_subnet(text: &str) -> Result<Option<Ipv4Net>, String> {
    let fits = |net: &Ipv4Net| {
        net.prefix_len() == LOOPBACK_PREFIX_LEN
            && LOOPBACK_POOL.contains(net)
            && *net == net.trunc()
    };
    match text.parse().ok().filter(fits) {
        None if !text.is_empty() => Err(format!(
            "{text:?} is not an aligned /{LOOPBACK_PREFIX_LEN} in {LOOPBACK_POOL}: write one such as 127.64.4.0/22"
        )),
        subnet => Ok(subnet),
    }
}

fn freeze_windows(text: &str) -> Result<Vec<FreezeWindow>, String> {
    let parts: Vec<_> = text.split(';').map(str::trim).filter(|part| !part.is_empty()).collect();
    if parts.len() > FREEZE_WINDOWS_MAX {
        let count = parts.len();
        return Err(format!("{count} windows are more than {FREEZE_WINDOWS_MAX}: join some"));
    }
    let windows = parts.into_iter().map(FreezeWindow::parse);
    windows.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

fn labels(text: &str) -> Result<BTreeMap<LabelKey, String>, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let (key, value) = parse::pair(part)?;
            if value.len() > LABEL_VALUE_BYTES_MAX {
                return Err(format!("{key}: longer than {LABEL_VALUE_BYTES_MAX} bytes"));
            }
            Ok((LabelKey::parse(&key).map_err(|e| e.to_string())?, value))
        })
        .collect()
}
