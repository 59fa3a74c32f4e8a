//! Calls that start, stop and show runs.

use super::actor::actor;
use super::admission::Origin;
use super::write::{Author, Written};
use super::{Api, CALL_TIMEOUT, RESOLVE_CALL_TIMEOUT, RpcResult, Snapshot, lookup};
use crate::wall_clock::wall_now;
use tonic::Request;
use v1::jobs_server::Jobs;
use warren_core::command::{Applied, Command, Rejection};
use warren_core::id::ServiceId;
use warren_core::leader::schedules::upcoming;
use warren_core::objects::run::{Attach, Run, RunChange, RunEnd};
use warren_core::objects::service::Service;
use warren_core::objects::task::TaskPhase;
use warren_core::report::WaitReason;
use warren_core::scheduler::check_capabilities;
use warren_core::spec::{Mode, RunSpec, ServiceSpec};
use warren_core::time::millis;
use warren_wire::convert::spec::{read, render};
use warren_wire::pages::PageRequest;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1::{self, RunStatus};

impl Jobs for Api {
    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> RpcResult<v1::ListJobsResponse> {
        self.read("ListJobs", request, |snapshot, request| {
            let page = PageRequest::new(request.page_size, &request.page_token)?.select(
                snapshot.state.services().filter(|service| service.spec.mode == Mode::Job),
                |service| service.spec.name.to_string(),
                |service| snapshot.job(service),
            );
            Ok(v1::ListJobsResponse { jobs: page.items, next_page_token: page.next_page_token })
        })
        .await
    }

    async fn list_runs(
        &self,
        request: Request<v1::ListRunsRequest>,
    ) -> RpcResult<v1::ListRunsResponse> {
        self.read("ListRuns", request, |snapshot, request| {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            let runs = service.runs.kept.iter().map(|run| snapshot.run(&service, run));
            Ok(v1::ListRunsResponse { runs: runs.collect() })
        })
        .await
    }

    async fn get_run(&self, request: Request<v1::GetRunRequest>) -> RpcResult<v1::GetRunResponse> {
        let by = actor(&request);
        self.read("GetRun", request, |snapshot, request| {
            let service = lookup::service(&snapshot.state, &request.service_id)?;
            let run = find(&service, request.number)?;
            if request.keep_alive && run.is_attached_by(&by) {
                self.manager.attached.keep_alive(service.id, run.number);
            }
            Ok(v1::GetRunResponse { run: Some(snapshot.run(&service, run)) })
        })
        .await
    }

    async fn start_run(
        &self,
        request: Request<v1::StartRunRequest>,
    ) -> RpcResult<v1::StartRunResponse> {
        let apply = |request, author| self.start(request, author);
        let respond = |Written { applied, snapshot, .. }: &Written| {
            let &Applied::Run { service, number } = applied else {
                return Err(ApiError::new(Code::Internal, "no run was created"));
            };
            let service = snapshot.state.service(service).ok_or(Rejection::NoService(service))?;
            Ok(v1::StartRunResponse { run: Some(snapshot.run(service, find(service, number)?)) })
        };
        self.write("StartRun", RESOLVE_CALL_TIMEOUT, request, apply, respond).await
    }

    async fn stop_run(
        &self,
        request: Request<v1::StopRunRequest>,
    ) -> RpcResult<v1::StopRunResponse> {
        let apply = |request: v1::StopRunRequest, author: Author| async move {
            let change = RunChange::Stop { number: request.number, by: author.by.clone() };
            self.change_runs(&author, &request.service_id, change).await
        };
        self.write("StopRun", CALL_TIMEOUT, request, apply, |_| Ok(v1::StopRunResponse {})).await
    }

    async fn pause_schedule(
        &self,
        request: Request<v1::PauseScheduleRequest>,
    ) -> RpcResult<v1::PauseScheduleResponse> {
        let apply = |request: v1::PauseScheduleRequest, author: Author| async move {
            let change = RunChange::Pause { paused: request.paused, by: author.by.clone() };
            self.change_runs(&author, &request.service_id, change).await
        };
        self.write("PauseSchedule", CALL_TIMEOUT, request, apply, |_| {
            Ok(v1::PauseScheduleResponse {})
        })
        .await
    }
}

impl Api {
    async fn change_runs(
        &self,
        author: &Author,
        name: &str,
        change: RunChange,
    ) -> Result<Written, ApiError> {
        let service = lookup::service(&self.linearizable_read().await?.state, name)?.id;
        self.commit_as(author, Command::ChangeRuns { service, change }).await
    }

