//! The certificates for routes' hostnames, and the cluster's ACME account.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::ServiceId;
use crate::objects::certificate::{
    AcmeAccount, CHAIN_BYTES_MAX, CertificateChange, HOSTS_MAX, HostCertificate, HttpsHost,
    IssuedCertificate, OrderFailure,
};
use crate::objects::event::{CertificateEvent, EventKind};
use crate::objects::secret::StoredContent;
use crate::spec::{FileKind, FileName, RouteHost, RouteTls, ServiceSpec};
use crate::time::WallTime;
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// The hostnames that routes serve over HTTPS.
    #[must_use]
    pub fn https_hosts(&self) -> BTreeMap<&RouteHost, HttpsHost<'_>> {
        let mut hosts: BTreeMap<&RouteHost, HttpsHost<'_>> = BTreeMap::new();
        for service in self.services() {
            for route in service.spec.routes.iter().filter(|route| route.tls.is_on()) {
                let new = || HttpsHost { tls: &route.tls, services: Vec::new() };
                let host = hosts.entry(&route.host).or_insert_with(new);
                if host.services.last() != Some(&&service.spec.name) {
                    host.services.push(&service.spec.name);
                }
            }
        }
        hosts
    }

    /// The certificate that Warren has ordered for a hostname, or the result of the order.
    #[must_use]
    pub fn host_certificate(&self, host: &RouteHost) -> Option<&Arc<HostCertificate>> {
        self.stored.certificates.hosts.get(host)
    }

    /// The secret whose certificate serves `host` after a switch to `tls=auto`, until the first
    /// order succeeds.
    #[must_use]
    pub fn interim_secret(&self, host: &RouteHost) -> Option<&FileName> {
        let name = self.stored.certificates.interim.get(host)?;
        let is_issued = self.host_certificate(host).is_some_and(|known| known.issued.is_some());
        let exists = self.stored_file(FileKind::Secret, name).is_some();
        (exists && !is_issued).then_some(name)
    }

    /// Remembers the secrets of the routes that `next`, the service's new spec, switches to
    /// `tls=auto`.
    pub(super) fn keep_interim_secrets(&mut self, id: ServiceId, next: &ServiceSpec) {
        let mut interim = self.stored.certificates.interim.clone();
        if !interim.is_empty() {
            let hosts = self.https_hosts();
            let is_needed =
                |host: &RouteHost| hosts.contains_key(host) && self.interim_secret(host).is_some();
            interim = interim.into_iter().filter(|(host, _)| is_needed(host)).collect();
        }

        for route in self.service(id).into_iter().flat_map(|service| &service.spec.routes) {
            if let RouteTls::Secret(name) = &route.tls
                && RouteTls::of_host(&route.host, &next.routes) == RouteTls::Auto
            {
                interim.insert(route.host.clone(), name.clone());
            }
        }
        self.stored.certificates.interim = interim;
    }

    /// Checks that the state has room for the certificate of a hostname. Without it, an order would
    /// be wasted.
    ///
    /// # Errors
    /// Too many other hostnames have a certificate.
    pub fn check_certificate_room(&self, host: &RouteHost) -> Result<(), Rejection> {
        let used = self.https_hosts();
        let others = self.stored.certificates.hosts.keys().filter(|other| *other != host);
        let count = others.filter(|other| used.contains_key(other)).count() + 1;
        Rejection::limit("hostnames with a certificate from an ACME server", count, HOSTS_MAX)
    }

    /// The cluster's ACME account.
    #[must_use]
    pub fn acme_account(&self) -> Option<&Arc<AcmeAccount>> {
        self.stored.certificates.account.as_ref()
    }

    /// The private keys of certificates that are sealed with a key other than the current one.
    pub fn certificates_to_reseal(&self) -> impl Iterator<Item = (&RouteHost, &StoredContent)> {
        let hosts = self.stored.certificates.hosts.iter();
        let keys = hosts.filter_map(|(host, known)| Some((host, &known.issued.as_ref()?.key)));
        keys.filter(move |(_, key)| !self.has_current_seal(key))
    }

    /// The account at an ACME server, if it is sealed with a key other than the current one.
    #[must_use]
    pub fn account_to_reseal(&self) -> Option<&Arc<AcmeAccount>> {
        self.acme_account().filter(|account| !self.has_current_seal(&account.credentials))
    }

    /// The number of secrets, private keys, accounts and logins that are sealed with a key other
    /// than the current one.
    #[must_use]
    pub fn left_to_reseal(&self) -> usize {
        let account = usize::from(self.account_to_reseal().is_some());
        self.secrets_to_reseal().count()
            + self.certificates_to_reseal().count()
            + account
            + self.logins_to_reseal().count()
            + self.channels_to_reseal().count()
            + self.sources_to_reseal().count()
            + usize::from(self.backup_target_to_reseal().is_some())
    }

    /// Whether `body` is sealed with the current seal key. A cluster without a CA has none.
    pub(super) fn has_current_seal(&self, body: &StoredContent) -> bool {
        self.trust().is_none_or(|trust| body.0.starts_with(trust.seal_id()))
    }

    /// Rejects data that's sealed with a previous key, because soon no manager could unseal it.
    pub(super) fn check_sealed(&self, body: &StoredContent) -> Result<(), Rejection> {
        if self.has_current_seal(body) {
            return Ok(());
        }
        let why = "the cluster's seal key was replaced in the meantime: try again shortly";
        Err(Rejection::Stale(why.to_owned()))
    }

    pub(super) fn change_certificate(
        &mut self,
        now: Now,
        change: CertificateChange,
    ) -> Result<Applied, Rejection> {
        match change {
            CertificateChange::Requested { host, by } => {
                let old = self.known_certificate(&host);
                let new = HostCertificate { requested: true, failure: None, ..old };
                self.set_certificate(now, host, new, CertificateEvent::Requested(by))
            }
            CertificateChange::Issued { host, issued } => {
                self.check_issued(&issued)?;
                let new = HostCertificate { issued: Some(issued), ..HostCertificate::default() };
                self.set_certificate(now, host, new, CertificateEvent::Issued)
            }
            CertificateChange::Failed { host, why, is_transient } => {
                let old = self.known_certificate(&host);
                let failure = Some(OrderFailure { at: now.at, why: why.clone(), is_transient });
                let new = HostCertificate { requested: false, failure, ..old };
                self.set_certificate(now, host, new, CertificateEvent::Failed(why))
            }
            CertificateChange::Resealed { host, key } => {
                self.check_sealed(&key)?;

                // Ignore `key` if the certificate was renewed in the meantime: it belongs to the
                // old one.
                let needs_reseal =
                    self.certificates_to_reseal().any(|(other_host, _)| *other_host == host);
                if needs_reseal
                    && let Some(certificate) = self.stored.certificates.hosts.get_mut(&host)
                    && let Some(issued) = &mut Arc::make_mut(certificate).issued
                {
                    issued.key = key;
                }
                Ok(Applied::Done)
            }
            CertificateChange::Account(account) => {
                self.check_sealed(&account.credentials)?;
                self.stored.certificates.account = Some(Arc::new(account));
                Ok(Applied::Done)
            }
        }
    }

    fn known_certificate(&self, host: &RouteHost) -> HostCertificate {
        self.host_certificate(host).map(|known| known.as_ref().clone()).unwrap_or_default()
    }

    fn set_certificate(
        &mut self,
        now: Now,
        host: RouteHost,
        new: HostCertificate,
        change: CertificateEvent,
    ) -> Result<Applied, Rejection> {
        self.check_automatic(&host)?;
        self.check_certificate_room(&host)?;
        self.drop_unused_certificates(now.wall);
        self.stored.certificates.hosts.insert(host.clone(), Arc::new(new));
        self.record(now, EventKind::Certificate { host, change });
        Ok(Applied::Done)
    }

    fn check_issued(&self, issued: &IssuedCertificate) -> Result<(), Rejection> {
        self.check_sealed(&issued.key)?;
        Rejection::limit("bytes of a certificate chain", issued.chain.len(), CHAIN_BYTES_MAX)
    }

    /// Rejects a hostname whose certificate Warren does not order.
    fn check_automatic(&self, host: &RouteHost) -> Result<(), Rejection> {
        match self.https_hosts().get(host).map(|host| host.tls) {
            Some(RouteTls::Auto) => Ok(()),
            Some(RouteTls::Secret(name)) => Err(Rejection::NotNow(format!(
                "the certificate of {host} is in secret {name}: to replace it, run `warren secret update {name}`"
            ))),
            Some(RouteTls::Inherit | RouteTls::Off) | None => {
                Err(Rejection::NoHttpsHost(host.clone()))
            }
        }
    }

    /// Deletes the records of hostnames without a route. While there is room, valid certificates
    /// stay, because their routes may return.
    fn drop_unused_certificates(&mut self, now: WallTime) {
        let used = self.https_hosts();
        let has_room = self.stored.certificates.hosts.len() < HOSTS_MAX;
        let is_valid =
            |known: &HostCertificate| known.issued.as_ref().is_some_and(|issued| issued.to > now);
        let stays = |known: &HostCertificate| has_room && is_valid(known);

        let hosts = self.stored.certificates.hosts.iter();
        let unused = hosts.filter(|(host, known)| !used.contains_key(host) && !stays(known));
        let unused: Vec<RouteHost> = unused.map(|(host, _)| host.clone()).collect();
        for host in unused {
            self.stored.certificates.hosts.remove(&host);
        }
    }
}

#[cfg(test)]
mod tests;
