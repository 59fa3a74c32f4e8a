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
const PAST_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum duration of one poll for new lines, since some services never stop writing.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// A poll ends once the stream has been idle for this long.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum new lines per poll. Beyond that, the page skips ahead to the latest lines so that it never falls behind.
const POLL_LINES_MAX: usize = 10_000;
/// Delay before requesting missing lines again.
const RETRY: Duration = Duration::from_secs(15);

type Lines = BoxStream<'static, Result<v1::LogsResponse, Status>>;

/// Why reading a stream stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stop {
    /// No more lines have come in time.
    Quiet,
    /// There will be no more lines.
    End,
    /// There are too many lines.
    Flood,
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
    live: Option<Lines>,
    /// When to read the past lines. Absent if nothing is missing.
    due: Option<Instant>,
}

impl Reader {
    /// Reads the lines that contain `search`.
    pub(super) fn new(search: &str) -> Self {
        let (log, due) = (Log::new(search), Some(Instant::now()));
        Self { log, has_skipped: false, is_late: false, live: None, due }
    }

    /// Adds the lines written since the last poll. The first poll reads the last `depth` lines of each task.
    ///
    /// # Errors
    /// The cluster rejects the request or is unavailable.
    pub(super) async fn look(
        &mut self,
        api: &Api,
        asked: &v1::LogsRequest,
        depth: u32,
    ) -> Result<(), Failure> {
        if self.due.is_some_and(|due| due <= Instant::now()) {
            self.begin(api, asked, depth).await?;
        } else if let Some(live) = &mut self.live {
            let stop = read(live, &mut self.log, PAUSE, POLL_TIMEOUT, POLL_LINES_MAX).await;
            let again = match stop {
                Ok(Stop::Quiet) => None,
                // All of these tasks have exited. With no lines at all, the only task may just not have started yet.
                Ok(Stop::End) if !self.log.is_new() => Some(Instant::now() + RETRY),
                // After an error, retry at once: another manager may respond.
                Ok(Stop::End | Stop::Flood) | Err(_) => Some(Instant::now()),
            };
            if again.is_some() {
                (self.live, self.due) = (None, again);
            }
            self.has_skipped |= matches!(stop, Ok(Stop::Flood));
        }
        if !self.log.problems.is_empty() && self.due.is_none() {
            self.due = Some(Instant::now() + RETRY);
        }
        Ok(())
    }

    /// Reads the backlog, then follows new lines if the request asks for it.
    async fn begin(
        &mut self,
        api: &Api,
        asked: &v1::LogsRequest,
        depth: u32,
    ) -> Result<(), Failure> {
        self.live = None;
        let tail = if self.log.is_new() { Some(depth) } else { asked.tail };
        let past = v1::LogsRequest { follow: false, tail, ..asked.clone() };
        let mut past = open(api, past).await?;
        self.log.begin();
        self.log.problems.clear();
        let stop = read(&mut past, &mut self.log, PAST_TIMEOUT, PAST_TIMEOUT, usize::MAX).await?;
        self.is_late = stop != Stop::End;
        if asked.follow {
            // This stream overlaps the backlog, so that no line falls in between.
            self.log.begin();
            self.live = Some(open(api, asked.clone()).await?);
        }
        self.due = None;
        Ok(())
    }
}

/// Asks for the output of tasks.
async fn open(api: &Api, asked: v1::LogsRequest) -> Result<Lines, Failure> {
    match timeout(PAST_TIMEOUT, api.tasks().logs(asked)).await {
        Ok(Ok(response)) => Ok(response.into_inner().boxed()),
        // The only task has not started yet.
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => Ok(stream::empty().boxed()),
        Ok(Err(status)) => Err(status.into()),
        Err(_) => Err(Status::unavailable("the leader does not send the logs").into()),
    }
}

/// Adds lines to `log` until the stream is idle for `pause`, `time` has elapsed, or `most` lines have been read.
async fn read(
    lines: &mut Lines,
    log: &mut Log,
    pause: Duration,
    time: Duration,
    most: usize,
) -> Result<Stop, Status> {
    let until = Instant::now() + time;
    let mut stop = Stop::Flood;
    for _ in 0..most {
        let now = Instant::now();
        // A stream that's always ready would never trigger the timeout.
        if now >= until {
            stop = Stop::Quiet;
            break;
        }
        match timeout_at(until.min(now + pause), lines.next()).await {
            Ok(Some(line)) => log.add(line?),
            Ok(None) => {
                stop = Stop::End;
                break;
            }
            Err(_) => {
                stop = Stop::Quiet;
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
            reader.look(&api, &wanted, 5_000).await.unwrap();
            assert_eq!(reader.log.lines.len(), 2, "no line is there twice");
        }
        let seen = |request: &v1::LogsRequest| (request.follow, request.tail());
        let told: Vec<_> = asked.lock().unwrap().iter().map(seen).collect();
        assert_eq!(told, [(false, 5_000), (true, 300)]);
        // The stream of this cluster ends, as if all tasks had ended.
        tokio::time::advance(RETRY).await;
        reader.look(&api, &wanted, 5_000).await.unwrap();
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
            reader.look(&api, &wanted, 300).await.unwrap();
            assert_eq!(asked.lock().unwrap().len(), count);
            assert_eq!((reader.log.lines.len(), reader.log.problems.len()), (1, 1));
            tokio::time::advance(RETRY / 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_lines_are_skipped_and_a_silent_stream_costs_no_time() {
        let mut log = Log::new("");
        let endless = stream::iter(0..).map(|at| Ok(line("t1", at, "x")));
        let stop = read(&mut endless.boxed(), &mut log, PAUSE, POLL_TIMEOUT, POLL_LINES_MAX).await;
        assert_eq!(stop.unwrap(), Stop::Flood);
        let (mut silent, begun) = (stream::pending().boxed(), Instant::now());
        let stop = read(&mut silent, &mut log, PAUSE, POLL_TIMEOUT, POLL_LINES_MAX).await;
        assert_eq!((stop.unwrap(), begun.elapsed()), (Stop::Quiet, PAUSE));
    }
}
