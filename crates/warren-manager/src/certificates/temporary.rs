//! The self-signed certificate that a hostname has until its first order succeeds. A CDN that
//! redirects everything to HTTPS needs one to fetch the challenge.

use super::sites::Sites;
use std::collections::BTreeMap;
use warren_core::objects::certificate::HttpsHost;
use warren_core::spec::{RouteHost, RouteTls};
use warren_wire::internal;
use warren_wire::pki::SiteCertificate;

/// One certificate for all hostnames that are waiting. No client can verify it, so it needn't name
/// them.
#[derive(Default)]
pub(super) struct Temporary {
    hosts: Vec<String>,
    certificate: Option<SiteCertificate>,
}

impl Temporary {
    /// Finds the hostnames that are waiting. Returns whether they have changed.
    pub(super) fn follow(
        &mut self,
        hosts: &BTreeMap<&RouteHost, HttpsHost<'_>>,
        sites: &Sites,
    ) -> bool {
        let mut waiting = Vec::new();
        for (host, https) in hosts {
            if *https.tls == RouteTls::Auto && !matches!(sites.of(host), Some(Ok(_))) {
                waiting.push(host.to_string());
            }
        }
        if waiting == self.hosts {
            return false;
        }

        self.hosts = waiting;
        if self.certificate.is_none() {
            match SiteCertificate::temporary() {
                Ok(certificate) => self.certificate = Some(certificate),
                Err(error) => tracing::warn!(%error, "cannot create a temporary certificate"),
            }
        }
        true
    }

    /// The certificate for entry points. `None` if no hostname is waiting.
    pub(super) fn message(&self) -> Option<internal::Certificate> {
        if self.hosts.is_empty() {
            return None;
        }

        let certificate = self.certificate.as_ref()?;
        Some(internal::Certificate {
            hosts: self.hosts.clone(),
            chain_pem: certificate.chain.as_bytes().to_vec(),
            key_pem: certificate.key.as_bytes().to_vec(),
        })
    }
}
