//! A service that runs the demo workload, and its rollouts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tonic::{Code, Response, Status};
use warren_wire::v1::{
    ApproveRolloutRequest, CreateServiceRequest, DeploymentStrategy, GetRolloutRequest,
    GetServiceRequest, HealthCheck, HttpProbe, ListRolloutsRequest, Port, PublishedPort,
    RollbackServiceRequest, Rollout, RolloutPhase, ScaleServiceRequest, ServiceSpec, Task,
    UpdateServiceRequest,
};

mod settings;

pub use settings::{Settings, steps};

use crate::api::Api;
use crate::cluster::{Node, PORT, Runtime};
use crate::watch::Watch;
use crate::{dns, wait};

/// The rollout timeout. Steps last seconds, but at standard timings the probation takes five
/// minutes.
const ROLLOUT_TIME_MAX: Duration = Duration::from_secs(480);
/// The interval of the health checks. Warren probes a starting task more often anyway.
const PROBE_INTERVAL: &str = "1s";
/// A probe may take as long as the request of any other client in a test.
const PROBE_TIMEOUT: &str = "10s";
/// How long a call is retried while the managers elect a leader.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(30);

/// A service that runs the demo workload.
#[derive(Clone)]
pub struct Web {
    api: Api,
    /// Its name.
    pub name: String,
    /// The image of its tasks.
    image: String,
}

/// An update of the service.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The version that the new tasks report.
    pub version: &'static str,
    /// The new image, or `None` to keep the current one.
    pub image: Option<String>,
    /// Environment variables that make the new tasks fail, for example `NEVER_READY`.
    pub faults: Vec<(&'static str, &'static str)>,
    /// The strategy of the rollout.
    pub strategy: DeploymentStrategy,
    /// The settings of the rollout.
    pub config: Settings,
}

/// Makes an API call, retrying like the CLI on `UNAVAILABLE`, which promises that nothing was
/// changed. On a busy machine, a late heartbeat can cause an election at any time.
async fn call<T>(rpc: impl AsyncFn() -> Result<Response<T>, Status>) -> anyhow::Result<T> {
    let result =
        wait::until("there is a leader", ELECTION_TIME_MAX, async || match Box::pin(rpc()).await {
            Err(status) if status.code() == Code::Unavailable => {
                crate::say(&format!("repeating a call: {}", status.message()));
                Err(status.into())
            }
            result => Ok(result),
        });
    Ok(result.await??.into_inner())
}

impl Web {
    /// Creates a service with `v1` of the workload, and waits until its first rollout has ended.
    ///
    /// # Errors
    /// The rollout does not complete.
    pub async fn create(
        node: &Node,
        runtime: Runtime,
        name: &str,
        replicas: u32,
    ) -> anyhow::Result<Self> {
        Self::create_of(node, &runtime.web_image("v1").await?, name, replicas).await
    }

    /// Like [`Self::create`], with an image that every node already has.
    ///
    /// # Errors
    /// The same as for [`Self::create`].
    pub async fn create_of(
        node: &Node,
        image: &str,
        name: &str,
        replicas: u32,
    ) -> anyhow::Result<Self> {
        let web = Self::of(node, name, image.to_owned());
        let spec = web.spec(replicas);
        web.start(spec, replicas).await
    }

    /// Like [`Self::create`], with a published port that routes to the tasks.
    ///
    /// # Errors
    /// The same as for [`Self::create`].
    pub async fn create_published(
        node: &Node,
        runtime: Runtime,
        name: &str,
        replicas: u32,
        port: u16,
    ) -> anyhow::Result<Self> {
        let image = runtime.web_image("v1").await?;
        Self::create_published_of(node, &image, name, replicas, port).await
    }

