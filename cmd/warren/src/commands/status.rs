//! `warren status`

use crate::client::{Client, ClientArgs, StaleArgs, request};
use crate::commands::{Run, backup, notify};
use crate::error::{Error, Exit, Result};
use crate::output::{self, Format, OutputArgs};
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use warren_core::units::counted;
use warren_wire::v1::{self, DesiredState, NodeAvailability, NodeStatus, TaskPhase};

/// How many lines a section has at most, so that all fit a page.
const SECTION_LINES_MAX: usize = 10;

/// Show the state of the cluster
#[derive(Args, Debug)]
#[command(after_help = examples!("warren status", "warren status --check"))]
pub struct Status {
    /// Only list the problems, and exit with 1 if there are any
    #[arg(long, conflicts_with = "stale")]
    check: bool,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Overview {
    cluster: v1::GetClusterResponse,
    nodes: Vec<v1::Node>,
    services: Vec<v1::Service>,
    tasks: Vec<v1::Task>,
    waits: Vec<v1::Wait>,
    freezes: Vec<v1::Freeze>,
    backups: backup::Overview,
    channels: Vec<v1::Channel>,
    problems: Vec<v1::Problem>,
}

impl Run for Status {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        if self.check {
            return Box::pin(check(&client, self.output.output)).await;
        }

        // Each concurrent call borrows a client of its own.
        let mut clusters = client.clusters();
        let mut nodes = client.nodes();
        let mut services = client.services();
        let mut tasks = client.tasks();
        let mut waits = client.services();
        let mut rollouts = client.rollouts();
        let all_services = v1::ExplainServiceRequest { service_id: String::new() };
        let (cluster, nodes, services, tasks, waits, freezes) = tokio::try_join!(
            clusters.get_cluster(request(v1::GetClusterRequest {})),
            nodes.list_all_nodes(request(v1::ListNodesRequest::default())),
            services.list_all_services(request(v1::ListServicesRequest::default())),
            tasks.list_all_tasks(request(v1::ListTasksRequest::default())),
            waits.explain_service(request(all_services)),
            rollouts.list_freezes(request(v1::ListFreezesRequest {})),
        )?;

        let overview = Overview {
            cluster: cluster.into_inner(),
            nodes: nodes.into_inner().nodes,
            services: services.into_inner().services,
            tasks: tasks.into_inner().tasks,
            waits: waits.into_inner().waits,
            freezes: freezes.into_inner().freezes,
            backups: backup::Overview::read(&client).await?,
            channels: notify::channels(&client).await?,
            problems: crate::problems::read(&client).await?,
        };
        output::print(self.output.output, &overview, table)
    }
}

async fn check(client: &Client, format: Format) -> Result {
    let mut found = crate::problems::read(client).await?;
    found.retain(|problem| problem.urgency() != v1::ProblemUrgency::Resolved);

    let line = |problem: &v1::Problem| {
        format!("{}: {}\n  see `{}`\n", problem.subject, problem.text, problem.command)
    };
    let printed = output::print(format, &found, |found| found.iter().map(line).collect());
    output::ignore_broken_pipe(printed)?;

    if !found.is_empty() {
        return Err(Error::code(Exit::Failed as u8));
    }
    output::say("no problems");
    Ok(())
}

fn table(overview: &Overview) -> String {
    let cluster = &overview.cluster;
    let leader = match overview.nodes.iter().find(|node| node.leader) {
        Some(node) => node.hostname.clone(),
        None if cluster.leader_id.is_empty() => "none: you cannot change anything now".into(),
        None => cluster.leader_id.clone(),
    };
    let name = &cluster.display_name;
    let nodes_up = overview.nodes.iter().filter(|node| node.status() != NodeStatus::Down);

    let mut text = output::pairs(&[
        ("cluster", format!("{name}, up {}", uptime(cluster))),
        ("leader", leader),
        ("nodes", format!("{} of {} up", nodes_up.count(), overview.nodes.len())),
        ("services", overview.services.len().to_string()),
        ("tasks", tasks(&overview.tasks)),
        ("dns", dns(cluster)),
        ("backups", overview.backups.headline()),
        ("notify", notify::headline(&overview.channels)),
        ("frozen", frozen(&overview.freezes)),
        ("state", output::detail(format!("entry {} in {}", cluster.applied_index, cluster.store))),
        ("version", cluster.version.clone()),
    ]);
    if !overview.services.is_empty() {
        text.push('\n');
        text.push_str(&super::service::ls::table(&overview.services));
    }

    let mut waits = overview.waits.clone();
    waits.retain(|wait| !repeats_a_shown_problem(wait, &overview.problems));

    let sections = [
        ("last backups", overview.backups.lines(SECTION_LINES_MAX)),
        ("waiting", super::why::lines(&waits)),
        ("draining nodes", drains(&overview.nodes)),
        ("problems", problem_lines(&overview.problems)),
        ("running tasks with problems", task_problems(&overview.tasks)),
    ];
    for (heading, lines) in sections {
        if !lines.is_empty() {
            text += &format!("\n{heading}:\n{lines}");
        }
    }
    text
}

/// How many tasks there are, and how many get traffic. Only the leader knows the second number.
fn tasks(tasks: &[v1::Task]) -> String {
    let live = tasks.iter().filter(|task| !task.has_ended()).count();
    let text = format!("{live} running or starting");
    if tasks.iter().any(|task| task.ready.is_none()) {
        return text;
    }
    format!("{text}, {} ready", tasks.iter().filter(|task| task.ready()).count())
}

