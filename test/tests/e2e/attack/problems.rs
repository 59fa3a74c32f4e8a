//! A token that's limited to some apps learns nothing about other apps or the nodes from the list
//! of problems.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::ensure;
use warren_test::cluster::{Node, Runtime};
use warren_test::wait;
use warren_wire::v1::{self, ProblemKind, clusters_client::ClustersClient};

use super::deployers::Person;
use crate::node::create_web;

#[tokio::test]
async fn scoped_token_only_sees_the_problems_of_its_apps() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    for app in ["shop", "bank"] {
        let files = tempfile::tempdir()?;
        let job = format!("name: {app}-job\nmode: job\nimage: /bin/false\n");
        std::fs::write(files.path().join("job.yaml"), job)?;
        node.ok(&["deploy", "--app", app, "-f", &files.path().to_string_lossy()]).await?;
        node.command(&["job", "run", &format!("{app}-job")]).await?;
    }

    // The node reports this port by the name of its service.
    create_web(&node, Runtime::Process, "vault", &[]).await?;
    let _taken = TcpListener::bind(node.published(18_087))?;
    node.ok(&["service", "update", "vault", "--publish=18087:http", "--detach"]).await?;

    let viewer = Person::with(&node, "ann", &["viewer"]).await?;
    wait::until("a viewer sees all problems", Duration::from_secs(60), async || {
        let listed = problems(&viewer).await?;
        let count = |kind| listed.iter().filter(|problem| problem.kind() == kind).count();
        ensure!(count(ProblemKind::JobFailed) == 2, "{listed:#?}");
        ensure!(count(ProblemKind::NodeReported) > 0, "{listed:#?}");
        Ok(())
    })
    .await?;

    let scoped = Person::with_flags(&node, "ci", &["--role=viewer", "--app=shop"]).await?;
    let listed = problems(&scoped).await?;
    let names: Vec<_> = listed.iter().map(|problem| problem.name.as_str()).collect();
    ensure!(names == ["shop-job"], "{listed:#?}");
    Ok(())
}

async fn problems(person: &Person) -> anyhow::Result<Vec<v1::Problem>> {
    let mut clusters = ClustersClient::new(person.channel.clone());
    let listed = clusters.list_problems(person.asks(v1::ListProblemsRequest::default())).await?;
    Ok(listed.into_inner().problems)
}
