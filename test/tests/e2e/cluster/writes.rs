//! Writes in flight when the leader dies. Callers get the true result, and a retried write is
//! applied only once.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::{join, join_all, join3, try_join_all};
use tokio::sync::watch;
use tonic::{Code, Request, Status};
use warren_test::api::Api;
use warren_test::cluster::Node;
use warren_test::{binary, wait};
use warren_wire::request::{REQUEST_ID, RequestId};
use warren_wire::v1::{
    CreateServiceRequest, GetServiceRequest, ListServicesRequest, Placement, RestartServiceRequest,
    ScaleServiceRequest, Service, ServiceSpec,
};

use super::{SOON, leader, three_managers, voters};

/// How many leaders to kill, each after a few more responses than the last.
const KILLS: usize = 6;
/// The number of concurrent writes of each kind.
const WRITERS: usize = 24;
/// The highest replica count that the concurrent writers request.
const REPLICAS_MAX: u32 = 60;

/// The outcome of a request to create a service.
#[derive(PartialEq, Eq, Debug)]
enum Told {
    Created,
    NotCreated,
    Unknown,
}

#[tokio::test]
async fn writes_report_true_results_and_apply_once_across_failover() {
    leaders_killed().await.unwrap();
}

async fn leaders_killed() -> anyhow::Result<()> {
    let mut managers = three_managers().await?;
    create(&Api::of(&managers[0]), "again").await.context("a service to restart")?;
    let before = generation(&managers[0]).await?;
    let mut told = Vec::new();
    for kill in 0..KILLS {
        let leads = leader(&managers, 0).await?;
        let mut followers = managers.iter().enumerate().filter(|(at, _)| *at != leads);
        let mut follower = || followers.next().map(|(_, node)| Api::of(node)).context("a follower");
        let (first, second) = (follower()?, follower()?);
        let answered = watch::Sender::new(0);
        let creates = (0..WRITERS).map(|number| {
            let (name, api) =
                (format!("e{kill}-{number}"), if number % 2 == 0 { &first } else { &second });
            let answered = &answered;
            async move {
                let told = told_by(create(api, &name).await);
                answered.send_modify(|count| *count += 1);
                (told, name)
            }
        });
        let restarts = (0..WRITERS).map(|_| restart_once([&first, &second]));
        let writes = join(join_all(creates), join_all(restarts));
        let by_command = restart_by_command(managers[(leads + 1) % 3].data_dir());
        let killed = async {
            answered.subscribe().wait_for(|count| *count >= 2 * kill).await?;
            managers[leads].crash()
        };
        let ((created, restarted), by_command, killed) = join3(writes, by_command, killed).await;
        killed?;
        by_command?;
        restarted.into_iter().collect::<anyhow::Result<()>>()?;
        told.extend(created);
        managers[leads].resume().await?;
        voters(&managers[leads], 3).await?;
    }
    let doubts = told.iter().filter(|(told, _)| *told == Told::Unknown).count();
    warren_test::say(&format!("{doubts} of {} creates in doubt", told.len()));
    let there = names(&managers[0]).await?;
    for (told, name) in &told {
        ensure!(
            *told != Told::Created || there.contains(name),
            "{name} was created and is not there"
        );
        ensure!(*told != Told::NotCreated || !there.contains(name), "{name} is there: {told:?}");
    }
    let restarts = u64::try_from(KILLS * (WRITERS + 1))?;
    ensure!(generation(&managers[0]).await? == before + restarts, "each restart is made once");
    Ok(())
}

async fn create(api: &Api, name: &str) -> Result<(), Status> {
    let nowhere =
        Placement { constraints: vec!["node.labels.none==there".to_owned()], ..Default::default() };
    let spec = ServiceSpec {
        name: name.to_owned(),
        image: "/bin/true".to_owned(),
        placement: Some(nowhere),
        ..Default::default()
    };
    let request = CreateServiceRequest { spec: Some(spec), skip_resolve: true, accept: Vec::new() };
    api.services.clone().create_service(request).await.map(drop)
}

/// What a caller who trusts the response would conclude.
fn told_by(response: Result<(), Status>) -> Told {
    let Err(status) = response else { return Told::Created };
    let hint = warren_wire::status::ApiError::from(status.clone()).hint;
    let unchanged = hint.is_some_and(|hint| hint.starts_with("nothing was changed"));
    match status.code() {
        Code::Unavailable if unchanged => Told::NotCreated,
        _ => Told::Unknown,
    }
}

/// Restarts the service, retrying through either manager until one reports success.
async fn restart_once(managers: [&Api; 2]) -> anyhow::Result<()> {
    let id = RequestId::generate()?.to_string();
    let mut ways = managers.into_iter().cycle();
    wait::until("the restart returns", SOON, async || {
        let mut request = Request::new(RestartServiceRequest {
            service_id: "again".to_owned(),
            accept: Vec::new(),
        });
        request.metadata_mut().insert(REQUEST_ID, id.parse()?);
        request.set_timeout(Duration::from_secs(5));
        let api = ways.next().context("a manager")?;
        api.services.clone().restart_service(request).await?;
        Ok(())
    })
    .await
}

/// The same through the CLI, against a manager that forwards the request.
async fn restart_by_command(data_dir: PathBuf) -> anyhow::Result<()> {
    let mut warren = tokio::process::Command::new(binary::warren()?);
    warren.args(["service", "restart", "again", "--detach"]).env("WARREN_DATA_DIR", data_dir);
    let output = warren.kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

async fn generation(node: &Node) -> anyhow::Result<u64> {
    let request = GetServiceRequest { service_id: "again".to_owned() };
    let response = Api::of(node).services.get_service(request).await?.into_inner();
    Ok(response.service.context("the service")?.generation)
}

async fn names(node: &Node) -> anyhow::Result<BTreeSet<String>> {
    let response =
        Api::of(node).services.list_services(ListServicesRequest::default()).await?.into_inner();
    let name = |service: Service| Some(service.spec?.name);
    Ok(response.services.into_iter().filter_map(name).collect())
}

#[tokio::test]
async fn response_reflects_its_own_write_and_no_later_one() {
    own_writes().await.unwrap();
}

async fn own_writes() -> anyhow::Result<()> {
    let managers = three_managers().await?;
    let apis: Vec<Api> = managers.iter().map(Api::of).collect();
    create(&apis[0], "web").await?;
    // Writes that arrive while the disk is busy are batched into one log entry, so later ones are
    // applied before the first response.
    let writes = (2..=REPLICAS_MAX).zip(apis.iter().cycle()).map(|(replicas, api)| async move {
        let service_id = "web".to_owned();
        let request = ScaleServiceRequest {
            service_id,
            replicas,
            expect_generation: 0,
            for_ms: 0,
            accept: Vec::new(),
        };
        let response = api.services.clone().scale_service(request).await?.into_inner();
        let shown = response.service.context("the service")?;
        let shown_replicas = shown.spec.context("its spec")?.replicas;
        let own = Some(replicas);
        ensure!(
            shown_replicas == own,
            "{shown_replicas:?} is the write of somebody else, not {own:?}"
        );
        anyhow::Ok(shown.generation)
    });
    let generations = try_join_all(writes).await?;
    let different: BTreeSet<&u64> = generations.iter().collect();
    ensure!(different.len() == generations.len(), "each write has its own: {generations:?}");
    Ok(())
}
