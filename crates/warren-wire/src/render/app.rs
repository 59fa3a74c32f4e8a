//! Apps and their releases.

use super::rollout::{end_reason, pauses, probation_status};
use super::{Sources, image_name};
use crate::v1::{self, ReleaseStatus, StepProgress};
use std::sync::Arc;
use warren_core::objects::app::{App, Progress, Release, Step};
use warren_core::objects::data_step::{DataProgress, DataStep};
use warren_core::objects::service::Service;
use warren_core::problems::Problem;
use warren_core::release_phase::{Hold, ReleasePhase, rollout_of};
use warren_core::rollout::{ProbationStatus, Rollout};
use warren_core::spec::{IngressRoute, RouteTls, VolumeName};
use warren_core::time::millis;

impl Sources<'_> {
    /// Renders an app with its last `release_count` releases. `problems` are those of its services.
    #[must_use]
    pub fn app(&self, app: &App, release_count: usize, problems: &[Problem]) -> v1::App {
        let services: Vec<_> = self.state.services_of(&app.name).collect();

        let exclusive_volumes: Vec<_> = self.state.exclusive_volumes(&app.name).collect();
        let other_volumes = self.state.volumes().map(|volume| &volume.name).filter(|name| {
            services.iter().any(|service| service.spec.template.may_mount(name))
                && !exclusive_volumes.contains(name)
        });

        let routes: Vec<_> = services.iter().flat_map(|service| &service.spec.routes).collect();
        let stopped_services = services.iter().filter(|service| service.stopped);
        let recent_releases = &app.releases[app.releases.len().saturating_sub(release_count)..];
        let render = |release: &Arc<Release>| {
            let is_last = app.releases.last().is_some_and(|last| last.number == release.number);
            self.release(release, if is_last { problems } else { &[] })
        };

        v1::App {
            name: app.name.to_string(),
            node: app.node.as_ref().map(ToString::to_string).unwrap_or_default(),
            releases: recent_releases.iter().map(render).collect(),
            services: services.iter().map(|service| service.spec.name.to_string()).collect(),
            volumes: exclusive_volumes.iter().map(ToString::to_string).collect(),
            stopped: stopped_services.map(|service| service.spec.name.to_string()).collect(),
            added_routes: self.added_routes(app),
            other_volumes: other_volumes.map(ToString::to_string).collect(),
            urls: urls(&routes),
        }
    }

    fn added_routes(&self, app: &App) -> Vec<v1::AddedRoute> {
        let mut rendered = Vec::new();
        for (service, routes) in self.state.added_routes(&app.name) {
            for route in routes {
                rendered.push(v1::AddedRoute {
                    service: service.to_string(),
                    route: route.to_string(),
                });
            }
        }
        rendered
    }

    /// What the release of an app is waiting for.
    #[must_use]
    pub fn release_waits(&self, app: &App) -> Vec<v1::Wait> {
        let Some(release) = app.active_release() else { return Vec::new() };
        let wait = |step: &Step| {
            let name = &step.member.spec.name;
            let why = self.report.releases.get(name)?;
            Some(v1::Wait {
                subject: name.to_string(),
                reason: format!("release {} of {}: {why}", release.number, app.name),
                waited_ms: millis(self.now.since(step.since)),
                kind: v1::WaitKind::Release.into(),
                ..v1::Wait::default()
            })
        };
        release.steps.iter().filter_map(wait).collect()
    }

    /// Renders a release. If it's the last one of its app, `problems` are those of the app's
    /// services.
    #[must_use]
    pub fn release(&self, release: &Release, problems: &[Problem]) -> v1::Release {
        let phase = ReleasePhase::of(self.state, self.report, release);
        let held_service =
            if let ReleasePhase::Held(name, _) = &phase { name.to_string() } else { String::new() };
        let (failed_service, failure) = release.failure.clone().unzip();
        v1::Release {
            number: release.number,
            by: release.by.to_string(),
            reason: release.reason.clone(),
            restores: release.restores,
            status: release_status(&phase).into(),
            verdict: v1::ReleaseVerdict::from(phase.verdict(problems)).into(),
            problems: super::problems(problems),
            held_service,
            has_failed_smoke_test: release.has_failed_smoke_test,
            outage: release.outage.clone().unwrap_or_default(),
            failed_service: failed_service.map(String::from).unwrap_or_default(),
            failure: failure.unwrap_or_default(),
            started_unix_ms: release.started.0,
            ended_unix_ms: release.end.map_or(0, |(_, at)| at.0),
            steps: release.steps.iter().map(|step| self.release_step(release, step)).collect(),
            removed: release.removed.iter().map(ToString::to_string).collect(),
            volumes: release
                .data
                .iter()
                .map(|(name, step)| self.release_volume(name, step))
                .collect(),
        }
    }

    pub(super) fn release_volume(&self, name: &VolumeName, step: &DataStep) -> v1::ReleaseVolume {
        let copy = step.snapshot.and_then(|id| self.state.kept_copy(name, id).ok());
        v1::ReleaseVolume {
            name: name.to_string(),
            copy_id: step.snapshot.map(|id| id.to_string()).unwrap_or_default(),
            taken_unix_ms: copy.map(|copy| copy.taken.0),
            done: step.progress == DataProgress::Done,
            problem: if let DataProgress::Skipped(why) = &step.progress {
                why.clone()
            } else {
                String::new()
            },
        }
    }

    fn release_step(&self, release: &Release, step: &Step) -> v1::ReleaseStep {
        let spec = &step.member.spec;
        let detail = match self.report.releases.get(&spec.name) {
            Some(wait_reason) if release.end.is_none() && step.progress != Progress::Kept => {
                wait_reason
            }
            Some(_) | None => &step.detail,
        };
        let rollout = rollout_of(self.state, step);
        let trouble = rollout.and_then(|(service, rollout)| self.trouble(service, rollout));
        let detail = match trouble {
            Some(trouble) if release.failure.is_none() => trouble,
            Some(_) | None => detail.clone(),
        };

        let old_image = match &step.before {
            Some(old) => image_name(&old.template.image, old.template.pinned.as_ref()),
            None => String::new(),
        };
        let required_dependencies =
            step.member.after.iter().filter(|(name, _)| !step.member.optional.contains(name));

        v1::ReleaseStep {
            service: spec.name.to_string(),
            progress: StepProgress::from(step.progress).into(),
            detail,
            probation_status: rollout.map_or(0, |(_, rollout)| probation_status(rollout).into()),
            probation: rollout.and_then(|(_, rollout)| Self::probation(rollout)),
            old_image,
            image: image_name(&spec.template.image, spec.template.pinned.as_ref()),
            version: step.revision.map_or(0, |number| number.0),
            rollout_id: step.rollout.map(|id| id.to_string()).unwrap_or_default(),
            run: step.run.unwrap_or_default(),
            after: required_dependencies
                .map(|(name, condition)| (name.to_string(), condition.to_string()))
                .collect(),
        }
    }

    /// Why the rollout of a step has stopped, or hasn't passed its probation.
    fn trouble(&self, service: &Service, rollout: &Rollout) -> Option<String> {
        if let Some(hold) = self.data_hold(service, rollout) {
            return Some(hold);
        }
        if rollout.end.is_none() && !rollout.pauses.is_empty() {
            return Some(format!("paused {}", pauses(rollout).join("; ")));
        }
        (rollout.probation_status() > Some(ProbationStatus::Pending)).then(|| end_reason(rollout))
    }
}

