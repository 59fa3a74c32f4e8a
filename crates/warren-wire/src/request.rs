//! Request IDs: caller-chosen idempotency keys that make it safe to retry a request.

use crate::pki::{TrustError, hex, random, sha256, unhex};
use std::fmt;
use std::str::FromStr;
use warren_core::command::request::{Request, RequestKey};
use zeroize::Zeroizing;

pub use prost::Message;

/// The metadata key of a request's id.
pub const REQUEST_ID: &str = "warren-request-id";

/// 128 random bits that identify one request. A retry uses the same ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId([u8; 16]);

/// A string that isn't a valid request ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("is not a request id: send a random UUID, or 128 random bits as 32 hexadecimal digits")]
pub struct InvalidRequestId;

impl RequestId {
    /// Generates a random ID.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub fn generate() -> Result<Self, TrustError> {
        random().map(Self)
    }

    /// What the cluster stores about a request: hashes, which reveal neither the ID nor the
    /// content.
    #[must_use]
    pub fn request(&self, by: &str, method: &str, message: &impl Message) -> Request {
        let mut content = Zeroizing::new(Vec::with_capacity(64 + message.encoded_len()));
        content.extend_from_slice(&self.0);
        content.extend_from_slice(method.as_bytes());
        content.push(0);
        content.extend_from_slice(&Zeroizing::new(message.encode_to_vec()));
        Request {
            key: RequestKey(truncated_hash(&self.0)),
            by: by.to_owned(),
            digest: truncated_hash(&content),
        }
    }
}

/// A SHA-256 hash truncated to 128 bits, which is enough to distinguish requests.
fn truncated_hash(bytes: &[u8]) -> [u8; 16] {
    let hash = sha256(bytes);
    std::array::from_fn(|at| hash[at])
}

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    fn from_str(text: &str) -> Result<Self, InvalidRequestId> {
        let is_uuid = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        let digits = if is_uuid { text.replace('-', "") } else { text.to_owned() };
        unhex(&digits.to_ascii_lowercase()).map(Self).ok_or(InvalidRequestId)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{DeleteServiceRequest, RestartServiceRequest};

    #[test]
    fn ids_parse_as_hexadecimal_digits_or_uuids() {
        let id = RequestId::generate().unwrap();
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.to_string().len(), 32);
        let digits = "0123456789abcdef0123456789abcdef";
        assert!(digits.parse::<RequestId>().is_ok());
        assert_eq!("01234567-89AB-CDEF-0123-456789ABCDEF".parse::<RequestId>(), digits.parse());
        let padded = format!(" {digits}");
        for wrong in ["", "1", &digits[1..], &padded, "0x23456789abcdef0123456789abcdef"] {
            assert_eq!(wrong.parse::<RequestId>(), Err(InvalidRequestId), "{wrong}");
        }
    }

    #[test]
    fn digest_distinguishes_methods_messages_and_ids() {
        let id = RequestId([1; 16]);
        let web = RestartServiceRequest { service_id: "web".to_owned(), accept: Vec::new() };
        let same = DeleteServiceRequest { service_id: "web".to_owned(), accept: Vec::new() };
        let first = id.request("ann", "RestartService", &web);
        assert_eq!(first, id.request("ann", "RestartService", &web));
        assert_ne!(first.digest, id.request("ann", "DeleteService", &same).digest);
        let other = RestartServiceRequest { service_id: "api".to_owned(), accept: Vec::new() };
        assert_ne!(first.digest, id.request("ann", "RestartService", &other).digest);
        let next = RequestId([2; 16]).request("ann", "RestartService", &web);
        assert!(next.key != first.key && next.digest != first.digest);
        assert_ne!(first.key.0, id.0, "the id itself is not kept");
    }
}
