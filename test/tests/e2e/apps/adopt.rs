//! Takes WordPress, MariaDB and RabbitMQ over from the real Compose.

use super::fleet_with;
use super::project::Project;
use anyhow::ensure;
use warren_test::fleet::SOON;
use warren_test::{testbed, wait};

/// It has a bind mount, a named volume and an anonymous one. RabbitMQ files its data under its
/// hostname.
const COMPOSE: &str = "
name: blog
services:
  web:
    build: .
    restart: always
    ports: ['8080:80']
    volumes: ['./uploads:/usr/share/wordpress/uploads']
    depends_on: {db: {condition: service_started}, migrate: {condition: service_completed_successfully}}
  migrate:
    image: stores:v1
    user: root
    entrypoint: [sh, -c, 'echo once >>/uploads/runs.txt']
    volumes: ['./uploads:/uploads']
  db:
    image: stores:v1
    restart: on-failure:5
    entrypoint: [sh, -c, 'mkdir -p /data/blog && exec $$0 $$*', mariadbd]
    command: --no-defaults --datadir=/data --socket=/tmp/socket --skip-grant-tables ${MISTAKE:-}
    volumes: ['${VOLUME:-db}:/data']
  queue:
    image: rabbitmq:3
    restart: unless-stopped
volumes: {db: {}, other: {}}
";

const POLICIES: &str = "docker inspect --format '{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}' \
    blog-web-1 blog-db-1 blog-queue-1 | xargs";

async fn eventually_says(project: &Project, line: &str, text: &str) -> anyhow::Result<()> {
    let line = format!("sleep 1; {line}");
    wait::until(&line, SOON, async || project.says(0, &line, text).await).await
}

#[tokio::test]
async fn running_project_is_adopted_with_its_data_or_given_back() {
    let test = concat!(module_path!(), "::running_project_is_adopted_with_its_data_or_given_back");
    let run = async {
        let fleet = fleet_with(1, &["wordpress:6", "stores:v1", "stores:v2", "rabbitmq:3"]).await?;
        let project = Project::new(
            &fleet,
            &[("compose.yaml", COMPOSE), ("Dockerfile", "FROM wordpress:6\nENV BUILD=1\n")],
        )?;
        let get = format!("curl -sS --noproxy '*' http://{}", fleet.node(0).published(8080));
        let title = format!("{get}/ | grep '<title>'");

        project.expect(0, "docker build --quiet --tag blog-web . && docker-compose --progress quiet up --detach").await?;
        let form = "weblog_title=Adopted&user_name=ann&admin_email=ann@example.com";
        eventually_says(
            &project,
            &format!("{get}/wp-admin/install.php?step=2 --data '{form}' >/dev/null; {title}"),
            "Adopted",
        )
        .await?;
        eventually_says(
            &project,
            "docker exec blog-queue-1 amqp-declare-queue --durable --queue mail",
            "mail",
        )
        .await?;
        project.expect(0, "docker exec blog-queue-1 amqp-publish --persistent --routing-key mail --body hello").await?;
        let policies = project.expect(0, POLICIES).await?;

        // Neither a moved tag nor a changed Dockerfile may upgrade anything.
        project
            .expect(0, "docker tag stores:v1 stores:old && docker tag stores:v2 stores:v1")
            .await?;
        project.write("Dockerfile", "FROM wordpress:6\nENV BUILD=2\n")?;

        project.says(1, "warren deploy --in-place", "deploy --adopt").await?;
        project
            .says(1, "export VOLUME=other; warren deploy --adopt --yes", "has blog_db at /data")
            .await?;
        project
            .says(6, "export MISTAKE=--nonsense; warren deploy --adopt --yes", "started again")
            .await?;
        ensure!(project.expect(0, POLICIES).await? == policies);
        eventually_says(&project, &title, "Adopted").await?;
        eventually_says(
            &project,
            "docker exec blog-queue-1 amqp-declare-queue --durable --queue mail",
            "mail",
        )
        .await?;

        // A hostname whose DNS records haven't moved yet is no reason to give the project back.
        let adopt = "warren deploy --adopt --yes --route web=blog.test,tls=auto";
        let said = project.expect(0, adopt).await?;
        ensure!(said.contains("no certificate") && !said.contains("live at https"), "{said}");
        project.says(0, POLICIES, "false no false no false no").await?;
        project.expect(0, "docker-compose --progress quiet down").await?;
        project.says(0, &title, "Adopted").await?;
        ensure!(project.expect(0, &format!("{get}/uploads/runs.txt")).await? == "once\n");
        project.says(0, "warren service exec db -- printenv VERSION", "v1").await?;
        project
            .says(
                0,
                "warren service exec web -- php -r 'echo \"build \", getenv(\"BUILD\");'",
                "build 1",
            )
            .await?;

        // The message only survives a new container if that has the same hostname again.
        project.write(
            "compose.yaml",
            &COMPOSE.replace("restart: unless-stopped", "environment: {CHANGED: 1}"),
        )?;
        project.expect(0, "warren deploy --route-rm blog.test").await?;
        eventually_says(&project, "warren service exec queue -- amqp-get --queue mail", "hello")
            .await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