    /// Like [`Self::create_published`], with an image that every node already has.
    ///
    /// # Errors
    /// The same as for [`Self::create`].
    pub async fn create_published_of(
        node: &Node,
        image: &str,
        name: &str,
        replicas: u32,
        port: u16,
    ) -> anyhow::Result<Self> {
        let web = Self::of(node, name, image.to_owned());
        let to = "http".to_owned();
        let published = PublishedPort { port: port.to_string(), to, ..PublishedPort::default() };
        let spec = ServiceSpec { publish: vec![published], ..web.spec(replicas) };
        web.start(spec, replicas).await
    }

    /// Like [`Self::create_of`], but with the health check that the image defines.
    ///
    /// # Errors
    /// The same as for [`Self::create`].
    pub async fn create_checked(
        node: &Node,
        image: &str,
        name: &str,
        replicas: u32,
    ) -> anyhow::Result<Self> {
        let web = Self::of(node, name, image.to_owned());
        let mut spec = web.spec(replicas);
        (spec.health, spec.readiness) = (None, None);
        web.start(spec, replicas).await
    }

    async fn start(self, spec: ServiceSpec, replicas: u32) -> anyhow::Result<Self> {
        let request =
            CreateServiceRequest { spec: Some(spec), skip_resolve: false, accept: Vec::new() };
        call(async || self.api.services.clone().create_service(request.clone()).await).await?;
        wait::until(&format!("{} runs", self.name), ROLLOUT_TIME_MAX, async || {
            let service = self.service().await?;
            ensure!(service.stable_version == 1 && service.ready() == replicas, "{service:?}");
            ensure!(service.rollout.is_none(), "{:?}", service.rollout);
            Ok(())
        })
        .await?;
        Ok(self)
    }

    /// An existing service that runs the demo workload.
    #[must_use]
    pub fn of(node: &Node, name: &str, image: String) -> Self {
        Self { api: Api::of(node), name: name.to_owned(), image }
    }

    fn spec(&self, replicas: u32) -> ServiceSpec {
        let port = Some(PORT.into());
        let probe = |path: &str| HealthCheck {
            http: Some(HttpProbe { port, path: path.to_owned(), ..HttpProbe::default() }),
            interval: PROBE_INTERVAL.to_owned(),
            timeout: PROBE_TIMEOUT.to_owned(),
            ..HealthCheck::default()
        };
        ServiceSpec {
            name: self.name.clone(),
            replicas: Some(replicas),
            image: self.image.clone(),
            env: BTreeMap::from([("VERSION".to_owned(), "v1".to_owned())]),
            ports: vec![Port { name: "http".into(), container: port, ..Port::default() }],
            health: Some(probe("/health")),
            readiness: Some(probe("/ready")),
            ..Settings::default().spec()
        }
    }

    /// The current state of the service.
    ///
    /// # Errors
    /// No manager responds.
    pub async fn service(&self) -> anyhow::Result<warren_wire::v1::Service> {
        let asked = GetServiceRequest { service_id: self.name.clone() };
        let response =
            call(async || self.api.services.clone().get_service(asked.clone()).await).await?;
        response.service.context("a service")
    }

    /// The tasks that haven't exited, by ID.
    ///
    /// # Errors
    /// The same as for [`Self::service`].
    pub async fn tasks(&self) -> anyhow::Result<BTreeMap<String, Task>> {
        let asked = GetServiceRequest { service_id: self.name.clone() };
        let response =
            call(async || self.api.services.clone().get_service(asked.clone()).await).await?;
        let live = response.tasks.into_iter().filter(|task| !task.has_ended());
        Ok(live.map(|task| (task.id.clone(), task)).collect())
    }

