//! Watches something in the cluster. If a manager fails, the watch continues through another one.

use super::connection::{FAILOVER_TIMEOUT, retrying};
use super::{Client, service_error};
use crate::error::{Error, Exit, Result, is_disconnect};
use crate::output;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status, Streaming};
use warren_wire::v1;

/// The delay before the watch reconnects. It is short compared with a change of leader, and long
/// enough to avoid a busy loop.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// How long a manager may take to start responding.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A streaming request: the manager sends the current state, and again after each change.
pub trait Watched: Clone {
    /// The message with the state.
    type Seen;

    /// Sends the request.
    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status>;

    /// Turns a refusal into an error with a hint.
    fn error(status: Status) -> Error {
        service_error(status)
    }
}

impl Watched for v1::WatchServiceRequest {
    type Seen = v1::WatchServiceResponse;

    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status> {
        client.services().watch_service(self).await
    }
}

impl Watched for v1::WatchTrafficRequest {
    type Seen = v1::WatchTrafficResponse;

    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status> {
        client.services().watch_traffic(self).await
    }
}

impl Watched for v1::WatchRolloutRequest {
    type Seen = v1::WatchRolloutResponse;

    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status> {
        client.rollouts().watch_rollout(self).await
    }
}

impl Watched for v1::WatchReleaseRequest {
    type Seen = v1::WatchReleaseResponse;

    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status> {
        client.apps().watch_release(self).await
    }

    fn error(status: Status) -> Error {
        status.into()
    }
}

impl Watched for v1::WatchEventsRequest {
    type Seen = v1::WatchEventsResponse;

    async fn open(self, client: &Client) -> Result<Response<Streaming<Self::Seen>>, Status> {
        client.events().watch_events(self).await
    }
}

/// What a watch reports.
#[derive(Debug)]
pub enum Update<S> {
    /// The state.
    Seen(S),
    /// The watch is disconnected for this reason, and reconnects by itself.
    Lost(String),
}

/// A watch that survives manager failover.
pub struct Watch<'a, R: Watched> {
    client: &'a Client,
    /// The request, which is resent on each reconnect. Change it to resume from another position.
    pub request: R,
    stream: Option<Streaming<R::Seen>>,
    /// Since when no manager has been reachable.
    disconnected_at: Option<Instant>,
}

impl Client {
    /// Starts a watch.
    pub fn watch<R: Watched>(&self, request: R) -> Watch<'_, R> {
        Watch { client: self, request, stream: None, disconnected_at: None }
    }
}

impl<R: Watched> Watch<'_, R> {
    /// Waits for the next message. Do not cancel this while the connection is lost, or it starts
    /// over.
    ///
    /// # Errors
    /// The cluster refuses the request, or no manager has responded for [`FAILOVER_TIMEOUT`].
    pub async fn next(&mut self) -> Result<Update<R::Seen>> {
        loop {
            if self.disconnected_at.is_some() {
                sleep(RECONNECT_DELAY).await;
                self.client.connection.fail_over().await;
            }

            let status = match self.message().await {
                Ok(seen) => {
                    self.disconnected_at = None;
                    return Ok(Update::Seen(seen));
                }
                Err(status) => status,
            };

            self.stream = None;
            if is_final(&status) {
                return Err(R::error(status));
            }

            let Some(disconnected_at) = self.disconnected_at else {
                self.disconnected_at = Some(Instant::now());
                return Ok(Update::Lost(retrying(&status)));
            };
            if disconnected_at.elapsed() > FAILOVER_TIMEOUT {
                let time = output::duration(FAILOVER_TIMEOUT);
                let why = format!("no manager has responded for {time}: {}", status.message());
                return Err(Error::new(Exit::Unreachable, why));
            }
        }
    }

    async fn message(&mut self) -> Result<R::Seen, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let opened = timeout(OPEN_TIMEOUT, self.request.clone().open(self.client)).await;
                let opened =
                    opened.map_err(|_| Status::unavailable("the manager does not respond"))?;
                self.stream.insert(opened?.into_inner())
            }
        };
        let ended = || Status::unavailable("the manager closed the connection");
        stream.message().await?.ok_or_else(ended)
    }
}

/// Whether every manager would refuse the request.
fn is_final(status: &Status) -> bool {
    if is_disconnect(status) {
        return false;
    }
    match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => true,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => false,
    }
}
