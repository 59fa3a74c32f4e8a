//! The leader's requests about a node's volumes.

use super::{decode, encode};
use crate::internal;
use warren_core::objects::transfer::CopyOrder;
use warren_core::objects::volume_copy::EngineVolume;
use warren_core::spec::FieldError;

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
