//! Runs the steps of the example workflow against the README's setup, with only what `token create`
//! prints.

use super::project::Project;
use super::ssh::Servers;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::http::Site;
use warren_test::images::Image;
use warren_test::{testbed, tree};

/// A GitHub runner: an empty home directory, no Warren, no SSH key, and the repository's variables
/// and secrets.
struct Runner {
    machine: Project,
    steps: Vec<Value>,
    /// The values of expressions such as `vars.WARREN_MANAGERS`.
    values: Vec<(&'static str, String)>,
}

impl Runner {
    /// Runs the step with this name as GitHub does, and returns its output.
    async fn step(&self, code: i32, name: &str) -> anyhow::Result<String> {
        let step = self.steps.iter().find(|step| step["name"] == name).context("a step")?;
        self.machine.write("step.sh", step["run"].as_str().context("a script")?)?;

        let mut variables = String::new();
        for (variable, expression) in step["env"].as_object().into_iter().flatten() {
            let known =
                self.values.iter().find(|(name, _)| *expression == format!("${{{{ {name} }}}}"));
            variables += &format!(" {variable}='{}'", known.context("a known expression")?.1);
        }

        let line = format!(
            "here=$PWD; mkdir -p home temp; touch path; cd shop; env -i HOME=$here/home RUNNER_TEMP=$here/temp \
             GITHUB_PATH=$here/path GITHUB_SHA=1f0c \
             PATH=$(cat ../path):/usr/local/bin:/usr/bin:/bin DOCKER_HOST=$DOCKER_HOST \
             DOCKER_BUILDKIT=0{variables} bash -e ../step.sh"
        );
        self.machine.expect(code, &line).await
    }
}

/// The word or words after `start` in the line of `text` that begins with it.
fn printed<'t>(text: &'t str, start: &str) -> anyhow::Result<&'t str> {
    let rest = text.lines().find_map(|line| line.trim().strip_prefix(start));
    rest.with_context(|| format!("no line starts with {start:?}: {text}"))
}

#[tokio::test]
async fn workflow_deploys_the_readmes_app() {
    let test = concat!(module_path!(), "::workflow_deploys_the_readmes_app");
    testbed::or_skip(test, Box::pin(deploy_from_ci()).await);
}

async fn deploy_from_ci() -> anyhow::Result<()> {
    let readme = std::fs::read_to_string(tree::root().join("README.md"))?;
    let compose = readme.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    // The workflow waits for the probation.
    let compose = compose
        .context("a compose file")?
        .replace("    build: .\n", "    build: .\n    x-warren: {update: {probation: 20s}}\n");

    let layers = tempfile::tempdir()?;
    let images = [Image::web("v1", layers.path())?, Image::web("v2", layers.path())?];
    let mut servers = Servers::boot(1).await?;
    servers.publish_release().await?;
    servers.load("m1", &images).await?;

    let laptop = &servers.laptop;
    laptop.write("shop/compose.yaml", &compose)?;
    laptop.write("shop/Dockerfile", "FROM acme/web:v1\n")?;
    laptop.expect(0, "warren node add root@m1 --yes").await?;
    laptop.expect(0, "cd shop; warren deploy --route web=shop.example").await?;
    let said = laptop.expect(0, "warren token create ci --role deployer --app shop").await?;

    let runner = new_runner(laptop, &said)?;
    runner.machine.write("shop/compose.yaml", &compose)?;
    runner.machine.write("shop/Dockerfile", "FROM acme/web:v2\n")?;
    runner.step(0, "Install Warren").await?;
    ensure!(runner.step(123, "Log in").await?.contains("firewall"));
    laptop.expect(0, &format!("ssh root@m1 ufw {}", printed(&said, "sudo ufw ")?)).await?;
    runner.step(0, "Log in").await?;
    runner.step(0, "Deploy").await?;

    let site = Site::http((servers.bed.machine(0).address, 80).into(), "shop.example");
    let (status, page) = site.get("/").await?;
    ensure!(status == 200 && page.contains("v2"), "{status} {page}");

    // It may only keep what it was given.
    for (old, new, refusal) in [
        ("8080:8080", "8081:8080", "can't publish ports"),
        ("8080:8080", "8080:9090", "can't publish ports"),
        ("uploads:/uploads", "/srv/uploads:/uploads", "can't mount directories"),
    ] {
        runner.machine.write("shop/compose.yaml", &compose.replace(old, new))?;
        ensure!(runner.step(1, "Deploy").await?.contains(refusal), "{new}");
    }

    // Nor does a rollback bring back what an administrator has removed.
    let as_runner = "cd home; export XDG_CONFIG_HOME=$PWD/.config; warren";
    let closed = compose.replace(r#"ports: ["8080:8080"]"#, "expose: [8080]");
    laptop.write("shop/compose.yaml", &closed)?;
    laptop.write("shop/Dockerfile", "FROM acme/web:v2\n")?;
    laptop.expect(0, "cd shop; warren deploy").await?;
    runner
        .machine
        .says(1, &format!("{as_runner} app rollback shop"), "can't publish ports")
        .await?;

    for file in [closed.replace("uploads:/uploads", "uploads:/uploads, '/etc:/host:ro'"), closed] {
        laptop.write("shop/compose.yaml", &file)?;
        laptop.expect(0, "cd shop; warren deploy").await?;
    }
    let roll_back = format!("{as_runner} service rollback shop-web");
    runner.machine.says(1, &roll_back, "can't return to a version that").await
}

/// `said` is the output of `token create`. The runner shares only Docker with the laptop, and its
/// release.
fn new_runner(laptop: &Project, said: &str) -> anyhow::Result<Runner> {
    let script = std::fs::read_to_string(tree::root().join("cmd/warren/packaging/install.sh"))?;
    laptop.write("install.sh", &script.replace("@VERSION@", env!("CARGO_PKG_VERSION")))?;

    let mut machine = Project::on_laptop()?;
    machine
        .environment
        .extend(laptop.environment.iter().filter(|(name, _)| *name == "DOCKER_HOST").cloned());

    let workflow = std::fs::read_to_string(tree::root().join("docs/examples/github-deploy.yml"))?;
    let workflow: Value = serde_saphyr::from_str(&workflow)?;
    let steps = workflow["jobs"]["deploy"]["steps"].as_array().context("steps")?.clone();
    let values = vec![
        ("vars.WARREN_RELEASE_URL", format!("file://{}", laptop.path("").display())),
        ("vars.WARREN_MANAGERS", printed(said, "WARREN_MANAGERS=")?.to_owned()),
        ("secrets.WARREN_ACCESS_TOKEN", format!("WRA-{}", printed(said, "WRA-")?)),
    ];
    Ok(Runner { machine, steps, values })
}
