//! The cluster of a small shop, for tests of all pages: a canary is in progress, a service crashes,
//! and a node is down.

use crate::caller::tests::caller;
use crate::fixture::canary;
use crate::tests::fake_cluster::Answer;
use crate::tests::history;
use tonic::Status;
use warren_wire::request::Message;
use warren_wire::v1::{
    self, DesiredState, MetricResult, MetricVerdict, NodeAvailability, NodeRole, NodeStatus,
    ReleaseStatus, RolloutOutcome, RolloutPhase, RunStatus, ServiceStatus, SourceState, TaskPhase,
};

/// 2025-01-01 12:00:00 UTC.
pub(super) const NOON_MS: u64 = 1_735_732_800_000;
const MINUTE_MS: u64 = 60_000;
const GIB: u64 = 1 << 30;
const TRAFFIC: v1::Traffic =
    v1::Traffic { requests_per_second: 182.0, errors_per_second: 0.2, p95_ms: Some(88.0) };
const USAGE: v1::Usage = v1::Usage { cpu_milli: Some(1_400), memory_bytes: Some(3 * GIB) };

/// What the cluster contains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shop {
    /// The permissions of the visitor.
    pub(super) granted: &'static [&'static str],
    /// A suffix appended to every user- or machine-supplied string.
    pub(super) mark: &'static str,
    /// How many samples of the traffic there are.
    pub(super) samples: u64,
    /// Whether anything runs at all.
    pub(super) is_open: bool,
}

impl Shop {
    /// The shop as an administrator sees it.
    pub(super) const OPEN: Self = Self {
        granted: &["view", "deploy", "rollback", "approve", "host", "admin"],
        mark: "",
        samples: 3,
        is_open: true,
    };

    /// Handles a call.
    pub(super) fn handle(&self, call: &str) -> Answer {
        let message = match call {
            "GetCaller" => {
                let caller = caller(self.granted).0;
                v1::GetCallerResponse { name: self.text("ann"), ..caller }.encode_to_vec()
            }
            "WatchEvents" => return Ok(self.if_open(self.events())),
            "Logs" => return Ok(self.if_open(self.logs())),
            // An empty protobuf message encodes to zero bytes.
            _ if !self.is_open && (call.starts_with("List") || call == "GetBackups") => Vec::new(),
            _ if !self.is_open => return Err(Status::not_found("there is no service web")),
            "ListServices" => {
                v1::ListServicesResponse { services: self.services(), ..Default::default() }
                    .encode_to_vec()
            }
            "ListProblems" => {
                v1::ListProblemsResponse { problems: self.problems() }.encode_to_vec()
            }
            "GetService" => self.service().encode_to_vec(),
            "ExplainService" => v1::ExplainServiceResponse { waits: self.waits() }.encode_to_vec(),
            "ListVersions" => {
                v1::ListVersionsResponse { versions: self.versions() }.encode_to_vec()
            }
            "GetTrafficHistory" => {
                v1::GetTrafficHistoryResponse { samples: self.traffic() }.encode_to_vec()
            }
            "GetServiceHistory" => history::of_services(self.mark).encode_to_vec(),
            "GetNodeHistory" => history::of_node(self.mark).encode_to_vec(),
            "GetBackups" => {
                let bucket = self.text("s3:https://s3.example/acme");
                v1::GetBackupsResponse { bucket, ..Default::default() }.encode_to_vec()
            }
            "ExplainRoute" => self.explained_route().encode_to_vec(),
            "ListTasks" => {
                v1::ListTasksResponse { tasks: self.tasks(), ..Default::default() }.encode_to_vec()
            }
            "GetRollout" => {
                v1::GetRolloutResponse { rollout: Some(self.rollout()) }.encode_to_vec()
            }
            "ListRollouts" => {
                let rollouts = vec![self.rollout(), self.ended_rollout()];
                v1::ListRolloutsResponse { rollouts }.encode_to_vec()
            }
            "ListNodes" => {
                v1::ListNodesResponse { nodes: self.nodes(), ..Default::default() }.encode_to_vec()
            }
            "GetNode" => {
                let node = self.nodes().into_iter().next();
                v1::GetNodeResponse { node }.encode_to_vec()
            }
            "ListVolumes" => {
                v1::ListVolumesResponse { volumes: vec![self.volume()], ..Default::default() }
                    .encode_to_vec()
            }
            "ListCertificates" => {
                let certificates = vec![self.certificate()];
                v1::ListCertificatesResponse { certificates, ..Default::default() }.encode_to_vec()
            }
            "ListApps" => v1::ListAppsResponse { apps: vec![self.app(1)], ..Default::default() }
                .encode_to_vec(),
            "GetApp" => v1::GetAppResponse { app: Some(self.app(0)) }.encode_to_vec(),
            "ListSources" => {
                v1::ListSourcesResponse { sources: vec![self.source()] }.encode_to_vec()
            }
            "ListJobs" => v1::ListJobsResponse { jobs: vec![self.job()], ..Default::default() }
                .encode_to_vec(),
            "ListRuns" => v1::ListRunsResponse { runs: self.runs() }.encode_to_vec(),
            "PlanRollback" => self.rollback_plan().encode_to_vec(),
            "ListAudit" => self.audit().encode_to_vec(),
            _ => return Err(Status::unimplemented(format!("the shop has no answer to {call}"))),
        };
        Ok(vec![message])
    }

