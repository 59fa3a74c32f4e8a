//! The leader's requests for this node's part of the history.

use super::Replies;
use crate::history::{Cursor, History, Selection};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Status;
use warren_core::time::WallTime;
use warren_wire::convert::history::{SUBJECTS_MAX, parse_period};
use warren_wire::internal::relay_reply::Reply;
use warren_wire::{internal, v1};

/// How often a follower looks for new requests. The proxy reports every two seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn send_usage(
    request: internal::ReadUsage,
    history: &History,
    replies: &Replies,
) -> Result<(), Status> {
    if request.subjects.len() > SUBJECTS_MAX {
        let why = format!("a request can read the history of at most {SUBJECTS_MAX} services");
        return Err(Status::invalid_argument(why));
    }

    for step in history.usage(parse_period(request.period()), request.subjects).await? {
        replies.send(Reply::Usage(step)).await?;
    }
    Ok(())
}

/// Sends logged requests as if they were the lines of a log.
pub(super) async fn send_requests(
    options: &internal::RelayLogs,
    history: &History,
    replies: &Replies,
) -> Result<(), Status> {
    let query = options.requests.clone().unwrap_or_default();
    let selection = Selection {
        subject: query.subject,
        since: WallTime(options.since_unix_ms),
        version: (query.version != 0).then_some(query.version),
    };

    let start = options.tail.map_or(Cursor::From(0), Cursor::Tail);
    let mut cursor = send_pages(&selection, start, history, replies).await?;
    if !options.follow {
        return Ok(());
    }

    replies.send(Reply::Live(internal::RelayLive {})).await?;
    loop {
        sleep(POLL_INTERVAL).await;
        cursor = send_pages(&selection, cursor, history, replies).await?;
    }
}

/// Sends all that there is from `cursor` on. Returns where to continue.
async fn send_pages(
    selection: &Selection,
    mut cursor: Cursor,
    history: &History,
    replies: &Replies,
) -> Result<Cursor, Status> {
    loop {
        let page = history.requests(selection.clone(), cursor).await?;
        for request in page.requests {
            let line = v1::LogsResponse {
                at_unix_ns: request.at_unix_ms.saturating_mul(1_000_000),
                request: Some(Box::new(request)),
                ..v1::LogsResponse::default()
            };
            replies.send(Reply::Log(line)).await?;
        }

        cursor = page.next;
        if !page.is_last {
            continue;
        }
        return match page.write_error {
            Some(why) => Err(Status::unavailable(format!(
                "recent ones are missing, because it can't write them: {why}"
            ))),
            None => Ok(cursor),
        };
    }
}
