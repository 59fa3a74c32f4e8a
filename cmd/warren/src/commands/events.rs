//! `warren events`

use crate::client::{Client, ClientArgs, Update, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use clap::Args;
use warren_wire::v1;

/// Show cluster events
///
/// With --verbose, this includes every step of starting and stopping a task.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren events web", "warren events --follow"))]
pub struct Events {
    /// Show only events of this service
    service: Option<String>,
    /// Keep showing new events
    #[arg(long, short)]
    follow: bool,
    /// Show only events after this index, as printed by `--output json`
    #[arg(long, value_name = "INDEX")]
    after: Option<u64>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Events {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = v1::WatchEventsRequest {
            after_index: self.after,
            follow: self.follow,
            service_id: self.service.unwrap_or_default(),
        };

        let format = self.output.output;
        if self.follow {
            return follow(&client, request, format).await;
        }

        let stream = client.events().watch_events(request).await.map_err(service_error)?;
        let mut stream = stream.into_inner();
        while let Some(batch) = stream.message().await? {
            print(&batch, format)?;
        }
        Ok(())
    }
}

/// Prints events as they happen. After a failover, it resumes from the last one.
async fn follow(client: &Client, request: v1::WatchEventsRequest, format: Format) -> Result {
    let mut watch = client.watch(request);
    loop {
        match output::while_read(Box::pin(watch.next())).await?? {
            Update::Seen(batch) => {
                watch.request.after_index = Some(batch.index);
                print(&batch, format)?;
            }
            Update::Lost(why) => output::say(why),
        }
    }
}

fn print(batch: &v1::WatchEventsResponse, format: Format) -> Result {
    match format {
        Format::Table => output::page(&lines(&batch.events, output::is_verbose())),
        // One object per line, because a reader cannot wait for the end of an endless stream.
        Format::Json => output::line(output::json_line(batch)?),
        Format::Yaml => output::raw(format!("---\n{}", output::yaml(batch)?)),
    }
}

/// An event's text names its subject and what happened, so it needs no other column.
fn lines(events: &[v1::Event], is_verbose: bool) -> String {
    let line =
        |event: &v1::Event| format!("{}  {}\n", output::moment(event.at_unix_ms), event.text);
    events.iter().filter(|event| is_verbose || !event.routine).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fact_appears_once_and_routine_steps_on_request() {
        let event = |action: &str, routine| v1::Event {
            subject: "task".to_owned(),
            action: action.to_owned(),
            service: "web".to_owned(),
            text: format!("task web.1 {action} on vm"),
            routine,
            ..Default::default()
        };
        let events = [event("placed", true), event("running", false)];

        let brief = lines(&events, false);
        for (word, count) in [("web", 1), ("running", 1), ("placed", 0)] {
            assert_eq!(brief.matches(word).count(), count, "{brief}");
        }
        assert_eq!(lines(&events, true).lines().count(), 2);
    }
}
