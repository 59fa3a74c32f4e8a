//! API errors, in the same form for client and server. Only this module maps errors to gRPC codes.
//!
//! On the wire, an error carries the standard details of `google.rpc.Status` (Google's AIP-193).

use crate::convert::hazard;
use crate::v1;
use std::collections::HashMap;
use std::fmt::{self, Display};
use std::time::Duration;
pub use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use warren_core::command::Rejection;
use warren_core::id::InvalidId;
use warren_core::spec::FieldError;

/// The file descriptors of the details, so that reflection clients can decode them.
pub const DETAILS_DESCRIPTOR_SET: &[u8] = tonic_types::pb::FILE_DESCRIPTOR_SET;

/// The domain of every `ErrorInfo`.
const DOMAIN: &str = "warren";
/// The key in an `ErrorInfo`'s metadata for a hint about what to do next.
const HINT: &str = "hint";
/// The key for the field that the message starts with, if that isn't the path in `BadRequest`.
/// Empty for none.
const FIELD: &str = "field";

/// The metadata key for the leader's address, if another manager is the leader.
pub const LEADER: &str = "warren-leader";
/// The metadata key for the cluster epoch, if a manager of an earlier epoch is refused.
pub const EPOCH: &str = "warren-epoch";
/// The metadata key that tells a refused node that a user has removed it. Its value is ignored.
pub const REMOVED: &str = "warren-removed";

/// The request metadata key that opts into a stale read from the receiving manager. Its value is
/// ignored, and only reads support it.
pub const STALE: &str = "warren-stale";
/// The response metadata key for the last log entry that a stale read includes.
pub const APPLIED: &str = "warren-applied";
/// The response metadata key for a stale read's age in milliseconds. Changes acknowledged within
/// that time may be missing. Absent if the manager hasn't heard from a leader since it started.
pub const AGE: &str = "warren-age-ms";

/// How many bytes of the headers an error's message may take. Clients built on gRPC's C core accept
/// 8 KiB in all.
const MESSAGE_HEADER_BYTES_MAX: usize = 5000;
/// Maximum length of a hint, which shares those headers.
const HINT_BYTES_MAX: usize = 768;
/// Maximum length of a hazard's description.
const HAZARD_BYTES_MAX: usize = 400;
/// Maximum length of the other texts in an error's details.
const DETAIL_BYTES_MAX: usize = 256;

/// The hint for a caller who lacks a role.
pub const ASK_FOR_ROLE: &str =
    "ask for the role, or ask somebody who has it: `warren token ls` shows the roles";
/// The hint for a request that may or may not have been executed.
const UNSURE: &str = "the change may or may not have been made: check the result, or repeat the request with the \
                      same request id";

/// The start of tonic's error text for a message above the decoder's limit.
const TOO_LARGE: &str = "Error, decoded message length too large";

/// A refused or failed call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApiError {
    /// The gRPC code.
    pub code: Code,
    /// The cause for programs, such as `NAME_TAKEN`. Without a more specific one, it's the name of
    /// the code.
    pub reason: String,
    /// What went wrong and why, in a sentence.
    pub message: String,
    /// The invalid field as the message names it, for example `spec.image`.
    pub field: Option<String>,
    /// The path of that field in the request, if it's another one, for example
    /// `members[2].spec.image`.
    pub path: Option<Box<str>>,
    /// What to do next, if the message does not say it.
    pub hint: Option<String>,
    /// The hazards that the request hasn't accepted, if that's why it was refused.
    pub hazards: Box<[v1::Hazard]>,
}

