//! A service keeps seeing its data.

use anyhow::{Context as _, ensure};
use warren_test::git::Repository;
use warren_test::testbed;

use super::{IMAGE, file, project};
use crate::apps::fleet_with;

const NESTED: &str = "
  db: {<<: *idle, volumes: ['./data/db:/db', './empty:/empty:ro'], environment: [VERSION]}
  backup: {<<: *idle, volumes: ['./data:/all:ro']}
";

/// Each member only becomes healthy once it has reached the next one.
const PEERS: &str = "
  a: &peer
    <<: *idle
    command: sh -c 'echo up >/data/index.html; exec httpd -f -p 2379 -h /data'
    expose: [2379]
    volumes: ['a:/data']
    environment: {NEXT: b}
    healthcheck: {test: 'busybox wget -qO- http://localhost:2379 && fetch $$NEXT 2379 | busybox grep ^up'}
  b: {<<: *peer, volumes: ['b:/data'], environment: {NEXT: c}}
  c: {<<: *peer, volumes: ['c:/data'], environment: {NEXT: a}}
volumes: {a: , b: , c: }
";

#[tokio::test]
async fn relative_paths_keep_their_data() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = project(&fleet, NESTED)?;
        project.says(0, "warren deploy", "--in-place").await?;

        // Like RabbitMQ, it files its data under its hostname.
        project.expect(0, "warren service exec db -- sh -c 'echo queue >/db/$HOSTNAME'").await?;
        project.says(0, "warren service exec backup -- sh -c 'cat /all/db/*'", "queue").await?;

        project.write("data/db/README", "local")?;
        project.write(".env", "VERSION=2")?;
        project.says(0, "warren deploy", "stays the volume").await?;
        project.says(0, "warren service exec db -- sh -c 'cat /db/$HOSTNAME'", "queue").await?;

        project.write("compose.yaml", &(file(NESTED) + "x-warren: {paths: {./data/db: files}}"))?;
        project.says(2, "warren deploy", "/db is the volume").await?;

        project.write("compose.yaml", &file(NESTED))?;
        project.says(2, "warren deploy --in-place", "/db is the volume").await?;
        project.expect(0, "warren deploy --in-place --accept leaves-data").await?;
        project.expect(0, "warren service exec db -- sh -c 'echo edited >>/db/README'").await?;
        ensure!(std::fs::read_to_string(project.path("data/db/README"))? == "localedited\n");
        project.says(0, "warren deploy", "up to date").await?;

        let second_checkout = super::project(&fleet, NESTED)?;
        second_checkout.says(2, "warren deploy --in-place", "/db is the host's /").await?;

        project.write(".env", "VERSION=3")?;
        project.says(8, "warren deploy --dry-run", "variables from .env").await
    };
    testbed::or_skip(
        concat!(module_path!(), "::relative_paths_keep_their_data"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn peers_are_spread_and_stay_with_their_volumes() {
    let run = async {
        let fleet = fleet_with(3, &[IMAGE]).await?;
        let project = project(&fleet, PEERS)?;
        let said = project.expect(0, "warren deploy --wait-timeout 2m").await?;
        for node in ["m1", "m2", "m3"] {
            ensure!(
                said.lines().any(|line| line.contains("+ volume") && line.ends_with(node)),
                "{said}"
            );
        }

        project.says(1, "warren deploy --on m2", "warren volume move").await?;
        project.says(2, "warren node drain m2", "--accept stops-service:").await?;
        ensure!(!project.expect(0, "warren node ls").await?.contains("drain"));
        Ok(())
    };
    testbed::or_skip(
        concat!(module_path!(), "::peers_are_spread_and_stay_with_their_volumes"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn source_mounts_paths_like_deploy_and_keeps_their_data() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = project(&fleet, NESTED)?;
        let mut repository = Repository::create()?;
        repository.commit(&[
            ("compose.yaml", &file(NESTED)),
            ("data/db/.gitkeep", ""),
            ("data/bin/backup", "script"),
        ])?;

        let url = repository.serve_ssh("host-key").await?;
        let said = project.expect(0, &format!("warren source add shop --git {url}")).await?;
        repository.authorize(
            said.lines().find(|line| line.starts_with("ssh-")).context("a deploy key")?,
        )?;
        project.expect(0, "warren source sync shop").await?;
        project.expect(0, "warren service exec db -- sh -c 'echo rows >/db/table'").await?;

        repository.commit(&[("data/db/README", "text")])?;
        project.expect(0, "warren source sync shop").await?;
        project
            .says(
                0,
                "warren service exec backup -- cat /all/bin/backup /all/db/table",
                "scriptrows",
            )
            .await?;

        repository.commit(&[("compose.yaml", &file(&NESTED.replace("data/db", "typo")))])?;
        project.says(2, "warren source sync shop", "--accept leaves-data:shop-db").await?;
        let listed = project.expect(0, "warren source ls").await?;
        let advice = listed.split('`').nth(1).context(listed.clone())?;

        // The consent is for that commit, not for whatever has been pushed since.
        repository.commit(&[("compose.yaml", &file(&NESTED.replace("data/db", "other")))])?;
        project.says(7, advice, "the head of").await?;
        project.expect(0, "warren source sync shop --accept leaves-data:shop-db").await.map(drop)
    };
    testbed::or_skip(
        concat!(module_path!(), "::source_mounts_paths_like_deploy_and_keeps_their_data"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn uploads_may_be_nested_and_cover_a_volume_of_the_image() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let mounts = "['./settings:/config:ro', './extra.conf:/config/more/b.conf']";
        let project = project(
            &fleet,
            &format!("\n  web: {{<<: *idle, image: web, build: ., volumes: {mounts}}}"),
        )?;
        project.write("Dockerfile", &format!("FROM {IMAGE}\nVOLUME /config"))?;
        project.write("settings/a.conf", "one")?;
        project.write("extra.conf", "two")?;

        project.expect(0, "warren deploy").await?;
        project
            .says(0, "warren service exec web -- cat /config/a.conf /config/more/b.conf", "onetwo")
            .await
    };
    testbed::or_skip(
        concat!(module_path!(), "::uploads_may_be_nested_and_cover_a_volume_of_the_image"),
        Box::pin(run).await,
    );
}
