//! The leader's requests about a node's volumes.

use super::{decode, encode, sanitize};
use crate::internal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_core::objects::directory::Exchanged;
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

/// Encodes a `PathRequest`, or the reply to one.
#[must_use]
pub fn render_about_paths(value: &impl Serialize) -> Vec<u8> {
    encode(value)
}

/// Decodes a `PathRequest`, or the reply to one.
///
/// # Errors
/// It's invalid.
pub fn parse_about_paths<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, FieldError> {
    decode("about_paths", encoded)
}

/// Makes a node's texts safe to store and show, and drops those beyond the `item_count` of its
/// order.
#[must_use]
pub fn sanitize_exchanged(exchanged: Exchanged, item_count: usize) -> Exchanged {
    let clean = |text: String| sanitize(&text, PROBLEM_BYTES_MAX);
    match exchanged {
        Exchanged::Done(displaced) => Exchanged::Done(
            displaced.into_iter().take(item_count).map(|path| path.map(clean)).collect(),
        ),
        Exchanged::Refused(why) => Exchanged::Refused(clean(why)),
    }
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
            upload.previous_writer = upload.previous_writer.map(clean);
            if let Some(missing) = &mut upload.missing {
                missing.truncate(warren_core::objects::backup::MISSING_MAX);
            }
            upload.cleanup = upload.cleanup.map_err(clean);
            ResticReport::Uploaded(upload)
        }
        ResticReport::Damaged(why) => ResticReport::Damaged(clean(why)),
        done @ ResticReport::Done(_) => done,
    })
}
