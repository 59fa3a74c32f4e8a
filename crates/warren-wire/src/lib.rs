//! The wire protocol: the API's messages, their conversion to the model, status codes, and
//! channels.
//!
//! # What wire must not know
//! Raft, Docker, who the leader is, and which role a process has.

pub mod backup;
pub mod channel;
mod codec;
#[cfg(test)]
mod compatibility;
pub mod convert;
pub mod discovery;
mod json;
pub mod pages;
pub mod pki;
mod predicates;
pub mod render;
pub mod request;
pub mod status;
pub mod web_address;

/// What the evidence in a [`RequestAnalysis`](v1::RequestAnalysis) means, for clients that only
/// know the API.
pub use warren_core::analysis::judge::Signs;
pub use warren_core::objects::image::PUSHED;
pub use warren_core::rollout::REQUESTS_MIN;
/// Core's sanitization of untrusted text, for clients that only know the API.
pub use warren_core::safe_text;
pub use warren_core::traffic::route::cookie_values;
pub use warren_core::units::{latency, percent};

pub use generated::internal::v1 as internal;
pub use generated::v1;

/// The generated code. Its modules mirror the proto packages, because prost refers from one to
/// another by relative path.
mod generated {
    #![allow(
        missing_docs,
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        clippy::pedantic,
        clippy::unwrap_used,
        clippy::missing_errors_doc,
        clippy::large_futures,
        clippy::allow_attributes_without_reason,
        reason = "generated code; the proto files carry the documentation"
    )]

    /// The public API, `proto/warren/v1`.
    pub mod v1 {
        tonic::include_proto!("warren.v1");

        /// The file descriptors of both packages, for reflection and for the API reference.
        pub const FILE_DESCRIPTOR_SET: &[u8] =
            include_bytes!(concat!(env!("OUT_DIR"), "/warren.fds"));
    }

    pub mod internal {
        /// The protocols between and within nodes, `proto/warren/internal/v1`.
        pub mod v1 {
            tonic::include_proto!("warren.internal.v1");
        }
    }
}
