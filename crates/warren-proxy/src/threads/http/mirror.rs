//! Traffic mirroring: copies requests to a service's new revision, so that it sees real traffic
//! before it serves users. Clients don't wait for mirrored requests, the responses are discarded,
//! and only the mirroring counters include them.

use super::upload::Upload;
use super::upstream::{self, Target};
use crate::threads::worker::Worker;
use http_body_util::BodyExt;
use hyper::Request;
use hyper::header::{HeaderName, HeaderValue};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;
use warren_core::spec::ServiceName;

/// Marks a request as mirrored, so that tasks can skip side effects that must only happen once.
static MIRRORED: HeaderName = HeaderName::from_static("x-warren-mirror");
/// Maximum number of in-flight mirrored requests per thread. If the new revision is slow, the
/// excess is dropped.
const IN_FLIGHT_MAX: usize = 100;
/// Timeout for the entire response. No client is waiting for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a copy of a request to a task in the background.
pub(super) fn send(
    worker: &Rc<Worker>,
    service: &ServiceName,
    target: Target,
    mut copy: Box<Request<Upload>>,
) {
    let worker = Rc::clone(worker);
    let service = service.clone();
    let open = Rc::clone(&worker.mirrors.open);
    if Rc::strong_count(&open) > IN_FLIGHT_MAX + 1 {
        return worker.mirrors.count(service, |mirrored| mirrored.dropped += 1);
    }

    copy.headers_mut().insert(&MIRRORED, HeaderValue::from_static("1"));
    let background = worker.background.clone();
    background.spawn_local(async move {
        let _open = open;
        let result = timeout(RESPONSE_TIMEOUT, exchange(&worker, &target, copy)).await;
        match result {
            Ok(Some(())) => worker.mirrors.count(service, |mirrored| mirrored.completed += 1),
            Ok(None) | Err(_) => worker.mirrors.count(service, |mirrored| mirrored.failed += 1),
        }
    });
}

/// Sends a request and drains the response. Returns `None` if either fails.
async fn exchange(worker: &Worker, target: &Target, request: Box<Request<Upload>>) -> Option<()> {
    let pool = &worker.mirrors.pool;
    let mut connection = match target.take_from(pool) {
        Some(pooled) => pooled,
        None => upstream::open(worker, pool, target, worker.limits.connect).await.ok()?,
    };

    let mut body = connection.send(request, &worker.background).await.ok()?.into_body();
    while let Some(frame) = body.frame().await {
        frame.ok()?;
    }
    pool.put(target.address, connection);
    Some(())
}
