//! Tests of the leader's queries to metrics servers, and of how it handles their responses.

use super::*;
use crate::analysis::judge::CELL;
use crate::command::{Applied, Command, Guard, Placing, TaskEdge};
use crate::converge::TaskStatus;
use crate::id::{NodeId, RevisionNumber, ServiceId, Slot};
use crate::leader::observer::Observer;
use crate::objects::service::Actor;
use crate::objects::task;
use crate::observed::Observed;
use crate::rollout::{DisturbanceCause, MetricFacts, MetricFinding, Phase, Transition};
use crate::spec::{Image, Measuring, MetricName, Step, StepAnalysis, Strategy};
use crate::state::tests::Feed;
use crate::time::ClusterTime;
use std::sync::Arc;

const MINUTE: Duration = Duration::from_secs(60);

/// A canary that has just received half of the traffic. Its metrics come from a Prometheus server,
/// and its step waits for them.
struct Stage {
    feed: Feed,
    observer: Observer,
    node: NodeId,
    web: ServiceId,
}

impl Stage {
    fn new(metrics: &[&str]) -> Self {
        let mut feed = Feed::cluster();
        let (node, web) = (feed.node("a"), feed.create("web", 1));
        let observer = Observer::new(ClusterTime::START, ClusterTime::START);
        let mut stage = Self { feed, observer, node, web };
        stage.run(1);
        stage.moves(Transition::Accept);
        stage.moves(Transition::Finish);
        stage.update(metrics);
        stage.moves(Transition::Step(0));
        stage.run(2);
        stage.shift();
        stage.feed.clock = Some(stage.feed.state.time());
        stage
    }

    fn update(&mut self, metrics: &[&str]) {
        let found = self.feed.state.service(self.web).cloned().unwrap();
        let mut spec = Box::new(found.spec.clone());
        spec.template.image = Image::parse("web:v2").unwrap();
        spec.update.strategy = Strategy::Canary;
        let half = Weight::from_per_mille(500).unwrap();
        let waits = Step { analyze: StepAnalysis::On, ..Step::weight(half, MINUTE) };
        spec.update.steps = vec![waits, Step::weight(Weight::FULL, MINUTE)];
        let checks = metrics.iter().map(|name| {
            let source = MetricSource::Prometheus(None);
            MetricCheck::new(MetricName::parse(name).unwrap(), source, (*name).to_owned())
        });
        spec.update.analysis.metrics.checks = checks.collect();
        let (service, expect, by) = (self.web, found.generation, Actor::named("test"));
        let cause = String::new();
        let update = Command::UpdateService { service, expect, spec, by, cause };
        self.feed.apply(update).unwrap();
    }

    /// Runs a ready task of this revision.
    fn run(&mut self, revision: u32) {
        let (service, node, revision) = (self.web, self.node, RevisionNumber(revision));
        let expect = self.feed.state.service(service).unwrap().generation;
        let placements = vec![Placing { slot: Slot(1), revision, node }];
        let placed = self.feed.apply(Command::PlaceTasks { service, expect, placements }).unwrap();
        let Applied::Tasks(tasks) = placed else { panic!("{placed:?}") };
        let (task, phase) = (tasks[0], task::TaskPhase::Running);
        let edges = vec![TaskEdge { task, phase, end: None }];
        self.feed.apply(Command::ReportTasks { node, edges }).unwrap();
        let status = TaskStatus {
            phase,
            ready: true,
            healthy: None,
            restarts: 0,
            waiting: false,
            unseen: false,
            detail: String::new(),
            end: None,
            ..TaskStatus::default()
        };
        let (state, now) = (&self.feed.state, self.feed.state.time());
        assert!(self.observer.report(state, node, &(task, status), now));
    }

    fn live(&self) -> Arc<Rollout> {
        self.feed.state.service(self.web).unwrap().rollout.clone().unwrap()
    }

