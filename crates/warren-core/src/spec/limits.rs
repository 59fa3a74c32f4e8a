//! Limits on specs. Each one bounds memory use, log entries or packets.

use crate::units::{Bytes, MilliCpu};
use std::time::Duration;

/// The maximum number of tasks per service. One plan places this many in a second on a small
/// machine. The limit also catches a mistyped zero.
pub const REPLICAS_MAX: u32 = 50_000;
/// The maximum number of services per cluster. All of them are in memory and in one traffic view.
pub const SERVICES_MAX: usize = 10_000;
/// The maximum size of a service's environment, names and values together. This is two thirds of
/// what Linux allows a process by default.
pub const ENV_BYTES_MAX: usize = 128 * 1024;
/// The maximum length of a command with its arguments. This is the kernel's limit for a single
/// argument.
pub const COMMAND_BYTES_MAX: usize = 128 * 1024;
/// The maximum number of ports per service. With more, an SRV answer with 8 targets would not fit
/// into a DNS message over TCP.
pub const PORTS_MAX: usize = 64;
/// The maximum number of published ports per service. Each one takes a socket for each address of
/// each node.
pub const PUBLISHED_PORTS_MAX: usize = 256;
/// The maximum number of routes per service. Entry points keep all of them in memory, and find one
/// for each request.
pub const ROUTES_MAX: usize = 64;
/// The maximum length of a route's path. Applications have routes of a few segments.
pub const ROUTE_PATH_BYTES_MAX: usize = 256;
/// The maximum number of match rules per service. During a rollout, each request is compared with
/// all of them.
pub const MATCH_RULES_MAX: usize = 16;
/// The maximum length of a name or value in a match rule. Regular expressions take the most.
pub const RULE_BYTES_MAX: usize = 256;
/// The maximum number of metrics per service, and of triggers. The leader measures all of them, and
/// people read the results.
pub const METRICS_MAX: usize = 32;
/// The maximum length of a metric's query. Those of large dashboards are shorter.
pub const METRIC_QUERY_BYTES_MAX: usize = 2048;
/// The maximum number of analysis templates per cluster. Each one is for a kind of service, of
/// which people know a few.
pub const ANALYSIS_TEMPLATES_MAX: usize = 100;
/// The maximum number of networks of trusted proxies for one published port.
pub const TRUSTED_PROXIES_MAX: usize = 64;
/// The maximum number of mounts per service.
pub const MOUNTS_MAX: usize = 64;
/// The maximum length of a per-task volume's name. The slot number is appended to it.
pub const VOLUME_PER_TASK_BYTES_MAX: usize = 52;
/// The maximum number of labels per service or node.
pub const LABELS_MAX: usize = 64;
/// The maximum number of labels per container. Traefik's configuration alone can take a hundred.
pub const CONTAINER_LABELS_MAX: usize = 512;
/// The maximum length of a label's value.
pub const LABEL_VALUE_BYTES_MAX: usize = 4096;
/// The total size of the labels that a node sets itself, keys and values. Every manager stores the
/// labels of all nodes.
pub const OWN_LABELS_BYTES_MAX: usize = 4096;
/// The maximum number of constraints per service.
pub const CONSTRAINTS_MAX: usize = 32;
/// The maximum length of a path in a container or on a host: the kernel's `PATH_MAX`.
pub const PATH_BYTES_MAX: usize = 4096;
/// The maximum length of a user name or `uid:gid`. This is twice what Linux allows for a name.
pub const USER_BYTES_MAX: usize = 64;
/// The maximum length of an environment variable's name.
pub const ENV_NAME_BYTES_MAX: usize = 256;
/// The minimum memory limit of a task. Docker refuses less.
pub const MEMORY_LIMIT_MIN: Bytes = Bytes::from_mib(6);
/// The minimum CPU limit of a task. This is the kernel's shortest quota, 1 ms in 100 ms.
pub const CPU_LIMIT_MIN: MilliCpu = MilliCpu(10);
/// The maximum number of headers of an HTTP health check.
pub const PROBE_HEADERS_MAX: usize = 16;
/// The minimum interval of a health check. A change of readiness must be visible within a second,
/// and this is a tenth of it.
pub const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The minimum initial restart delay. A task that exits immediately must not keep a CPU core busy
/// with restarts.
pub const RESTART_DELAY_MIN: Duration = Duration::from_millis(10);
/// The minimum time without a leader after which a node may stop tasks by itself. It is longer than
/// an election and the connection to the new leader, because a change of leader must not stop
/// tasks.
pub const STOP_AFTER_MIN: Duration = Duration::from_secs(10);
/// The maximum duration in a specification: a year. A longer one probably has the wrong unit.
pub const SPAN_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// How often nodes collect their tasks' metrics.
pub const READ_EVERY: Duration = Duration::from_secs(10);
