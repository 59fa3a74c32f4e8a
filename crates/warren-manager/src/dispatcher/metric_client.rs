//! Queries Prometheus servers and webhooks for metrics, authenticating with the secret that the
//! user configured.

use crate::secrets::Secrets;
use std::sync::Arc;
use warren_core::State;
use warren_core::analysis::checks::{MetricQuery, Sample};
use warren_core::spec::FileKind;
use warren_outbound::metric_server::{MetricResponse, MetricServers};
use zeroize::Zeroizing;

/// A client for metrics servers. Cheap to clone.
#[derive(Clone)]
pub struct MetricClient {
    servers: Arc<dyn MetricServers>,
    secrets: Secrets,
}

impl MetricClient {
    pub(crate) fn new(servers: Arc<dyn MetricServers>, secrets: Secrets) -> Self {
        Self { servers, secrets }
    }

    /// Runs one query, with a timeout of [`TIMEOUT`](warren_outbound::metric_server::TIMEOUT).
    pub fn query(
        &self,
        state: &State,
        query: MetricQuery,
    ) -> impl Future<Output = MetricResponse> + use<> {
        let secret = self.authorization(state, &query);
        let servers = Arc::clone(&self.servers);
        async move {
            match secret {
                Ok(secret) => servers.query(&query, secret.as_deref().map(String::as_str)).await,
                Err(why) => {
                    MetricResponse { sample: Sample::Error(why), server_message: String::new() }
                }
            }
        }
    }

    /// The `Authorization` header: the secret's latest version, without its trailing newline.
    fn authorization(
        &self,
        state: &State,
        query: &MetricQuery,
    ) -> Result<Option<Zeroizing<String>>, String> {
        let Some(name) = &query.secret else { return Ok(None) };
        let secret = state.stored_file(FileKind::Secret, name);
        let newest =
            secret.and_then(|secret| Some((secret.newest, secret.versions.get(&secret.newest)?)));
        let (version, content) = newest.ok_or_else(|| format!("there is no secret {name}"))?;

        let opened = self.secrets.unseal_file(FileKind::Secret, name, version, &content.body);
        let opened = opened.map_err(|error| error.to_string())?;
        let text =
            std::str::from_utf8(&opened).map_err(|_| format!("secret {name} is not text"))?;
        Ok(Some(Zeroizing::new(text.trim_end().to_owned())))
    }
}