    fn moves(&mut self, to: Transition) {
        let live = self.live();
        let service = self.web;
        let rollout = live.id;
        let guard = Guard::new(live.seq, ClusterTime::START);
        self.feed.apply(Command::MoveRollout { service, rollout, guard, to }).unwrap();
    }

    /// Splits the traffic again. Both revisions get the same weight as before.
    fn shift(&mut self) {
        let weight = Weight::from_per_mille(500).unwrap();
        self.moves(Transition::Shift { weight, next: Phase::Holding });
    }

    fn now(&self) -> ClusterTime {
        self.feed.clock.unwrap()
    }

    fn advance(&mut self, span: Duration) {
        self.feed.clock = Some(self.now().after(span));
    }

    fn questions(&self) -> Vec<MetricQuery> {
        self.observer.due_queries(&self.feed.state, self.now())
    }

    /// The text and revision of each pending query.
    fn asks(&self) -> Vec<String> {
        let questions = self.questions().into_iter();
        questions.map(|question| format!("{} {}", question.query, question.revision)).collect()
    }

    fn record(&mut self, question: &MetricQuery, response: Sample) {
        let now = self.now();
        self.observer.record_response(&self.feed.state, question, response, now);
    }

    /// Measures what is due, and stores the results.
    fn measure(&mut self) {
        let now = self.now();
        self.observer.judge(&self.feed.state, now);
        let measured = self.observer.observed().measurements.get(&self.live().id).cloned();
        if let Some(measured) = measured {
            self.moves(Transition::Measure(Box::new(measured)));
        }
    }

    fn finding(&self) -> Option<MetricFinding> {
        let (live, web) = (self.live(), self.feed.state.service(self.web).unwrap());
        MetricFacts::of(&live, &web.spec, live.tallies()).finding(&live)
    }
}

#[test]
fn each_measurement_needs_fresh_responses_for_both_versions() {
    let mut stage = Stage::new(&["score"]);
    stage.advance(MINUTE - CELL);
    assert!(stage.asks().is_empty(), "the window begins before the version has its traffic");
    stage.advance(CELL);
    assert_eq!(stage.asks(), ["score v2", "score v1"]);
    let questions = stage.questions();
    stage.record(&questions[0], Sample::of(1.0));
    assert_eq!(stage.asks(), ["score v1"]);
    stage.measure();
    assert!(stage.live().tallies().is_none(), "the other half is missing");
    stage.record(&questions[1], Sample::of(1.0));
    stage.measure();
    let good = |stage: &Stage| stage.live().tallies().unwrap().metrics[0].good;
    assert_eq!((good(&stage), stage.asks().len()), (1, 0));
    stage.advance(MINUTE);
    stage.measure();
    assert_eq!((good(&stage), stage.asks().len()), (1, 2), "the old responses have been used");
}

#[test]
fn response_after_a_traffic_shift_is_ignored() {
    let mut stage = Stage::new(&["score"]);
    stage.advance(MINUTE);
    let late = stage.questions();
    stage.shift();
    late.iter().for_each(|question| stage.record(question, Sample::of(1.0)));
    stage.advance(MINUTE);
    assert_eq!(stage.asks().len(), 2);
}

#[test]
fn no_window_includes_an_outage_of_docker() {
    let mut stage = Stage::new(&["score"]);
    stage.moves(Transition::Disturb(DisturbanceCause::RuntimeDown("a".to_owned())));
    stage.advance(MINUTE * 2);
    assert!(stage.asks().is_empty());

    stage.moves(Transition::Recover);
    stage.advance(MINUTE - CELL);
    assert!(stage.asks().is_empty());
    stage.advance(MINUTE);
    assert_eq!(stage.asks(), ["score v2", "score v1"]);
}

