//! Apps and their releases.

use super::{Sources, image_name};
use crate::v1::{self, ActionNeeded, ReleaseStatus, StepProgress};
use warren_core::objects::app::{App, DataProgress, DataStep, Progress, Release, Step};
use warren_core::spec::{IngressRoute, RouteTls, VolumeName};
use warren_core::time::millis;

impl Sources<'_> {
    /// Renders an app with its last `release_count` releases.
    #[must_use]
    pub fn app(&self, app: &App, release_count: usize) -> v1::App {
        let services: Vec<_> = self.state.services_of(&app.name).collect();

        let exclusive_volumes: Vec<_> = self.state.exclusive_volumes(&app.name).collect();
        let other_volumes = self.state.volumes().map(|volume| &volume.name).filter(|name| {
            services.iter().any(|service| service.spec.template.may_mount(name))
                && !exclusive_volumes.contains(name)
        });

        let routes: Vec<_> = services.iter().flat_map(|service| &service.spec.routes).collect();
        let stopped_services = services.iter().filter(|service| service.stopped);
        let recent_releases = &app.releases[app.releases.len().saturating_sub(release_count)..];

        v1::App {
            name: app.name.to_string(),
            node: app.node.as_ref().map(ToString::to_string).unwrap_or_default(),
            releases: recent_releases.iter().map(|release| self.release(release)).collect(),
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
                due_ms: None,
            })
        };
        release.steps.iter().filter_map(wait).collect()
    }

    /// Renders a release.
    #[must_use]
    pub fn release(&self, release: &Release) -> v1::Release {
        let (failed_service, failure) = release.failure.clone().unzip();
        v1::Release {
            number: release.number,
            by: release.by.to_string(),
            reason: release.reason.clone(),
            restores: release.restores,
            status: self.release_status(release).into(),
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

    fn release_volume(&self, name: &VolumeName, step: &DataStep) -> v1::ReleaseVolume {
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

    fn release_status(&self, release: &Release) -> ReleaseStatus {
        match release.outcome() {
            Some(outcome) => outcome.into(),
            None if release.failure.is_some() => ReleaseStatus::RollingBack,
            None if self.is_waiting_for_advance(release) => ReleaseStatus::Waiting,
            None => ReleaseStatus::Deploying,
        }
    }

    /// Whether one of the release's rollouts is waiting to be advanced, and no other step is making progress.
    fn is_waiting_for_advance(&self, release: &Release) -> bool {
        let is_held = |step: &Step| {
            let service = self.state.service_named(&step.member.spec.name);
            step.progress == Progress::Updating
                && service
                    .is_some_and(|service| self.action_needed(service) == ActionNeeded::Advance)
        };
        let is_idle = |step: &Step| match step.progress {
            Progress::Pending | Progress::Stopped => {
                self.report.releases.contains_key(&step.member.spec.name)
            }
            progress => matches!(progress, Progress::Unchanged | Progress::Done) || is_held(step),
        };
        release.steps.iter().any(is_held) && release.steps.iter().all(is_idle)
    }

    fn release_step(&self, release: &Release, step: &Step) -> v1::ReleaseStep {
        let spec = &step.member.spec;
        let detail = match self.report.releases.get(&spec.name) {
            Some(wait_reason) if release.end.is_none() && step.progress != Progress::Kept => {
                wait_reason
            }
            Some(_) | None => &step.detail,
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
            detail: detail.clone(),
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
