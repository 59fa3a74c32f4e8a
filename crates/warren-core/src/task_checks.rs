//! Chooses the smoke test of a task, by the part that its revision plays in a rollout.

use crate::id::RevisionNumber;
use crate::objects::service::{Revision, Service};
use crate::rollout::{Kind, OldPages, Rollout};
use crate::smoke::{
    Outcome, Page, PortRule, Rival, SmokeTest, Trial, known_pages, pages, ports_to_explore,
    served_ports,
};
use crate::spec::{Analysis, Strategy};
use crate::timings::Timings;
use std::collections::BTreeSet;

impl Service {
    /// The smoke test for the tasks of a revision. Runs have none.
    #[must_use]
    pub fn smoke_test(&self, number: RevisionNumber, timings: Timings) -> SmokeTest {
        let Some(revision) = self.revisions.get(&number) else { return SmokeTest::default() };

        // With a traffic split, the other revision can take over from one that stops listening.
        let watches_ports = !self.split.weights.is_empty();
        if let Some(rollout) = self.trial_of(number) {
            return SmokeTest {
                watches_ports,
                ..self.test_of_candidate(revision, rollout, timings)
            };
        }

        let ports = self.ports_of_accepted(revision, timings);
        let mut test = SmokeTest { ports, watches_ports, ..SmokeTest::default() };
        if let Some(baseline) = &self.baseline
            && self.stable == Some(number)
        {
            test.pages = self.baseline_pages();
            if !test.pages.is_empty() {
                test.asked_at = Some(baseline.recheck.unwrap_or(baseline.since));
                test.repeats = baseline.recheck.is_some();
            }
        }

        // Ask the old revision for the report that the rollout will compare the new one with.
        if let Some(rollout) = self.lacks_baseline().filter(|rollout| rollout.from == Some(number))
        {
            test.rollout = Some(rollout.id);
            if rollout.heeds_smoke_test() {
                test.pages = pages(&self.spec, &revision.template);
                test.explored_ports = ports_to_explore(&self.spec, &revision.template);
            }
        }

        test.rival = self.rival_of(revision, timings);
        for page in test.rival.iter().flat_map(|rival| &rival.pages) {
            if !test.pages.contains(page) {
                test.pages.push(page.clone());
            }
        }
        test
    }

    /// The newer version that serves beside the tasks of `older`. It may have migrated a database
    /// that they share.
    fn rival_of(&self, older: &Revision, timings: Timings) -> Option<Rival> {
        let rollout =
            self.active_rollout().filter(|rollout| rollout.older() == Some(older.number))?;
        let is_compared =
            rollout.old_pages != OldPages::Ignored && self.analysis_in(rollout) == Analysis::On;
        if !is_compared || self.spec.stops_first() {
            return None;
        }

        let newer = if rollout.kind == Kind::Rollback { rollout.from? } else { rollout.to };
        let report = self.revisions.get(&newer)?.smoke.as_ref()?;
        if rollout.kind != Kind::Rollback && report.rollout != Some(rollout.id) {
            return None;
        }

        let mut pages = self.pages_of(older);
        pages.retain(|page| report.pages.get(&page.id()).is_some_and(Outcome::is_success));
        (!pages.is_empty()).then(|| Rival { revision: newer, pages, timeout: timings.recovery() })
    }

    /// Whether pages are checked in a rollout. A rollback skips the analysis of requests, but still
    /// has to work.
    pub(crate) fn analysis_in(&self, rollout: &Rollout) -> Analysis {
        let settings =
            if rollout.kind == Kind::Rollback { &self.spec.update } else { &rollout.settings };
        settings.analysis.mode
    }

    /// Where a task of a revision that has proved itself must listen. One port is enough, because
    /// replicas may differ in which ones they open, and an accepted version must not stay down for
    /// that.
    fn ports_of_accepted(&self, revision: &Revision, timings: Timings) -> PortRule {
        let has_served_ports = !served_ports(&self.spec, &revision.template).is_empty();
        if has_served_ports || self.spec.is_one_off() {
            return one_of(self.main_ports(revision));
        }

        // A database declares no port, but its clients are only held until it's ready.
        if !open_ports(revision).is_empty() {
            PortRule::AnyWithin(timings.smoke)
        } else if revision.template.writes_data() {
            PortRule::AnyWithin(timings.recovery())
        } else {
            PortRule::None
        }
    }

    /// The ports with clients that a revision had open. If it has served pages, only theirs count:
    /// a site isn't up just because its SSH port is.
    fn main_ports(&self, revision: &Revision) -> BTreeSet<u16> {
        let open = &served_ports(&self.spec, &revision.template) & &open_ports(revision);
        let Some(report) = &revision.smoke else { return open };
        if open.len() < 2 {
            return open;
        }

        let mut web = BTreeSet::new();
        for page in pages(&self.spec, &revision.template) {
            let has_worked = report.pages.get(&page.id()).is_some_and(Outcome::is_success);
            if has_worked && open.contains(&page.port) {
                web.insert(page.port);
            }
        }
        if web.is_empty() { open } else { web }
    }

    fn pages_of(&self, revision: &Revision) -> Vec<Page> {
        known_pages(&self.spec, &revision.template, revision.smoke.as_deref())
    }

    /// Whether the smoke test has seen a page of this revision work.
    pub(crate) fn has_served_pages(&self, number: RevisionNumber) -> bool {
        let report = self.revisions.get(&number).and_then(|revision| revision.smoke.as_ref());
        report.is_some_and(|report| report.pages.values().any(Outcome::is_success))
    }

