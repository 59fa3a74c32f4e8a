//! Copies requests to the new revision of a service, so that it gets real traffic before its users do. Clients do not
//! wait for these requests, and nobody sees the answers. They are in no other count than their own.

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

/// Tells tasks that a request is a copy, so that they can leave out what must happen only once.
static MIRRORED: HeaderName = HeaderName::from_static("x-warren-mirror");
/// The most copies in progress in one thread. If the new revision is slow, further ones are dropped.
const COPIES_MAX: usize = 100;
/// How long the task has for the whole answer. Nobody waits for it.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

/// Sends a copy of a request to a task in the background.
pub(super) fn send(
    worker: &Rc<Worker>,
    service: &ServiceName,
    target: Target,
    mut copy: Box<Request<Upload>>,
) {
    let (worker, service) = (Rc::clone(worker), service.clone());
    let open = Rc::clone(&worker.mirrors.open);
    if Rc::strong_count(&open) > COPIES_MAX + 1 {
        return worker.mirrors.count(service, |mirrored| mirrored.dropped += 1);
    }
    copy.headers_mut().insert(&MIRRORED, HeaderValue::from_static("1"));
    let background = worker.background.clone();
    background.spawn_local(async move {
        let _open = open;
        let answered = timeout(ANSWER_TIME_MAX, exchange(&worker, &target, copy)).await;
        let is_answered = answered.is_ok_and(|answer| answer.is_some());
        worker.mirrors.count(service, |mirrored| match is_answered {
            true => mirrored.answered += 1,
            false => mirrored.failed += 1,
        });
    });
}

/// Sends a request, and reads the answer to its end. `None` if it does not arrive.
async fn exchange(worker: &Worker, target: &Target, request: Box<Request<Upload>>) -> Option<()> {
    let pool = &worker.mirrors.pool;
    let mut connection = match target.take_from(pool) {
        Some(known) => known,
        None => upstream::open(worker, pool, target).await.ok()?,
    };
    let mut body = connection.send(request, &worker.background).await.ok()?.into_body();
    while let Some(frame) = body.frame().await {
        frame.ok()?;
    }
    pool.put(target.address, connection);
    Some(())
}