impl Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.field {
            Some(field) if !field.is_empty() => write!(f, "{field}: {}", self.message),
            _ => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for ApiError {}

impl ApiError {
    /// Creates an error with a code and a message.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            reason: code_name(code),
            message: message.into(),
            field: None,
            path: None,
            hint: None,
            hazards: Box::default(),
        }
    }

    /// Adds a hint about what to do next.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the path of the invalid field in the request.
    #[must_use]
    pub fn at(mut self, path: String) -> Self {
        self.path = Some(path.into());
        self
    }

    /// Makes the path relative to a request in which the checked message is the field `parent`. The
    /// text stays.
    #[must_use]
    pub fn below(self, parent: &str) -> Self {
        match self.request_path().map(str::to_owned) {
            Some(path) if path.is_empty() => self.at(parent.to_owned()),
            Some(path) => self.at(format!("{parent}.{path}")),
            None => self,
        }
    }

    /// The path of the invalid field in the request. Of two fields that conflict, it's the first.
    #[must_use]
    pub fn request_path(&self) -> Option<&str> {
        self.path.as_deref().or(self.field.as_deref())?.split(" and ").next()
    }

    /// Creates an INVALID_ARGUMENT error about a field.
    pub fn field(field: impl Into<String>, problem: impl Display) -> Self {
        FieldError::new(field, problem).into()
    }

    /// Creates an UNAVAILABLE error: certainly nothing was changed, and a later attempt may
    /// succeed.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, message).hint("nothing was changed: try again in a moment")
    }

    /// Creates an UNKNOWN error: the request was forwarded, and it is unknown whether it was
    /// executed.
    pub fn unsure(message: impl Into<String>) -> Self {
        Self::new(Code::Unknown, message).hint(UNSURE)
    }
}

impl From<FieldError> for ApiError {
    fn from(error: FieldError) -> Self {
        Self { field: Some(error.field), ..Self::new(Code::InvalidArgument, error.problem) }
    }
}

impl From<InvalidId> for ApiError {
    fn from(error: InvalidId) -> Self {
        Self::new(Code::InvalidArgument, error.to_string())
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let mut error = Self::new(code_of(&rejection), rejection.to_string());

        // Many handlers look an object up themselves. Its absence has the same reason whoever
        // notices it.
        if error.code != Code::NotFound {
            error.reason = rejection.code().to_uppercase().replace('-', "_");
        }

        if matches!(rejection, Rejection::NotYours { .. }) {
            error.hint = Some(ASK_FOR_ROLE.to_owned());
        }
        if let Rejection::Unaccepted(hazards) = &rejection {
            error.hazards = hazard::summarize(hazards).into();
            let names = hazard::hazard_names(&error.hazards);
            error.hint = Some(format!("nothing was changed; to go ahead, accept {names}"));
        }
        error
    }
}

