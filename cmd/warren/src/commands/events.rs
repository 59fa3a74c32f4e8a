//! `warren events`

use crate::client::{Client, ClientArgs, Update, service_error};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use clap::Args;
use warren_wire::v1;

/// Show cluster events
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
        Format::Table => output::page(&batch.events.iter().map(line).collect::<String>()),
        // One object per line, because a reader cannot wait for the end of an endless stream.
        Format::Json => output::line(output::json_line(batch)?),
        Format::Yaml => output::raw(format!("---\n{}", output::yaml(batch)?)),
    }
}

fn line(event: &v1::Event) -> String {
    let at = output::moment(event.at_unix_ms);
    let subject = match (event.subject.as_str(), event.service.as_str()) {
        (subject, "") => format!("{subject} {}", event.subject_id),
        ("service", service) => format!("service {service}"),
        (subject, service) => format!("{subject} {service}/{}", event.subject_id),
    };
    format!("{at}  {subject:<24}  {:<10}  {}\n", event.action, event.text)
}
