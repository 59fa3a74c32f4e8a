//! Cases from the public bug reports of other tools. Each test names its report.

use anyhow::ensure;
use warren_test::{testbed, wait};

use super::{IMAGE, file, project};
use crate::apps::fleet_with;
use crate::apps::project::Project;
use crate::node::SOON;

/// coollabsio/coolify#11142
#[tokio::test]
async fn hostname_cannot_hide_the_service_of_another_app() {
    let test = concat!(module_path!(), "::hostname_cannot_hide_the_service_of_another_app");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, "\n  db: {<<: *idle, hostname: box}")?;
        shop.expect(0, "warren deploy").await?;

        let blog = |name: &str, hostname: &str| {
            let services = format!("\n  {name}: {{<<: *idle, hostname: {hostname}}}");
            file(&services).replace("name: shop", "name: blog")
        };
        for (file, holder) in
            [(blog("store", "db"), "blog-store"), (blog("box", "other"), "shop-db")]
        {
            shop.write("blog.yaml", &file)?;
            shop.says(1, "warren deploy --file blog.yaml", &format!("give {holder} a")).await?;
        }

        // A rollback mustn't bring the hostname back once another app has that name.
        shop.write("compose.yaml", &file("\n  db: {<<: *idle}"))?;
        shop.expect(0, "warren deploy").await?;
        shop.expect(0, "warren deploy --file blog.yaml").await?;
        shop.says(1, "warren app rollback shop", "the hostname of shop-db is box").await?;

        let scoped = Project::logged_in(&fleet, "ci", "--role deployer --app blog").await?;
        scoped.write("compose.yaml", &blog("box", "pay.example"))?;
        scoped.says(1, "warren deploy", "needs the role host").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// moby/moby#43737
#[tokio::test]
async fn checks_that_hang_do_not_pile_up() {
    const SERVICES: &str = "
  web:
    <<: *idle
    healthcheck:
      test: 'if [ -e /stall ]; then echo >>/checks; sleep 2d; fi; true'
      interval: 1s
      timeout: 1s
";
    let test = concat!(module_path!(), "::checks_that_hang_do_not_pile_up");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.expect(0, "warren deploy").await?;
        shop.expect(0, "warren service exec shop-web -- busybox touch /stall").await?;

        wait::until("five checks have hung", SOON, async || {
            let checks =
                shop.expect(0, "warren service exec shop-web -- busybox cat /checks").await?;
            ensure!(checks.lines().count() >= 5, "{checks:?}");
            Ok(())
        })
        .await?;
        let processes = shop.expect(0, "warren service exec shop-web -- busybox ps").await?;
        let hung = processes.lines().filter(|line| line.ends_with("sleep 2d"));
        ensure!(hung.count() <= 1, "{processes}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// docker-archive/compose-cli#1870 and docker/compose#12303
#[tokio::test]
async fn run_has_the_entrypoint_and_the_variables_of_its_service() {
    const SERVICES: &str = "
  web:
    <<: *idle
    entrypoint: [busybox, env, FROM_ENTRYPOINT=yes]
    environment: {ZONE: $ZONE}
    volumes: ['empty:/run:ro']
volumes: {empty: }
";
    let test = concat!(module_path!(), "::run_has_the_entrypoint_and_the_variables_of_its_service");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.write(".env", "ZONE=north")?;
        shop.expect(0, "warren deploy").await?;

        let variables = shop.expect(0, "warren run shop-web -- busybox env").await?;
        ensure!(variables.contains("FROM_ENTRYPOINT=yes"), "{variables}");
        ensure!(variables.contains("ZONE=north"), "{variables}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