#[test]
fn failing_server_does_not_starve_other_metrics() {
    let mut stage = Stage::new(&["broken", "other"]);
    stage.advance(MINUTE);
    for question in stage.questions().iter().filter(|question| question.query == "broken") {
        stage.record(question, Sample::Error("it hangs".to_owned()));
    }
    stage.measure();
    assert_eq!(stage.asks(), ["other v2", "other v1"]);
    stage.advance(RETRY_INTERVAL);
    assert_eq!(stage.asks(), ["other v2", "other v1", "broken v2", "broken v1"]);
}

#[test]
fn a_broken_server_fails_no_version_before_the_blind_limit() {
    let mut stage = Stage::new(&["score"]);
    let (begun, limit) = (stage.now(), Measuring::default().blind_limit);
    let finding = loop {
        stage.advance(CELL);
        for question in stage.questions() {
            stage.record(&question, Sample::Error("it answers with HTML".to_owned()));
        }
        stage.measure();
        if let Some(finding) = stage.finding() {
            break finding;
        }
        assert!(stage.now().since(begun) < limit + 2 * MINUTE, "the rollout waits for ever");
    };
    assert!(stage.now().since(begun) >= limit + MINUTE, "{finding:?}");
    let reason = "score could not be measured for 15m: it answers with HTML";
    assert_eq!(finding.reason, reason);
}

#[test]
fn timeline_lists_metrics_that_a_step_continued_without() {
    let mut stage = Stage::new(&["score", "other"]);
    stage.advance(MINUTE);
    for question in stage.questions() {
        let missing = Sample::NoData("no data".to_owned());
        let response = if question.query == "score" { missing } else { Sample::of(1.0) };
        stage.record(&question, response);
    }
    stage.measure();
    stage.moves(Transition::Step(1));
    let live = stage.live();
    let told = live.timeline.iter().map(|entry| entry.what.text(live.from, live.to));
    let told: Vec<_> = told.filter(|text| text.starts_with("continued")).collect();
    assert_eq!(told, ["continued without score: no data"]);
}

#[test]
fn only_ready_tasks_are_read_and_none_too_often() {
    let stage = Stage::new(&["score"]);
    let (state, observed, now) = (&stage.feed.state, stage.observer.observed(), stage.now());
    let (service, live) = (state.service(stage.web).unwrap(), stage.live());
    let task = state.tasks_of(stage.web).find(|task| task.revision == live.to).unwrap().id;
    let mut measurer = Measurer::default();
    let mut read = |observed: &Observed, now| {
        let (values, problems) = (Vec::new(), SourceProblems::default());
        let view = LeaderView { state, observed, now };
        measurer.add_task_metrics(view, service, TaskMetrics { task, values, problems });
        let memory = measurer.samples.get(&live.id);
        memory.and_then(|memory| memory.tasks.last_read(Track::Canary, task))
    };
    assert_eq!(read(&Observed::default(), now), None, "it is not ready");
    assert_eq!(read(observed, now), Some(now));
    assert_eq!(
        read(observed, now.after(READ_INTERVAL_MIN / 2)),
        Some(now),
        "a node floods the leader"
    );
    let next = now.after(READ_INTERVAL_MIN);
    assert_eq!(read(observed, next), Some(next));
}

#[test]
fn a_task_beyond_the_limit_of_all_rollouts_gets_no_values_later_either() {
    let stage = Stage::new(&["score"]);
    let (state, observed) = (&stage.feed.state, stage.observer.observed());
    let (service, live) = (state.service(stage.web).unwrap(), stage.live());
    let task = state.tasks_of(stage.web).find(|task| task.revision == live.to).unwrap().id;
    let mut measurer = Measurer { series: SERIES_ALL_MAX, ..Measurer::default() };
    for now in [stage.now(), stage.now().after(READ_INTERVAL_MIN)] {
        let (values, problems) = (vec![(Series::default(), 1.0)], SourceProblems::default());
        let view = LeaderView { state, observed, now };
        measurer.add_task_metrics(view, service, TaskMetrics { task, values, problems });
        assert_eq!(measurer.samples[&live.id].tasks.series(), 0);
    }
}
