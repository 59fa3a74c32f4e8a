//! Classifies responses into request outcomes.

use hyper::StatusCode;
use hyper::header::{self, HeaderMap};
use warren_core::analysis::request_counts::RequestOutcome;

/// The outcome for a response head. `None` for a gRPC call whose status comes in the trailers.
pub(super) fn of_head(status: StatusCode, headers: &HeaderMap) -> Option<RequestOutcome> {
    if status == StatusCode::OK && is_grpc(headers) {
        return of_grpc(headers);
    }
    Some(of_status(status))
}

/// The outcome of a response other than gRPC's.
pub(in crate::threads) fn of_status(status: StatusCode) -> RequestOutcome {
    match status.as_u16() {
        ..300 | 304 => RequestOutcome::Ok,
        300..400 => RequestOutcome::Redirect,
        // Any client can provoke these two, with an unknown method or HTTP version.
        400..500 | 501 | 505 => RequestOutcome::ClientError,
        500.. => RequestOutcome::ServerError,
    }
}

/// The outcome of a gRPC call, if these headers contain its status: either trailers or a
/// trailers-only response.
pub(super) fn of_grpc(headers: &HeaderMap) -> Option<RequestOutcome> {
    let status = headers.get("grpc-status")?;
    // CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE and DATA_LOSS are server errors.
    // UNIMPLEMENTED is gRPC's 404. A client that cancels its call resets the stream, and gets no
    // status.
    Some(match status.as_bytes() {
        b"0" => RequestOutcome::Ok,
        b"1" | b"2" | b"4" | b"13" | b"14" | b"15" => RequestOutcome::ServerError,
        _ => RequestOutcome::ClientError,
    })
}

/// Whether a message belongs to a gRPC call. gRPC-Web looks like ordinary HTTP to a proxy.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(|kind| kind.as_bytes());
    let rest = kind.and_then(|kind| kind.strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(
        status: u16,
        kind: &'static str,
        grpc: Option<&'static str>,
    ) -> Option<RequestOutcome> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
        if let Some(grpc) = grpc {
            headers.insert("grpc-status", header::HeaderValue::from_static(grpc));
        }
        of_head(StatusCode::from_u16(status).unwrap(), &headers)
    }

    #[test]
    fn outcome_follows_the_http_or_grpc_status() {
        for (status, expected) in [
            (101, RequestOutcome::Ok),
            (200, RequestOutcome::Ok),
            (302, RequestOutcome::Redirect),
            (304, RequestOutcome::Ok),
            (404, RequestOutcome::ClientError),
            (501, RequestOutcome::ClientError),
            (503, RequestOutcome::ServerError),
            (999, RequestOutcome::ServerError),
        ] {
            assert_eq!(outcome(status, "text/html", None), Some(expected));
        }
        let grpc = |status| outcome(200, "application/grpc+proto", status);
        assert_eq!(grpc(None), None, "the status is in the trailers");
        assert_eq!(grpc(Some("0")), Some(RequestOutcome::Ok));
        assert_eq!(grpc(Some("1")), Some(RequestOutcome::ServerError), "not the client");
        assert_eq!(grpc(Some("14")), Some(RequestOutcome::ServerError));
        assert_eq!(
            grpc(Some("12")),
            Some(RequestOutcome::ClientError),
            "anyone can call an unknown method"
        );
        assert_eq!(grpc(Some("5")), Some(RequestOutcome::ClientError));
        assert_eq!(outcome(503, "application/grpc", None), Some(RequestOutcome::ServerError));
        assert_eq!(outcome(200, "application/grpc-web", None), Some(RequestOutcome::Ok));
    }
}
