//! Calls hooks over HTTP and HTTPS.

use super::post::HttpClient;
use super::{HookError, Hooks, Message, RESPONSE_BYTES_MAX, Targets};
use crate::https;
use crate::metrics::warren_hook_attempt_seconds;
use async_trait::async_trait;
use rustls::pki_types::CertificateDer;
use std::time::Instant;
use warren_core::objects::hook_call::HookCall;

/// Calls hooks over the network. It does not follow redirects.
pub struct HttpHooks(HttpClient);

impl HttpHooks {
    /// Trusts the system's CA certificates.
    #[must_use]
    pub fn new(targets: Targets) -> Self {
        Self(HttpClient::new(https::system_connector(), targets))
    }

    /// Trusts only these CA certificates. Invalid ones are ignored.
    #[must_use]
    pub fn trusting(authorities: Vec<CertificateDer<'static>>, targets: Targets) -> Self {
        Self(HttpClient::new(https::connector_with_roots(authorities), targets))
    }
}

#[async_trait]
impl Hooks for HttpHooks {
    async fn call(&self, call: &HookCall) -> Result<(), HookError> {
        let started = Instant::now();
        let hook = &call.hook;
        let reply =
            self.0.post(&hook.url, Message::of(call), hook.timeout, RESPONSE_BYTES_MAX).await;
        let key = hook.key.as_ref().map(|key| key.0.as_str());
        let outcome = reply.and_then(|reply| reply.into_success_body(key)).map(drop);

        let result = outcome.as_ref().err().map_or("yes", HookError::metric_label);
        warren_hook_attempt_seconds(result).record(started.elapsed());
        outcome
    }
}
