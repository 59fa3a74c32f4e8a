//! Idempotent requests. A caller that got no response can retry with the same request ID, which
//! acts as an idempotency key: Warren applies the request only once.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A hash of a request's idempotency key (its ID). Warren doesn't store the ID itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestKey(#[serde(with = "serde_bytes")] pub [u8; 16]);

impl fmt::Debug for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestKey({:032x})", u128::from_be_bytes(self.0))
    }
}

/// An API request that a caller may retry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The hash of its ID.
    pub key: RequestKey,
    /// The name of its caller.
    pub by: String,
    /// A hash of the call and its whole content, salted with the ID.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 16],
}
