//! Calls that show and renew the certificates of routes, and the checks of certificates in secrets.

use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RpcResult};
use crate::certificates::{open, parse_for_host, passwords};
use std::time::SystemTime;
use tonic::Request;
use v1::tls_certificates_server::TlsCertificates;
use warren_core::State;
use warren_core::command::Command;
use warren_core::objects::certificate::CertificateChange;
use warren_core::spec::{FileKind, FileName, RouteHost, RouteTls, ServiceSpec, htpasswd};
use warren_wire::convert::text;
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

impl TlsCertificates for Api {
    async fn list_certificates(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> RpcResult<v1::ListCertificatesResponse> {
        let request = request.into_inner();
        let work = Box::pin(async {
            let state = self.linearizable_read().await?.state;
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                self.manager.known_certificates.certificates(&state),
                |certificate| certificate.host.clone(),
                |certificate| certificate,
            );
            Ok(v1::ListCertificatesResponse {
                certificates: page.items,
                next_page_token: page.next_page_token,
            })
        });
        self.call("ListCertificates", CALL_TIMEOUT, work).await
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> RpcResult<v1::RenewCertificateResponse> {
        let apply = |request: v1::RenewCertificateRequest, author: Author| async move {
            let host: RouteHost = text("host", &request.host)?;
            let by = author.by.clone();
            let change = CertificateChange::Requested { host, by };
            self.commit_as(&author, Command::ChangeCertificate(change)).await
        };
        let respond = |_: &Written| Ok(v1::RenewCertificateResponse {});
        self.write("RenewCertificate", CALL_TIMEOUT, request, apply, respond).await
    }
}

impl Api {
    /// Rejects routes whose secret has no certificate for their hostname, or no users.
    pub(super) fn check_route_secrets(
        &self,
        state: &State,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        for (i, route) in spec.routes.iter().enumerate() {
            let at_field = |key: &str, error: ApiError| match error.code {
                Code::Unavailable => error,
                _ => ApiError::field(format!("spec.routes[{i}].{key}"), error),
            };
            if matches!(route.tls, RouteTls::Secret(_)) {
                open(state, &self.manager.secrets, &route.host, &route.tls)
                    .map_err(|error| at_field("tls", error))?;
            }
            if let Some(name) = &route.rules.basic_auth {
                passwords::open(state, &self.manager.secrets, name)
                    .map_err(|error| at_field("basic_auth", error))?;
            }
        }
        Ok(())
    }
}

/// Refuses a new version of a secret that routes cannot use.
pub(super) fn check_secret(
    state: &State,
    kind: FileKind,
    name: &FileName,
    content: &[u8],
) -> Result<(), ApiError> {
    if kind == FileKind::Secret && passwords::in_use(state).any(|used| used == name) {
        htpasswd::parse(content).map_err(|why| ApiError::field("content", why))?;
    }

    let hosts = state.https_hosts();
    let is_source = |tls: &RouteTls| match tls {
        RouteTls::Secret(secret) => kind == FileKind::Secret && secret == name,
        RouteTls::Auto | RouteTls::Inherit | RouteTls::Off => false,
    };
    for (host, _) in hosts.iter().filter(|(_, https)| is_source(https.tls)) {
        let certificate =
            parse_for_host(content, host).map_err(|why| ApiError::field("content", why))?;
        if certificate.validity.to <= SystemTime::now() {
            let why = format!("the certificate has expired, so clients of {host} would refuse it");
            return Err(ApiError::field("content", why));
        }
    }
    Ok(())
}
