//! Calls that list tasks, read their output and run commands in them.

use super::actor::principal;
use super::{Api, CALL_TIMEOUT, RpcResult, Snapshot, lookup};
use futures::stream::BoxStream;
use tonic::{Request, Status, Streaming};
use v1::tasks_server::Tasks;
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
    let mut services = match request.service_id.as_str() {
        "" => state.services().cloned().collect(),
        text => vec![lookup::service(state, text)?],
    };
    services.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));

    let sources = snapshot.sources();
    let node_id = node.map(|id| id.to_string());
    let on_node = |task: &v1::Task| node_id.as_ref().is_none_or(|id| task.node_id == *id);

    let mut tasks = Vec::new();
    for service in &services {
        tasks.extend(sources.tasks_of(service).into_iter().filter(on_node));
        if request.include_runs {
            let run_tasks = service.runs.kept.iter().rev().filter_map(|run| state.task(run.task?));
            tasks.extend(run_tasks.map(|task| sources.task(task)).filter(on_node));
        }
    }
    Ok(v1::ListTasksResponse { tasks })
}
