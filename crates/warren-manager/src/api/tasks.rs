//! Calls that list tasks, read their output and run commands in them.

use super::actor::principal;
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot, lookup};
use futures::stream::BoxStream;
use tonic::{Request, Status, Streaming};
use v1::tasks_server::Tasks;
use warren_core::objects::service::Service;
use warren_core::objects::task::Task;
use warren_wire::pages::PageRequest;
use warren_wire::status::ApiError;
use warren_wire::v1;

impl Tasks for Api {
    type LogsStream = BoxStream<'static, Result<v1::LogsResponse, Status>>;
    type ExecStream = BoxStream<'static, Result<v1::ExecResponse, Status>>;

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        self.read("ListTasks", request, list).await
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<Self::LogsStream> {
        let principal = principal(&request);
        let request = request.into_inner();
        self.call("Logs", CALL_TIMEOUT, Box::pin(self.stream_logs(request, principal))).await
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecRequest>>,
    ) -> RpcResult<Self::ExecStream> {
        let principal = principal(&request);
        let requests = request.into_inner();
        self.call("Exec", CALL_TIMEOUT, Box::pin(self.start_exec(requests, principal))).await
    }
}

fn list(
    snapshot: &Snapshot,
    request: v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, ApiError> {
    let state = &snapshot.state;
    let node = match request.node_id.as_str() {
        "" => None,
        text => Some(lookup::node(state, text)?.id),
    };
    let services = match request.service_id.as_str() {
        "" => state.services().cloned().collect(),
        text => vec![lookup::service(state, text)?],
    };

    let mut tasks = Vec::new();
    for service in &services {
        tasks.extend(state.tasks_of(service.id).map(|task| (service, task)));
        if request.include_runs {
            let run_tasks = service.runs.kept.iter().filter_map(|run| state.task(run.task?));
            tasks.extend(run_tasks.map(|task| (service, task)));
        }
    }
    tasks.retain(|(_, task)| node.is_none_or(|node| task.node == node));

    let sources = snapshot.sources();
    let page = PageRequest::new(request.page_size, &request.page_token)?.select(
        tasks,
        |(service, task)| sort_key(service, task),
        |(_, task)| sources.task(task),
    );
    Ok(v1::ListTasksResponse { tasks: page.items, next_page_token: page.next_page_token })
}

/// Orders tasks by service and slot, with the runs last, and the newest first within a slot.
fn sort_key(service: &Service, task: &Task) -> String {
    let slot = if task.slot.is_run() { u32::MAX } else { task.slot.0 };
    format!("{} {slot:010} {:020}", service.spec.name, u64::MAX - task.id.0)
}
