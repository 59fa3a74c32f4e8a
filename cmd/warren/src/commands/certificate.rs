//! `warren certificate`

use crate::client::{Client, ClientArgs, change, failover_request};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::progress::ProgressLines;
use clap::{Args, Subcommand};
use std::time::Duration;
use warren_core::spec::RouteHost;
use warren_wire::v1;

/// Show and renew the certificates of routes
#[derive(Subcommand, Debug)]
pub enum Certificate {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Renew(Renew),
}

run_subcommand!(Certificate: Ls, Renew);

/// List the certificates of routes, with their problems
///
/// Warren orders a certificate for each hostname whose route has tls=auto, and renews it after two
/// thirds of its lifetime. With tls=SECRET, the certificate is in that secret, and you renew it.
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let certificates = all(&client.connect().await?).await?;
        output::print(self.output.output, &certificates, |all| table(all))
    }
}

fn table(certificates: &[v1::HostCertificate]) -> String {
    if certificates.is_empty() {
        let how = "`warren service update NAME --route HOST,tls=auto`";
        return format!("no route uses HTTPS: add tls=auto to one, as in {how}\n");
    }

    let rows = certificates.iter().map(|certificate| {
        let source = if certificate.secret.is_empty() { "auto" } else { &certificate.secret };
        let expires = match (certificate.expires_unix_ms, certificate.ordering) {
            (0, true) => "being ordered".to_owned(),
            (0, false) => "no certificate".to_owned(),
            (moment, _) => output::moment(moment),
        };
        let renews = output::moment(certificate.renews_unix_ms);
        let services = certificate.services.join(", ");
        let issuer = certificate.issuer.clone().unwrap_or_default();
        vec![certificate.host.clone(), services, source.to_owned(), issuer, expires, renews]
    });

    let mut table =
        output::table(&["HOST", "SERVICES", "TLS", "ISSUER", "EXPIRES", "RENEWS"], rows);
    for certificate in certificates.iter().filter(|certificate| !certificate.problem.is_empty()) {
        table += &format!("\n{}: {}\n", certificate.host, certificate.problem);
    }
    table
}

/// How often to poll for the new certificate. An order takes a few seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Order a new certificate for a hostname now
///
/// Warren renews certificates automatically. Use this after you have fixed a problem that
/// `warren certificate ls` shows, because Warren waits for an hour after a failed order. Until the
/// new certificate arrives, nodes serve the old one.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren certificate renew shop.example"))]
pub struct Renew {
    /// Hostname of a route with tls=auto
    host: RouteHost,
    /// Return immediately and let the work continue in the background
    #[arg(long, short)]
    detach: bool,
    /// Stop waiting after this time; the work continues (exit code 4)
    #[arg(long, value_name = "TIME", default_value = "5m",
        value_parser = crate::flags::parse::duration, conflicts_with = "detach")]
    wait_timeout: Duration,
}

impl Run for Renew {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let host = self.host.as_str();
        let old_expiry_ms = find(&client, host).await?.expires_unix_ms;

        let message = v1::RenewCertificateRequest { host: host.to_owned() };
        client.certificates().renew_certificate(change(message)?).await?;
        if self.detach {
            output::say(format_args!("{host}: a certificate is being ordered; {RESULT_HINT}"));
            return Ok(());
        }

        let mut display = ProgressLines::new();
        display.show(vec![format!("{host}: ordering a certificate")]);
        let unfinished =
            |why: &str| Error::new(Exit::Unfinished, format!("{host}: {why}")).hint(RESULT_HINT);
        let result = tokio::select! {
            result = await_renewal(&client, host, old_expiry_ms) => result,
            () = tokio::time::sleep(self.wait_timeout) => {
                let time = output::duration(self.wait_timeout);
                Err(unfinished(&format!("no new certificate after {time}; the order continues")))
            }
            _ = tokio::signal::ctrl_c() => Err(unfinished("stopped watching; the order continues")),
        };
        display.end();

        let certificate = result?;
        let expires = output::moment(certificate.expires_unix_ms);
        output::say(format_args!("{host}: the new certificate is valid until {expires}"));
        if !certificate.problem.is_empty() {
            output::say(format_args!("{host}: {}", certificate.problem));
        }
        Ok(())
    }
}

/// Where to see what becomes of an order.
const RESULT_HINT: &str = "`warren certificate ls` shows the result";

/// Waits for a certificate whose expiry differs from `before`, and returns it.
async fn await_renewal(client: &Client, host: &str, before: u64) -> Result<v1::HostCertificate> {
    loop {
        let current = find(client, host).await?;
        if let Some(end) = outcome(&current, before) {
            return end.map(|()| current);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The result of an order. `None` while there is none.
fn outcome(current: &v1::HostCertificate, before: u64) -> Option<Result> {
    if current.expires_unix_ms != before {
        return Some(Ok(()));
    }
    let has_failed = !current.ordering && !current.problem.is_empty();
    has_failed
        .then(|| Err(Error::new(Exit::Failed, format!("{}: {}", current.host, current.problem))))
}

async fn find(client: &Client, host: &str) -> Result<v1::HostCertificate> {
    all(client).await?.into_iter().find(|certificate| certificate.host == host).ok_or_else(|| {
        Error::new(Exit::NotFound, format!("no service has a route over HTTPS for {host}"))
            .hint("`warren certificate ls` shows the hostnames")
    })
}

/// The certificates of all HTTPS routes.
async fn all(client: &Client) -> Result<Vec<v1::HostCertificate>> {
    let request = failover_request(v1::ListCertificatesRequest::default());
    Ok(client.certificates().list_all_certificates(request).await?.into_inner().certificates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_one_row_per_hostname_followed_by_problems() {
        let host = |host: &str| v1::HostCertificate {
            host: host.to_owned(),
            services: vec!["shop".to_owned()],
            ..Default::default()
        };
        let (expires_unix_ms, renews_unix_ms) = (7_000, 5_000);
        let all = [
            v1::HostCertificate {
                expires_unix_ms,
                renews_unix_ms,
                issuer: Some("E7".to_owned()),
                ..host("a.example")
            },
            v1::HostCertificate { ordering: true, ..host("b.example") },
            v1::HostCertificate {
                secret: "wild".to_owned(),
                problem: "the secret has no certificate".to_owned(),
                ..host("*.c.example")
            },
        ];
        assert_eq!(
            table(&all),
            "\
HOST         SERVICES  TLS   ISSUER  EXPIRES               RENEWS
a.example    shop      auto  E7      1970-01-01T00:00:07Z  1970-01-01T00:00:05Z
b.example    shop      auto          being ordered
*.c.example  shop      wild          no certificate

*.c.example: the secret has no certificate
"
        );
        assert!(table(&[]).contains("tls=auto"));
    }

    #[test]
    fn an_order_ends_with_a_new_certificate_or_a_reason() {
        let now = v1::HostCertificate {
            host: "shop.example".into(),
            expires_unix_ms: 5,
            ..Default::default()
        };
        assert!(outcome(&now, 3).unwrap().is_ok());
        assert!(outcome(&now, 5).is_none());
        let failed = v1::HostCertificate { problem: "the server is down".into(), ..now };
        let failure = outcome(&failed, 5).unwrap().unwrap_err();
        assert_eq!(failure.message, "shop.example: the server is down");
        let again = v1::HostCertificate { ordering: true, ..failed };
        assert!(outcome(&again, 5).is_none(), "the problem is that of the last order");
    }
}
