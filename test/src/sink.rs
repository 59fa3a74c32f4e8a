//! An HTTP server for the webhooks of a test. It accepts every request and records it.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use crate::lock;

/// The maximum size of a request. A webhook sends far less.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The arguments of `warren up` that allow webhooks on this machine.
pub const HERE: &[&str] = &["--hook-targets", "127.0.0.1"];

/// A recorded request.
#[derive(Clone, Debug)]
pub struct Call {
    /// The path.
    pub path: String,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

/// The server. It runs until the value is dropped.
pub struct Sink {
    address: SocketAddr,
    calls: Arc<Mutex<Vec<Call>>>,
    server: JoinHandle<()>,
}

impl Sink {
    /// Starts a server on a free port.
    ///
    /// # Errors
    /// No port is free.
    pub async fn open() -> anyhow::Result<Self> {
        Self::open_at(Ipv4Addr::LOCALHOST).await
    }

    /// Like [`Self::open`], at an address that other machines reach.
    ///
    /// # Errors
    /// No port is free, or this machine doesn't have the address.
    pub async fn open_at(ip: Ipv4Addr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let calls = Arc::new(Mutex::new(Vec::new()));
        let server = tokio::spawn(serve(listener, Arc::clone(&calls)));
        Ok(Self { address, calls, server })
    }

    /// The URL of `path` on this server.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    /// The requests so far, in order.
    #[must_use]
    pub fn calls(&self) -> Vec<Call> {
        lock(&self.calls).clone()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Call {
    /// Checks that the request is signed with `key`, as the guide describes it.
    ///
    /// # Errors
    /// The signature is missing or wrong.
    pub fn is_signed_with(&self, key: &str) -> anyhow::Result<()> {
        let found = self.headers.get("x-warren-signature").context("it is not signed")?;
        let expected = format!("sha256={}", hmac_sha256(key.as_bytes(), self.body.as_bytes()));
        ensure!(*found == expected, "{found} is not {expected}");
        Ok(())
    }
}

/// Computes an HMAC as RFC 2104 defines it. It deliberately does not use the code under test.
fn hmac_sha256(key: &[u8], message: &[u8]) -> String {
    const BLOCK: usize = 64;
    let mut block = [0_u8; BLOCK];
    if key.len() > BLOCK {
        block[..32].copy_from_slice(&Sha256::digest(key));
    } else {
        block[..key.len()].copy_from_slice(key);
    }
    let padded = |pad: u8| block.map(|byte| byte ^ pad);
    let inner = Sha256::new().chain_update(padded(0x36)).chain_update(message).finalize();
    let outer = Sha256::new().chain_update(padded(0x5c)).chain_update(inner).finalize();
    outer.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn serve(listener: TcpListener, calls: Arc<Mutex<Vec<Call>>>) {
    let mut callers = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while callers.try_join_next().is_some() {}
        let calls = Arc::clone(&calls);
        callers.spawn(async move {
            // An incomplete request does not count.
            let _ = take(stream, &calls).await;
        });
    }
}

async fn take(mut stream: TcpStream, calls: &Mutex<Vec<Call>>) -> anyhow::Result<()> {
    let mut bytes = Vec::new();
    let call = loop {
        if let Some(call) = parse(&bytes)? {
            break call;
        }
        ensure!(bytes.len() < REQUEST_BYTES_MAX, "too much is sent");
        ensure!(stream.read_buf(&mut bytes).await? > 0, "it breaks off");
    };
    lock(calls).push(call);
    let response = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
    Ok(stream.write_all(response).await?)
}

/// Parses a request. Returns `None` until all of it has arrived.
fn parse(bytes: &[u8]) -> anyhow::Result<Option<Call>> {
    let text = String::from_utf8_lossy(bytes);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return Ok(None) };
    let mut lines = head.lines();
    let path = lines.next().and_then(|line| line.split(' ').nth(1)).context("no request line")?;
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let length: usize = headers.get("content-length").map_or(Ok(0), |text| text.parse())?;
    if body.len() < length {
        return Ok(None);
    }
    Ok(Some(Call { path: path.to_owned(), headers, body: body.to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hmac_matches_the_rfc_test_vector() {
        // RFC 4231, test case 2.
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(hmac_sha256(b"Jefe", b"what do ya want for nothing?"), expected);
    }
}
