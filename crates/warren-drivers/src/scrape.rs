//! Scrapes the metrics that a task serves over HTTP.

use crate::probe::tcp;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;
use warren_outbound::causes::with_causes;
use warren_outbound::https::exchange_with;

/// The scrape timeout. The next scrape follows after ten seconds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum page size. Large databases produce about 5 MB.
const PAGE_BYTES_MAX: usize = 10 * 1024 * 1024;

/// Scrapes a task's metrics in the Prometheus text format. The page is streamed to `read`, so that
/// a node doesn't have to buffer the pages of all its tasks. Redirects aren't followed.
///
/// # Errors
/// The task doesn't send a complete response in time, the page is too large, or `read` rejects it.
pub async fn scrape(
    address: SocketAddr,
    path: &str,
    read: impl FnMut(&[u8]) -> Result<(), String> + Send,
) -> Result<(), String> {
    let request = Request::get(path)
        .header(HOST, address.to_string())
        .header(USER_AGENT, "warren-scrape")
        .header(ACCEPT, "text/plain;version=0.0.4")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| format!("{path:?} is not a valid path: {error}"))?;

    let scraped = timeout(TIMEOUT, async {
        let stream = tcp::connect(address).await?;
        let read = |response| async move { Ok(read_page(response, read).await) };
        exchange_with(stream, request, read).await.map_err(|error| with_causes(&error))?
    });
    let timed_out = |_| Err(format!("no complete response within {}s", TIMEOUT.as_secs()));
    scraped.await.unwrap_or_else(timed_out)
}

async fn read_page(
    response: Response<Incoming>,
    mut read: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<(), String> {
    if response.status() != StatusCode::OK {
        return Err(format!("the response is {}", response.status()));
    }

    let mut body = response.into_body();
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| with_causes(&error))?;
        let Ok(chunk) = frame.into_data() else { continue };
        bytes += chunk.len();
        if bytes > PAGE_BYTES_MAX {
            return Err(format!("the page is larger than {} MB", PAGE_BYTES_MAX >> 20));
        }
        read(&chunk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    async fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// Scrapes a server that sends these bytes and closes the connection.
    async fn scraped(response: &[u8]) -> Result<String, String> {
        let (listener, address) = listen().await;
        let mut page = Vec::new();
        let read = |piece: &[u8]| {
            page.extend_from_slice(piece);
            Ok(())
        };
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = vec![0; 1024];
            let length = stream.read(&mut asked).await.unwrap();
            // The client does not read everything.
            let _ = stream.write_all(response).await;
            asked.truncate(length);
            String::from_utf8(asked).unwrap()
        };
        let (scraped, asked) = tokio::join!(scrape(address, "/metrics?all=1", read), serve);
        assert!(asked.starts_with("GET /metrics?all=1 HTTP/1.1\r\n"), "{asked}");
        scraped.map(|()| String::from_utf8(page).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_arrives_completely_or_not_at_all() {
        // A running blocking task keeps Tokio from auto-advancing the clock, so a scrape can't time
        // out.
        let (_running, finished) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || finished.recv_timeout(Duration::from_secs(120)));

        let page = "up 1\n".repeat(100_000);
        let response =
            |head: &str, page: &str| format!("HTTP/1.1 {head}\r\n\r\n{page}").into_bytes();
        let whole = response(&format!("200 OK\r\ncontent-length: {}", page.len()), &page);
        assert_eq!(scraped(&whole).await, Ok(page.clone()));
        assert_eq!(scraped(&response("200 OK", &page)).await, Ok(page));
        for (response, why) in [
            (whole[..whole.len() / 2].to_vec(), "end of file"),
            (response("200 OK", &"x".repeat(PAGE_BYTES_MAX + 1)), "larger than 10 MB"),
            (response("302 Found\r\nlocation: http://127.0.0.1/", ""), "the response is 302 Found"),
            (response("404 Not Found", "up 1\n"), "the response is 404 Not Found"),
            (b"hello, who is there?\n\n".to_vec(), "invalid HTTP"),
        ] {
            let refused = scraped(&response).await.unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }

        // A socket that doesn't listen refuses connections, and keeps other tests off its port.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let closed = socket.local_addr().unwrap();
        let refused = scrape(closed, "/metrics", |_| Ok(())).await.unwrap_err();
        assert!(refused.contains("nothing listens"), "{refused}");
    }

    #[tokio::test(start_paused = true)]
    async fn scrape_of_a_hung_task_times_out() {
        let (_listener, address) = listen().await;
        let refused = scrape(address, "/metrics", |_| Ok(())).await.unwrap_err();
        assert_eq!(refused, "no complete response within 5s");
    }
}
