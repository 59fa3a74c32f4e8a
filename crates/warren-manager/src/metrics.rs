//! The metrics of the manager, without those of [rollouts](crate::leader::rollout_metrics) and the
//! [API](crate::api::metrics).

warren_core::metrics! {
    /// Seconds that one plan of the reconciler took.
    histogram warren_plan_seconds();
    /// Rounds of the reconciler, by outcome (idle, proposed, rejected, failed).
    counter warren_reconcile_rounds_total(outcome);
    /// Commands that the reconciler proposed, by outcome (applied, rejected).
    counter warren_reconcile_commands_total(outcome);
    /// Checkpoints of the cluster time. The leader writes them only while something waits for a
    /// time.
    counter warren_reconcile_checkpoints_total();
    /// 1 while the dispatcher or the reconciler of the leader hangs, otherwise 0.
    gauge warren_manager_wedged();
    /// Open sessions of agents.
    gauge warren_sessions();
    /// Sessions of agents that ended, by reason (gone, replaced, slow, protocol, removed, stopped).
    counter warren_sessions_closed_total(reason);
    /// Sessions that the manager refused, by reason (not_leading, invalid, copied, address, rate,
    /// rejected, busy).
    counter warren_sessions_refused_total(reason);
    /// Statuses of tasks that agents reported, by what the leader did with them (taken, duplicate:
    /// it had them already, forgotten: the task no longer exists, foreign: the task is on another
    /// node, so it closed the session).
    counter warren_status_updates_total(what);
    /// Changes of tasks' phases that the leader wrote to the log.
    counter warren_status_edges_total();
    /// Tasks, by phase.
    gauge warren_tasks(phase);
    /// Tasks that get traffic.
    gauge warren_tasks_ready();
    /// Tasks that a service should have, and that are neither ready nor completed, by service.
    gauge warren_tasks_missing(service);
    /// 1 if an autoscaled service needs more tasks than its `max` or the nodes allow, and 0
    /// otherwise.
    gauge warren_autoscale_limited(service);
    /// Seconds since the last poll of a source that had no error, or else since this leader's first
    /// one.
    gauge warren_source_poll_age_seconds(source);
    /// When the data of the latest backup was copied, in seconds since the Unix epoch, by
    /// repository (`cluster` or `volumes/NAME`). Absent if there is none.
    gauge warren_backup_last_success_timestamp_seconds(repository);
    /// 1 if a backup has failed, is overdue or has become empty, a check or a cleanup has failed,
    /// or earlier backups are gone. Otherwise 0.
    gauge warren_backup_failing(repository);
    /// When a job last succeeded, in seconds since the Unix epoch. Absent if it never has.
    gauge warren_job_last_success_timestamp_seconds(service);
    /// 1 if a job has had a failed, timed-out, lost or missed run since its last success, and 0
    /// otherwise.
    gauge warren_job_failing(service);
    /// The CPU that a service's running tasks use, in cores.
    gauge warren_service_cpu_cores(service);
    /// The memory that a service's running tasks use.
    gauge warren_service_memory_bytes(service);
    /// The CPU that a node's whole machine uses, in cores.
    gauge warren_node_cpu_cores(node);
    /// The memory that a node's whole machine uses.
    gauge warren_node_memory_bytes(node);
    /// Services.
    gauge warren_services();
    /// Nodes, by standing (up, suspect, down).
    gauge warren_nodes(standing);
    /// 1 while the leader does not give up silent nodes because too many fell silent at once,
    /// otherwise 0.
    gauge warren_nodes_held();
    /// Checks of a silent node through other nodes, by outcome (asked, reached, missed).
    counter warren_probes_total(outcome);
    /// Messages to agents, by kind (snapshot, delta, traffic, certificates).
    counter warren_dispatch_messages_total(kind);
    /// Seconds from a change of the state until all messages to agents about it were queued.
    histogram warren_dispatch_seconds();
    /// Complete assignments that the leader sent because a node had different ones.
    counter warren_dispatch_resyncs_total();
    /// Webhook calls that ended, by point in the rollout and outcome (delivered, failed).
    counter warren_hooks_total(point, outcome);
    /// Webhook calls that have not ended.
    gauge warren_hooks_waiting();
    /// Open requests to nodes for logs, commands and images.
    gauge warren_relays();
    /// Requests to nodes, by kind (lookup: of an image, or to delete a volume, logs, exec, copy).
    counter warren_relays_total(kind);
    /// API calls that the manager refused, by need (the missing permission, token: it is invalid,
    /// rate: too many calls, tries: too many invalid tokens).
    counter warren_calls_refused_total(need);
    /// Open connections to the manager's port, by who opened them (node, guest).
    gauge warren_connections(who);
    /// Connections that the manager closed, by reason (idle, displaced: there were too many).
    counter warren_connections_cut_total(reason);
    /// Changes of the members of Raft, by outcome (made, failed).
    counter warren_member_changes_total(outcome);
    /// Machines that asked to join the cluster, by outcome (let_in, refused).
    counter warren_joins_total(outcome);
    /// Secrets and configs that nodes requested, by outcome (given, refused).
    counter warren_files_fetched_total(outcome);
    /// When the certificate of each hostname expires, in seconds since the Unix epoch. 0 if there
    /// is none.
    gauge warren_certificate_expires_seconds(host);
    /// Orders of certificates that ended, by outcome (issued, failed).
    counter warren_certificate_orders_total(outcome);
}

/// Sets the number of open connections of nodes and of all others.
pub fn connections(nodes: usize, guests: usize) {
    warren_connections("node").set(nodes as f64);
    warren_connections("guest").set(guests as f64);
}

/// Counts connections that the manager closed.
pub fn connections_cut(reason: &'static str, count: usize) {
    warren_connections_cut_total(reason).increment(count as u64);
}