    /// The same for its stable revision.
    pub(crate) fn serves_pages(&self) -> bool {
        self.stable.is_some_and(|stable| self.has_served_pages(stable))
    }

    /// Whether it's meant to run, and has pages that worked before its app was changed.
    pub(crate) fn has_working_baseline(&self) -> bool {
        let report = self.baseline.as_ref().and_then(|baseline| baseline.pages.as_ref());
        let has_worked =
            report.is_some_and(|report| report.pages.values().any(Outcome::is_success));
        has_worked && !self.stopped && !self.deleting
    }

    /// The pages of the stable revision that the baseline needs now: first all of them, and for the
    /// recheck those that worked.
    pub(crate) fn baseline_pages(&self) -> Vec<Page> {
        let stable = self.stable.and_then(|stable| self.revisions.get(&stable));
        let Some(revision) = stable else { return Vec::new() };
        let Some(baseline) = &self.baseline else { return Vec::new() };

        let mut pages = self.pages_of(revision);
        pages.retain(|page| match (&baseline.pages, baseline.recheck) {
            (None, None) => {
                let last = revision.smoke.as_ref().and_then(|report| report.pages.get(&page.id()));
                !page.is_guess || last != Some(&Outcome::NotHttp)
            }
            (Some(before), Some(_)) => {
                before.pages.get(&page.id()).is_some_and(Outcome::is_success)
            }
            (Some(_), None) | (None, Some(_)) => false,
        });
        pages
    }

    /// The rollout in which a revision has to prove itself. It may have ended: failed tasks must
    /// not become ready then.
    fn trial_of(&self, number: RevisionNumber) -> Option<&Rollout> {
        if self.stable == Some(number) {
            return None;
        }
        let mut newest_first = self.rollout.iter().chain(self.past.iter().rev());
        let rollout = newest_first.find(|rollout| rollout.to == number)?;
        (rollout.kind != Kind::Rollback && rollout.accepted.is_none()).then_some(rollout.as_ref())
    }

    fn test_of_candidate(
        &self,
        revision: &Revision,
        rollout: &Rollout,
        timings: Timings,
    ) -> SmokeTest {
        let old = rollout.from.and_then(|from| self.revisions.get(&from));
        let client_ports = served_ports(&self.spec, &revision.template);
        let old_ports = old.map(|old| open_ports(old)).unwrap_or_default();
        let kept_ports = &client_ports & &old_ports;

        // Even an update that skips its checks shouldn't send users to a port that's still closed.
        if !rollout.heeds_smoke_test() {
            return SmokeTest {
                rollout: Some(rollout.id),
                ports: one_of(kept_ports),
                trial: Some(Trial { may_migrate: rollout.data.exists(), ..Trial::default() }),
                ..SmokeTest::default()
            };
        }

        let expected_ports =
            &client_ports - &old.map(|old| old.unused_ports.clone()).unwrap_or_default();
        let ports = if !kept_ports.is_empty() {
            PortRule::All(kept_ports)
        } else if expected_ports.is_empty() && !old_ports.is_empty() && !self.spec.is_one_off() {
            // Accept any port: like PHP-FPM, it's only called by other services, on a port that
            // nobody has declared.
            PortRule::Any
        } else {
            one_of(expected_ports.clone())
        };

        let report = old.and_then(|old| old.smoke.as_ref());
        let mut baseline = report.map(|report| report.pages.clone()).unwrap_or_default();
        let mut pages = known_pages(&self.spec, &revision.template, report.map(AsRef::as_ref));
        pages.retain(|page| !page.is_guess || baseline.get(&page.id()) != Some(&Outcome::NotHttp));
        // Drop `Closed` from the baseline of expected ports, or it would excuse leaving a newly
        // published one closed.
        for page in pages.iter().filter(|page| expected_ports.contains(&page.port)) {
            if baseline.get(&page.id()) == Some(&Outcome::Closed) {
                baseline.remove(&page.id());
            }
        }

        // Failing pages only keep traffic away if another version could take it.
        let replaces_all =
            self.spec.mode.replicas() == Some(1) || rollout.strategy == Strategy::Recreate;
        let is_only_choice = old.is_none() || (replaces_all && rollout.data.forbids_rollback());

        // Warren can't see whether a task is migrating a database elsewhere.
        let hurries = replaces_all && self.spec.stops_first() && !rollout.data.is_elsewhere;
        let old_start = old.map(|old| old.start_time);
        // Only a task that serves files a report.
        let was_running = old.is_some_and(|old| self.has_report(old.number, rollout.id));
        let trial = Trial {
            hurries_after: if hurries { old_start.map(|time| time * 2) } else { None },
            baseline,
            timeout: timings.smoke,
            withholds: !is_only_choice,
            may_migrate: rollout.data.exists(),
            replaces_worker: was_running && !self.spec.is_one_off(),
        };
        SmokeTest {
            rollout: Some(rollout.id),
            ports,
            pages,
            trial: Some(trial),
            ..SmokeTest::default()
        }
    }
}

/// The ports that a revision was last seen to listen on.
pub(crate) fn open_ports(revision: &Revision) -> BTreeSet<u16> {
    let sockets = revision.smoke.as_ref().and_then(|report| report.sockets.as_ref());
    sockets.map(|sockets| sockets.open.clone()).unwrap_or_default()
}

fn one_of(ports: BTreeSet<u16>) -> PortRule {
    if ports.is_empty() { PortRule::None } else { PortRule::OneOf(ports) }
}
