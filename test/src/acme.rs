//! A real ACME server for tests: `pebble`, as Debian packages it.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

use crate::http::Site;
use crate::names::Names;
use crate::program::Program;
use crate::tls::{Certificate, trusting};
use crate::{pool, wait};

/// The server's startup timeout. It normally takes milliseconds, but longer on a busy machine.
const READY_TIME_MAX: Duration = Duration::from_secs(30);
/// The file with the server's own certificate.
const AUTHORITY: &str = "authority.pem";

/// The server. It runs until the value is dropped.
pub struct Acme {
    // Dropped first, because the server writes to its directory.
    _program: Program,
    /// The DNS server that it uses.
    pub names: Names,
    dir: TempDir,
    /// Where it serves the ACME API.
    pub address: SocketAddr,
    /// Where the server has its own certificate authority.
    management: SocketAddr,
    /// Trusts the server itself, but not the certificates that it issues.
    tls: TlsConnector,
}

impl Acme {
    /// Starts a server on a local address. It validates challenges on port 80 of whatever `names`
    /// resolves to. An inner `None` means that `pebble` isn't installed.
    ///
    /// # Errors
    /// The server does not respond in time.
    pub async fn start(ip: Ipv4Addr) -> anyhow::Result<Option<Self>> {
        let names = Names::start_at(ip).await?;
        let dir = tempfile::Builder::new().prefix("warren-test-").tempdir()?;
        let (address, management) = (pool::lasting_at(ip), pool::lasting_at(ip));
        let [authority, key, config] =
            [AUTHORITY, "key.pem", "config.json"].map(|name| dir.path().join(name));
        let own = Certificate::create(&[&ip.to_string()], 2999)?;
        std::fs::write(&authority, &own.chain)?;
        std::fs::write(&key, &own.key)?;
        let settings = json!({ "pebble": {
            "listenAddress": address,
            "managementListenAddress": management,
            "certificate": authority,
            "privateKey": key,
            "httpPort": 80,
            "tlsPort": 443,
        }});
        std::fs::write(&config, settings.to_string())?;
        let mut pebble = Command::new("pebble");
        pebble
            .arg("-config")
            .arg(&config)
            .args(["-dnsserver", &names.address().to_string()])
            // As with public CAs, a second order for a name reuses the authorization.
            .env("PEBBLE_AUTHZREUSE", "100")
            .env("PEBBLE_VA_NOSLEEP", "1");
        let program = Program::start_if_installed(&mut pebble, &dir.path().join("log"));
        let Some(program) = program.context("pebble starts")? else { return Ok(None) };
        let tls = trusting(&own.chain)?;
        let server = Self { _program: program, names, dir, address, management, tls };
        wait::until("the ACME server is up", READY_TIME_MAX, async || {
            server.get(server.address, "/dir").await.with_context(|| server.log())
        })
        .await?;
        Ok(Some(server))
    }

    /// The arguments of `warren up` for managers that order certificates here.
    #[must_use]
    pub fn arguments(&self) -> [String; 3] {
        [
            format!("--acme-directory=https://{}/dir", self.address),
            format!("--acme-ca={}", self.dir.path().join(AUTHORITY).display()),
            format!("--dns-upstreams={}", self.names.address()),
        ]
    }

    /// A client that trusts the certificates that this server issues.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn trusted(&self) -> anyhow::Result<TlsConnector> {
        trusting(&self.get(self.management, "/roots/0").await?)
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    async fn get(&self, address: SocketAddr, path: &str) -> anyhow::Result<String> {
        let host = address.ip().to_string();
        let (status, text) = Site::https(address, &host, &self.tls).get(path).await?;
        ensure!(status == 200, "{status}: {text}");
        Ok(text)
    }
}
