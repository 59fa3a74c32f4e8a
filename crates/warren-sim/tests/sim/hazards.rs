//! Random histories of an app with data. They mix releases, jobs, transfers, commands for single
//! services and outages of Docker. The simulator itself checks that no hazard happens unless it was
//! accepted (I22 to I24).

use crate::history::{by, find_blame, one_of, secs};
use crate::releases::{change, deploy, last, member, rollback};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_core::command::{Command, Rejection, RolloutAction};
use warren_core::hazard::{Consent, HazardKind};
use warren_core::id::RevisionNumber;
use warren_core::leader::transfers::advance;
use warren_core::objects::app::{AppChange, Condition, Outcome};
use warren_core::objects::service::Service;
use warren_core::objects::transfer::{
    CopyReport, TransferChange, TransferPhase, TransferRequest, TransferStep,
};
use warren_core::rollout::{Back, Pause};
use warren_core::spec::{MountKind, OnUpdate};
use warren_core::split_mix::SplitMix;
use warren_sim::{Behaviour, Cluster, Disturbance, Fault};

/// The number of histories of each kind per test run.
const HISTORIES: u64 = 150;

/// A user with one app, who sometimes accepts what Warren warns of.
struct History {
    cluster: Cluster,
    rng: SplitMix,
    /// Whether new images may be broken or slow.
    has_bad_images: bool,
    /// When the app's images convert their data.
    converts_at: &'static str,
    /// Whether a job does that instead.
    has_job: bool,
    /// The highest image tag so far.
    newest: u32,
    /// The hazards for which commands were refused.
    refused: BTreeSet<HazardKind>,
    /// What the user did, for the message of a failure.
    log: Vec<String>,
}

impl History {
    fn new(seed: u64, has_bad_images: bool) -> Self {
        let mut rng = SplitMix::new(seed ^ 0xda7a);
        let mut cluster = Cluster::with_managers(1, 3, seed);
        cluster.set_requests(1.0);

        let mut history = Self {
            cluster,
            has_bad_images,
            converts_at: one_of(&mut rng, &["start", "start", "stop"]),
            has_job: rng.one_in(3),
            rng,
            newest: 1,
            refused: BTreeSet::new(),
            log: Vec::new(),
        };
        history.request(history.release(1, "data"));
        history.cluster.advance(secs(120));
        history
    }

    fn release(&self, tag: u32, volume: &str) -> Command {
        let mounts = json!([{ "volume": volume, "target": "/data" }]);
        let web = json!({
            "name": "web",
            "image": "shop",
            "env": { "CONVERTS_AT": if self.has_job { "never" } else { self.converts_at } },
            "publish": [{ "port": "8000", "to": "80" }],
            "update": { "order": "stop-first", "max_surge": "0", "max_unavailable": "1" },
            "mounts": mounts,
        });
        let worker = member(json!({ "name": "worker", "image": "shop" }), tag, &[]);
        if !self.has_job {
            return deploy(vec![member(web, tag, &[]), worker]);
        }

        let is_broken = self.has_bad_images && tag.is_multiple_of(3);
        let job = json!({
            "name": "migrate",
            "image": "shop",
            "mode": "job",
            "args": [(!is_broken).to_string()],
            "env": { "CONVERTS_AT": "start" },
            "mounts": mounts,
        });
        let web = member(web, tag, &[("migrate", Condition::Completed)]);
        deploy(vec![web, member(job, tag, &[]), worker])
    }

    fn web(&self) -> Arc<Service> {
        Arc::clone(self.cluster.state().service_named(&"web".parse().unwrap()).unwrap())
    }

    /// Sends a command. If Warren warns of hazards, half of the users go ahead.
    fn request(&mut self, command: Command) {
        let Err(Rejection::Unaccepted(hazards)) = self.cluster.request(command.clone()) else {
            return;
        };
        self.refused.extend(hazards.iter().map(|hazard| hazard.kind()));

        let consent = Consent::to(&hazards);
        let accepts = self.rng.one_in(2);
        self.log.push(format!("  refused for {consent}, accepted: {accepts}"));
        if accepts {
            let again = self.cluster.request(command.accepting(consent));
            assert!(!matches!(again, Err(Rejection::Unaccepted(_))), "{again:?}");
        }
    }

