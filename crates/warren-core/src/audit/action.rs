//! What the audit log records about a command.

use crate::hazard::Consent;
use crate::objects::service::Actor;

/// An action, as the audit log shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditAction {
    /// Who requested it.
    pub by: Actor,
    /// The action, as in `service update`.
    pub action: String,
    /// The name of the target.
    pub target: String,
    /// Details. They never contain values that may be secret, such as environment variables and
    /// files.
    pub detail: String,
}

impl AuditAction {
    pub(super) fn new(by: &Actor, action: impl Into<String>, target: impl ToString) -> Self {
        Self {
            by: by.clone(),
            action: action.into(),
            target: target.to_string(),
            detail: String::new(),
        }
    }

    pub(super) fn with(self, detail: impl ToString) -> Self {
        Self { detail: detail.to_string().trim_start().to_owned(), ..self }
    }

    /// Adds the hazards that the author has accepted to the details.
    pub(crate) fn accepting(self, consent: &Consent) -> Self {
        // They come first, so that a long reason can't push them past the size limit.
        let detail = format!("{} {}", quoted("accept", &consent.to_string()), self.detail);
        self.with(detail.trim_end())
    }
}

/// ` key="text"`, or nothing if there's no text. It doesn't use `{:?}`, whose escapes depend on the
/// Rust version.
pub(super) fn quoted(key: &str, text: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    format!(" {key}=\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
