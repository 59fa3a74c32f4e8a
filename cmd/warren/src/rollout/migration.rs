//! What commands show while a new image may be converting its data.

use super::explain;
use crate::client::Client;
use crate::error::{Error, Exit};
use crate::output;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use warren_wire::v1;

/// How long a task may take to start before its log is shown, and how often that's refreshed.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Shows the output of tasks that may be migrating.
#[derive(Default)]
pub struct MigrationLog {
    by_service: BTreeMap<String, Shown>,
}

struct Shown {
    at: Instant,
    text: String,
}

impl MigrationLog {
    /// Prints the last lines of the rollout's new task, if it's time and they have changed.
    pub async fn update(&mut self, client: &Client, rollout: &v1::Rollout) {
        if !rollout.may_be_migrating {
            return;
        }
        let shown = self.by_service.entry(rollout.service.clone());
        let shown = shown.or_insert_with(|| Shown { at: Instant::now(), text: String::new() });
        if shown.at.elapsed() < LOG_EVERY {
            return;
        }

        shown.at = Instant::now();
        if let Some(text) = last_output(client, rollout).await.filter(|text| *text != shown.text) {
            output::say(&text);
            shown.text = text;
        }
    }
}

/// The error of a command whose rollout has stopped to protect data, if it has. Nobody may be there
/// to decide.
pub async fn data_hold_error(client: &Client, rollout: &v1::Rollout) -> Option<Error> {
    if rollout.data_hold.is_empty() {
        return None;
    }
    if let Some(text) = last_output(client, rollout).await {
        output::say(text);
    }
    Some(Error::new(Exit::Failed, format!("{}: {}", rollout.service, rollout.data_hold)))
}

/// The last lines of the rollout's new task.
pub async fn last_output(client: &Client, rollout: &v1::Rollout) -> Option<String> {
    let output =
        explain::last_output(client, &rollout.service, rollout.to_version, rollout.started_unix_ms);
    Box::pin(output).await
}
