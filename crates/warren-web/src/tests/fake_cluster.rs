//! A fake cluster that returns canned responses.

use crate::api::Api;
use axum::body::to_bytes;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tower::util::BoxCloneSyncService;

/// A call's response, as encoded messages.
pub(crate) type Answer = Result<Vec<Vec<u8>>, Status>;

/// An API whose calls are handled by `handle`, which gets the method name (`ListNodes`) and the
/// encoded request.
pub(crate) fn api<F>(handle: F) -> Api
where
    F: Fn(&str, &[u8]) -> Answer + Clone + Send + Sync + 'static,
{
    let transport = tower::service_fn(move |request: Request<Body>| {
        let handle = handle.clone();
        async move { Ok::<_, Status>(respond(handle, request).await) }
    });
    Api::new(BoxCloneSyncService::new(transport), None)
}

async fn respond(handle: impl Fn(&str, &[u8]) -> Answer, request: Request<Body>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(axum::body::Body::new(body), 100_000).await.unwrap();
    let call = parts.uri.path().rsplit('/').next().unwrap();
    // Skip the gRPC frame header: a compression flag and a 4-byte length.
    let messages = match handle(call, &body[5..]) {
        Ok(messages) => messages,
        Err(status) => return status.into_http(),
    };
    let mut bytes = Vec::new();
    for message in messages {
        bytes.push(0);
        bytes.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
        bytes.extend(message);
    }
    let mut response = Response::new(Body::new(axum::body::Body::from(bytes)));
    response.headers_mut().insert("grpc-status", HeaderValue::from_static("0"));
    response
}