/// One line for each draining node that still has tasks. `node ls` shows all.
fn drains(nodes: &[v1::Node]) -> String {
    let drained = nodes
        .iter()
        .filter(|node| node.availability() == NodeAvailability::Drain && node.tasks > 0);
    let lines = drained.take(SECTION_LINES_MAX).map(|node| {
        let tasks = counted(node.tasks, "task");
        let left = super::node::drain_left(node).map(|left| format!(", {left}"));
        format!("  {}: {tasks} to go{}\n", node.hostname, left.unwrap_or_default())
    });
    lines.collect()
}

fn repeats_a_shown_problem(wait: &v1::Wait, problems: &[v1::Problem]) -> bool {
    let shown = problems.iter().take(SECTION_LINES_MAX);
    let mut reported = shown.filter_map(|problem| problem.node_problem.as_ref());
    reported.any(|problem| problem.to_string() == wait.reason)
}

/// One line for each of the most urgent problems.
fn problem_lines(problems: &[v1::Problem]) -> String {
    let (shown, others) = problems.split_at(problems.len().min(SECTION_LINES_MAX));

    let mut lines = String::new();
    for problem in shown {
        lines += &format!("  {}: {}\n", problem.subject, problem.text);
    }
    if !others.is_empty() {
        lines += &format!("  and {} more: see `warren status --check`\n", others.len());
    }
    lines
}

/// Problems of tasks that are running. There is one line for each node and problem, not for each
/// task.
fn task_problems(tasks: &[v1::Task]) -> String {
    let mut counts: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    let running = tasks
        .iter()
        .filter(|task| task.phase() == TaskPhase::Running && task.desired() == DesiredState::Run);
    for task in running.filter(|task| !task.detail.is_empty()) {
        *counts.entry((&task.node, &task.detail)).or_default() += 1;
    }
    let lines = counts.iter().take(SECTION_LINES_MAX).map(|((node, detail), count)| {
        format!("  {} on {node}: {detail}\n", counted(*count, "task"))
    });
    lines.collect()
}

fn uptime(cluster: &v1::GetClusterResponse) -> String {
    output::duration(Duration::from_millis(cluster.cluster_time_ms))
}

/// The freeze of all services. A freeze of a single service is in the list of services.
fn frozen(freezes: &[v1::Freeze]) -> String {
    let all = freezes.iter().find(|freeze| freeze.service.is_empty());
    all.map(|freeze| format!("all rollouts, {}", super::freeze::describe(freeze)))
        .unwrap_or_default()
}

fn dns(cluster: &v1::GetClusterResponse) -> String {
    match cluster.dns_addresses.as_slice() {
        [] => String::new(),
        addresses => format!("*.{} at {}", cluster.zone, addresses.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_count_is_shown_only_if_the_leader_reports_it() {
        let task =
            |phase: TaskPhase, ready| v1::Task { phase: phase.into(), ready, ..Default::default() };
        let led = [task(TaskPhase::Running, Some(true)), task(TaskPhase::Running, Some(false))];
        assert_eq!(tasks(&led), "2 running or starting, 1 ready");
        let stale = [task(TaskPhase::Running, None), task(TaskPhase::Failed, None)];
        assert_eq!(tasks(&stale), "1 running or starting");
        assert_eq!(tasks(&[]), "0 running or starting, 0 ready");
    }

    #[test]
    fn problem_shared_by_many_tasks_is_one_line() {
        let task = |detail: &str| v1::Task {
            phase: TaskPhase::Running.into(),
            desired: DesiredState::Run.into(),
            node: "a".into(),
            detail: detail.into(),
            ..v1::Task::default()
        };
        let gone = v1::Task { phase: TaskPhase::Stopped.into(), ..task("asked to stop") };
        let tasks = [task("no engine"), task(""), task("no engine"), task("unhealthy"), gone];
        assert_eq!(task_problems(&tasks), "  2 tasks on a: no engine\n  1 task on a: unhealthy\n");
        assert_eq!(task_problems(&[task("")]), "");
    }

    #[test]
    fn draining_nodes_show_remaining_tasks() {
        let node =
            |hostname: &str, availability: NodeAvailability, tasks, drain_left_ms| v1::Node {
                hostname: hostname.into(),
                availability: availability.into(),
                tasks,
                drain_left_ms,
                ..v1::Node::default()
            };
        let nodes = [
            node("a", NodeAvailability::Active, 3, None),
            node("b", NodeAvailability::Drain, 1, None),
            node("c", NodeAvailability::Drain, 2, Some(60_000)),
            node("d", NodeAvailability::Drain, 0, Some(0)),
        ];
        assert_eq!(drains(&nodes), "  b: 1 task to go\n  c: 2 tasks to go, 1m left\n");
    }

    #[test]
    fn problems_that_are_not_shown_are_counted() {
        let problem =
            v1::Problem { subject: "b".into(), text: "It's down.".into(), ..Default::default() };
        let many = problem_lines(&vec![problem; SECTION_LINES_MAX + 2]);
        assert!(many.ends_with("  b: It's down.\n  and 2 more: see `warren status --check`\n"));
    }
}