    /// Requests an update.
    ///
    /// # Errors
    /// Warren refuses the update.
    pub async fn update(&self, change: &Change) -> anyhow::Result<()> {
        let mut spec = change.config.spec();
        spec.env = BTreeMap::from([("VERSION".to_owned(), change.version.to_owned())]);
        for (fault, value) in &change.faults {
            spec.env.insert(format!("FAULT_{fault}"), (*value).to_owned());
        }
        spec.image = change.image.clone().unwrap_or_else(|| self.image.clone());
        // Every rollout starts with the same settings, whatever the previous one used.
        let paths = ["image", "env", "update", "canary", "analysis"];
        let request = UpdateServiceRequest {
            service_id: self.name.clone(),
            spec: Some(spec),
            update_mask: paths.map(str::to_owned).into(),
            strategy: Some(change.strategy.into()),
            accept: vec!["drops-gate".to_owned()],
            reason: format!("to {}", change.version),
            ..UpdateServiceRequest::default()
        };
        let response =
            call(async || self.api.services.clone().update_service(request.clone()).await).await?;
        ensure!(response.changed, "{} is no change", change.version);
        Ok(())
    }

    /// Requests an update and waits until its rollout has ended.
    ///
    /// # Errors
    /// Warren refuses the update, or the rollout does not end in time.
    pub async fn roll_out(&self, change: &Change) -> anyhow::Result<Rollout> {
        self.update(change).await?;
        self.end().await
    }

    /// Rolls back to the stable revision, or to an earlier one.
    ///
    /// # Errors
    /// Warren refuses the rollback.
    pub async fn roll_back(&self) -> anyhow::Result<Rollout> {
        let asked = RollbackServiceRequest { service_id: self.name.clone(), ..Default::default() };
        let response =
            call(async || self.api.rollouts.clone().rollback_service(asked.clone()).await).await?;
        response.rollout.context("a rollout")
    }

    /// Waits until the rollout asks for approval at the step with this traffic weight, in
    /// thousandths.
    ///
    /// # Errors
    /// The same as for [`Self::reach`].
    pub async fn asked(&self, per_mille: u32) -> anyhow::Result<()> {
        let what = format!("{} waits for approval at {per_mille} per mille", self.name);
        wait::until(&what, ROLLOUT_TIME_MAX, async || {
            let at = self.rollout().await?;
            let asked = at.phase() == RolloutPhase::Gating && !at.approval_wanted.is_empty();
            ensure!(asked && at.weight_per_mille() == per_mille, "{}: {:?}", at.phase(), at.waits);
            Ok(())
        })
        .await
    }

    /// Gives the approval that the rollout is waiting for.
    ///
    /// # Errors
    /// The rollout does not wait for an approval.
    pub async fn approve(&self) -> anyhow::Result<()> {
        let asked = ApproveRolloutRequest {
            service_id: self.name.clone(),
            rollout_id: self.rollout().await?.id,
            ..Default::default()
        };
        call(async || self.api.rollouts.clone().approve_rollout(asked.clone()).await).await?;
        Ok(())
    }

    /// Changes the number of tasks.
    ///
    /// # Errors
    /// Warren refuses the change.
    pub async fn scale(&self, replicas: u32) -> anyhow::Result<()> {
        let service_id = self.name.clone();
        let asked = ScaleServiceRequest { service_id, replicas, ..Default::default() };
        call(async || self.api.services.clone().scale_service(asked.clone()).await).await?;
        Ok(())
    }

    /// The rollouts of the service, newest first.
    ///
    /// # Errors
    /// The same as for [`Self::service`].
    pub async fn rollouts(&self) -> anyhow::Result<Vec<Rollout>> {
        let asked = ListRolloutsRequest { service_id: self.name.clone() };
        Ok(call(async || self.api.rollouts.clone().list_rollouts(asked.clone()).await)
            .await?
            .rollouts)
    }

    /// The current rollout. If there is none, the last one.
    ///
    /// # Errors
    /// There was no rollout yet, or no manager responds.
    pub async fn rollout(&self) -> anyhow::Result<Rollout> {
        let asked = GetRolloutRequest { service_id: self.name.clone(), ..Default::default() };
        let response =
            call(async || self.api.rollouts.clone().get_rollout(asked.clone()).await).await?;
        response.rollout.context("a rollout")
    }

