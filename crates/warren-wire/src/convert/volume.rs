//! The leader's requests about a node's volumes.

use super::{decode, encode, sanitize};
use crate::internal;
use warren_core::objects::restic::{ResticOrder, ResticReport};
use warren_core::objects::transfer::CopyOrder;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::FieldError;

/// The maximum length of a node's text in a report, which is stored.
const PROBLEM_BYTES_MAX: usize = 512;

/// Encodes the volume of a request.
#[must_use]
pub fn render(volume: &EngineVolume) -> Vec<u8> {
    encode(volume)
}

/// Decodes the volume of a request.
///
/// # Errors
/// It's invalid.
pub fn parse(volume: &[u8]) -> Result<EngineVolume, FieldError> {
    decode("volume", volume)
}

/// Converts `order` to its message.
#[must_use]
pub fn render_order(order: &CopyOrder) -> internal::CopyVolumes {
    internal::CopyVolumes { order: encode(order) }
}

/// Parses a node's part in a transfer.
///
/// # Errors
/// It's invalid.
pub fn parse_order(request: &internal::CopyVolumes) -> Result<CopyOrder, FieldError> {
    decode("order", &request.order)
}

/// Converts `order` to its message.
#[must_use]
pub fn render_restic_order(order: &ResticOrder) -> internal::RunRestic {
    internal::RunRestic { order: encode(order) }
}

/// Parses what a node has to do with restic.
///
/// # Errors
/// It's invalid.
pub fn parse_restic_order(request: &internal::RunRestic) -> Result<ResticOrder, FieldError> {
    decode("order", &request.order)
}

/// Encodes the result of an order.
#[must_use]
pub fn render_restic_report(report: &ResticReport) -> Vec<u8> {
    encode(report)
}

/// Decodes the result of an order, and makes its texts safe to store and show.
///
/// # Errors
/// It's invalid.
pub fn parse_restic_report(encoded: &[u8]) -> Result<ResticReport, FieldError> {
    let clean = |why: String| sanitize(&why, PROBLEM_BYTES_MAX);
    Ok(match decode("report", encoded)? {
        ResticReport::Uploaded(mut upload) => {
            upload.check = upload.check.map(|result| result.map_err(clean));
            upload.cleanup = upload.cleanup.map_err(clean);
            ResticReport::Uploaded(upload)
        }
        ResticReport::Damaged(why) => ResticReport::Damaged(clean(why)),
        done @ ResticReport::Done(_) => done,
    })
}
