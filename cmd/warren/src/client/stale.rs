//! Stale reads (`--stale`). The user is told once how old the data may be.

use super::{Client, ClientArgs};
use crate::error::Result;
use crate::output;
use clap::Args;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tower::Service;
use warren_wire::status::{AGE, APPLIED, STALE};

/// The flag of commands that can show stale state.
#[derive(Args, Clone, Copy, Debug)]
pub struct StaleArgs {
    /// Show what one manager knows, even if it is out of date; works without a leader
    #[arg(long)]
    stale: bool,
}

impl StaleArgs {
    /// Connects for commands that only read.
    ///
    /// # Errors
    /// As [`ClientArgs::connect`].
    pub async fn connect(self, args: &ClientArgs) -> Result<Client> {
        let mut client = args.connect().await?;
        client.age = self.stale.then(Age::default);
        Ok(client)
    }
}

/// Whether the user has been told how old responses may be.
#[derive(Clone, Default)]
pub struct Age(Arc<AtomicBool>);

impl Age {
    fn report(&self, headers: &HeaderMap) {
        let number = |key| headers.get(key)?.to_str().ok()?.parse::<u64>().ok();
        let Some(applied) = number(APPLIED) else { return };
        if !self.0.swap(true, Ordering::Relaxed) {
            output::say(sentence(applied, number(AGE)));
        }
    }
}

fn sentence(applied: u64, age: Option<u64>) -> String {
    let missing = match age {
        // Rounded up, so that the response does not look newer than it is.
        Some(ms) => {
            let age = output::duration(Duration::from_secs(ms.div_ceil(1_000)));
            format!("changes of the last {age} may be missing")
        }
        None => {
            "newer changes may be missing, since this manager has heard no leader since it started"
                .to_owned()
        }
    };
    format!("as of entry {applied}: {missing}. Only the leader knows which tasks are ready")
}

/// A connection on which responses may be stale.
#[derive(Clone)]
pub struct StaleAware<S> {
    inner: S,
    age: Option<Age>,
}

impl<S> StaleAware<S> {
    pub(super) fn new(inner: S, age: Option<Age>) -> Self {
        Self { inner, age }
    }
}

impl<S> Service<Request<Body>> for StaleAware<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let age = self.age.clone();
        if age.is_some() {
            request.headers_mut().insert(STALE, HeaderValue::from_static("1"));
        }
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = response.await?;
            if let Some(age) = age {
                age.report(response.headers());
            }
            Ok(response)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_notice_includes_age_and_log_index() {
        let known = sentence(7, Some(64_001));
        assert!(known.starts_with("as of entry 7: changes of the last 1m5s may be"), "{known}");
        assert!(sentence(7, None).contains("no leader since it started"));
    }
}
