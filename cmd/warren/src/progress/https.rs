//! Waits for the certificates of a service's routes, because a site without one isn't live.

use super::args::{MissingCertificate, WaitArgs};
use crate::client::{Client, failover_request};
use crate::error::{Error, Exit, Result};
use crate::output;
use std::time::{Duration, Instant};
use tonic::Code;
use warren_wire::v1;

/// An order takes a few seconds.
const ORDER_TIMEOUT: Duration = Duration::from_secs(60);
/// The leader checks a hostname again every 10s, so a problem may be from before the user fixed it.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const HINT: &str = "Warren keeps trying, so you needn't deploy again; see `warren certificate ls`";

/// Checks that each of a service's HTTPS hostnames has a certificate. `opening` is the start of the error's sentence.
///
/// # Errors
/// With [`MissingCertificate::Await`], one has none in time, or the user has stopped waiting.
pub(super) async fn check_https(
    client: &Client,
    service: &v1::Service,
    opening: &str,
    wait: &WaitArgs,
) -> Result {
    let Some(spec) = service.spec.as_ref().filter(|spec| !spec.routes.is_empty()) else {
        return Ok(());
    };
    let Some(missing) = first_missing(client, &spec.name).await? else { return Ok(()) };
    if wait.missing_certificate == MissingCertificate::Warn {
        output::say(format_args!("warning: {}", describe(&spec.name, &missing)));
        return Ok(());
    }

    output::say(format_args!("{}: waiting for its certificate", missing.host));
    let unfinished = Error::new(Exit::Unfinished, describe(opening, &missing)).hint(HINT);
    let still_missing = tokio::select! {
        result = await_certificates(client, &spec.name, missing) => result?,
        () = wait.interruption() => return Err(unfinished),
    };

    match still_missing {
        Some(missing) => Err(Error::new(Exit::Failed, describe(opening, &missing)).hint(HINT)),
        None => Ok(()),
    }
}

/// Returns a certificate that's still missing after its [`timeout`].
async fn await_certificates(
    client: &Client,
    service: &str,
    mut missing: v1::HostCertificate,
) -> Result<Option<v1::HostCertificate>> {
    let began = Instant::now();
    while began.elapsed() < timeout(&missing) {
        tokio::time::sleep(POLL_INTERVAL).await;
        match first_missing(client, service).await? {
            Some(certificate) => missing = certificate,
            None => return Ok(None),
        }
    }
    Ok(Some(missing))
}

fn describe(opening: &str, missing: &v1::HostCertificate) -> String {
    let why =
        if missing.problem.is_empty() { "it's still being ordered" } else { &missing.problem };
    format!("{opening} has no certificate for https://{} yet: {why}", missing.host)
}

fn timeout(missing: &v1::HostCertificate) -> Duration {
    if missing.problem.is_empty() || missing.ordering { ORDER_TIMEOUT } else { PROBLEM_TIMEOUT }
}

/// The first of these URLs that isn't known to lack its certificate. `None` if the cluster doesn't respond.
pub async fn first_served_url<'u>(client: &Client, urls: &'u [String]) -> Option<&'u str> {
    for url in urls {
        let Some(rest) = url.strip_prefix("https://") else { return Some(url) };
        let host = rest.split([':', '/']).next().unwrap_or(rest);

        let missing = missing_certificates(client).await.ok()?;
        if missing.iter().all(|certificate| certificate.host != host) {
            return Some(url);
        }
    }
    None
}

async fn first_missing(client: &Client, service: &str) -> Result<Option<v1::HostCertificate>> {
    let mut missing = missing_certificates(client).await?.into_iter();
    Ok(missing.find(|certificate| certificate.services.iter().any(|name| name == service)))
}

async fn missing_certificates(client: &Client) -> Result<Vec<v1::HostCertificate>> {
    let request = failover_request(v1::ListCertificatesRequest {});
    let mut certificates = match client.certificates().list_certificates(request).await {
        Ok(response) => response.into_inner().certificates,
        // A token that's limited to some apps may not list certificates.
        Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
        Err(status) => return Err(status.into()),
    };

    certificates.retain(|certificate| certificate.expires_unix_ms == 0);
    Ok(certificates)
}
