//! The parse error of enums that derive `strum::EnumString`.

use strum::VariantNames;

/// Says that `text` is no variant of `T`, and lists those that are. strum's own error does neither.
pub(crate) fn unknown_variant<T: VariantNames>(text: &str) -> String {
    format!("{text:?} is not valid: write {}", T::VARIANTS.join(" or "))
}
