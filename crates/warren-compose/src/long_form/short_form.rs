//! Expands the short forms of Compose, such as `8080:80` and `./data:/data:ro`.

use crate::keys::Form;
use crate::long_form::{Reader, pairs};
use crate::node::{Map, Node, Value, join};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::Path;

/// The maximum number of a service's ports. Each port of a range counts.
const PORTS_MAX: usize = 20_000;

/// Replaces a short form with the long one. A long form only gets the defaults that tell its items
/// apart.
pub(crate) fn expand(form: Form, node: &mut Node, reader: &Reader<'_>) -> Result<(), String> {
    node.value = long_form(form, node, reader)?.value;

    if form == Form::Context {
        for context in node.children_mut() {
            expand(form, context, reader)?;
        }
    } else if form == Form::Volume && node.get("target").is_some() {
        resolve_mount_paths(node, reader);
    } else if form == Form::External {
        flatten_external(node);
    }
    Ok(())
}

fn long_form(form: Form, node: &Node, reader: &Reader<'_>) -> Result<Node, String> {
    let text = node.text();
    let is_map = matches!(node.value, Value::Map(_));

    let long = match (form, text.as_deref(), &node.value) {
        (Form::Key(key), _, _) if !is_map => node.with_map([(key, node.value.clone())]),
        (Form::Names, _, Value::List(names)) => node.with(Value::Map(pairs(names)?)),
        (Form::DependsOn, _, Value::List(names)) => node.with(Value::Map(dependencies(names)?)),
        (Form::Ports, _, Value::List(items)) => node.with(Value::List(ports(items)?)),
        (Form::Volume, Some(text), _) => volume(node, text)?,
        (Form::Device, Some(text), _) => device(node, text)?,
        (Form::Hosts, None, _) => node.with(Value::List(hosts(node)?)),
        (Form::Test, Some(line), _) => {
            node.with(Value::List(vec![node.with("CMD-SHELL"), node.with(line)]))
        }
        (Form::Ulimit, Some(limit), _) => {
            node.with_map([("soft", limit.into()), ("hard", limit.into())])
        }
        // A count of -1 stands for all devices.
        (Form::Gpus, Some("all"), _) => {
            node.with(Value::List(vec![node.with_map([("count", Value::Int(-1))])]))
        }
        (Form::Count, Some("all"), _) => node.with(Value::Int(-1)),
        (Form::Context, Some(context), _) => node.with(build_context(context, reader).as_str()),
        (Form::Context, None, Value::List(items)) => node.with(Value::Map(pairs(items)?)),
        _ => node.clone(),
    };
    Ok(long)
}

/// Makes a bind mount's source absolute, and normalizes every mount's target.
fn resolve_mount_paths(mount: &mut Node, reader: &Reader<'_>) {
    if mount.str_at("type") == Some("bind")
        && let Some(source) = mount.str_at("source").map(str::to_owned)
    {
        // A relative path is on the client, and any other on the node.
        if !source.starts_with(['/', '~']) {
            mount.or_insert("x-relative", source.as_str());
        }
        mount.or_insert("source", "").value = Value::Text(reader.absolute(&source));
    }

    let target = join(Path::new(""), mount.str_at("target").unwrap_or_default());
    mount.or_insert("target", "").value = (*target.to_string_lossy()).into();
}

/// Turns `external: {name: NAME}` into `external: true` and `name: NAME`.
fn flatten_external(node: &mut Node) {
    if matches!(node.get("external"), Some(Node { value: Value::Map(_), .. })) {
        let name = node.find("external.name").map(|name| name.value.clone());
        node.or_insert("external", true).value = true.into();
        node.or_insert("name", name.unwrap_or_default());
    }
}

/// Turns a list of services into required dependencies that only have to start.
fn dependencies(names: &[Node]) -> Result<Map, String> {
    let started = |name: Node| {
        name.with_map([("condition", "service_started".into()), ("required", true.into())])
    };
    Ok(pairs(names)?.into_iter().map(|(key, name)| (key, started(name))).collect())
}

/// Splits a command like a shell. As in Compose, `#` starts no comment, and an operator such as
/// `&&` ends the command.
pub(crate) fn split_command(line: &str) -> Option<Vec<String>> {
    let words = shlex::split(&before_operator(line).replace('#', "\0"))?;
    Some(words.iter().map(|word| word.replace('\0', "#")).collect())
}

/// The part of a command before its first shell operator that isn't quoted.
fn before_operator(line: &str) -> &str {
    let mut closing_quote = None;
    let mut letters = line.char_indices();
    while let Some((at, letter)) = letters.next() {
        match (closing_quote, letter) {
            (None | Some('"'), '\\') => _ = letters.next(),
            (Some(quote), _) if letter == quote => closing_quote = None,
            (None, '"' | '\'' | '`') => closing_quote = Some(letter),
            (None, '(') => closing_quote = Some(')'),
            (None, ';' | '&' | '|' | '<') => return &line[..at],
            (None, '>') => {
                // The 2 of `2>&1` belongs to the operator.
                let before = &line[..at];
                let rest = before.trim_end_matches(|letter: char| letter.is_ascii_digit());
                return if rest.ends_with(' ') { rest } else { before };
            }
            _ => {}
        }
    }
    line
}

