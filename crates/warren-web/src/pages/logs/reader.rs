//! Tails task output while a page is open: first the backlog, then new lines as they arrive.

use super::log::Log;
use crate::api::Api;
use crate::failure::Failure;
use futures::stream::{self, BoxStream, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};
use warren_wire::v1;

/// Timeout for the backlog. The leader gives up on unresponsive nodes sooner, and names them.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum duration of one poll for new lines, since some services never stop writing.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// A poll ends once the stream has been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum new lines per poll. Beyond that, the page skips ahead to the latest lines so that it
/// never falls behind.
const POLL_LINES_MAX: usize = 10_000;
/// Delay before requesting missing lines again.
const RETRY_DELAY: Duration = Duration::from_secs(15);

type Lines = BoxStream<'static, Result<v1::LogsResponse, Status>>;

/// Why reading a stream stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stop {
    /// No more lines have come in time.
    Timeout,
    /// There will be no more lines.
    End,
    /// There are too many lines.
    LineLimit,
}

/// Reads a log.
pub(super) struct Reader {
    /// What was read so far.
    pub(super) log: Log,
    /// Whether new lines were skipped, because there were too many.
    pub(super) has_skipped: bool,
    /// Whether some past lines did not come in time.
    pub(super) is_late: bool,
    /// The new lines. Absent until the past ones were read.
    live_stream: Option<Lines>,
    /// When to read the past lines. Absent if nothing is missing.
    backlog_due: Option<Instant>,
}

impl Reader {
    /// Reads the lines that contain `search`.
    pub(super) fn new(search: &str) -> Self {
        let log = Log::new(search);
        let backlog_due = Some(Instant::now());
        Self { log, has_skipped: false, is_late: false, live_stream: None, backlog_due }
    }

    /// Adds the lines written since the last poll. The first poll reads the last `depth` lines of
    /// each task.
    ///
    /// # Errors
    /// The cluster rejects the request or is unavailable.
    pub(super) async fn poll(
        &mut self,
        api: &Api,
        request: &v1::LogsRequest,
        depth: u32,
    ) -> Result<(), Failure> {
        if self.backlog_due.is_some_and(|due| due <= Instant::now()) {
            self.read_backlog(api, request, depth).await?;
        } else if let Some(live_stream) = &mut self.live_stream {
            let stop =
                read(live_stream, &mut self.log, IDLE_TIMEOUT, POLL_TIMEOUT, POLL_LINES_MAX).await;
            let retry_at = match stop {
                Ok(Stop::Timeout) => None,
                // All tasks have exited, so retry later. Without any lines, don't wait: a task may
                // be about to start.
                Ok(Stop::End) if !self.log.is_new() => Some(Instant::now() + RETRY_DELAY),
                // After an error, retry at once: another manager may respond.
                Ok(Stop::End | Stop::LineLimit) | Err(_) => Some(Instant::now()),
            };
            if retry_at.is_some() {
                self.live_stream = None;
                self.backlog_due = retry_at;
            }
            self.has_skipped |= matches!(stop, Ok(Stop::LineLimit));
        }

        if !self.log.problems.is_empty() && self.backlog_due.is_none() {
            self.backlog_due = Some(Instant::now() + RETRY_DELAY);
        }
        Ok(())
    }

    /// Reads the backlog, then follows new lines if the request asks for it.
    async fn read_backlog(
        &mut self,
        api: &Api,
        request: &v1::LogsRequest,
        depth: u32,
    ) -> Result<(), Failure> {
        self.live_stream = None;
        let tail = if self.log.is_new() { Some(depth) } else { request.tail };
        let backlog_request = v1::LogsRequest { follow: false, tail, ..request.clone() };
        let mut backlog = open(api, backlog_request).await?;

        self.log.start_stream();
        self.log.problems.clear();
        let stop =
            read(&mut backlog, &mut self.log, BACKLOG_TIMEOUT, BACKLOG_TIMEOUT, usize::MAX).await?;
        self.is_late = stop != Stop::End;

        if request.follow {
            // This stream overlaps the backlog, so that no line falls in between.
            self.log.start_stream();
            self.live_stream = Some(open(api, request.clone()).await?);
        }
        self.backlog_due = None;
        Ok(())
    }
}

