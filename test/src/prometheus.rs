//! A real Prometheus server for tests, as Debian packages it.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::program::Program;
use crate::{http, pool, wait};

/// The server's startup timeout. It normally takes less than a second, but longer on a busy
/// machine.
const READY_TIME_MAX: Duration = Duration::from_secs(30);

/// The server. It runs until the value is dropped.
pub struct Prometheus {
    // Dropped first, because the server writes to its directory.
    _program: Program,
    dir: TempDir,
    address: SocketAddr,
}

/// The current value of a series.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The labels, as a JSON object.
    pub labels: Value,
    /// The value. It can be NaN.
    pub value: f64,
}

impl Prometheus {
    /// Starts a server that scrapes every second. `jobs` is its `scrape_configs` list. An inner
    /// `None` means that `prometheus` isn't installed.
    ///
    /// # Errors
    /// The server does not respond in time.
    pub async fn start(jobs: &Value) -> anyhow::Result<Option<Self>> {
        Self::start_at(pool::lasting(), jobs).await
    }

    /// Like [`Self::start`], at an address that others already know.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn start_at(address: SocketAddr, jobs: &Value) -> anyhow::Result<Option<Self>> {
        let dir = tempfile::Builder::new().prefix("warren-test-").tempdir()?;
        let config = dir.path().join("prometheus.yml");
        // JSON is also YAML.
        let settings = json!({ "global": { "scrape_interval": "1s" }, "scrape_configs": jobs });
        std::fs::write(&config, settings.to_string())?;
        let mut prometheus = Command::new("prometheus");
        prometheus
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .arg(format!("--web.listen-address={address}"));
        let program = Program::start_if_installed(&mut prometheus, &dir.path().join("log"));
        let Some(program) = program.context("prometheus starts")? else { return Ok(None) };
        let server = Self { _program: program, dir, address };
        wait::until("Prometheus is up", READY_TIME_MAX, async || {
            let response = http::get(server.address, "/-/ready").await;
            let (status, text) = response.with_context(|| server.log())?;
            ensure!(status == 200, "{status}: {text}");
            Ok(())
        })
        .await?;
        Ok(Some(server))
    }

    /// A server that scrapes one address.
    ///
    /// # Errors
    /// The same as for [`Self::start`].
    pub async fn of(target: SocketAddr) -> anyhow::Result<Option<Self>> {
        let targets = json!([{ "targets": [target] }]);
        Self::start(&json!([{ "job_name": "warren", "static_configs": targets }])).await
    }

    /// The address of its HTTP API.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Evaluates an expression that returns series.
    ///
    /// # Errors
    /// The server refuses the expression. The message says why.
    pub async fn query(&self, expression: &str) -> anyhow::Result<Vec<Sample>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/api/v1/query?query={encoded}");
        let (status, text) = http::get(self.address, &path).await?;
        ensure!(status == 200, "{expression}: {status}: {text}");
        let response: Value = serde_json::from_str(&text)?;
        let found = response["data"]["result"].as_array().context("a response without a result")?;
        found.iter().map(Sample::read).collect()
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Sample {
    fn read(series: &Value) -> anyhow::Result<Self> {
        let value = series["value"][1].as_str().context("a series without a value")?;
        Ok(Self { labels: series["metric"].clone(), value: value.parse()? })
    }
}