    fn rollback_plan(&self) -> v1::PlanRollbackResponse {
        let release = self.app(1).releases.pop();
        let release = release.map(|release| v1::Release { restores: Some(16), ..release });
        v1::PlanRollbackResponse { last_release: 17, release, hazards: Vec::new() }
    }

    fn problems(&self) -> Vec<v1::Problem> {
        let problem = |kind: v1::ProblemKind, name: &str, subject: &str, text: &str| v1::Problem {
            kind: kind.into(),
            name: self.text(name),
            subject: self.text(subject),
            text: self.text(text),
            ..Default::default()
        };

        let crashes = "Tasks keep crashing: 1 of 4 tasks ready.";
        let silent = "The node is not responding: silent for 2m5s.";
        let down = "The node is down. Warren has moved its tasks if they fit elsewhere.";
        vec![
            problem(v1::ProblemKind::CrashLooping, "mail", "mail", crashes),
            problem(v1::ProblemKind::JobFailed, "backup", "backup", "Run 8 failed: exit code 1"),
            problem(v1::ProblemKind::NodeDown, "n3", "berlin-3", down),
            problem(v1::ProblemKind::NodeSilent, "n2", "berlin-2", silent),
        ]
    }

    fn if_open(&self, messages: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if self.is_open { messages } else { Vec::new() }
    }

    fn text(&self, text: &str) -> String {
        format!("{text}{}", self.mark)
    }

    fn spec(&self, name: &str) -> v1::ServiceSpec {
        let route = v1::IngressRoute {
            host: self.text("shop.example"),
            path: self.text("/"),
            to: "http".to_owned(),
            tls: "auto".to_owned(),
            ..Default::default()
        };
        let routes = if name == "web" { vec![route] } else { Vec::new() };
        v1::ServiceSpec {
            name: self.text(name),
            labels: [(self.text("team"), self.text("checkout"))].into(),
            routes,
            ..self.template("v2", "2")
        }
    }

    fn template(&self, tag: &str, cart_size: &str) -> v1::ServiceSpec {
        let data = v1::Mount {
            target: self.text("/data"),
            volume: self.text("data"),
            ..Default::default()
        };
        let key =
            v1::FileRef { name: self.text("api-key"), version: Some(3), ..Default::default() };
        v1::ServiceSpec {
            image: self.text(&format!("registry.example/web:{tag}")),
            command: vec![self.text("/web")],
            env: [(self.text("CART_SIZE"), self.text(cart_size))].into(),
            mounts: vec![data],
            secrets: vec![key],
            ..Default::default()
        }
    }