/// Asks for the output of tasks.
async fn open(api: &Api, request: v1::LogsRequest) -> Result<Lines, Failure> {
    match timeout(BACKLOG_TIMEOUT, api.tasks().logs(request)).await {
        Ok(Ok(response)) => Ok(response.into_inner().boxed()),
        // The only task has not started yet.
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => Ok(stream::empty().boxed()),
        Ok(Err(status)) => Err(status.into()),
        Err(_) => Err(Status::unavailable("the leader does not send the logs").into()),
    }
}

/// Adds up to `max_lines` lines to `log`, until the stream is idle for `idle_timeout` or
/// `total_timeout` has elapsed.
async fn read(
    lines: &mut Lines,
    log: &mut Log,
    idle_timeout: Duration,
    total_timeout: Duration,
    max_lines: usize,
) -> Result<Stop, Status> {
    let deadline = Instant::now() + total_timeout;
    let mut stop = Stop::LineLimit;
    for _ in 0..max_lines {
        let now = Instant::now();
        // Check the deadline here too, because a stream that's always ready would never trigger the
        // timeout.
        if now >= deadline {
            stop = Stop::Timeout;
            break;
        }

        match timeout_at(deadline.min(now + idle_timeout), lines.next()).await {
            Ok(Some(line)) => log.add(line?),
            Ok(None) => {
                stop = Stop::End;
                break;
            }
            Err(_) => {
                stop = Stop::Timeout;
                break;
            }
        }
    }

    log.sort();
    Ok(stop)
}

#[cfg(test)]
mod tests {
    use super::super::log::tests::line;
    use super::*;
    use crate::tests::fake_cluster;
    use std::sync::{Arc, Mutex};
    use warren_wire::request::Message;

    /// A cluster whose only task has written these lines. It remembers what it was asked.
    fn cluster(lines: &[v1::LogsResponse]) -> (Api, Arc<Mutex<Vec<v1::LogsRequest>>>) {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let (seen, lines) = (Arc::clone(&asked), lines.to_vec());
        let api = fake_cluster::api(move |_, request| {
            seen.lock().unwrap().push(v1::LogsRequest::decode(request).unwrap());
            Ok(lines.iter().map(Message::encode_to_vec).collect())
        });
        (api, asked)
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_read_once_and_then_followed() {
        let (api, asked) = cluster(&[line("t1", 1, "one"), line("t1", 2, "two")]);
        let wanted = v1::LogsRequest { follow: true, tail: Some(300), ..Default::default() };
        let mut reader = Reader::new("");
        for _ in 0..3 {
            reader.poll(&api, &wanted, 5_000).await.unwrap();
            assert_eq!(reader.log.lines.len(), 2, "no line is there twice");
        }
        let seen = |request: &v1::LogsRequest| (request.follow, request.tail());
        let told: Vec<_> = asked.lock().unwrap().iter().map(seen).collect();
        assert_eq!(told, [(false, 5_000), (true, 300)]);
        // The stream of this cluster ends, as if all tasks had ended.
        tokio::time::advance(RETRY_DELAY).await;
        reader.poll(&api, &wanted, 5_000).await.unwrap();
        assert_eq!(asked.lock().unwrap().len(), 4);
        assert_eq!(reader.log.lines.len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_page_asks_again_for_the_lines_of_a_silent_node() {
        let problem = "the node did not respond within 2s".to_owned();
        let silent = v1::LogsResponse { problem, ..line("t2", 0, "") };
        let (api, asked) = cluster(&[silent, line("t1", 1, "one")]);
        let wanted = v1::LogsRequest::default();
        let mut reader = Reader::new("");
        for count in [1, 1, 2] {
            reader.poll(&api, &wanted, 300).await.unwrap();
            assert_eq!(asked.lock().unwrap().len(), count);
            assert_eq!((reader.log.lines.len(), reader.log.problems.len()), (1, 1));
            tokio::time::advance(RETRY_DELAY / 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_lines_are_skipped_and_a_silent_stream_costs_no_time() {
        let mut log = Log::new("");
        let endless = stream::iter(0..).map(|at| Ok(line("t1", at, "x")));
        let stop =
            read(&mut endless.boxed(), &mut log, IDLE_TIMEOUT, POLL_TIMEOUT, POLL_LINES_MAX).await;
        assert_eq!(stop.unwrap(), Stop::LineLimit);
        let (mut silent, begun) = (stream::pending().boxed(), Instant::now());
        let stop = read(&mut silent, &mut log, IDLE_TIMEOUT, POLL_TIMEOUT, POLL_LINES_MAX).await;
        assert_eq!((stop.unwrap(), begun.elapsed()), (Stop::Timeout, IDLE_TIMEOUT));
    }
}
