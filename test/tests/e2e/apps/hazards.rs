//! Every hazard is refused through every entry, until it's accepted by name.
//!
//! Each case deploys [`START`] and then another version, from which the way back has the hazard.

use super::fleet_with;
use super::project::Project;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};
use warren_test::fleet::Fleet;
use warren_test::git::Repository;
use warren_test::{testbed, wait};
use warren_wire::request::RequestId;
use warren_wire::status::ApiError;
use warren_wire::v1::apps_client::AppsClient;
use warren_wire::v1::nodes_client::NodesClient;
use warren_wire::v1::services_client::ServicesClient;
use warren_wire::v1::{self, ServiceSpec};

/// The exit code of a command that lacks a consent.
const UNACCEPTED: i32 = 2;

/// A version of the app `site`, whose only service is `web`.
#[derive(Clone, Copy)]
struct Version {
    tag: &'static str,
    /// The value of `READY`. Unless it's `yes`, tasks start but never become healthy, as in a long
    /// migration.
    ready: &'static str,
    volume: &'static str,
}

const START: Version = Version { tag: "v1", ready: "yes", volume: "data" };

/// A way to ask for [`START`] again.
#[derive(Clone, Copy, Debug)]
enum Entry {
    AppRollback,
    DashboardAppRollback,
    Deploy,
    ServiceUpdate,
    Apply,
    ServiceRollback,
    Terminal,
    DashboardServiceRollback,
    GrpcUpdate,
    GrpcRelease,
    Source,
}

/// An app only keeps ten releases, so its rollbacks come first. A source refuses other changes, so
/// it comes last.
const ENTRIES: [Entry; 11] = [
    Entry::AppRollback,
    Entry::DashboardAppRollback,
    Entry::Deploy,
    Entry::ServiceUpdate,
    Entry::Apply,
    Entry::ServiceRollback,
    Entry::Terminal,
    Entry::DashboardServiceRollback,
    Entry::GrpcUpdate,
    Entry::GrpcRelease,
    Entry::Source,
];