fn code_of(rejection: &Rejection) -> Code {
    match rejection {
        Rejection::AlreadyInitialised
        | Rejection::NameTaken { .. }
        | Rejection::AccessNameTaken(_)
        | Rejection::FileTaken { .. }
        | Rejection::VolumeTaken(_)
        | Rejection::ChannelTaken(_)
        | Rejection::PortTaken { .. }
        | Rejection::RouteTaken { .. } => Code::AlreadyExists,
        Rejection::NoService(_)
        | Rejection::NoNode(_)
        | Rejection::NoSource(_)
        | Rejection::NoAccessToken(_)
        | Rejection::NoFile { .. }
        | Rejection::NoFileVersion { .. }
        | Rejection::NoVolume(_)
        | Rejection::NoLogin(_)
        | Rejection::NoChannel(_)
        | Rejection::NoApp(_)
        | Rejection::NoImage(_)
        | Rejection::NoRun(..)
        | Rejection::UnknownRollout(..)
        | Rejection::NoHttpsHost(_)
        | Rejection::NoAnalysisTemplate(_)
        | Rejection::NotFrozen { .. } => Code::NotFound,
        Rejection::NameFixed(_) | Rejection::RequestIdReused => Code::InvalidArgument,
        Rejection::Conflict { .. }
        | Rejection::Deleting(_)
        | Rejection::Stale(_)
        | Rejection::Replaced(_) => Code::Aborted,
        Rejection::NotScalable(_)
        | Rejection::InMember { .. }
        | Rejection::Unaccepted(_)
        | Rejection::Busy { .. }
        | Rejection::NoRollout { .. }
        | Rejection::NothingBefore(_)
        | Rejection::NotNow(_)
        | Rejection::FileInUse { .. }
        | Rejection::AnalysisTemplateInUse { .. }
        | Rejection::Frozen { .. }
        | Rejection::FrozenAlready { .. } => Code::FailedPrecondition,
        Rejection::Unfit(_) => Code::InvalidArgument,
        Rejection::NotYours { .. } | Rejection::NotAdmitted(_) => Code::PermissionDenied,
        Rejection::TooMany { .. } | Rejection::NoSubnet(_) => Code::ResourceExhausted,
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let mut metadata = HashMap::new();
        if let Some(hint) = &error.hint {
            metadata.insert(HINT.to_owned(), truncate(hint, HINT_BYTES_MAX).to_owned());
        }

        let path = error.request_path().filter(|path| path.len() <= DETAIL_BYTES_MAX);
        if path.is_some() && path != error.field.as_deref() {
            let field = error.field.as_deref().unwrap_or_default();
            metadata.insert(FIELD.to_owned(), truncate(field, DETAIL_BYTES_MAX).to_owned());
        }

        let mut details = ErrorDetails::with_error_info(&error.reason, DOMAIN, metadata);
        if let Some(path) = path {
            details.add_bad_request_violation(path, truncate(&error.message, DETAIL_BYTES_MAX));
        }

        // The message names the field too, for clients that ignore the details.
        let mut message = error.to_string();
        for v1::Hazard { kind, subject, description } in &error.hazards {
            let description = truncate(description, HAZARD_BYTES_MAX);
            details.add_precondition_failure_violation(kind, subject, description);
            // The hazards take the room of a long message.
            message.truncate(message.floor_char_boundary(2 * HAZARD_BYTES_MAX));
        }
        Self::with_error_details(error.code, fit_into_headers(&message), details)
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        if let Some(sizes) = status.message().strip_prefix(TOO_LARGE) {
            let sizes = sizes.trim_start_matches([':', ' ']);
            return Self::new(
                Code::ResourceExhausted,
                format!("the message is too large: {sizes}"),
            );
        }

        let violation =
            status.get_details_bad_request().and_then(|mut request| request.field_violations.pop());
        let path = violation.map(|violation| violation.field);
        let named =
            status.get_details_error_info().and_then(|mut info| info.metadata.remove(FIELD));
        let (field, path) = match named {
            Some(named) if named.is_empty() => (None, path),
            Some(named) => (Some(named), path),
            None => (path, None),
        };

        // The field is stored separately, so strip its name from the start of the message.
        let mut message = status.message();
        if let Some(field) = &field
            && let Some(rest) = message.strip_prefix(field.as_str())
        {
            message = rest.trim_start_matches([':', ' ']);
        }
        if message.is_empty() {
            message = status.code().description();
        }

        let path = path.map(Into::into);
        let mut error = Self { field, path, ..Self::new(status.code(), message) };
        if let Some(mut info) = status.get_details_error_info() {
            error.reason = info.reason;
            error.hint = info.metadata.remove(HINT);
        }
        if let Some(failure) = status.get_details_precondition_failure() {
            let hazards = failure.violations.into_iter().map(|violation| v1::Hazard {
                kind: violation.r#type,
                subject: violation.subject,
                description: violation.description,
            });
            error.hazards = hazards.collect();
        }
        if error.hint.is_none() {
            error.hint = advice(&status).map(str::to_owned);
        }
        error
    }
}

/// Creates a status with the details that every error of the API has.
pub fn api_status(code: Code, message: impl Into<String>) -> Status {
    ApiError::new(code, message).into()
}

/// Adds how long the caller should wait before it tries again.
#[must_use]
pub fn with_retry_delay(status: &Status, delay: Duration) -> Status {
    let mut details = status.get_error_details();
    details.set_retry_info(Some(delay));
    Status::with_error_details(status.code(), status.message(), details)
}

/// Reads what [`with_retry_delay`] has added.
#[must_use]
pub fn retry_delay(status: &Status) -> Option<Duration> {
    status.get_details_retry_info()?.retry_delay
}

/// Adds the service that an error is about, for a call that has several.
#[must_use]
pub fn with_service(status: &Status, name: &str) -> Status {
    let mut details = status.get_error_details();
    details.set_resource_info("service", truncate(name, DETAIL_BYTES_MAX), "", "");
    Status::with_error_details(status.code(), status.message(), details)
}

