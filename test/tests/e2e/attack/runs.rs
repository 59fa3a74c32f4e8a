//! `warren run` and its output need the same permissions as `service exec`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tonic::Code;
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;
use warren_wire::v1::{self, jobs_client::JobsClient, tasks_client::TasksClient};

use super::deployers::Person;

#[tokio::test]
async fn commands_and_their_output_are_protected() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let deployer = Person::with(&node, "ci", &["deployer"]).await?;
    let viewer = Person::with(&node, "bob", &["viewer"]).await?;
    let expected = |is_allowed: bool| (!is_allowed).then_some(Code::PermissionDenied);
    for (name, option) in [("plain", "--env=A=1"), ("protected", "--constraint=node.role==manager")]
    {
        node.ok(&["service", "create", name, "--mode=job", "--image=/bin/echo", option]).await?;
        node.ok(&["run", name, "hunter2"]).await?;
        let runs = wait::until("the run has ended", Duration::from_secs(60), async || {
            let runs = node.json(&["job", "runs", name]).await?;
            ensure!(runs[0]["status"] == "succeeded", "{runs:#}");
            Ok(runs)
        })
        .await?;
        let task_id = runs[0]["task_id"].as_str().context("a task")?.to_owned();
        for (person, is_allowed) in [(&deployer, name == "plain"), (&viewer, false)] {
            let mut tasks = TasksClient::new(person.channel.clone());
            let of_task = v1::LogsRequest { task_id: task_id.clone(), ..Default::default() };
            let refusal = tasks.logs(person.asks(of_task)).await.err().map(|status| status.code());
            ensure!(refusal != Some(Code::PermissionDenied) || !is_allowed, "{name}");
            ensure!(is_allowed || refusal == Some(Code::PermissionDenied), "{name}: {refusal:?}");
            let of_service = v1::LogsRequest { service_id: name.to_owned(), ..Default::default() };
            ensure!(
                tasks.logs(person.asks(of_service)).await?.into_inner().message().await?.is_none()
            );
            let start = v1::StartRunRequest {
                service_id: name.to_owned(),
                spec: Some(v1::RunSpec::default()),
                attach: None,
            };
            let started =
                JobsClient::new(person.channel.clone()).start_run(person.asks(start)).await;
            ensure!(started.err().map(|status| status.code()) == expected(is_allowed), "{name}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn scoped_token_runs_no_image_of_others() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let app = tempfile::tempdir()?;
    std::fs::write(app.path().join("job.yaml"), "name: shop-job\nmode: job\nimage: /bin/echo\n")?;
    node.ok(&["deploy", "--app=shop", "-f", &app.path().to_string_lossy()]).await?;
    let person = Person::with_flags(&node, "ci", &["--role=deployer", "--app=shop"]).await?;

    for image in ["3f2a", "sha256:3f2a", "warren.internal/bank/web"] {
        let spec = Some(v1::RunSpec { image: image.to_owned(), ..Default::default() });
        let start = v1::StartRunRequest { service_id: "shop-job".to_owned(), spec, attach: None };
        let started = JobsClient::new(person.channel.clone()).start_run(person.asks(start)).await;
        ensure!(
            started.is_err_and(|status| status.message().contains("limited to some apps")),
            "{image}"
        );
    }
    Ok(())
}