    fn services(&self) -> Vec<v1::Service> {
        let service = |id: &str, name: &str, ready, status: ServiceStatus| v1::Service {
            id: id.to_owned(),
            spec: Some(self.spec(name)),
            generation: 4,
            version: 2,
            stable_version: 1,
            desired: 4,
            running: 4,
            ready: Some(ready),
            status: status.into(),
            changed_by: self.text("ann"),
            app: "shop".to_owned(),
            usage: (ready > 1).then_some(USAGE),
            traffic: (ready > 1).then_some(TRAFFIC),
            created_unix_ms: NOON_MS,
            ..Default::default()
        };
        let rollout = Some(self.rollout());
        let web = v1::Service { rollout, ..service("s1", "web", 4, ServiceStatus::Updating) };
        vec![
            service("s2", "api", 4, ServiceStatus::Running),
            service("s3", "mail", 1, ServiceStatus::CrashLooping),
            web,
        ]
    }

    fn service(&self) -> v1::GetServiceResponse {
        let (service, tasks, waits) = (self.services().pop(), self.tasks(), self.waits());
        v1::GetServiceResponse { service, tasks, waits }
    }

    fn waits(&self) -> Vec<v1::Wait> {
        let (subject, reason) = (self.text("web"), self.text("step 2 of 4 is held for 5m"));
        vec![v1::Wait {
            subject,
            reason,
            waited_ms: 72_000,
            due_ms: Some(228_000),
            ..Default::default()
        }]
    }

    fn versions(&self) -> Vec<v1::Version> {
        let version = |number: u32, tag: &str, cart_size: &str| v1::Version {
            number,
            template: Some(self.template(tag, cart_size)),
            created_unix_ms: NOON_MS + u64::from(number) * MINUTE_MS,
            by: self.text("ann"),
            cause: self.text("faster checkout"),
            current: number == 2,
            stable: number == 1,
            running: 2,
            last_good_ago_ms: (number == 1).then_some(MINUTE_MS),
            ..Default::default()
        };
        vec![
            v1::Version { phase: RolloutPhase::Holding.into(), ..version(2, "v2", "2") },
            v1::Version { outcome: RolloutOutcome::Completed.into(), ..version(1, "v1", "1") },
        ]
    }

    /// One sample for every ten seconds. The new version is a little slower.
    fn traffic(&self) -> Vec<v1::TrafficSample> {
        let of = |version: u32, share: f64, at: u64| v1::VersionTraffic {
            version,
            requests_per_second: 100.0 * share + f64::from(u32::try_from(at % 7).unwrap()),
            error_share: f64::from(version) * 0.001,
            p50_ms: Some(12.0),
            p95_ms: Some(40.0 + f64::from(version)),
            p99_ms: Some(90.5),
            ..Default::default()
        };
        let sample = |at| v1::TrafficSample {
            ago_ms: at * 10_000 + 4_000,
            versions: vec![of(1, 0.75, at), of(2, 0.25, at)],
        };
        (0..self.samples).rev().map(sample).collect()
    }

    fn explained_route(&self) -> v1::ExplainRouteResponse {
        v1::ExplainRouteResponse {
            service: self.text("web"),
            route: self.text("shop.example/"),
            versions: vec![v1::VersionWeight { version: 2, per_mille: 1_000 }],
            reason: self.text("the header x-canary matches"),
            tls: "auto".to_owned(),
        }
    }

    fn tasks(&self) -> Vec<v1::Task> {
        let task = |slot: u32, version: u32, phase: TaskPhase, detail: &str| v1::Task {
            id: format!("t{slot}{version}"),
            service_id: "s1".to_owned(),
            service: self.text("web"),
            slot,
            version,
            node_id: "n1".to_owned(),
            node: self.text("berlin-1"),
            address: format!("10.210.0.{slot}"),
            phase: phase.into(),
            desired: DesiredState::Run.into(),
            ready: Some(phase == TaskPhase::Running),
            restarts: Some(0),
            detail: self.text(detail),
            exit_code: (phase == TaskPhase::Failed).then_some(70),
            phase_age_ms: MINUTE_MS,
            image: self.text("registry.example/web:v2"),
            ..Default::default()
        };
        vec![
            task(1, 2, TaskPhase::Running, ""),
            task(1, 1, TaskPhase::Stopped, "replaced"),
            task(2, 2, TaskPhase::Failed, "exit code 70"),
            task(2, 1, TaskPhase::Running, ""),
        ]
    }

