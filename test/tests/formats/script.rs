//! The history of a small cluster, which uses every command.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use warren_core::command::Command::*;
use warren_core::command::request::{Request, RequestKey};
use warren_core::command::{
    Applied, Command, Entry, Guard, Placing, Rejection, RolloutAction, TaskEdge, Witnessed,
};
use warren_core::feature_level::FeatureLevel;
use warren_core::id::{
    Generation, HookCallId, LogIndex, NodeId, RevisionNumber, ServiceId, Slot, TaskId,
};
use warren_core::leader::transfers;
use warren_core::objects::app::{self, AppChange, Condition, Member, Progress};
use warren_core::objects::backup::BackupChange;
use warren_core::objects::baseline::BaselineChange;
use warren_core::objects::certificate::{AcmeAccount, CertificateChange};
use warren_core::objects::credentials::{AccessToken, JoinToken, Trust};
use warren_core::objects::image::{Blob, Digest, PushedImage};
use warren_core::objects::node::{Availability, NodeFacts, Role};
use warren_core::objects::notification::{Channel, ChannelKind, NotificationChange, Problem};
use warren_core::objects::policy::{
    Attestation, Effect, ImagePolicy, PolicyChange, PolicyRule, Severity, Verified,
};
use warren_core::objects::registry::LoginChange;
use warren_core::objects::run::RunChange;
use warren_core::objects::scaling::{Cause, Decision, ScaleChange};
use warren_core::objects::secret::{NewVersion, Resealed, StoredContent};
use warren_core::objects::service::Actor;
use warren_core::objects::source::{Declaration, SourceChange, SourceSettings};
use warren_core::objects::task::{Incident, StopReason, TaskEnd, TaskPhase};
use warren_core::objects::transfer::{
    CopyReport, DataSource, TransferChange, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::objects::volume::{VolumeChange, VolumeSize};
use warren_core::objects::volume_copy::CopyChange;
use warren_core::rollout::{Back, Phase, Transition};
use warren_core::spec::{ClusterProxies, FileKind, FileVersion, Mode, ServiceSpec};
use warren_core::time::{ClusterTime, WallTime};
use warren_core::timings::Timings;
use warren_core::units::{Bytes, Weight};
use warren_core::{ClusterId, State};

const START: WallTime = WallTime(1_795_237_200_000);
const EXPIRY: WallTime = WallTime(START.0 + 86_400_000);

/// Returns the log, and the state in the middle of a rollout.
pub(crate) fn run() -> (Vec<Entry>, State) {
    let mut log = Log::default();
    let (manager, worker) = log.create_cluster();
    log.change_tokens();
    log.change_files();
    log.change_volumes(worker);
    log.import_a_volume(worker);
    let (web, task) = log.deploy(worker, manager);
    log.run_a_job(worker);
    log.autoscale();
    log.push_images();
    log.release_an_app();
    log.update(web, worker);
    let snapshot = log.state.clone();
    log.roll_back(web);
    log.lose_worker(web, task, worker);
    log.delete_a_service();
    log.follow_a_source();
    log.set_a_policy();
    log.ok(BeginEpoch { expect: 1, manager, key: Some("restored".to_owned()), by: ann() });
    (log.entries, snapshot)
}

#[derive(Default)]
struct Log {
    entries: Vec<Entry>,
    state: State,
}

impl Log {
    fn create_cluster(&mut self) -> (NodeId, NodeId) {
        let (zone, pool) = ("warren".to_owned(), parse("10.210.0.0/16"));
        self.ok(InitCluster { id: ClusterId(7), zone, pool, timings: Timings::STANDARD });
        self.ok(register_manager(FeatureLevel(1)));
        self.ok(SetTrust { trust: trust(1), replaces: Vec::new(), by: ann() });
        let (hash, role) = ([1; 32], Role::Worker);
        let token = JoinToken { hash, role, labels: BTreeMap::new(), expires: EXPIRY, by: ann() };
        self.ok(AddJoinToken { token });
        let (key, facts, labels) = ("w1".to_owned(), facts("w1", FeatureLevel(1)), BTreeMap::new());
        self.ok(JoinNode { token: hash, key, facts, subnet: None, labels, by: ann() });
        let [manager, worker] = ["m1", "w1"].map(|key| self.state.node_with_key(key).unwrap().id);
        let set = BTreeMap::from([(parse("zone"), "a".to_owned())]);
        self.ok(LabelNode { node: worker, set, remove: BTreeSet::new(), by: ann() });
        self.ok(SetRole { node: worker, role: Role::Manager, by: ann() });
        self.ok(SetRole { node: worker, role: Role::Worker, by: ann() });
        self.ok(Checkpoint);
        (manager, worker)
    }

    fn change_tokens(&mut self) {
        for name in ["ci", "bob"] {
            let (name, roles) = (parse(name), BTreeSet::from([parse("deployer")]));
            let token =
                AccessToken { scope: None, name, hash: [2; 32], roles, expires: EXPIRY, by: ann() };
            self.ok(AddAccessToken { token });
        }
        self.ok(RevokeAccessToken { name: parse("bob"), by: ann() });
        self.ok(RevokeJoinTokens { role: Role::Manager, by: ann() });
    }

    fn change_files(&mut self) {
        let file = |kind, name| NewVersion {
            kind,
            name: parse(name),
            body: sealed(1),
            bytes: 4,
            by: ann(),
        };
        self.ok(CreateFile { file: file(FileKind::Secret, "password"), labels: BTreeMap::new() });
        self.ok(CreateFile { file: file(FileKind::Config, "motd"), labels: BTreeMap::new() });
        self.ok(UpdateFile { file: file(FileKind::Config, "motd"), version: FileVersion(2) });
        self.ok(RemoveFile { kind: FileKind::Config, name: parse("motd"), by: ann() });
        self.ok(SetTrust { trust: trust(2), replaces: trust(1).authority, by: ann() });
        let secret = Resealed { name: parse("password"), version: FileVersion(1), body: sealed(2) };
        self.ok(ResealSecrets { secrets: vec![secret] });
        let account =
            AcmeAccount { directory: "https://acme.test".to_owned(), credentials: sealed(2) };
        self.ok(ChangeCertificate(CertificateChange::Account(account)));
        let change = LoginChange::Set { username: "ci".to_owned(), password: sealed(2) };
        self.ok(ChangeLogin { prefix: parse("registry.example/shop"), change, by: ann() });
        self.notify();
        let proxies = ClusterProxies { trusted: vec![parse("192.0.2.0/24")], proxy_protocol: true };
        self.ok(UpdateCluster { name: Some(parse("production")), proxies, by: ann() });
        self.refused(ChangeAnalysisTemplate { name: parse("jobs"), template: None, by: ann() });
    }

    fn notify(&mut self) {
        let channel = Channel {
            kind: ChannelKind::Ntfy,
            host: "ntfy.example".to_owned(),
            destination: sealed(2),
            delivered: None,
            failure: None,
        };
        let problem = Problem::new("m2", "It's down.", "warren node ls".to_owned());
        for change in [
            NotificationChange::Add(parse("phone"), channel),
            NotificationChange::Raise([("node/n2".to_owned(), problem)].into()),
        ] {
            self.ok(ChangeNotifications { change, by: ann() });
        }
    }

    fn change_volumes(&mut self, node: NodeId) {
        let size = VolumeSize { bytes: Bytes::from_mib(7), is_partial: false };
        for change in [VolumeChange::Created(Some(node)), VolumeChange::Measured { node, size }] {
            self.ok(ChangeVolume { name: parse("data"), change, by: ann() });
        }
    }

    fn import_a_volume(&mut self, from: NodeId) {
        let source = DataSource::Directory("/srv/data".to_owned());
        let request =
            TransferRequest::Import { volume: parse("data"), from, source, accepts_loss: false };
        let started = self.ok(ChangeTransfer { change: TransferChange::Start(request), by: ann() });
        let Applied::Transfer(id) = started else { panic!("{started:?}") };

        let report = CopyReport { sizes: vec![Bytes::from_mib(9)], pause: None };
        self.ok(transfers::advance(id, TransferPhase::Queued, TransferStep::Begin));
        self.ok(transfers::advance(id, TransferPhase::Copying, TransferStep::Copied(report)));
        self.ok(transfers::advance(id, TransferPhase::Stopping, TransferStep::Stopped));

        let id = self.state.copies().next().unwrap().id;
        self.ok(ChangeCopy { volume: parse("data"), id, change: CopyChange::Remove, by: ann() });
        self.refused(ChangeBackups { change: Box::new(BackupChange::Resume), by: ann() });
    }

    fn deploy(&mut self, node: NodeId, other: NodeId) -> (ServiceId, TaskId) {
        let service = self.create("web");
        self.refused(once(1, CreateService { spec: spec("web", "web:v1"), by: ann() }));
        let task = self.start_task(service, 1, node);
        self.transition(service, Transition::Accept);
        self.transition(service, Transition::Finish);
        let (expect, revision) = (self.generation(service), RevisionNumber(1));
        self.ok(AcceptRevision { service, expect, revision });
        self.ok(MoveTasks { service, expect, moves: BTreeMap::from([(task, other)]), by: ann() });
        self.ok(once(2, ScaleService { service, expect: None, replicas: 2, by: ann() }));
        self.ok(RestartService { service, by: ann() });
        let consent = std::iter::once(parse("interrupts-migration:web")).collect();
        self.ok(RestartService { service, by: ann() }.accepting(consent));
        let incident = Incident::Recovered { after: Duration::from_secs(3) };
        self.ok(NoteIncidents { incidents: vec![(task, incident)] });
        let (target, detail) = ("web.1".to_owned(), "sh".to_owned());
        self.ok(Witness { by: ann(), action: Witnessed::Exec, target, detail });
        (service, task)
    }

    fn update(&mut self, service: ServiceId, node: NodeId) {
        let expect = self.generation(service);
        let mut spec = spec("web", "web:v2");
        spec.publish = vec![parse("8080:80")];
        let cause = "the \"big\" release".to_owned();
        let reason = Some("holidays".to_owned());
        self.ok(SetFreeze { service: None, reason, by: ann(), seen: None });
        let update = UpdateService { service, expect, spec, by: ann(), cause };
        self.ok(update.accepting([parse("ignores-freeze")].into_iter().collect()));
        let since = self.state.service(service).unwrap().baseline.as_ref().unwrap().since;
        self.ok(ChangeBaseline { service, since, change: BaselineChange::Pages(Arc::default()) });
        self.start_task(service, 2, node);
        let weight = parse::<Weight>("12.5%");
        self.transition(service, Transition::Shift { weight, next: Phase::Holding });
        self.transition(service, Transition::Learn(Box::default()));
        self.transition(
            service,
            Transition::FailSlot { slot: Slot(2), why: "exit code 1".to_owned() },
        );
        let steer = RolloutAction::Pause { reason: "lunch".to_owned() };
        self.ok(SteerRollout { service, rollout: None, steer, by: ann() });
        let results = vec![(HookCallId(99), Some("status 500".to_owned()))];
        self.ok(SettleHookCalls { results, said: BTreeMap::new() });
        self.refused(StartQueued { service, expect: self.generation(service) });
        let spec = self.state.service(service).unwrap().spec.clone().into();
        self.refused(UpdateService { service, expect, spec, by: ann(), cause: String::new() });
    }

    fn roll_back(&mut self, service: ServiceId) {
        let steer = RolloutAction::Resume { reason: String::new() };
        self.ok(SteerRollout { service, rollout: None, steer, by: ann() });
        let (back, reason) = (Back::Immediate, "slow checkout".to_owned());
        self.ok(RollbackService { service, rollout: None, to: None, back, by: ann(), reason });
        let tasks = vec![self.state.tasks().last().unwrap().id];
        let (expect, reason) = (self.generation(service), StopReason::Replaced);
        self.ok(DrainTasks { service, expect, tasks: tasks.clone(), reason });
        self.ok(StopTasks { tasks: tasks.clone(), reason });
        let end = TaskEnd { code: Some(143), message: "stopped".to_owned(), ..TaskEnd::default() };
        self.report(tasks[0], TaskPhase::Stopped, Some(end));
        self.transition(service, Transition::Finish);
        self.ok(ForgetTasks { tasks });
        let cause = "db was lost or restored".to_owned();
        self.ok(RestartClient { service, expect: self.generation(service), cause });
    }

    fn lose_worker(&mut self, service: ServiceId, task: TaskId, node: NodeId) {
        let (availability, within) = (Availability::Drain, Some(Duration::from_secs(90)));
        self.ok(SetAvailability { node, availability, within, by: ann() });
        self.ok(SetNodeUp { node, up: false });
        self.ok(LoseTasks { node, runtime_down: false, tasks: vec![task] });
        self.ok(register_manager(FeatureLevel(2)));
        self.ok(RaiseLevel { to: FeatureLevel(2), forced_by: Some(ann()) });
        self.ok(RemoveNode { node, force: true, by: ann() });
        self.ok(ScaleService { service, expect: None, replicas: 0, by: ann() });
    }

    fn run_a_job(&mut self, node: NodeId) {
        let mut spec = spec("dump", "pg:17");
        (spec.mode, spec.publish, spec.routes) = (Mode::Job, Vec::new(), Vec::new());
        let service = self.ok(CreateService { spec, by: ann() }).service().unwrap().0;
        self.ok(ChangeRuns { service, change: RunChange::Start { by: ann() } });
        self.ok(ChangeRuns { service, change: RunChange::Place { number: 1, node } });
        let task = self.state.tasks().last().unwrap().id;
        let end =
            TaskEnd { code: Some(0), message: "exited with 0".to_owned(), ..TaskEnd::default() };
        self.report(task, TaskPhase::Completed, Some(end));
    }

    fn push_images(&mut self) {
        for (name, byte) in [("warren.internal/web:v1", 1), ("warren.internal/web:v2", 2)] {
            let blob = |byte| Blob { digest: Digest::of([byte; 32]), bytes: 1_024 };
            let (name, config, layers) = (parse(name), blob(byte), vec![blob(9)]);
            let platform = "linux/amd64".to_owned();
            self.ok(PushImage(Box::new(PushedImage {
                name,
                config,
                layers,
                platform,
                by: ann(),
                at: START,
            })));
        }
        self.ok(RecordPlatforms {
            image: warren_core::spec::PinnedImage("pg@sha256:17".to_owned()),
            platforms: ["linux/amd64".to_owned()].into(),
        });
        self.ok(RemoveImage { name: parse("warren.internal/web:v1"), version: None, by: ann() });
    }

    fn release_an_app(&mut self) {
        let member = |name, after| {
            let mut spec = *spec(name, "pg:17");
            (spec.publish, spec.routes) = (Vec::new(), Vec::new());
            Member { after, keeps_replicas: true, ..Member::new(spec) }
        };
        let after_db = vec![(parse("shop-db"), Condition::Ready)];
        let members = vec![member("shop-db", Vec::new()), member("shop-web", after_db)];
        let change = AppChange::Release {
            git_remote: String::new(),
            expect: None,
            members,
            node: None,
            prune: false,
            reason: "launch".to_owned(),
        };
        self.ok(ChangeApp { name: parse("shop"), change, by: ann() });
        let seq = self.state.apps().next().unwrap().active_release().unwrap().seq;
        let to = app::Transition::Step(0, Progress::Updating);
        self.ok(ChangeApp {
            name: parse("shop"),
            change: AppChange::Advance {
                release: 1,
                guard: Guard::new(seq, ClusterTime::START),
                to,
            },
            by: ann(),
        });
    }

    fn autoscale(&mut self) {
        let mut spec = spec("scaled", "web:v1");
        spec.template.resources.cpus = Some(parse("1"));
        spec.autoscale = Some(warren_core::spec::Autoscale {
            min: 1,
            max: 3,
            cpu: Some(70),
            memory: None,
            requests: None,
            concurrency: None,
            metric: None,
            down_after: Duration::from_secs(300),
        });
        let (service, _) = self.ok(CreateService { spec, by: ann() }).service().unwrap();
        let decision = Decision { from: 1, to: 2, cause: Cause::Load, reason: "CPU 90%".into() };
        let fixed = ScaleChange::Fixed { replicas: 5, span: Duration::from_secs(1), by: ann() };
        for change in [ScaleChange::Decided(decision), fixed, ScaleChange::Released] {
            self.ok(Autoscale { service, change });
        }
    }

    fn set_a_policy(&mut self) {
        let scan = Attestation {
            kind: "vuln".into(),
            max_age: Some(parse("7d")),
            deny: Some(Severity::High),
        };
        let (pattern, keys) = ("r.example/**".to_owned(), vec!["PEM".to_owned()]);
        let rule = PolicyRule { pattern, keys, attestations: vec![scan], ..PolicyRule::default() };
        let policy = ImagePolicy { default: Effect::Deny, warn: false, rules: vec![rule] };
        self.ok(ChangePolicy(Box::new(PolicyChange::Set(Some(policy), ann()))));
        let image = &*format!("r.example/web@sha256:{}", "a".repeat(64));
        self.refused(CreateService { spec: spec("signed", image), by: ann() });
        let record = |generation| {
            let (image, summary) = (image.to_owned(), "signed".to_owned());
            let result = Verified {
                image,
                generation,
                summary,
                exempted_by: None,
                is_warning: false,
                at: START,
            };
            ChangePolicy(Box::new(PolicyChange::Record(result)))
        };
        self.refused(record(0));
        self.ok(record(1));
        self.ok(CreateService { spec: spec("signed", image), by: ann() });
    }

    fn follow_a_source(&mut self) {
        let settings = SourceSettings {
            url: "git@git.example:blog.git".to_owned(),
            branch: "main".to_owned(),
            path: "deploy".to_owned(),
            credential: sealed(2),
            deploy_key: "ssh-ed25519 AAAA".to_owned(),
            trust: "git.example ssh-ed25519 BBBB".to_owned(),
            env: BTreeMap::new(),
            every: Duration::from_secs(60),
            allow_host: false,
            prune: true,
        };
        let of = |change| ChangeSource { name: parse("blog"), change: Box::new(change), by: ann() };
        self.ok(of(SourceChange::Set { settings, adopt: false }));
        let (commit, digest, hashes) =
            ("4f2a91c".into(), "aa".into(), [(parse("blog"), ["bb".into(), "bb".into()])].into());
        let member = Member::new(*spec("blog", "blog:1"));
        let (seq, declaration) =
            (self.state.sources().next().unwrap().seq, Declaration { commit, hashes, digest });
        let sync = of(SourceChange::Sync {
            seq,
            declaration,
            members: Some(vec![member]),
            node: None,
            is_confirmed: false,
        });
        self.ok(sync.clone());
        self.refused(sync);
        self.refused(ChangeApp { name: parse("blog"), change: AppChange::Remove, by: ann() });
        self.ok(of(SourceChange::Override(Duration::from_secs(60), "outage".to_owned())));
    }

    fn delete_a_service(&mut self) {
        let service = self.create("api");
        self.ok(DeleteService { service, by: ann() });
        self.ok(ForgetService { service });
    }

    fn create(&mut self, name: &str) -> ServiceId {
        let created = self.ok(CreateService { spec: spec(name, "web:v1"), by: ann() });
        created.service().unwrap().0
    }

    fn start_task(&mut self, service: ServiceId, revision: u32, node: NodeId) -> TaskId {
        let placements = vec![Placing { slot: Slot(1), revision: RevisionNumber(revision), node }];
        self.ok(PlaceTasks { service, expect: self.generation(service), placements });
        let task = self.state.tasks().last().unwrap().id;
        self.report(task, TaskPhase::Running, None);
        task
    }

    fn report(&mut self, task: TaskId, phase: TaskPhase, end: Option<TaskEnd>) {
        let node = self.state.task(task).unwrap().node;
        self.ok(ReportTasks { node, edges: vec![TaskEdge { task, phase, end }] });
    }

    fn transition(&mut self, service: ServiceId, to: Transition) {
        let live = self.state.service(service).unwrap().rollout.clone().unwrap();
        self.ok(MoveRollout {
            service,
            rollout: live.id,
            guard: Guard::new(live.seq, ClusterTime::START),
            to,
        });
    }

    fn generation(&self, service: ServiceId) -> Generation {
        self.state.service(service).unwrap().generation
    }

    #[track_caller]
    fn ok(&mut self, command: Command) -> Applied {
        self.append(command).unwrap()
    }

    #[track_caller]
    fn refused(&mut self, command: Command) {
        self.append(command).unwrap_err();
    }

    fn append(&mut self, command: Command) -> Result<Applied, Rejection> {
        let index = LogIndex(self.state.applied().0 + 1);
        let ms = index.0 * 1_000;
        let entry =
            Entry { index, at: ClusterTime::from_ms(ms), wall: WallTime(START.0 + ms), command };
        self.entries.push(entry.clone());
        self.state.apply(entry)
    }
}

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

fn ann() -> Actor {
    Actor { name: "ann".to_owned(), from: "198.51.100.7".to_owned() }
}

fn spec(name: &str, image: &str) -> Box<ServiceSpec> {
    Box::new(ServiceSpec::new(parse(name), parse(image)))
}

fn once(id: u8, command: Command) -> Command {
    let request = Request { key: RequestKey([id; 16]), by: ann().name, digest: [id; 16] };
    Once { request, command: Box::new(command) }
}

fn facts(name: &str, level: FeatureLevel) -> Box<NodeFacts> {
    Box::new(NodeFacts { level, ..NodeFacts::example(parse(name)) })
}

fn register_manager(level: FeatureLevel) -> Command {
    let (key, facts) = ("m1".to_owned(), facts("m1", level));
    RegisterNode { key, role: Role::Manager, facts, subnet: None, labels: BTreeMap::new() }
}

/// Stands in for data that's encrypted with the seal key of [`trust`].
fn sealed(key: u8) -> StoredContent {
    StoredContent(vec![key; 12])
}

fn trust(key: u8) -> Box<Trust> {
    Box::new(Trust { authority: vec![key; 4], sealed_key: sealed(key).0, seal_key: Vec::new() })
}