    async fn start(
        &self,
        request: v1::StartRunRequest,
        author: Author,
    ) -> Result<Written, ApiError> {
        let v1::StartRunRequest { service_id, spec, attach } = request;
        let by = author.by.clone();
        let Some(spec) = spec else {
            if attach.is_some() {
                return Err(ApiError::field("attach", "needs `spec`"));
            }
            return self.change_runs(&author, &service_id, RunChange::Start { by }).await;
        };

        let state = self.linearizable_read().await?.state;
        let service = lookup::service(&state, &service_id)?;
        let revision = service.revision_for_runs();
        let base = service.revisions.get(&revision).ok_or(Rejection::NoService(service.id))?;

        let mut spec = RunSpec { pinned: None, ..read(&spec)? };
        // Only keep a compose `entrypoint`. A manifest's `command` is usually the whole program,
        // and would run instead of the caller's.
        if state.is_entrypoint(&service, &base.template.command) {
            spec.inherit_entrypoint(&base.template);
        }
        spec.check(&base.template).map_err(|error| error.within("spec"))?;
        let attach = attach.map(|v1::Attach { tty, stdin }| Attach { tty, stdin });
        let template = spec.attached_template(&base.template, attach);
        let service_spec = ServiceSpec { template, ..service.spec.clone() };

        let origin = Origin::Run { service: &service, revision, image: spec.image.as_ref() };
        self.admit(&author.principal, &state, origin, None, &service_spec)?;
        check_capabilities(&service_spec, state.nodes().map(AsRef::as_ref))?;

        if let Some(image) = &spec.image {
            spec.pinned = Some(self.resolve("spec.image", image, base.template.pull).await?);
        }
        if let Some(image) = spec.image_template() {
            self.check_policy(Some(&service), &image).await?;
        }

        let change = RunChange::Command { revision, spec: Box::new(spec), attach, by };
        self.commit_as(&author, Command::ChangeRuns { service: service.id, change }).await
    }
}

fn find(service: &Service, number: u32) -> Result<&Run, Rejection> {
    let run = service.runs.get(number).map(AsRef::as_ref);
    run.ok_or_else(|| Rejection::NoRun(service.spec.name.clone(), number))
}

impl Snapshot {
    /// A line for each job, or just for `of`, that has failed since its last success.
    pub(super) fn failing_jobs(&self, of: Option<ServiceId>) -> impl Iterator<Item = v1::Wait> {
        let services =
            self.state.services().filter(move |service| of.is_none_or(|id| id == service.id));
        services.filter_map(|service| {
            let name = &service.spec.name;
            let run = service.failing_run()?;
            let RunEnd { outcome, message, wall, .. } = run.end.as_ref()?;
            let reason = format!(
                "run {} {outcome} at {wall}: {message}; see `warren job runs {name}`",
                run.number
            );
            Some(v1::Wait { subject: name.to_string(), reason, ..v1::Wait::default() })
        })
    }

    pub(super) fn job(&self, service: &Service) -> v1::Job {
        let runs = &service.runs;
        let last = runs.kept.iter().rfind(|run| run.cause.is_job());
        let last_result = service.last_result().map(|run| self.run(service, run));
        let success = runs.last_success().and_then(|run| run.end.as_ref());
        v1::Job {
            name: service.spec.name.to_string(),
            image: service.spec.template.image.to_string(),
            schedule: service.spec.job.schedule.as_ref().map(render),
            paused_by: runs.paused_by.as_ref().map(ToString::to_string).unwrap_or_default(),
            next_unix_ms: upcoming(service, wall_now(), 3).into_iter().map(|at| at.0).collect(),
            last: last.map(|run| self.run(service, run)),
            last_result,
            last_success_unix_ms: success.map_or(0, |end| end.wall.0),
        }
    }

    fn run(&self, service: &Service, run: &Run) -> v1::Run {
        let (status, detail) = match &run.end {
            Some(end) => (RunStatus::from(end.outcome), end.message.clone()),
            None => (self.progress(run), self.wait_of(service, run).unwrap_or_default()),
        };
        let task = run.task.and_then(|task| self.state.task(task));
        let retry = service.runs.kept.iter().find(|later| {
            later.number > run.number && later.cause == run.cause && later.retry == run.retry + 1
        });
        let retried_as = match retry {
            Some(retry) if status == RunStatus::Failed => retry.number,
            _ => 0,
        };

        v1::Run {
            service: service.spec.name.to_string(),
            number: run.number,
            version: run.revision.0,
            cause: match run.retry {
                0 => run.cause.to_string(),
                retry => format!("{}, retry {retry}", run.cause),
            },
            rollout_id: run.cause.rollout().map(|id| id.to_string()).unwrap_or_default(),
            detail,
            exit_code: run.end.as_ref().and_then(|end| end.code),
            task_id: task.map(|task| task.id.to_string()).unwrap_or_default(),
            node: task.map(|task| self.state.host(task.node)).unwrap_or_default(),
            created_unix_ms: run.created.0,
            ended_unix_ms: run.end.as_ref().map_or(0, |end| end.wall.0),
            age_ms: millis(self.now.since(run.due)),
            retried_as,
            status: status.into(),
        }
    }

    /// The status of a run in progress. It's only `running` once that is committed, because its
    /// logs need that.
    fn progress(&self, run: &Run) -> RunStatus {
        let Some(task) = run.task.and_then(|task| self.state.task(task)) else {
            return RunStatus::Pending;
        };
        let reported = self.sources().observed.tasks.get(&task.id);
        if !self.state.node(task.node).is_some_and(|node| node.up) {
            RunStatus::Lost
        } else if task.phase >= TaskPhase::Running {
            RunStatus::Running
        } else if reported.is_some_and(|reported| reported.phase >= TaskPhase::Starting) {
            RunStatus::Starting
        } else {
            RunStatus::Pending
        }
    }

    fn wait_of(&self, service: &Service, run: &Run) -> Option<String> {
        self.sources().report.services.get(&service.id)?.waits.iter().find_map(|wait| {
            let WaitReason::Run { number, reason } = &wait.reason else { return None };
            (*number == run.number).then(|| reason.to_string())
        })
    }
}