    fn logs(&self) -> Vec<Vec<u8>> {
        let lines = ["\u{1b}[32mGET\u{1b}[0m /cart 200", "GET /cart 500: out of memory"];
        let message = |(index, line): (usize, &&str)| v1::LogsResponse {
            task_id: format!("t2{}", 2 - index),
            task: self.text("web.2"),
            at_unix_ns: (NOON_MS + index as u64) * 1_000_000,
            line: self.text(line).into_bytes(),
            version: 2 - u32::try_from(index).unwrap(),
            node: self.text("berlin-1"),
            ..Default::default()
        };
        lines.iter().enumerate().map(|line| message(line).encode_to_vec()).collect()
    }

    fn rollout(&self) -> v1::Rollout {
        let moment = |minutes: u64, by: &str, text: &str| v1::Moment {
            at_unix_ms: NOON_MS + minutes * MINUTE_MS,
            after_ms: minutes * MINUTE_MS,
            by: self.text(by),
            text: self.text(text),
            action: "shifted".to_owned(),
        };
        let metric = v1::MetricStatus {
            name: self.text("error_rate"),
            result: MetricResult::Passed.into(),
            last: MetricVerdict::Pass.into(),
            text: self.text("0.20% in 1000 requests"),
            good: 3,
            limit: "> 1%".to_owned(),
            query: "proxy: error_rate".to_owned(),
            request_metric: "error_rate".to_owned(),
            limit_max: Some(0.01),
            ..Default::default()
        };
        v1::Rollout {
            service_id: "s1".to_owned(),
            service: self.text("web"),
            started_by: self.text("ann"),
            started_unix_ms: NOON_MS,
            cause: self.text("faster checkout"),
            from_image: self.text("registry.example/web:v1"),
            to_image: self.text("registry.example/web:v2"),
            failures: vec![self.text("slot 2: exit code 70")],
            warning: self.text("Task 2 of v2 failed: exit code 70."),
            nodes_behind: vec![self.text("berlin-2")],
            metrics: vec![metric],
            timeline: vec![moment(0, "ann", "started"), moment(6, "warren", "v2 gets 25%")],
            ..canary()
        }
    }

    fn ended_rollout(&self) -> v1::Rollout {
        v1::Rollout {
            id: "r6".to_owned(),
            outcome: RolloutOutcome::RolledBack.into(),
            phase: RolloutPhase::RollingBack.into(),
            reason: self.text("25 of 52 requests to the new version failed"),
            trigger: v1::RollbackCause::ErrorRate.into(),
            ended_unix_ms: NOON_MS + MINUTE_MS,
            duration_ms: MINUTE_MS,
            ..self.rollout()
        }
    }

    fn nodes(&self) -> Vec<v1::Node> {
        let node = |number: u32, status: NodeStatus, problems: Vec<v1::NodeProblem>| v1::Node {
            id: format!("n{number}"),
            hostname: self.text(&format!("berlin-{number}")),
            role: NodeRole::Manager.into(),
            status: status.into(),
            availability: NodeAvailability::Active.into(),
            address: format!("10.0.0.{number}:7400"),
            subnet: format!("10.210.{number}.0/24"),
            labels: [(self.text("disk"), self.text("ssd"))].into(),
            platform: "linux/amd64".to_owned(),
            runtime: self.text("docker 28.0"),
            version: "0.1.0".to_owned(),
            cpu_milli: 4_000,
            memory_bytes: 8 * GIB,
            cpu_reserved_milli: 1_000,
            memory_reserved_bytes: 2 * GIB,
            tasks: 4,
            usage: (status == NodeStatus::Up).then_some(USAGE),
            traffic: (status == NodeStatus::Up).then_some(TRAFFIC),
            leader: number == 1,
            problems,
            own_labels: [(self.text("zone"), self.text("a"))].into(),
            ..Default::default()
        };
        let silence = self.text("silent for 2m5s");
        let silent = vec![v1::NodeProblem::new(v1::NodeProblemKind::Silent, &silence)];
        vec![
            node(1, NodeStatus::Up, Vec::new()),
            node(2, NodeStatus::Suspect, silent),
            node(3, NodeStatus::Down, Vec::new()),
        ]
    }

