//! An upload that lasts as long as a test wants, whatever happens to Warren in the meantime.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::FutureExt as _;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Request;
use hyper::body::{Bytes, Frame};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

use super::{RESPONSE_TIME_MAX, run_apart};
use crate::http::{self, Body, Client, Site};
use crate::wait;

/// The maximum chunk size.
const PART: usize = 1 << 20;
/// The pause between chunks, which makes the rate 20 MiB per second.
const PACE: Duration = Duration::from_millis(50);
/// The bytes held back for the end. They're sent one per second until the test lets the upload
/// finish.
const LAST: u64 = PART as u64;
const LAST_PACE: Duration = Duration::from_secs(1);
/// More than all buffers between the client and the task can hold.
const BUFFERED_MAX: u64 = 32 << 20;
/// The timeout for the whole upload.
const TIME_MAX: Duration = Duration::from_secs(1200);

/// An upload in progress on its own thread. Dropping it aborts the upload.
pub struct LongUpload {
    length: u64,
    may_end: watch::Sender<bool>,
    response: oneshot::Receiver<anyhow::Result<(String, String)>>,
    _stop: DropGuard,
}

impl LongUpload {
    /// Starts uploading `length` bytes to the workload. Returns once a task is receiving them.
    ///
    /// # Errors
    /// No task receives them in time.
    pub async fn start(site: Site, length: u64) -> anyhow::Result<Self> {
        let (may_end, ends) = watch::channel(false);
        let (answered, response) = oneshot::channel();
        let left = Arc::new(AtomicU64::new(length));
        let body = body(Arc::clone(&left), ends);
        let upload = async move {
            // If nobody waits, the test has failed.
            let _ = answered.send(upload(site, length, body).await);
        };
        let stop = run_apart(None, vec![upload.boxed()])?;
        wait::until("a task receives the upload", RESPONSE_TIME_MAX, async || {
            let sent = length - left.load(Ordering::Relaxed);
            ensure!(sent > BUFFERED_MAX, "{sent} bytes were sent");
            Ok(())
        })
        .await?;
        Ok(Self { length, may_end, response, _stop: stop })
    }

    /// Sends the rest without a pause. Returns the version of the task that has received
    /// everything.
    ///
    /// # Errors
    /// The upload has failed, or a part of it was lost.
    pub async fn end(self) -> anyhow::Result<String> {
        self.may_end.send_replace(true);
        let (version, received) = self.response.await.context("the upload was broken off")??;
        ensure!(received == format!("{}\n", self.length), "the task has received {received:?}");
        Ok(version)
    }
}

/// Returns the task's version and its response.
async fn upload(site: Site, length: u64, body: Body) -> anyhow::Result<(String, String)> {
    let request = Request::post("/upload").header("content-length", length).body(body)?;
    let response = Client::new(site).send_within(request, TIME_MAX).await?;
    let version = response.headers().get("x-version").context("no version")?.to_str()?.to_owned();
    let (status, text) = http::read(response).await?;
    ensure!(status == 200, "{status}: {text}");
    Ok((version, text))
}

/// A slow body that doesn't finish until `ends` allows it. `left` counts the remaining bytes.
fn body(left: Arc<AtomicU64>, ends: watch::Receiver<bool>) -> Body {
    let part = Bytes::from(vec![b'x'; PART]);
    let parts = stream::unfold(ends, move |mut ends| {
        let (part, all_left) = (part.clone(), Arc::clone(&left));
        async move {
            let left = all_left.load(Ordering::Relaxed);
            let (most, pace) = if left > LAST { (PART, PACE) } else { (1, LAST_PACE) };
            // Permission to finish cuts the pause short.
            let may_end = timeout(pace, ends.wait_for(|may_end| *may_end)).await.is_ok();
            let most = if may_end { PART } else { most };
            let size = usize::try_from(left).map_or(most, |left| left.min(most));
            all_left.fetch_sub(size as u64, Ordering::Relaxed);
            let next = Ok::<_, Infallible>(Frame::data(part.slice(..size)));
            (left > 0).then_some((next, ends))
        }
    });
    StreamBody::new(parts).boxed_unsync()
}
