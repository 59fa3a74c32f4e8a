//! Signs images in a [`Registry`](super::Registry) with `cosign`, without a transparency log.

use std::path::PathBuf;

use anyhow::ensure;
use serde_json::json;
use tempfile::TempDir;
use tokio::process::Command;

use super::registry::{PASSWORD, USER};
use crate::testbed::tool;

/// Where and how a signature is stored.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// Under the tags `.sig` and `.att`, as by cosign 2.
    Tags,
    /// As a Sigstore bundle that refers to the image, which is the default of cosign 3.
    Bundle,
}

/// A key pair.
pub struct Cosign(TempDir);

impl Cosign {
    /// Generates a key pair.
    ///
    /// # Errors
    /// [`NotHere`](crate::testbed::NotHere) if `cosign` isn't installed.
    pub async fn new() -> anyhow::Result<Self> {
        tool::find("cosign")?;
        let cosign = Self(tempfile::tempdir()?);
        cosign.run("generate-key-pair").await?;
        cosign.run("signing-config create --out config.json").await?;
        cosign.run("trusted-root create --out root.json").await?;
        Ok(cosign)
    }

    /// The file with the public key.
    #[must_use]
    pub fn public_key(&self) -> PathBuf {
        self.0.path().join("cosign.pub")
    }

    /// Signs an image.
    ///
    /// # Errors
    /// `cosign` fails.
    pub async fn sign(&self, image: &str, format: Format) -> anyhow::Result<()> {
        self.upload("sign", image, format).await
    }

    /// Attests a report in the format of `trivy image --format cosign-vuln`, with one finding of
    /// this severity.
    ///
    /// # Errors
    /// `cosign` fails.
    pub async fn attest_scan(
        &self,
        image: &str,
        format: Format,
        days_ago: u32,
        severity: &str,
    ) -> anyhow::Result<()> {
        let at =
            tool::run("date", &["--utc", &format!("--date={days_ago} days ago"), "+%FT%TZ"], "")?;
        let findings = json!([{ "VulnerabilityID": "CVE-2014-0160", "Severity": severity }]);
        let result = json!({ "Results": [{ "Vulnerabilities": findings }] });
        let report = json!({
            "scanner": { "uri": "pkg:github/aquasecurity/trivy@0.58.0", "result": result },
            "metadata": { "scanStartedOn": at.trim(), "scanFinishedOn": at.trim() },
        });
        std::fs::write(self.0.path().join("scan.json"), report.to_string())?;
        self.upload("attest --type vuln --predicate scan.json", image, format).await
    }

    async fn upload(&self, command: &str, image: &str, format: Format) -> anyhow::Result<()> {
        let offline = match format {
            Format::Tags => {
                "--new-bundle-format=false --use-signing-config=false --tlog-upload=false"
            }
            Format::Bundle => "--signing-config config.json --trusted-root root.json",
        };
        let login = format!(
            "--allow-http-registry --registry-username {USER} --registry-password {PASSWORD}"
        );
        self.run(&format!("{command} --yes --key cosign.key {offline} {login} {image}")).await
    }

    async fn run(&self, line: &str) -> anyhow::Result<()> {
        let mut cosign = Command::new("cosign");
        cosign.args(line.split(' ')).current_dir(&self.0).env("HOME", self.0.path());
        let output = cosign.envs([("COSIGN_PASSWORD", ""), ("NO_PROXY", "*")]).output().await?;
        ensure!(
            output.status.success(),
            "cosign {line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }
}