    /// The app, without its first `skipped` releases.
    fn app(&self, skipped: usize) -> v1::App {
        let release = |number: u32, status: ReleaseStatus, failure: &str| v1::Release {
            number,
            by: self.text("ann"),
            reason: self.text("faster checkout"),
            status: status.into(),
            failed_service: self.text("web"),
            failure: self.text(failure),
            started_unix_ms: NOON_MS + u64::from(number) * MINUTE_MS,
            steps: vec![v1::ReleaseStep {
                service: self.text("web"),
                old_image: self.text("registry.example/web:v1"),
                image: self.text("registry.example/web:v2"),
                ..Default::default()
            }],
            ..Default::default()
        };
        let releases = [
            release(17, ReleaseStatus::RolledBack, "POST /checkout is failing"),
            release(18, ReleaseStatus::Deploying, ""),
        ];
        v1::App {
            name: self.text("shop"),
            releases: releases[skipped..].to_vec(),
            urls: vec![self.text("https://shop.example")],
            ..Default::default()
        }
    }

    fn source(&self) -> v1::Source {
        v1::Source {
            name: self.text("shop"),
            url: self.text("https://git.example/shop"),
            branch: self.text("main"),
            applied: "9c1e07a0".repeat(5),
            state: SourceState::Deploying.into(),
            ..Default::default()
        }
    }

    fn job(&self) -> v1::Job {
        v1::Job {
            name: self.text("backup"),
            next_unix_ms: vec![NOON_MS + 60 * MINUTE_MS],
            last: self.runs().pop(),
            last_result: self.runs().pop(),
            last_success_unix_ms: NOON_MS,
            ..Default::default()
        }
    }

    fn runs(&self) -> Vec<v1::Run> {
        let run = |number: u32, status: RunStatus, detail: &str| v1::Run {
            service: self.text("backup"),
            number,
            cause: self.text("scheduled"),
            status: status.into(),
            detail: self.text(detail),
            task_id: "t22".to_owned(),
            node: self.text("berlin-1"),
            created_unix_ms: NOON_MS,
            ended_unix_ms: NOON_MS + 72_000,
            ..Default::default()
        };
        vec![run(1, RunStatus::Succeeded, ""), run(2, RunStatus::Failed, "exit code 1")]
    }

    fn volume(&self) -> v1::Volume {
        v1::Volume {
            name: self.text("data"),
            node_id: "n1".to_owned(),
            node: self.text("berlin-1"),
            tasks: vec![self.text("web.1")],
            ..Default::default()
        }
    }

    fn certificate(&self) -> v1::HostCertificate {
        v1::HostCertificate {
            host: self.text("shop.example"),
            services: vec![self.text("web")],
            expires_unix_ms: NOON_MS,
            renews_unix_ms: NOON_MS - MINUTE_MS,
            problem: self.text("the name does not lead to this cluster"),
            issuer: Some(self.text("E7")),
            ..Default::default()
        }
    }

    fn events(&self) -> Vec<Vec<u8>> {
        let event = |minutes: u64, subject: &str, text: &str| v1::Event {
            at_unix_ms: NOON_MS + minutes * MINUTE_MS,
            subject: subject.to_owned(),
            subject_id: "s1".to_owned(),
            action: "created".to_owned(),
            text: self.text(text),
            service: if subject == "node" { String::new() } else { self.text("web") },
            routine: false,
        };
        let events = vec![event(0, "service", "ann created web"), event(1, "node", "n3 is down")];
        vec![v1::WatchEventsResponse { index: 7, events }.encode_to_vec()]
    }

    fn audit(&self) -> v1::ListAuditResponse {
        let entry = |number: u64, by: &str, refused: &str| v1::AuditEntry {
            number,
            index: number,
            at_unix_ms: NOON_MS + number * MINUTE_MS,
            by: self.text(by),
            from: "10.0.0.9".to_owned(),
            action: "service update".to_owned(),
            target: self.text("web"),
            detail: self.text("faster checkout"),
            refused: refused.to_owned(),
            ..Default::default()
        };
        let refused = self.text("bob may not deploy");
        let entries = vec![entry(1, "ann", ""), entry(2, "bob", &refused)];
        v1::ListAuditResponse { entries, count: 2 }
    }
}