/// Reads what [`with_service`] has added.
#[must_use]
pub fn service_of(status: &Status) -> Option<String> {
    Some(status.get_details_resource_info()?.resource_name)
}

/// Truncates a message to [`MESSAGE_HEADER_BYTES_MAX`]. It travels twice: percent-encoded, and in
/// base64.
fn fit_into_headers(message: &str) -> &str {
    let mut percent_encoded = 0;
    for (length, byte) in message.bytes().enumerate() {
        percent_encoded += if byte.is_ascii_alphanumeric() { 1 } else { 3 };
        if percent_encoded + length * 4 / 3 > MESSAGE_HEADER_BYTES_MAX {
            return truncate(message, length);
        }
    }
    message
}

fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// A code's name in the gRPC specification, such as `NOT_FOUND`.
fn code_name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}

/// The default hint for a status without one.
fn advice(status: &Status) -> Option<&'static str> {
    match status.code() {
        // Don't say whether anything changed, because a broken connection has this code too. A
        // manager that knows the outcome adds its own hint.
        Code::Unavailable => Some("try again in a moment"),
        Code::DeadlineExceeded => Some(UNSURE),
        Code::PermissionDenied
        | Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Internal
        | Code::DataLoss
        | Code::Unauthenticated => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unaccepted(node: &str, count: usize) -> ApiError {
        let hazard = warren_core::hazard::Hazard::UncheckedNode { node: node.to_owned() };
        Rejection::Unaccepted(vec![hazard; count]).into()
    }

    #[test]
    fn many_hazards_fit_into_the_headers() {
        let response = Status::from(unaccepted(&"-".repeat(253), 100)).into_http::<()>();
        let bytes: usize = response.headers().values().map(|value| value.len()).sum();
        assert!(bytes < 7_500, "{bytes}");
    }

    #[test]
    fn advice_covers_all_of_many_hazards() {
        let hint = unaccepted("m1", 100).hint.unwrap();
        assert!(hint.ends_with("accept unchecked-node"), "{hint}");
    }

    #[test]
    fn errors_round_trip_through_status() {
        let plain = ApiError::new(Code::NotFound, "there is no service wbe");
        let field = ApiError::field("spec.image", "is empty: say what to run");
        let hinted = ApiError::new(Code::Aborted, "lagged").hint("watch again");
        for error in [plain, field, hinted, unaccepted("m1", 2)] {
            assert_eq!(ApiError::from(Status::from(error.clone())), error);
        }
    }

    #[test]
    fn message_includes_the_field_for_generic_clients() {
        let status = Status::from(ApiError::field("name", "is empty"));
        assert_eq!(status.message(), "name: is empty");
        assert_eq!(status.code(), Code::InvalidArgument);
    }

    #[test]
    fn longest_error_fits_into_the_headers() {
        for word in ["some words ", "x", "日"] {
            let text = word.repeat(9000);
            let status = Status::from(ApiError::field("env.é", &text).hint(&text));
            assert_eq!(ApiError::from(status.clone()).field.as_deref(), Some("env.é"));

            let response = with_service(&status, &text).into_http::<()>();
            let bytes: usize = response.headers().values().map(|value| value.len()).sum();
            assert!(bytes < 7_500, "{word}: {bytes}");
        }
    }

    #[test]
    fn reason_is_that_of_the_rejection_or_else_the_code() {
        let reason = |error: ApiError| Status::from(error).get_details_error_info().unwrap().reason;
        assert_eq!(reason(unaccepted("m1", 1)), "UNACCEPTED_HAZARD");
        assert_eq!(reason(ApiError::new(Code::NotFound, "gone")), "NOT_FOUND");
    }

    #[test]
    fn a_message_above_the_limit_says_so() {
        let text = format!("{TOO_LARGE}: found 10485760 bytes, the limit is: 4194304 bytes");
        let error = ApiError::from(Status::out_of_range(text));
        assert_eq!(error.code, Code::ResourceExhausted);
        assert!(error.message.contains("the limit is: 4194304 bytes"), "{error}");
    }
}
