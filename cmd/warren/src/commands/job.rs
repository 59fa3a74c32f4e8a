//! `warren job`

use crate::client::{Client, ClientArgs, change, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use crate::runs;
use clap::{Args, Subcommand};
use std::time::Duration;
use warren_wire::v1;

/// Start, inspect and pause jobs
#[derive(Subcommand, Debug)]
pub enum Job {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Run(Start),
    Runs(Runs),
    Logs(Logs),
    Stop(Stop),
    Pause(Pause),
    Resume(Resume),
}

run_subcommand!(Job: Ls, Run, Runs, Logs, Stop, Pause, Resume);

/// List jobs with their last and next runs
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job ls"))]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let list = client
            .connect()
            .await?
            .jobs()
            .list_all_jobs(request(v1::ListJobsRequest::default()))
            .await?;
        output::print(self.output.output, &list.into_inner().jobs, |jobs| {
            let header = ["NAME", "IMAGE", "SCHEDULE", "NEXT RUN", "LAST RUN", "LAST SUCCESS"];
            output::table(&header, jobs.iter().cloned().map(job_row))
        })
    }
}

fn job_row(job: v1::Job) -> Vec<String> {
    let schedule =
        job.schedule.map(|schedule| format!("{} ({})", schedule.cron, schedule.time_zone));
    let next = match job.next_unix_ms.first() {
        None if !job.paused_by.is_empty() => format!("paused by {}", job.paused_by),
        next => output::moment(next.copied().unwrap_or_default()),
    };
    let last = job.last.map(|run| format!("{} (run {})", run.status(), run.number));
    let success = output::moment(job.last_success_unix_ms);

    vec![job.name, job.image, schedule.unwrap_or_default(), next, last.unwrap_or_default(), success]
}

/// Run a job now, and show its output
///
/// The exit code is that of the job. Ctrl-C only stops watching it.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job run backup", "warren job run backup --detach"))]
pub struct Start {
    /// Job to run
    name: String,
    /// Print the run's number, and return immediately
    #[arg(long, short)]
    detach: bool,
}

impl Run for Start {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let name = self.name;
        let message = v1::StartRunRequest { service_id: name.clone(), ..Default::default() };
        let run = runs::start(&client, message).await?;
        if self.detach {
            return runs::detach(&run);
        }

        let watch = async {
            let mut run = runs::follow(&client, run, runs::print_raw).await?;
            while run.retried_as != 0 {
                output::say(format_args!("{}; retrying", runs::ending(&run)));
                let retry = runs::get(&client, &name, run.retried_as).await?;
                run = runs::follow(&client, retry, runs::print_raw).await?;
            }
            runs::result(&run)
        };
        tokio::select! {
            result = watch => result,
            _ = tokio::signal::ctrl_c() => Err(Error::new(Exit::Unfinished, "stopped watching")
                .hint(format!("the run continues; `warren job stop {name}` stops it"))),
        }
    }
}

/// List the recent runs of a job or service
///
/// That includes pre_start steps, and commands of `warren run`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job runs backup"))]
pub struct Runs {
    /// Job or service
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Runs {
    async fn run(self, client: &ClientArgs) -> Result {
        let list = runs::list(&client.connect().await?, &self.name).await?;
        output::print(self.output.output, &list, |list| {
            let header = ["RUN", "VERSION", "CAUSE", "CREATED", "TOOK", "NODE", "STATUS", "DETAIL"];
            output::table(&header, list.iter().cloned().map(run_row))
        })
    }
}

fn run_row(run: v1::Run) -> Vec<String> {
    // A run in progress has no end time yet.
    let duration_ms = run.ended_unix_ms.checked_sub(run.created_unix_ms).unwrap_or(run.age_ms);
    let status = run.status().to_string();

    vec![
        run.number.to_string(),
        format!("v{}", run.version),
        run.cause,
        output::moment(run.created_unix_ms),
        output::duration(Duration::from_millis(duration_ms)),
        run.node,
        status,
        run.detail,
    ]
}

/// One run of a service.
#[derive(Args, Debug)]
struct RunSelector {
    /// Job or service
    name: String,
    /// Number of the run [default: the newest that applies]
    run: Option<u32>,
}

impl RunSelector {
    /// The named run, or else the newest one that `fits`. `what` describes those.
    async fn find(
        &self,
        client: &Client,
        what: &str,
        fits: fn(&v1::Run) -> bool,
    ) -> Result<v1::Run> {
        if let Some(number) = self.run {
            return runs::get(client, &self.name, number).await;
        }
        let newest = runs::list(client, &self.name).await?.into_iter().rfind(fits);
        newest.ok_or_else(|| {
            Error::new(Exit::NotFound, format!("{} has no run that {what}", self.name))
        })
    }
}

/// Show the output of a run
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job logs backup", "warren job logs backup 12 --follow"))]
pub struct Logs {
    #[command(flatten)]
    selector: RunSelector,
    /// Keep showing new lines until the run ends
    #[arg(long, short)]
    follow: bool,
    /// Number of lines to show from the end
    #[arg(long, short = 'n', value_name = "LINES", conflicts_with = "follow")]
    tail: Option<u32>,
}

impl Run for Logs {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let may_have_output = |run: &v1::Run| !run.task_id.is_empty() || !runs::has_ended(run);
        let run = self.selector.find(&client, "has started", may_have_output).await?;

        if self.follow && !runs::has_ended(&run) {
            let follow = Box::pin(runs::follow(&client, run, runs::print_raw));
            return output::while_read(follow).await?.map(drop);
        }

        if run.task_id.is_empty() {
            return Err(Error::new(
                Exit::Failed,
                format!("there is no output: {}", runs::ending(&run)),
            ));
        }
        let request =
            v1::LogsRequest { task_id: run.task_id, tail: self.tail, ..Default::default() };
        runs::logs(&client, request, runs::print_raw).await
    }
}

/// Stop a run that is in progress
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job stop backup", "warren job stop web 12"))]
pub struct Stop {
    #[command(flatten)]
    selector: RunSelector,
}

impl Run for Stop {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let run =
            self.selector.find(&client, "is in progress", |run| !runs::has_ended(run)).await?;
        runs::stop(&client, &run).await?;
        output::say(format_args!("stopping run {} of {}", run.number, run.service));
        Ok(())
    }
}

/// Pause a job's schedule; runs in progress continue
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job pause backup"))]
pub struct Pause {
    /// Job to pause
    name: String,
}

impl Run for Pause {
    async fn run(self, client: &ClientArgs) -> Result {
        set_paused(client, self.name, true).await
    }
}

/// Resume a job's schedule, without making up for the times in between
#[derive(Args, Debug)]
#[command(after_help = examples!("warren job resume backup"))]
pub struct Resume {
    /// Job to resume
    name: String,
}

impl Run for Resume {
    async fn run(self, client: &ClientArgs) -> Result {
        set_paused(client, self.name, false).await
    }
}

async fn set_paused(client: &ClientArgs, name: String, paused: bool) -> Result {
    let message = v1::PauseScheduleRequest { service_id: name.clone(), paused };
    client.connect().await?.jobs().pause_schedule(change(message)?).await.map_err(service_error)?;
    output::say(format_args!(
        "{} the schedule of {name}",
        if paused { "paused" } else { "resumed" }
    ));
    Ok(())
}
