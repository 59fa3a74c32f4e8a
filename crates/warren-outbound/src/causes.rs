//! Formats errors from libraries that keep the real reason in the source chain.

/// Formats an error with its chain of sources, skipping any that the text already contains.
#[must_use]
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for error in std::iter::successors(error.source(), |cause| cause.source()) {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
    }
    text
}