    /// Waits until the rollout has ended and nothing is left to do.
    ///
    /// # Errors
    /// The rollout does not end in time. The message says what it is waiting for.
    pub async fn end(&self) -> anyhow::Result<Rollout> {
        wait::until(&format!("the rollout of {} ends", self.name), ROLLOUT_TIME_MAX, async || {
            let rollout = self.rollout().await?;
            ensure!(rollout.ended_unix_ms > 0, "{}: {:?}", rollout.phase(), rollout.waits);
            Ok(rollout)
        })
        .await
    }

    /// Waits until the rollout reaches a phase.
    ///
    /// # Errors
    /// The rollout ends first, or does not reach the phase in time.
    pub async fn reach(&self, phase: RolloutPhase) -> anyhow::Result<Rollout> {
        let what = format!("the rollout of {} is {phase}", self.name);
        let found = wait::until(&what, ROLLOUT_TIME_MAX, async || {
            let rollout = self.rollout().await?;
            let there = rollout.phase() == phase;
            ensure!(there || rollout.ended_unix_ms > 0, "{}: {:?}", rollout.phase(), rollout.waits);
            Ok(rollout)
        })
        .await?;
        if found.ended_unix_ms > 0 {
            bail!("{what}: it ended before: {} {}", found.outcome(), found.reason);
        }
        Ok(found)
    }

    /// The addresses of the tasks of one revision.
    ///
    /// # Errors
    /// The same as for [`Self::service`].
    pub async fn addresses(&self, revision: u32) -> anyhow::Result<BTreeSet<IpAddr>> {
        let tasks = self.tasks().await?;
        let of = tasks.values().filter(|task| task.version == revision);
        Ok(of.map(|task| task.address.parse()).collect::<Result<_, _>>()?)
    }

    /// Watches the DNS answers of `node` while they change from the tasks of `revision` to others.
    ///
    /// # Errors
    /// The same as for [`Self::service`].
    pub async fn watch(&self, node: &Node, revision: u32) -> anyhow::Result<Watch> {
        let name = format!("{}.warren.", self.name);
        Ok(Watch::start(node.dns_address()?, &name, &self.addresses(revision).await?))
    }

    /// Sends this many DNS queries for the service, and counts the first address of each answer by
    /// its task's revision.
    ///
    /// # Errors
    /// A query gets no answer, or an address that belongs to no task.
    pub async fn split(&self, node: &Node, questions: u32) -> anyhow::Result<BTreeMap<u32, u32>> {
        let tasks = self.tasks().await?;
        let (server, name) = (node.dns_address()?, format!("{}.warren.", self.name));
        let mut split = BTreeMap::new();
        for _ in 0..questions {
            let found = dns::addresses(server, &name).await?;
            let first = found.first().map(ToString::to_string).unwrap_or_default();
            let task = tasks.values().find(|task| task.address == first);
            let task = task.with_context(|| format!("{first} is no task of {tasks:?}"))?;
            *split.entry(task.version).or_default() += 1;
        }
        Ok(split)
    }

    /// Checks that the service has the expected number of tasks, and that all are ready and of this
    /// revision.
    ///
    /// # Errors
    /// The message contains the tasks.
    pub async fn runs_only(&self, revision: u32) -> anyhow::Result<()> {
        let (service, tasks) = (self.service().await?, self.tasks().await?);
        let revisions: BTreeSet<u32> = tasks.values().map(|task| task.version).collect();
        let whole = service.ready() == service.desired && tasks.len() == service.desired as usize;
        ensure!(
            whole && revisions == BTreeSet::from([revision]),
            "{}: {} of {} are ready, of revisions {revisions:?}",
            self.name,
            service.ready(),
            service.desired,
        );
        ensure!(service.stable_version == revision, "stable is {}", service.stable_version);
        Ok(())
    }
}
