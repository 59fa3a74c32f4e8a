//! Configures userspace WireGuard implementations such as `wireguard-go`, through the text protocol
//! (UAPI) that they all serve on a Unix socket (<https://www.wireguard.com/xplatform/>).

use super::super::super::error::NetworkError;
use super::super::super::state::WireGuardPeer;
use super::{Setting, Settings};
use crate::network::WireGuardSecret;
use nix::unistd::geteuid;
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use warren_core::objects::node::WireGuardKey;
use zeroize::Zeroizing;

/// Maximum length of a response line. Keys have 64 characters, and addresses fewer.
const LINE_BYTES_MAX: usize = 512;
/// Maximum response size: 10,000 peers at about 400 characters each.
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The size of one read.
const CHUNK_BYTES: usize = 4096;

/// Reads the device's settings from `socket`. Returns `None` if nothing is listening there.
pub(super) async fn read(socket: &Path) -> Result<Option<Settings>, NetworkError> {
    let Some(stream) = connect(socket).await? else { return Ok(None) };
    let what = format!("reading the WireGuard device by {}", socket.display());
    exchange(stream, "get=1\n\n", &what).await.map(Some)
}

/// Changes one setting of the device behind `socket`.
pub(super) async fn set(socket: &Path, setting: &Setting<'_>) -> Result<(), NetworkError> {
    let what = format!("setting the WireGuard device up by {}", socket.display());
    let gone =
        || NetworkError::Refused { what: what.clone(), why: "no program listens there".into() };
    let stream = connect(socket).await?.ok_or_else(gone)?;
    exchange(stream, &request(setting), &what).await.map(drop)
}

/// Connects to the control socket. The process behind it must run as root or as our own user,
/// because it gets the node's private key.
async fn connect(socket: &Path) -> Result<Option<UnixStream>, NetworkError> {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    let refused = |why: String| NetworkError::Refused {
        what: format!("asking the WireGuard program at {}", socket.display()),
        why,
    };
    let stream = match UnixStream::connect(socket).await {
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
        stream => stream.map_err(|error| refused(error.to_string()))?,
    };

    let owner = stream.peer_cred().map_err(|error| refused(error.to_string()))?.uid();
    if owner != 0 && owner != geteuid().as_raw() {
        return Err(refused(format!(
            "it runs as user {owner}, who must not get the key of this node"
        )));
    }
    Ok(Some(stream))
}

/// The request that changes a setting.
fn request(setting: &Setting<'_>) -> Zeroizing<String> {
    // Preallocate enough for the whole request, because reallocating would leave a copy of the key
    // in memory.
    let mut text = Zeroizing::new(String::with_capacity(CHUNK_BYTES));
    text.push_str("set=1\n");

    // Writing to a string never fails.
    match setting {
        Setting::Initialize(secret, port) => {
            push_secret(&mut text, secret);
            let _ = writeln!(text, "listen_port={port}\nreplace_peers=true");
        }
        Setting::Clear => {
            let no_key = "0".repeat(64);
            let _ = writeln!(text, "private_key={no_key}\nlisten_port=0\nreplace_peers=true");
        }
        Setting::Peer(key, peer) => {
            let _ = writeln!(text, "public_key={}", hex::encode(key.0));
            if let Some(endpoint) = peer.endpoint {
                let _ = writeln!(text, "endpoint={endpoint}");
            }
            text.push_str("replace_allowed_ips=true\n");
            for subnet in &peer.subnets {
                let _ = writeln!(text, "allowed_ip={subnet}");
            }
        }
        Setting::RemovePeer(key) => {
            let _ = writeln!(text, "public_key={}\nremove=true", hex::encode(key.0));
        }
    }

    text.push('\n');
    text
}

fn push_secret(text: &mut String, secret: &WireGuardSecret) {
    let digits = Zeroizing::new(hex::encode(secret.bytes()));
    let _ = writeln!(text, "private_key={}", digits.as_str());
}

fn unhex(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut bytes = Zeroizing::new([0u8; 32]);
    hex::decode_to_slice(text, bytes.as_mut_slice()).ok()?;
    Some(bytes)
}

async fn exchange(
    mut stream: UnixStream,
    request: &str,
    what: &str,
) -> Result<Settings, NetworkError> {
    let refused = |why: String| NetworkError::Refused { what: what.to_owned(), why };
    let sent = stream.write_all(request.as_bytes()).await;
    sent.map_err(|error| refused(error.to_string()))?;

    let mut parser = ResponseParser::default();
    let mut received = 0;
    loop {
        let mut chunk = Zeroizing::new([0; CHUNK_BYTES]);
        let read = stream.read(&mut *chunk).await.map_err(|error| refused(error.to_string()))?;
        received += read;
        if read == 0 || received > RESPONSE_BYTES_MAX {
            return Err(refused("the response has no end".into()));
        }
        if parser.feed(&chunk[..read]).map_err(refused)? {
            return Ok(parser.settings);
        }
    }
}

/// An incremental response parser.
#[derive(Default)]
struct ResponseParser {
    settings: Settings,
    /// The peer that the next lines describe.
    peer: Option<WireGuardKey>,
    line: Line,
}

/// The current line. It may contain the secret key.
struct Line(Zeroizing<Vec<u8>>);

impl Default for Line {
    fn default() -> Self {
        Self(Zeroizing::new(Vec::with_capacity(LINE_BYTES_MAX)))
    }
}

impl ResponseParser {
    /// Feeds in a chunk. Returns whether the response is complete.
    fn feed(&mut self, chunk: &[u8]) -> Result<bool, String> {
        for byte in chunk {
            if *byte != b'\n' {
                if self.line.0.len() == LINE_BYTES_MAX {
                    return Err("a line of the response is too long".into());
                }
                self.line.0.push(*byte);
                continue;
            }

            let line = std::mem::take(&mut self.line);
            let line = std::str::from_utf8(&line.0).map_err(|_| "the response is not UTF-8")?;
            if line.is_empty() {
                return Ok(true);
            }

            let parts = line.split_once('=');
            let (key, value) = parts.ok_or("a line of the response has no value")?;
            self.parse_field(key, value)?;
        }
        Ok(false)
    }

    fn parse_field(&mut self, name: &str, value: &str) -> Result<(), String> {
        let invalid = || format!("the response has an invalid {name}");
        let settings = &mut self.settings;
        match name {
            "errno" if value != "0" => {
                let errno = value.parse::<i32>().map_err(|_| invalid())?;
                return Err(io::Error::from_raw_os_error(errno.saturating_abs()).to_string());
            }
            "private_key" => {
                let secret = WireGuardSecret::from_random(unhex(value).ok_or_else(invalid)?);
                settings.key = Some(secret.public());
            }
            "listen_port" => settings.port = value.parse().map_err(|_| invalid())?,
            "public_key" => {
                let key = WireGuardKey(*unhex(value).ok_or_else(invalid)?);
                settings.peers.insert(key, WireGuardPeer::default());
                self.peer = Some(key);
            }
            "endpoint" | "allowed_ip" => {
                let peer = self.peer.and_then(|key| settings.peers.get_mut(&key));
                let peer = peer.ok_or_else(invalid)?;
                if name == "endpoint" {
                    peer.endpoint = Some(value.parse().map_err(|_| invalid())?);
                } else if let Ok(subnet) = value.parse::<ipnet::Ipv4Net>() {
                    // Others are ignored, since Warren has no IPv6 subnets.
                    peer.subnets.insert(subnet);
                }
            }
            // Counters, and fields added by newer implementations.
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
