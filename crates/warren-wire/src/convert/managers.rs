//! The list of managers, in the form that nodes and clients receive.

use super::text;
use crate::channel::Target;
use crate::pki::{Fingerprint, sha256};
use crate::v1;
use warren_core::cluster::known_managers::{KNOWN_MANAGERS_MAX, KnownManager};
use warren_core::spec::FieldError;

/// The maximum size of a CA certificate. Warren's own is 400 bytes.
const CA_BYTES_MAX: usize = 8 * 1024;

/// Converts a manager to its message.
#[must_use]
pub fn render(manager: &KnownManager) -> v1::Manager {
    v1::Manager {
        node_id: manager.node.to_string(),
        address: manager.address.clone(),
        votes: manager.votes,
        key: manager.key.clone(),
        ..v1::Manager::default()
    }
}

/// Parses the managers in a message.
///
/// # Errors
/// There are too many, or one has no valid node, address or key.
pub fn parse(managers: &[v1::Manager]) -> Result<Vec<KnownManager>, FieldError> {
    if managers.len() > KNOWN_MANAGERS_MAX {
        let problem = format!("{} managers, and the limit is {KNOWN_MANAGERS_MAX}", managers.len());
        return Err(FieldError::new("managers", problem));
    }
    managers.iter().map(parse_manager).collect()
}

fn parse_manager(manager: &v1::Manager) -> Result<KnownManager, FieldError> {
    let key: Fingerprint = text("managers.key", &manager.key)?;
    let target: Target = text("managers.address", &manager.address)?;
    let Target::Tcp(address) = target else {
        return Err(FieldError::new("managers.address", "write HOST:PORT"));
    };
    Ok(KnownManager {
        node: text("managers.node_id", &manager.node_id)?,
        address,
        key: key.to_string(),
        votes: manager.votes,
    })
}

/// The hash of the CA's certificate in a message.
///
/// # Errors
/// The certificate is missing or too large.
pub fn ca_hash(ca: &[u8]) -> Result<[u8; 32], FieldError> {
    if ca.is_empty() || ca.len() > CA_BYTES_MAX {
        return Err(FieldError::new(
            "ca",
            format!("write a certificate of up to {CA_BYTES_MAX} bytes"),
        ));
    }
    Ok(sha256(ca))
}
