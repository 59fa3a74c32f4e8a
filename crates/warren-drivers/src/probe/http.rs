//! The probe that passes if `GET` returns a status from 200 to 399. It does not follow redirects,
//! so they pass.

use crate::probe::tcp;
use bytes::Bytes;
use http_body_util::Empty;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::future;
use std::net::SocketAddr;
use warren_outbound::causes::with_causes;

pub(super) async fn check(
    target: SocketAddr,
    path: &str,
    headers: &BTreeMap<String, String>,
) -> Result<(), String> {
    let mut request = Request::get(path)
        .header(HOST, target.to_string())
        .header(USER_AGENT, "warren-probe")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| format!("{path:?} is not a valid path: {error}"))?;
    for (name, value) in headers {
        let invalid = |error: &dyn std::fmt::Display| format!("header {name:?}: {error}");
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|error| invalid(&error))?;
        let name = HeaderName::try_from(name).map_err(|error| invalid(&error))?;
        request.headers_mut().insert(name, value);
    }

    let stream = tcp::connect(target).await?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| with_causes(&error))?;

    // The connection only makes progress while it is polled. Its errors are also returned by the
    // request.
    let drive = async {
        let _ = connection.await;
        future::pending::<()>().await;
    };
    let response = tokio::select! {
        biased;
        response = sender.send_request(request) => response.map_err(|error| with_causes(&error))?,
        () = drive => return Err("the connection was closed".to_owned()),
    };

    let status = response.status();
    if (200..400).contains(&status.as_u16()) {
        return Ok(());
    }
    Err(format!("GET {path} returned {status}"))
}