#[tokio::test]
async fn older_image_needs_consent_through_every_entry() {
    let test = concat!(module_path!(), "::older_image_needs_consent_through_every_entry");
    let run = through_every_entry("older-image", Version { tag: "v2", ..START });
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn leaving_data_needs_consent_through_every_entry() {
    let test = concat!(module_path!(), "::leaving_data_needs_consent_through_every_entry");
    let run = through_every_entry("leaves-data", Version { volume: "other", ..START });
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn interrupting_a_migration_needs_consent_through_every_entry() {
    let test =
        concat!(module_path!(), "::interrupting_a_migration_needs_consent_through_every_entry");
    let run =
        through_every_entry("interrupts-migration", Version { tag: "v2", ready: "no", ..START });
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn hazards_of_nodes_need_consent() {
    let test = concat!(module_path!(), "::hazards_of_nodes_need_consent");
    testbed::or_skip(test, Box::pin(lose_a_node()).await);
}

async fn lose_a_node() -> anyhow::Result<()> {
    let mut fleet = fleet_with(2, &["node:v1"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", &START.compose_file())])?;
    project.expect(0, "warren deploy --on m1").await?;
    project.expect(0, "warren volume snapshot site_data --node m2").await?;
    fleet.lose(1).await?;
    fleet.is(0, 1, "down").await?;

    create_volumes_unchecked(&fleet, &project).await?;

    let request = v1::RemoveNodeRequest { node_id: "m2".into(), force: true, ..Default::default() };
    let result = NodesClient::new(connect(&fleet).await?).remove_node(request).await;
    ensure!(refused_hazards(result)?.as_deref() == Some("loses-copies:m2"));
    project.says(UNACCEPTED, "warren node rm m2 --force --yes", "loses-copies:m2").await?;
    project.expect(0, "warren node rm m2 --accept loses-copies").await.map(drop)
}

/// Starts a new app with a volume through each entry that can, while m2 is down.
async fn create_volumes_unchecked(fleet: &Fleet, project: &Project) -> anyhow::Result<()> {
    let name = "unchecked-node:m2";
    project.says(UNACCEPTED, "warren deploy -p second --yes", name).await?;
    project.expect(0, &format!("warren deploy -p second --accept {name}")).await?;

    let mut spec = spec_of_web(fleet).await?;
    spec.name = "third-web".into();
    spec.mounts[0].volume = "third_data".into();
    let members = vec![v1::Member { spec: Some(spec), ..Default::default() }];
    let mut request = v1::ReleaseRequest { app: "third".into(), members, ..Default::default() };
    let mut apps = AppsClient::new(connect(fleet).await?);
    ensure!(refused_hazards(apps.apply_release(request.clone()).await)?.as_deref() == Some(name));
    request.accept = vec![name.into()];
    apps.apply_release(request).await?;

    let mut repository = Repository::create()?;
    repository.commit(&[("compose.yaml", &START.compose_file().replace("site", "fourth"))])?;
    add_source(project, &mut repository, "fourth").await?;
    project.says(UNACCEPTED, "warren source sync fourth --detach", name).await?;
    project.expect(0, &format!("warren source sync fourth --accept {name}")).await.map(drop)
}

async fn through_every_entry(hazard: &str, hazardous: Version) -> anyhow::Result<()> {
    let mut site = Site::start().await?;
    let name = format!("{hazard}:site-web");
    let unrelated = format!("{hazard}:site-db,loses-copies");

    for entry in ENTRIES {
        site.deploy(hazardous).await?;
        site.prepare(entry).await?;
        let generation = site.service().await?["generation"].clone();

        for accept in ["", &unrelated] {
            let refusal = site.go_back(entry, accept).await?;
            let refusal =
                refusal.with_context(|| format!("{entry:?} went ahead with {accept:?}"))?;
            let names_hazard = refusal.contains(&name) || matches!(entry, Entry::Terminal);
            ensure!(names_hazard, "{entry:?} doesn't name {name}: {refusal}");
        }
        ensure!(site.service().await?["generation"] == generation, "{entry:?} changed the service");

        let refusal = site.go_back(entry, &name).await?;
        ensure!(refusal.is_none(), "{entry:?} is refused despite the consent: {refusal:?}");
        site.runs(START).await.with_context(|| format!("after {entry:?}"))?;
    }
    Ok(())
}

impl Version {
    fn compose_file(self) -> String {
        let Self { tag, ready, volume } = self;
        format!(
            "
name: site
services:
  web:
    image: node:{tag}
    command: [node, -e, 'setInterval(() => 0, 1000)']
    environment: {{READY: '{ready}'}}
    healthcheck:
      test: [CMD, node, -e, 'process.exit(process.env.READY == `yes` ? 0 : 1)']
      interval: 1s
      start_period: 1h
    stop_grace_period: 0s
    volumes: ['{volume}:/data']
    x-warren: {{update: {{min_ready: 0s, probation: 0s}}}}
volumes: {{{volume}: {{}}}}
"
        )
    }
}

struct Site {
    fleet: Fleet,
    project: Project,
    repository: Repository,
    /// The spec of [`START`], as the API returns it.
    spec: ServiceSpec,
}

impl Site {
    async fn start() -> anyhow::Result<Self> {
        let fleet = fleet_with(1, &["node:v1", "node:v2"]).await?;
        let project = Project::new(&fleet, &[("compose.yaml", &START.compose_file())])?;
        project.expect(0, "warren deploy").await?;

        let manifest = project.expect(0, "warren service inspect site-web --output yaml").await?;
        project.write("start.yaml", &manifest)?;

        let spec = spec_of_web(&fleet).await?;
        Ok(Self { fleet, project, repository: Repository::create()?, spec })
    }

    /// Deploys a version, which only has a hazard if it has another volume.
    async fn deploy(&self, version: Version) -> anyhow::Result<()> {
        self.project.write("compose.yaml", &version.compose_file())?;
        let accept = if version.volume == START.volume { "" } else { "--accept leaves-data" };
        self.project.expect(0, &format!("warren deploy --detach {accept}")).await?;
        self.runs(version).await
    }

    async fn service(&self) -> anyhow::Result<Value> {
        Ok(self.project.json("warren service ls").await?[0].take())
    }

    /// Waits until a version has settled or, if it never becomes ready, is starting.
    async fn runs(&self, version: Version) -> anyhow::Result<()> {
        wait::until(version.tag, SOON, async || {
            let service = self.service().await?;
            let spec = &service["spec"];
            ensure!(spec["image"] == format!("node:{}", version.tag), "{spec}");
            ensure!(spec["mounts"][0]["volume"] == format!("site_{}", version.volume), "{spec}");
            if version.ready != "yes" {
                ensure!(service["rollout"]["may_be_migrating"] == true, "{service}");
                return Ok(());
            }

            ensure!(service["rollout"].is_null() && service["ready"] == 1, "{service}");
            let release = self.project.json("warren app ls").await?[0]["releases"][0].take();
            ensure!(release["ended_unix_ms"] != 0, "{release}");
            Ok(())
        })
        .await
    }

    async fn prepare(&mut self, entry: Entry) -> anyhow::Result<()> {
        self.project.write("compose.yaml", &START.compose_file())?;
        if !matches!(entry, Entry::Source) {
            return Ok(());
        }

        self.repository.commit(&[("compose.yaml", &START.compose_file())])?;
        add_source(&self.project, &mut self.repository, "site --adopt").await
    }

    /// Asks for [`START`], and accepts the hazards in the comma-separated list. Returns the
    /// refusal, if there is one.
    async fn go_back(&self, entry: Entry, accept: &str) -> anyhow::Result<Option<String>> {
        let names = accept.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let command = match entry {
            Entry::AppRollback => "app rollback site --to 1 --yes",
            Entry::Deploy => "deploy --yes",
            Entry::ServiceUpdate => {
                "service update site-web --yes --image node:v1 --env READY=yes \
                 --mount type=volume,source=site_data,target=/data"
            }
            Entry::Apply => "apply -f start.yaml",
            Entry::ServiceRollback => "service rollback site-web --to 1 --yes",
            Entry::Source => "source sync site",
            Entry::Terminal => return self.answer(accept).await,
            Entry::DashboardAppRollback => return self.submit("apps/site/rollback", names).await,
            Entry::DashboardServiceRollback => {
                return self.submit("rollouts/site-web/rollback", names).await;
            }
            Entry::GrpcUpdate | Entry::GrpcRelease => return self.call(entry, names).await,
        };

        let flag = if accept.is_empty() { String::new() } else { format!("--accept {accept}") };
        let output =
            self.project.command(&format!("warren {command} --detach {flag}"))?.output().await?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(matches!(output.status.code(), Some(0 | UNACCEPTED)), "{command}: {said}");
        Ok((!output.status.success()).then_some(said))
    }

    /// Rolls back on a terminal, and says yes if `accept` names this service.
    async fn answer(&self, accept: &str) -> anyhow::Result<Option<String>> {
        let answer = if accept.ends_with(":site-web") { "y" } else { "n" };
        let line = format!(
            "echo {answer} | script -qec 'warren service rollback site-web --to 1 --detach' /dev/null"
        );
        let output = self.project.command(&line)?.output().await?;
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(said.contains("Go ahead anyway? [y/N]"), "{said}");
        Ok((!output.status.success()).then_some(said))
    }

    /// Sends the dashboard's form for a rollback to 1, with a tick for each of these hazards.
    async fn submit(&self, path: &str, accept: Vec<String>) -> anyhow::Result<Option<String>> {
        let mut dashboard = self.fleet.node(0).dashboard()?;
        let link = dashboard.link().await?;
        let origin = link.split('/').take(3).collect::<Vec<_>>().join("/");
        let curl = format!("curl -sS -b cookies -c cookies -H 'Origin: {origin}'");

        // The link redirects to a secret path, under which the session has all its pages.
        let open = format!("{curl} -o /dev/null -w '%{{redirect_url}}' '{link}'");
        let url = self.project.expect(0, &open).await?.trim().to_owned() + path;
        let form = self.project.expect(0, &format!("{curl} '{url}'")).await?;
        let (_, rest) = form.split_once(r#"name="csrf_token" value=""#).context(form.clone())?;
        let token = rest.split('"').next().unwrap_or_default();

        let mut fields = format!("csrf_token={token}&request={}&to=1", RequestId::generate()?);
        for name in accept {
            fields += &format!("&accept.{name}=on");
        }
        let post = format!("{curl} -w '%{{http_code}}' -d '{fields}' '{url}'");
        let page = self.project.expect(0, &post).await?;
        if page.ends_with("303") {
            return Ok(None);
        }
        ensure!(page.ends_with("409") && page.contains(r#"type="checkbox""#), "{page}");
        Ok(Some(page))
    }

    async fn call(&self, entry: Entry, accept: Vec<String>) -> anyhow::Result<Option<String>> {
        let channel = connect(&self.fleet).await?;
        let spec = Some(self.spec.clone());
        let result = if matches!(entry, Entry::GrpcUpdate) {
            let request = v1::UpdateServiceRequest {
                service_id: "site-web".into(),
                spec,
                update_mask: vec!["*".into()],
                accept,
                ..Default::default()
            };
            ServicesClient::new(channel).update_service(request).await.map(drop)
        } else {
            let members = vec![v1::Member { spec, ..Default::default() }];
            let request =
                v1::ReleaseRequest { app: "site".into(), members, accept, ..Default::default() };
            AppsClient::new(channel).apply_release(request).await.map(drop)
        };
        refused_hazards(result)
    }
}

/// The names of the hazards for which a call was refused. `None` if it has succeeded.
fn refused_hazards<T>(result: Result<T, tonic::Status>) -> anyhow::Result<Option<String>> {
    let Err(error) = result.map_err(ApiError::from) else { return Ok(None) };
    ensure!(error.reason == "UNACCEPTED_HAZARD", "{error}");
    Ok(Some(error.hazards.iter().map(v1::Hazard::name).collect()))
}

async fn add_source(
    project: &Project,
    repository: &mut Repository,
    arguments: &str,
) -> anyhow::Result<()> {
    let url = repository.serve_ssh("host-key").await?;
    let said = project.expect(0, &format!("warren source add {arguments} --git {url}")).await?;
    let key = said.lines().find(|line| line.starts_with("ssh-")).context("a deploy key")?;
    repository.authorize(key)
}

async fn spec_of_web(fleet: &Fleet) -> anyhow::Result<ServiceSpec> {
    let request = v1::GetServiceRequest { service_id: "site-web".into() };
    let found = ServicesClient::new(connect(fleet).await?).get_service(request).await?;
    found.into_inner().service.and_then(|service| service.spec).context("a spec")
}

async fn connect(fleet: &Fleet) -> anyhow::Result<Channel> {
    let path = fleet.node(0).data_dir().join("warren.sock");
    let connector = tower::service_fn(move |_| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    });
    Ok(Endpoint::from_static("http://warren").connect_with_connector(connector).await?)
}

/// A database in a directory of its project.
const IN_PLACE: &str = "
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['./data:/var/lib/postgresql/data']
";

#[tokio::test]
async fn draining_the_node_of_an_in_place_app_needs_consent() {
    let test = concat!(module_path!(), "::draining_the_node_of_an_in_place_app_needs_consent");
    let run = async {
        let fleet = fleet_with(2, &["postgres:17"]).await?;
        let project = Project::new(&fleet, &[("one/compose.yaml", IN_PLACE)])?;
        project.expect(0, "cd one && warren deploy --in-place").await?;

        for flags in ["", "--accept stops-service:other"] {
            let drain = format!("warren node drain m1 {flags}");
            project.says(UNACCEPTED, &drain, "--accept stops-service:one-db").await?;
        }

        // These nodes share a filesystem, so the path is taken on the other one. `apps::recovery`
        // has a real move.
        project.says(1, "warren node drain m1 --move-volumes", "it isn't empty").await?;
        ensure!(!project.expect(0, "warren node ls").await?.contains("drain"));

        project.expect(0, "warren node drain m2").await?;
        project.expect(0, "warren node drain m1 --accept stops-service:one-db").await?;
        project.expect(0, "warren node drain m1 --deadline 1s --wait").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn second_database_on_the_same_directory_needs_consent() {
    let test = concat!(module_path!(), "::second_database_on_the_same_directory_needs_consent");
    let run = async {
        let fleet = fleet_with(1, &["postgres:17"]).await?;
        let project = Project::new(&fleet, &[("one/compose.yaml", IN_PLACE)])?;
        project.expect(0, "cd one && warren deploy --in-place").await?;

        // A second path through a symlink is refused outright. The first case below follows its
        // advice.
        let linked = "mkdir linked && cd linked && cp ../one/compose.yaml . && ln -s ../one/data && warren deploy --in-place";
        project.says(1, linked, "A symlink makes them the same").await?;

        // The directory has the same path, and then another one.
        for line in [
            "cd one && warren deploy --in-place -p staging",
            "mv one two && cd two && warren deploy --in-place",
        ] {
            project.says(UNACCEPTED, line, "which the service one-db writes to").await?;
        }
        ensure!(
            project.json("warren app ls").await?.as_array().is_some_and(|apps| apps.len() == 1)
        );

        project.expect(0, "warren app rm one --yes").await?;
        project.expect(0, "cd two && warren deploy --in-place").await.map(drop)
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn project_of_the_same_name_from_another_repository_needs_consent() {
    let test =
        concat!(module_path!(), "::project_of_the_same_name_from_another_repository_needs_consent");
    let run = async {
        let fleet = fleet_with(1, &["musl:v1"]).await?;
        let project = Project::new(&fleet, &[])?;
        for name in ["wiki", "shop"] {
            let service = format!(
                "{{image: 'musl:v1', command: sleep 1d, hostname: {name}, stop_grace_period: 1s}}"
            );
            project.write(
                &format!("{name}/docker/compose.yaml"),
                &format!("services: {{web: {service}}}"),
            )?;
            project
                .expect(
                    0,
                    &format!(
                        "cd {name}; git init -q; git remote add origin git@git.example:{name}"
                    ),
                )
                .await?;
        }

        project.expect(0, "cd wiki/docker; warren deploy").await?;
        project
            .says(
                UNACCEPTED,
                "cd shop/docker; warren deploy --yes",
                "deployed from git.example/wiki",
            )
            .await?;
        project.expect(0, "cd shop/docker; warren deploy --accept replaces-app").await?;
        project.says(0, "cd shop/docker; warren deploy", "up to date").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
