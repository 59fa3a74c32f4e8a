//! Asks the managers that a node or client remembers for the current list of managers.

use crate::channel::{CurrentCredentials, connect_known};
use crate::convert::managers::{ca_hash, parse};
use crate::internal;
use crate::internal::membership_client::MembershipClient;
use crate::pki::{Fingerprint, Via, sha256};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use warren_core::cluster::known_managers::{
    Conclusion, KNOWN_MANAGERS_MAX, KnownManager, ManagerReport, conclude,
};

/// Timeout for the managers' responses. A majority usually responds within milliseconds, which ends
/// the wait, so this only matters when managers are unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum addresses queried, so that a lying manager can't send the caller everywhere.
const ADDRESSES_MAX: usize = 2 * KNOWN_MANAGERS_MAX;

/// The result of asking the managers.
pub struct Discovery {
    /// The conclusion drawn from the responses.
    pub conclusion: Conclusion,
    /// The certificate of the CA that the managers agree on, DER. Absent if there is no new
    /// conclusion.
    pub ca: Option<Vec<u8>>,
    /// Connections to the managers that responded, each with its key. Only use those whose key is
    /// still trusted.
    pub channels: Vec<(Fingerprint, Channel)>,
    /// Why the other managers didn't respond.
    pub failures: Vec<String>,
}

/// One manager's response, and the connection that it came over.
struct ManagerResponse {
    /// The key that the manager proved in the TLS handshake.
    key: Fingerprint,
    report: ManagerReport,
    /// The certificate of its CA, DER.
    ca: Vec<u8>,
    channel: Channel,
}

/// Asks all `known` managers at the same time. `ca` is the known certificate of the CA, DER.
/// `credentials` are those of the caller, if it is a node. `extra_addresses` has other addresses
/// where the managers may be.
pub async fn discover_managers(
    known: &[KnownManager],
    ca: &[u8],
    credentials: &CurrentCredentials,
    extra_addresses: &[String],
    via: &Via,
) -> Discovery {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut addresses: BTreeSet<String> = known.iter().map(|known| known.address.clone()).collect();
    addresses.extend(extra_addresses.iter().cloned());
    let start_query =
        |address: String| timeout_at(deadline, query(address, known, credentials, via));
    let mut queries: FuturesUnordered<_> = addresses.iter().cloned().map(start_query).collect();

    let mut discovery = Discovery {
        conclusion: Conclusion::Unchanged,
        ca: None,
        channels: vec![],
        failures: vec![],
    };
    let known_ca_hash = sha256(ca);
    let mut reports = Vec::new();
    let mut ca_certificates = Vec::new();
    while let Some(result) = queries.next().await {
        match result {
            Ok(Ok(ManagerResponse { key, report, ca, channel })) => {
                // Also query the addresses in the report, because a known manager may have moved.
                for manager in report.managers.iter().filter(|manager| is_known(known, manager)) {
                    if addresses.len() < ADDRESSES_MAX && addresses.insert(manager.address.clone())
                    {
                        queries.push(start_query(manager.address.clone()));
                    }
                }

                discovery.channels.push((key, channel));
                ca_certificates.push(ca);
                reports.push(report);
            }
            Ok(Err(why)) => discovery.failures.push(why),
            Err(_) => discovery.failures.push(format!("no response within {RESPONSE_TIMEOUT:?}")),
        }

        discovery.conclusion = conclude(known, &known_ca_hash, &reports);
        if let Conclusion::Changed { ca: ca_hash, .. } = &discovery.conclusion {
            discovery.ca =
                ca_certificates.into_iter().find(|certificate| sha256(certificate) == *ca_hash);
            break;
        }
    }
    discovery
}

fn is_known(known: &[KnownManager], manager: &KnownManager) -> bool {
    known.iter().any(|known| known.key == manager.key)
}

/// Queries the manager at `address`, if it's a known one. The TLS handshake proves which one it is.
async fn query(
    address: String,
    known: &[KnownManager],
    credentials: &CurrentCredentials,
    via: &Via,
) -> Result<ManagerResponse, String> {
    let connected = connect_known(&address, known, credentials.clone(), via).await;
    let (key, channel) = connected.map_err(|error| error.to_string())?;

    let mut client = MembershipClient::new(channel.clone());
    let response = client.get_managers(internal::GetManagersRequest {}).await;
    let response =
        response.map_err(|status| format!("{address}: {}", status.message()))?.into_inner();

    let invalid = |error: warren_core::spec::FieldError| format!("{address}: {error}");
    let managers = parse(&response.managers).map_err(invalid)?;
    let ca = ca_hash(&response.ca).map_err(invalid)?;
    let report = ManagerReport { from: key.to_string(), managers, ca };
    Ok(ManagerResponse { key, report, ca: response.ca, channel })
}