    /// A new tag, or sometimes one that was used before.
    fn draw_tag(&mut self) -> u32 {
        if self.rng.one_in(3) {
            return u32::try_from(self.rng.between(1, self.newest.into())).unwrap();
        }

        if self.has_bad_images {
            let slow = Behaviour::Slow { by: secs(100) };
            let crash = Behaviour::Crash { after: secs(one_of(&mut self.rng, &[1, 6])) };
            let behaviours = [Behaviour::Healthy, slow, crash, Behaviour::NeverReady];
            let next = RevisionNumber(self.web().revisions.keys().last().unwrap().0 + 1);
            self.cluster.set_behaviour(next, one_of(&mut self.rng, &behaviours));
        }
        self.newest += 1;
        self.newest
    }

    fn draw_command(&mut self) -> (String, Command) {
        let web = self.web();
        let service = web.id;
        let volume = if self.rng.one_in(8) { "dta" } else { "data" };

        match self.rng.between(0, 13) {
            0..3 => {
                let tag = self.draw_tag();
                (format!("deploy {tag} {volume}"), self.release(tag, volume))
            }
            3..6 => self.draw_update(&web, volume),
            6 | 7 => {
                let to = one_of(&mut self.rng, &[None, None, Some(RevisionNumber(1))]);
                let back = Back::Immediate;
                let reason = String::new();
                let command =
                    Command::RollbackService { service, rollout: None, to, back, by: by(), reason };
                (format!("service rollback {to:?}"), command)
            }
            8 => ("app rollback".to_owned(), rollback()),
            9 => {
                let command =
                    change(AppChange::Rollback { expect: None, to: None, with_data: true });
                ("app rollback --with-data".to_owned(), command)
            }
            10 => {
                let replicas = one_of(&mut self.rng, &[0, 1, 1]);
                let command = Command::ScaleService { service, expect: None, replicas, by: by() };
                (format!("scale {replicas}"), command)
            }
            11 => {
                let reason = String::new();
                let steer = RolloutAction::Retry { reason };
                (
                    "retry".to_owned(),
                    Command::SteerRollout { service, rollout: None, steer, by: by() },
                )
            }
            _ => self.draw_transfer(),
        }
    }

    fn draw_update(&mut self, web: &Service, volume: &str) -> (String, Command) {
        let tag = self.draw_tag();
        let mut spec = web.spec.clone();
        spec.template.image = format!("shop:{tag}").parse().unwrap();
        spec.template.mounts[0].kind = MountKind::Volume(volume.parse().unwrap());
        spec.update.on_update = one_of(&mut self.rng, &[OnUpdate::Replace, OnUpdate::Queue]);
        let has_new_setting = self.rng.one_in(3);
        if has_new_setting {
            spec.template.env.insert("SETTING".to_owned(), self.log.len().to_string());
        }

        let text = format!("update {tag} {volume} {:?} {has_new_setting}", spec.update.on_update);
        let command = Command::UpdateService {
            service: web.id,
            expect: web.generation,
            spec: Box::new(spec),
            by: by(),
            cause: String::new(),
        };
        (text, command)
    }

    fn draw_transfer(&mut self) -> (String, Command) {
        let kept = self.cluster.state().copies().filter(|copy| copy.is_kept());
        let copies: Vec<_> = kept.map(|copy| (copy.location.volume.clone(), copy.id)).collect();

        let request = if copies.is_empty() || self.rng.one_in(3) {
            let volumes = ["data".parse().unwrap()].into();
            TransferRequest::Snapshot { volumes, to: None, max_pause: secs(30) }
        } else {
            let copies = [one_of(&mut self.rng, &copies)].into();
            TransferRequest::Restore { copies, new_name: None, to: None, accepts_loss: false }
        };
        let text = format!("{request:?}");
        (text, Command::ChangeTransfer { change: TransferChange::Start(request), by: by() })
    }

    fn restart_docker(&mut self) {
        let disturbance = Disturbance {
            node: Some(format!("node-{}", self.rng.between(1, 3))),
            at: secs(self.rng.between(0, 20)),
            length: Some(secs(one_of(&mut self.rng, &[1, 5, 30]))),
        };
        self.log.push(format!("  and {disturbance:?}"));
        self.cluster.disturb(&Fault::RuntimeOutage(disturbance)).unwrap();
    }

