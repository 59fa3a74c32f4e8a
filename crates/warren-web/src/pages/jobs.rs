//! Jobs, with their schedules and runs.

use crate::api::{Api, read};
use crate::failure::Failure;
use crate::live;
use crate::markup::{moment, run_badge};
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Html, html};
use std::time::Duration;
use warren_view::format::duration;
use warren_wire::v1;

/// The runs of one job, or the list of all jobs.
struct Jobs(Option<String>);

/// Shows all jobs.
pub(super) async fn list(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Jobs(None)).await
}

/// Shows the runs of one job.
pub(super) async fn show(Extension(visit): Extension<Visit>, Path(job): Path<String>) -> Response {
    live::respond(visit, Jobs(Some(job))).await
}

impl Page for Jobs {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let (title, table) = match &self.0 {
            None => ("Jobs".to_owned(), jobs(&all(visit.api()).await?)),
            Some(name) => {
                let request = read(v1::ListRunsRequest { service_id: name.clone() });
                let found = visit.api().jobs().list_runs(request).await?.into_inner().runs;
                (format!("Runs of {name}"), runs(&found))
            }
        };
        Ok(View { title, parts: vec![Part::new("jobs", table)], ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

/// All jobs, each with its last run.
async fn all(api: &Api) -> Result<Vec<v1::Job>, Failure> {
    Ok(api.jobs().list_all_jobs(read(v1::ListJobsRequest::default())).await?.into_inner().jobs)
}

fn jobs(jobs: &[v1::Job]) -> Html {
    if jobs.is_empty() {
        return html! { p { "There are no jobs." } };
    }

    html! {
        table {
            thead { tr { th { "Job" } th { "Last run" } th.wide { "Last success" } th { "Next run" } } }
            tbody {
                @for job in jobs {
                    tr {
                        td {
                            a href={ "jobs/" (job.name) } data-row { (job.name) }
                            @if let Some(schedule) = &job.schedule {
                                small { code { (schedule.cron) } " " (schedule.time_zone) }
                            }
                        }
                        td { @if let Some(run) = &job.last { (outcome(run)) } }
                        td.wide {
                            @if job.last_success_unix_ms == 0 { "never" }
                            @else { (moment(job.last_success_unix_ms)) }
                        }
                        td {
                            @match job.next_unix_ms.first() {
                                _ if !job.paused_by.is_empty() => { "paused by " (job.paused_by) }
                                Some(next) => (moment(*next)),
                                None => "not scheduled",
                            }
                        }
                    }
                }
            }
        }
    }
}

fn outcome(run: &v1::Run) -> Html {
    html! { (run_badge(run.status())) small { (run.detail) } }
}

/// `runs` has the oldest first.
fn runs(runs: &[v1::Run]) -> Html {
    if runs.is_empty() {
        return html! { p { "It hasn't run yet." } };
    }

    html! {
        table {
            thead { tr { th { "Run" } th { "Outcome" } th { "Started" } th { "Took" } th { "Node" } } }
            tbody {
                @for run in runs.iter().rev() {
                    tr {
                        td {
                            @if run.task_id.is_empty() { "Run " (run.number) } @else {
                                a href={ "logs/" (run.service) "?task=" (run.task_id) } data-row {
                                    "Run " (run.number)
                                }
                            }
                            small { (run.cause) }
                        }
                        td { (outcome(run)) }
                        td { (moment(run.created_unix_ms)) }
                        td {
                            @if let Some(ms) = run.ended_unix_ms.checked_sub(run.created_unix_ms) {
                                (duration(Duration::from_millis(ms)))
                            }
                        }
                        td { (run.node) }
                    }
                }
            }
        }
    }
}
