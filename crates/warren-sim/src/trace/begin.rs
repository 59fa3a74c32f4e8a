//! Creates the model before the update: the stable revision without a rollout, under its real
//! number.

use super::{NODES_MAX, Simulation, TASKS_MAX};
use crate::cluster::Cluster;
use std::sync::Arc;
use std::time::Duration;
use warren_core::command::{Applied, Command};
use warren_core::hazard::{HazardKind, HazardName};
use warren_core::id::{RevisionNumber, ServiceId};
use warren_core::objects::service::{Actor, Service};
use warren_core::rollout::Rollout;
use warren_core::spec::{
    Analysis, AnalysisTemplate, Mode, PinnedImage, ServiceSpec, UpdateSettings,
};

/// The highest revision number that a model reproduces. Above that, it starts with v1.
const NUMBERS_MAX: u32 = 300;
/// The timeout for the start of the stable revision. Tasks of a model normally start in seconds.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How often the model checks whether the stable revision is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Simulation {
    /// Creates a cluster that runs the stable revision, without a rollout in progress.
    pub(super) fn begin(&self) -> Result<(Cluster, ServiceId), String> {
        if self.nodes == 0 || self.nodes > NODES_MAX {
            return Err(format!("a simulation has 1 to {NODES_MAX} nodes, not {}", self.nodes));
        }
        if let Mode::Replicated { replicas } = self.stable.mode
            && replicas > TASKS_MAX
        {
            return Err(format!(
                "a simulation has at most {TASKS_MAX} tasks, not {replicas}: simulate it with fewer"
            ));
        }

        // Reproduce the real revision numbers if possible, and otherwise start at v1.
        let (stable, last) = self.numbers;
        if last.0 <= NUMBERS_MAX {
            let (cluster, service) = self.begin_at(stable, last)?;
            if find(&cluster, service).is_some_and(|service| service.stable == Some(stable)) {
                return Ok((cluster, service));
            }
        }
        self.begin_at(RevisionNumber(1), RevisionNumber(1))
    }

    /// Creates revisions without tasks up to the last revision number, then starts the stable
    /// revision.
    fn begin_at(
        &self,
        stable: RevisionNumber,
        last: RevisionNumber,
    ) -> Result<(Cluster, ServiceId), String> {
        let mut cluster = Cluster::new(self.nodes, self.seed);
        for template in &self.templates {
            create_template(&mut cluster, template.clone())?;
        }

        let mut created = None;
        for number in (1..=last.0).chain([stable.0]) {
            let mut spec = if number == stable.0 {
                self.stable.clone()
            } else {
                with_other_image(&self.stable, &format!("revision-{number}"))
            };
            spec.mode = Mode::Replicated { replicas: 0 };
            spec.update =
                UpdateSettings { analysis: Analysis::Off.into(), ..UpdateSettings::default() };

            let service = match created {
                None => create_service(&mut cluster, spec)?,
                Some(service) => {
                    update_service(&mut cluster, service, spec)?;
                    service
                }
            };
            created = Some(service);
            settle(&mut cluster, service)?;
        }

        let service = created.ok_or("a service has one revision at least")?;
        update_service(&mut cluster, service, self.stable.clone())?;
        settle(&mut cluster, service)?;
        Ok((cluster, service))
    }

    /// Requests the update. Returns the rollout that it starts.
    pub(super) fn update(
        &self,
        cluster: &mut Cluster,
        service: ServiceId,
    ) -> Result<Arc<Rollout>, String> {
        let mut next = self.next.clone();
        if next.template == self.stable.template {
            next = with_other_image(&next, "another version");
        }
        update_service(cluster, service, next)?;
        let found = find(cluster, service)
            .and_then(|service| service.rollout.clone().or_else(|| service.past.last().cloned()));
        found.ok_or_else(|| "the update starts no rollout".to_owned())
    }
}

fn create_service(cluster: &mut Cluster, spec: ServiceSpec) -> Result<ServiceId, String> {
    let create = Command::CreateService { spec: Box::new(without_files(spec)), by: by() };
    let applied = cluster.request(create).map_err(|refusal| refusal.to_string())?;
    let Applied::Service { id, .. } = applied else {
        return Err("the model does not respond with a service".to_owned());
    };
    Ok(id)
}

fn create_template(cluster: &mut Cluster, mut template: AnalysisTemplate) -> Result<(), String> {
    for check in &mut template.checks {
        check.secret = None;
    }

    let name = template.name.clone();
    let template = Some(Box::new(template));
    let create = Command::ChangeAnalysisTemplate { name, template, by: by() };
    cluster.request(create).map(|_| ()).map_err(|refusal| refusal.to_string())
}

fn by() -> Actor {
    Actor::named("simulation".to_owned())
}

/// Returns the same specification with a different image.
fn with_other_image(spec: &ServiceSpec, content: &str) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.template.pinned = Some(PinnedImage(content.to_owned()));
    spec
}

/// Returns the same specification without secrets and configs, which a model does not support.
/// Different files still give a different revision.
fn without_files(mut spec: ServiceSpec) -> ServiceSpec {
    for check in &mut spec.update.analysis.metrics.checks {
        check.secret = None;
    }

    let files = std::mem::take(&mut spec.template.files);
    if !files.is_empty() {
        spec.template.env.insert("files".to_owned(), format!("{files:?}"));
    }
    spec
}

fn find(cluster: &Cluster, service: ServiceId) -> Option<Arc<Service>> {
    cluster.state().service(service).cloned()
}

fn update_service(
    cluster: &mut Cluster,
    service: ServiceId,
    spec: ServiceSpec,
) -> Result<(), String> {
    let generation = find(cluster, service).map(|service| service.generation);
    let command = Command::UpdateService {
        service,
        expect: generation.ok_or("the service is gone")?,
        spec: Box::new(without_files(spec)),
        by: by(),
        cause: String::new(),
    };

    // A simulation changes nothing, so it may try other gates.
    let consent = [HazardName { kind: HazardKind::DropsGate, subject: None }].into_iter().collect();
    cluster.request(command.accepting(consent)).map(|_| ()).map_err(|refusal| refusal.to_string())
}

/// Advances virtual time until nothing is left to do.
fn settle(cluster: &mut Cluster, id: ServiceId) -> Result<(), String> {
    let started = cluster.elapsed();
    loop {
        if let Some(broken) = cluster.broken() {
            return Err(format!("the simulation broke an invariant before the update: {broken}"));
        }

        let report = cluster.report_now().services.get(&id).cloned().unwrap_or_default();
        let is_at_rest = find(cluster, id).is_some_and(|service| service.rollout.is_none());
        if is_at_rest && report.waits.is_empty() {
            return Ok(());
        }

        if cluster.elapsed() - started >= STARTUP_TIMEOUT {
            let waits: Vec<_> = report.waits.iter().map(|wait| wait.reason.to_string()).collect();
            return Err(format!(
                "the current version does not start in the simulation: {}",
                waits.join("; ")
            ));
        }
        cluster.advance(POLL_INTERVAL);
    }
}