fn release_status(phase: &ReleasePhase) -> ReleaseStatus {
    match phase {
        ReleasePhase::Saving => ReleaseStatus::Saving,
        ReleasePhase::Deploying => ReleaseStatus::Deploying,
        ReleasePhase::Verifying => ReleaseStatus::Verifying,
        ReleasePhase::Held(_, Hold::Advance | Hold::Decision) => ReleaseStatus::Waiting,
        ReleasePhase::Held(_, Hold::Failure | Hold::Data) => ReleaseStatus::Paused,
        ReleasePhase::Probation => ReleaseStatus::Probation,
        ReleasePhase::RollingBack => ReleaseStatus::RollingBack,
        ReleasePhase::Ended(outcome) | ReleasePhase::Down(outcome) => (*outcome).into(),
    }
}

/// The URLs of the routes that don't redirect. A host uses HTTPS if any of its routes turns TLS on.
fn urls(routes: &[&IngressRoute]) -> Vec<String> {
    let mut urls = Vec::new();
    for route in routes.iter().filter(|route| route.rules.redirect.is_none()) {
        let has_tls = routes.iter().any(|other| {
            other.host == route.host && !matches!(other.tls, RouteTls::Inherit | RouteTls::Off)
        });
        let scheme = if has_tls { "https" } else { "http" };
        urls.push(format!("{scheme}://{}", route.host_and_path()));
    }
    urls
}