    /// Lets time pass, while nodes carry out the user's transfers.
    fn wait(&mut self, span: Duration) {
        for _ in 0..4 {
            let own = self.cluster.state().active_transfers().filter(|one| one.parent.is_none());
            for transfer in own.cloned().collect::<Vec<_>>() {
                let step = match transfer.phase {
                    TransferPhase::Queued => TransferStep::Begin,
                    TransferPhase::Copying => TransferStep::Copied(CopyReport::default()),
                    _ => continue,
                };
                self.cluster.submit(advance(transfer.id, transfer.phase, step));
            }
            self.cluster.advance(span / 4);
        }
    }

    fn run(&mut self) {
        for _ in 0..8 {
            let (text, command) = self.draw_command();
            self.log.push(format!("{}s: {text}", self.cluster.elapsed().as_secs()));
            self.request(command);
            if self.rng.one_in(4) {
                self.restart_docker();
            }

            let span = secs(one_of(&mut self.rng, &[2, 15, 60, 500]));
            self.wait(span);
            if self.cluster.broken().is_some() {
                return;
            }
        }
    }

    /// Whatever the user has done, the release of a good version gets the app going again.
    fn release_fix(&mut self) -> Result<(), String> {
        self.wait(secs(120));
        self.has_bad_images = false;
        for number in 1..=20 {
            self.cluster.set_behaviour(RevisionNumber(number), Behaviour::Healthy);
        }

        let everything = HazardKind::names().iter().map(|name| name.parse().unwrap()).collect();
        let fix = self.release(self.newest + 1, "data").accepting(everything);
        self.cluster.request(fix).map_err(|why| format!("the fix is refused: {why}"))?;
        for _ in 0..100 {
            // Without replicas, an update can't show that it works, and waits for some.
            let web = self.web();
            if web.active_rollout().is_some_and(|live| live.pauses.contains_key(&Pause::NoReplicas))
            {
                let service = web.id;
                self.cluster.submit(Command::ScaleService {
                    service,
                    expect: None,
                    replicas: 1,
                    by: by(),
                });
            }

            self.wait(secs(20));
            match last(&self.cluster).outcome() {
                None => {}
                Some(Outcome::Succeeded) => return Ok(()),
                Some(_) => return Err(format!("the fix fails: {:?}", last(&self.cluster).failure)),
            }
        }
        Err(format!("the fix never ends: {:?}", self.cluster.report().releases))
    }

    fn story(&self, seed: u64, problem: &str) -> String {
        let events = self.cluster.state().events();
        let events: Vec<_> = events.map(|event| format!("{} {}", event.at, event.kind)).collect();
        format!(
            "seed {seed}, job: {}, converts at {}: {problem}\n{}\n{}\n",
            self.has_job,
            self.converts_at,
            self.log.join("\n"),
            events[events.len().saturating_sub(40)..].join("\n")
        )
    }
}

/// Runs histories, and fails with the first few that break an invariant or `check`. Returns the
/// hazards that they met.
fn search(
    has_bad_images: bool,
    check: impl Fn(&mut History) -> Result<(), String>,
) -> BTreeSet<HazardKind> {
    let count = std::env::var("WARREN_SIM_APP_HISTORIES").map_or(HISTORIES, |n| n.parse().unwrap());
    let mut refused = BTreeSet::new();
    let mut failures = Vec::new();
    for seed in 1..=count {
        let mut history = History::new(seed, has_bad_images);
        history.run();

        let result = if history.cluster.broken().is_none() { check(&mut history) } else { Ok(()) };
        let broken = history.cluster.broken().map(ToString::to_string);
        if let Some(problem) = broken.or_else(|| result.err()) {
            failures.push(history.story(seed, &problem));
        }
        refused.append(&mut history.refused);
    }

    let summaries: Vec<_> = failures.iter().filter_map(|story| story.lines().next()).collect();
    assert!(
        failures.is_empty(),
        "{summaries:#?}\n{}",
        failures[..failures.len().min(4)].join("\n")
    );
    refused
}

#[test]
fn no_hazard_happens_unless_it_was_accepted() {
    let has_bad_images = true;
    let refused = search(has_bad_images, History::release_fix);

    let expected =
        [HazardKind::InterruptsMigration, HazardKind::LeavesData, HazardKind::OlderImage];
    assert_eq!(refused, expected.into());
}

#[test]
fn restarts_of_docker_never_fail_a_healthy_app() {
    let has_bad_images = false;
    search(has_bad_images, |history| find_blame(&history.cluster).map_or(Ok(()), Err));
}