fn build_context(context: &str, reader: &Reader<'_>) -> String {
    let is_remote = context.contains("://")
        || ["git@", "github.com/", "service:"].iter().any(|prefix| context.starts_with(prefix));
    if is_remote { context.to_owned() } else { reader.absolute(context) }
}

fn ports(items: &[Node]) -> Result<Vec<Node>, String> {
    let mut ports = Vec::new();
    for item in items {
        match item.text() {
            Some(text) => ports.extend(port_range(item, &text).ok_or_else(|| {
                format!("{text:.80?} is not a port: write [[ADDRESS:]PUBLISHED:]TARGET[/udp], with ranges of equal length")
            })?),
            None => ports.push(item.clone()),
        }
        if ports.len() > PORTS_MAX {
            return Err(format!("has more than {PORTS_MAX} ports: use smaller ranges"));
        }
    }

    for port in &mut ports {
        port.or_insert("protocol", "tcp");
    }
    Ok(ports)
}

/// Parses `[[ADDRESS:]PUBLISHED[-LAST]:]TARGET[-LAST][/PROTOCOL]`, with one entry for each target.
fn port_range(node: &Node, text: &str) -> Option<Vec<Node>> {
    let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol =
        ["tcp", "udp", "sctp"].into_iter().find(|known| known.eq_ignore_ascii_case(protocol))?;

    // Split from the right, because an IPv6 address has colons of its own.
    let mut parts = text.rsplitn(3, ':');
    let targets = parse_range(parts.next()?)?;
    let published = parts.next().unwrap_or_default();
    let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
    if !address.is_empty() && address.parse::<IpAddr>().is_err() {
        return None;
    }

    let published_range = if published.is_empty() { None } else { Some(parse_range(published)?) };
    if let Some(range) = &published_range
        && targets.len() > 1
        && range.len() != targets.len()
    {
        return None;
    }

    let mut ports = Vec::new();
    for target in targets.clone() {
        let published = match &published_range {
            Some(range) if targets.len() > 1 => {
                (range.start() + (target - targets.start())).to_string()
            }
            // One target with several published ports gets any free one of them.
            Some(_) | None => published.to_owned(),
        };

        let mut port =
            node.with_map([("target", Value::Int(target.into())), ("protocol", protocol.into())]);
        if !address.is_empty() {
            port.or_insert("host_ip", address);
        }
        if !published.is_empty() {
            port.or_insert("published", Value::Text(published));
        }
        ports.push(port);
    }
    Some(ports)
}

/// Parses `FIRST[-LAST]`. The range is never empty.
fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first <= last).then_some(first..=last)
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
fn volume(node: &Node, text: &str) -> Result<Node, String> {
    let parts: Vec<&str> = text.split(':').collect();
    if parts.contains(&"") {
        return Err(format!("{text:.80?} has an empty part: is a variable empty?"));
    }
    let (source, target, options) = match parts[..] {
        [target] => {
            return Ok(node.with_map([("type", "volume".into()), ("target", target.into())]));
        }
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => return Err(format!("{text:.80?} is not a mount: write [SOURCE:]TARGET[:ro]")),
    };

    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut mount = node.with_map([
        ("type", kind.into()),
        ("source", source.into()),
        ("target", target.into()),
    ]);

    for option in options.split(',') {
        let (map, key, value) = match option {
            "ro" | "rw" => (&mut mount, "read_only", Value::Bool(option == "ro")),
            "nocopy" => (mount.or_insert("volume", Value::Map(Map::new())), "nocopy", true.into()),
            "z" | "Z" => {
                (mount.or_insert("bind", Value::Map(Map::new())), "selinux", option.into())
            }
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                (mount.or_insert("bind", Value::Map(Map::new())), "propagation", option.into())
            }
            // Compose ignores the others too, such as `cached`.
            _ => continue,
        };
        map.map_mut().insert(key.to_owned(), node.with(value));
    }
    Ok(mount)
}

fn device(node: &Node, text: &str) -> Result<Node, String> {
    let (source, target, permissions) = match text.split(':').collect::<Vec<_>>()[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => {
            return Err(format!(
                "{text:.80?} is not a device: write SOURCE[:TARGET[:PERMISSIONS]]"
            ));
        }
    };
    Ok(node.with_map([
        ("source", source.into()),
        ("target", target.into()),
        ("permissions", permissions.into()),
    ]))
}

/// Turns a map or a list of hosts into a list of `NAME=ADDRESS`.
fn hosts(node: &Node) -> Result<Vec<Node>, String> {
    let entry = |node: &Node, name: &str, address: &str| {
        node.with(Value::Text(format!("{name}={}", address.trim_matches(['[', ']']))))
    };

    let mut hosts = Vec::new();
    match &node.value {
        Value::Map(map) => {
            for (name, value) in map {
                let addresses = if let Value::List(items) = &value.value {
                    &items[..]
                } else {
                    std::slice::from_ref(value)
                };
                for address in addresses {
                    hosts.push(entry(address, name, &address.text().unwrap_or_default()));
                }
            }
        }
        Value::List(items) => {
            for item in items {
                let text = item.as_str().unwrap_or_default();
                let (name, address) = text
                    .split_once('=')
                    .or_else(|| text.split_once(':'))
                    .ok_or("write each host as NAME=ADDRESS")?;
                hosts.push(entry(item, name, address));
            }
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => {}
    }
    Ok(hosts)
}
