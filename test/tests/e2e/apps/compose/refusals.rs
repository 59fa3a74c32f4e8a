//! What can't work is refused before anything changes, and the message says why.

use warren_test::fleet::Fleet;
use warren_test::testbed::{self, Plan};

use super::{IMAGE, file, project};
use crate::apps::project::Project;
use crate::apps::{docker, fleet_with};

const WITH_VOLUME: &str = "\n  db: {<<: *idle, volumes: ['data:/data']}\nvolumes:\n  data: ";

#[tokio::test]
async fn unusable_certificates_are_explained() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let project = project(&fleet, "\n  web: {<<: *idle, expose: [80]}")?;
        let create = "openssl req -x509 -subj /CN=shop.example -keyout key -out leaf -newkey";

        for (name, options, why) in [
            ("locked", "ed25519 -passout pass:secret", "has a passphrase"),
            ("curve", "ec -pkeyopt ec_paramgen_curve:P-521 -noenc", "use ECDSA with P-256"),
            ("common", "ed25519 -noenc", "subjectAltName=DNS:shop.example"),
        ] {
            project.expect(0, &format!("{create} {options}")).await?;
            project.expect(0, &format!("cat leaf key | warren secret create {name}")).await?;
            project
                .says(1, &format!("warren deploy --route web=shop.example,tls={name}"), why)
                .await?;
        }

        project
            .expect(
                0,
                "openssl req -x509 -subj /CN=CA -newkey ed25519 -noenc -keyout ca-key -out ca",
            )
            .await?;
        project.expect(0, &format!("{create} ed25519 -noenc -CA ca -CAkey ca-key")).await?;
        for (name, parts) in
            [("alone", "leaf key"), ("chain", "leaf ca key"), ("root", "ca ca-key")]
        {
            let said =
                project.expect(0, &format!("cat {parts} | warren secret create {name}")).await?;
            anyhow::ensure!(said.contains("intermediate") == (name == "alone"), "{said}");
        }
        Ok(())
    };
    testbed::or_skip(
        concat!(module_path!(), "::unusable_certificates_are_explained"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn volumes_that_cannot_be_used_are_refused() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let mut project = project(&fleet, WITH_VOLUME)?;
        project.write("short.yaml", &(file(WITH_VOLUME) + "{name: a}"))?;
        project.says(1, "warren deploy -f short.yaml", "two or more characters").await?;

        let options = "{name: memory, driver_opts: {type: tmpfs, device: tmpfs}}";
        project.write("options.yaml", &(file(WITH_VOLUME) + options))?;
        project.expect(0, "warren deploy -f options.yaml").await?;
        project.write("options.yaml", &(file(WITH_VOLUME) + "{name: memory}"))?;
        project.says(1, "warren deploy -f options.yaml --dry-run", "other driver_opts").await?;
        project.expect(0, "warren app rm shop --yes").await?;

        log_in_as_deployer(&fleet, &mut project).await?;
        docker(&fleet, 0, &["volume", "create", "shop_data"])?;
        project.says(1, "warren deploy", "leave everything running").await?;

        let thief = format!(
            "warren service create thief --image {IMAGE} --mount source=memory,target=/data"
        );
        project.says(1, &thief, "other driver_opts").await
    };
    testbed::or_skip(
        concat!(module_path!(), "::volumes_that_cannot_be_used_are_refused"),
        Box::pin(run).await,
    );
}

#[tokio::test]
async fn project_needs_docker() {
    let run = async {
        let fleet = Fleet::build(Plan::machines(1), 1, &[]).await?;
        let project = project(&fleet, "\n  web: {image: /bin/sleep, command: 1d}")?;
        project.says(1, "warren deploy", "add a node with Docker").await
    };
    testbed::or_skip(concat!(module_path!(), "::project_needs_docker"), Box::pin(run).await);
}

#[tokio::test]
async fn deployer_stays_out_of_a_shared_network() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        // The owner's check needs the other service, which therefore can't wait for it.
        let services = "\n  front: {<<: *idle, healthcheck: {test: fetch 127.0.0.1 80}}\
                        \n  back: {<<: *idle, command: httpd -f, network_mode: 'service:front'}";
        let mut project = project(&fleet, services)?;
        project.expect(0, "warren deploy").await?;

        log_in_as_deployer(&fleet, &mut project).await?;
        for command in
            ["warren service exec front -- sleep 0", "warren service update front --env A=1"]
        {
            let said = project.command(command)?.output().await?.stdout;
            anyhow::ensure!(String::from_utf8(said)?.contains("shares its network"), "{command}");
        }
        Ok(())
    };
    testbed::or_skip(
        concat!(module_path!(), "::deployer_stays_out_of_a_shared_network"),
        Box::pin(run).await,
    );
}

async fn log_in_as_deployer(fleet: &Fleet, project: &mut Project) -> anyhow::Result<()> {
    let token = project.expect(0, "warren token create ci --role deployer --quiet").await?;
    let home = project.path("").display().to_string();
    project.environment = vec![("HOME", home.clone()), ("XDG_CONFIG_HOME", home)];
    project
        .expect(0, &format!("echo {} | warren login {}", token.trim(), fleet.node(0).listen()))
        .await?;
    Ok(())
}
