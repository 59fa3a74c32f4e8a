//! The data that machines report about themselves.

use super::{labels, optional, text};
use crate::internal;
use prost::Message as _;
use std::collections::BTreeMap;
use std::net::IpAddr;
use warren_core::command::Command;
use warren_core::feature_level::FeatureLevel;
use warren_core::objects::node::{Encryption, NodeFacts, Role, WireGuard, WireGuardKey};
use warren_core::safe_text::is_hidden;
use warren_core::spec::{FieldError, LabelKey, OWN_LABELS_BYTES_MAX};
use warren_core::units::{Bytes, MilliCpu};

/// The maximum length of a text from a node: its key, its platform or a version.
const TEXT_BYTES_MAX: usize = 256;

/// The maximum number of CPUs that a node may report: 10,000, far more than any machine has, so
/// that sums over all nodes do not overflow.
const CPU_MILLI_MAX: u32 = 10_000_000;
/// The maximum memory that a node may report: 1 PiB.
const MEMORY_BYTES_MAX: u64 = 1 << 50;

/// The maximum size of a Hello: 4 KiB of labels, and names and versions of 256 bytes each.
const HELLO_BYTES_MAX: usize = 16 * 1024;

/// Refuses a Hello that is larger than any real one, before any part of it is stored or logged.
///
/// # Errors
/// The Hello is too large.
pub fn check_size(hello: &internal::Hello) -> Result<(), FieldError> {
    let bytes = hello.encoded_len();
    if bytes > HELLO_BYTES_MAX {
        let problem = format!("it has {bytes} bytes, and the limit is {HELLO_BYTES_MAX}");
        return Err(FieldError::new("hello", problem));
    }
    Ok(())
}

/// Converts a Hello to the command that registers the node.
///
/// # Errors
/// The first invalid field.
pub fn registration(hello: internal::Hello) -> Result<Command, FieldError> {
    Ok(Command::RegisterNode {
        key: required_text("key", hello.key.clone())?,
        role: if hello.manager { Role::Manager } else { Role::Worker },
        facts: Box::new(facts(&hello)?),
        subnet: optional("subnet", &hello.subnet)?,
        labels: own_labels(hello.labels)?,
    })
}

/// Parses the labels that a node gives itself.
fn own_labels(given: BTreeMap<String, String>) -> Result<BTreeMap<LabelKey, String>, FieldError> {
    let refuse = |problem: String| Err(FieldError::new("labels", problem));
    let bytes: usize = given.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > OWN_LABELS_BYTES_MAX {
        return refuse(format!("they have {bytes} bytes, and the limit is {OWN_LABELS_BYTES_MAX}"));
    }
    if let Some((key, _)) = given.iter().find(|(_, value)| value.contains(char::is_control)) {
        return refuse(format!("{key}: the value has control characters"));
    }
    labels("labels", given)
}

/// Parses the facts that a machine reports about itself.
///
/// # Errors
/// The first invalid field.
pub fn facts(hello: &internal::Hello) -> Result<NodeFacts, FieldError> {
    let address: IpAddr = text("address", &hello.address)?;
    if address.is_unspecified() || address.is_multicast() {
        let problem =
            format!("{address} is not the address of a machine: name one with --advertise");
        return Err(FieldError::new("address", problem));
    }
    if hello.cpu_milli > CPU_MILLI_MAX || hello.memory_bytes > MEMORY_BYTES_MAX {
        let problem = "no machine has so many processors or so much memory";
        return Err(FieldError::new("cpu_milli, memory_bytes", problem));
    }

    Ok(NodeFacts {
        hostname: text("hostname", &hello.hostname)?,
        address,
        port: port("port", hello.port)?,
        platform: required_text("platform", hello.platform.clone())?,
        cpu: MilliCpu(hello.cpu_milli),
        memory: Bytes(hello.memory_bytes),
        runtime: required_text("runtime", hello.runtime.clone())?,
        version: required_text("version", hello.version.clone())?,
        level: FeatureLevel(hello.feature_level),
        encryption: encryption(hello.encryption.as_ref())?,
        probe_port: port("probe_port", hello.probe_port)?,
    })
}

fn port(field: &str, number: u32) -> Result<u16, FieldError> {
    u16::try_from(number)
        .map_err(|_| FieldError::new(field, "write a TCP port, or 0 if the node serves none"))
}

/// Parses what a machine reports about its encryption.
///
/// # Errors
/// The key or the port is invalid.
pub fn encryption(message: Option<&internal::Encryption>) -> Result<Encryption, FieldError> {
    let Some(message) = message else { return Ok(Encryption::default()) };
    let key = &message.wireguard_key;
    if key.is_empty() {
        return Ok(Encryption { wireguard: None, only: message.only });
    }

    let invalid = |name: &str, problem| FieldError::new(format!("encryption.{name}"), problem);
    let key = key.as_slice().try_into();
    let key = key.map_err(|_| invalid("wireguard_key", "write the 32 bytes of a key, or none"))?;
    let port = u16::try_from(message.wireguard_port).ok().filter(|port| *port > 0);
    let port = port.ok_or_else(|| invalid("wireguard_port", "write a UDP port, 1 to 65535"))?;

    let wireguard = Some(WireGuard { key: WireGuardKey(key), port });
    Ok(Encryption { wireguard, only: message.only })
}

/// Converts encryption data to a message. `None` for a machine that does not encrypt.
#[must_use]
pub fn render_encryption(encryption: Encryption) -> Option<internal::Encryption> {
    if encryption == Encryption::default() {
        return None;
    }
    let Encryption { wireguard, only } = encryption;
    Some(internal::Encryption {
        wireguard_key: wireguard.map(|wireguard| wireguard.key.0.to_vec()).unwrap_or_default(),
        wireguard_port: wireguard.map_or(0, |wireguard| wireguard.port.into()),
        only,
    })
}

/// Creates a Hello that only has the facts about a machine. Callers fill in the rest with `..`.
#[must_use]
pub fn hello(facts: &NodeFacts) -> internal::Hello {
    internal::Hello {
        hostname: facts.hostname.to_string(),
        address: facts.address.to_string(),
        port: facts.port.into(),
        platform: facts.platform.clone(),
        cpu_milli: facts.cpu.0,
        memory_bytes: facts.memory.0,
        runtime: facts.runtime.clone(),
        version: facts.version.clone(),
        feature_level: facts.level.0,
        encryption: render_encryption(facts.encryption),
        probe_port: facts.probe_port.into(),
        ..internal::Hello::default()
    }
}

fn required_text(field: &str, text: String) -> Result<String, FieldError> {
    if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.contains(is_hidden) {
        let problem = format!("write 1 to {TEXT_BYTES_MAX} bytes without invisible characters");
        return Err(FieldError::new(field, problem));
    }
    Ok(text)
}
