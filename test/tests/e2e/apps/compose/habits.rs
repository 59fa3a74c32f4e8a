//! The commands that Compose users know.

use anyhow::ensure;
use warren_test::http::Site;
use warren_test::{testbed, wait};

use super::{IMAGE, project};
use crate::apps::{docker, fleet_with};
use crate::node::SOON;

/// `web` has a first step with an image that only the cluster has.
const SITE: &str = "
  db: {<<: *idle, volumes: [/data], healthcheck: {test: 'true'}}
  web:
    <<: *idle
    command: sh -c 'echo hello >/index.html; exec httpd -f -h /'
    expose: [80]
    depends_on: {db: {condition: service_healthy}}
    pre_start: [{image: 'warren.internal/musl:v1', command: sleep 0}]
";

#[tokio::test]
async fn site_keeps_its_route_through_deploys_and_stops() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = project(&fleet, SITE)?;
        let site = Site::http(fleet.node(0).published(80), "shop.example");
        let serves = || {
            wait::until("the site is up", SOON, async || {
                ensure!(site.get("/").await?.1.contains("hello"));
                Ok(())
            })
        };

        project.expect(0, "warren image push musl:v1").await?;
        project.expect(0, "warren deploy --route web=shop.example").await?;
        project.says(0, "warren deploy", "up to date").await?;
        serves().await?;

        for start in ["warren app start", "warren deploy"] {
            let said = project.expect(0, "warren app stop").await?;
            ensure!(said.contains("shop-web stopped\nStopping shop-db"), "{said}");
            ensure!(docker(&fleet, 0, &["ps", "--quiet"])?.trim().is_empty());
            project.says(0, "warren app ls", "stopped").await?;

            project.expect(0, start).await?;
            serves().await?;
        }

        let before = docker(&fleet, 0, &["ps", "--quiet"])?;
        project.expect(0, "warren app restart").await?;
        ensure!(!docker(&fleet, 0, &["ps", "--quiet"])?.lines().any(|id| before.contains(id)));

        project.expect(0, "warren deploy --route-rm shop.example").await?;
        ensure!(!project.expect(0, "warren route ls").await?.contains("shop-web"));

        project.says(3, "cd /; warren service logs db", "did you mean shop-db?").await?;
        project.says(2, "warren app rm --yes", "<NAME>").await
    };
    testbed::or_skip(
        concat!(module_path!(), "::site_keeps_its_route_through_deploys_and_stops"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn files_and_directories_are_copied_both_ways() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = project(&fleet, "\n  db: {<<: *idle, volumes: [/data]}")?;
        project.expect(0, "warren deploy").await?;
        project.expect(0, "warren service exec db -- busybox --install -s /usr/local/bin").await?;
        project
            .expect(0, "mkdir -p db/inner && head -c 3000000 /dev/urandom >'db/inner/a b'")
            .await?;

        project.expect(0, "warren service cp db db:/data").await?;
        project.expect(0, "warren service cp db.1:/data/db copy").await?;
        project.expect(0, "diff -r db copy").await?;

        project.expect(0, "warren service cp 'db/inner/a b' db:/data/renamed").await?;
        project.expect(0, "warren service cp db:/data/renamed .").await?;
        project.says(1, "warren service cp db:/missing renamed", "No such file").await?;
        project.expect(0, "cmp renamed 'db/inner/a b'").await?;
        project.says(1, "warren service cp renamed db:/missing/file", "the copy failed").await
    };
    testbed::or_skip(
        concat!(module_path!(), "::files_and_directories_are_copied_both_ways"),
        Box::pin(run).await,
    );
}
