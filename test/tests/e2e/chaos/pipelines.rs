//! Two Python pipelines release good and bad images to one service, while the leader is killed and
//! cut off.
//!
//! Each image is a script that logs its start, so the test knows what has run without asking
//! Warren.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tonic::Code;
use warren_test::api::Api;
use warren_test::fleet::Fleet;
use warren_test::{binary, tree, wait};
use warren_wire::v1::{WatchEventsRequest, WatchRolloutRequest};

use super::{of_processes, others};

const MANAGERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(300);
/// How long the cluster is left alone between two faults, and how long a leader is cut off.
const CALM: Duration = Duration::from_secs(8);

/// The service without its image. The start and the first step each need an approval.
const MANIFEST: &str = "
name: web
placement: {constraints: [node.role==worker]}
update: {strategy: canary, min_ready: 1s, scale_down_delay: 0s, failure_action: pause}
canary: {steps: [{weight: 50, hold: 1s, approve: {min: 1}}, {weight: 100, hold: 1s}]}
";

/// The directory with a login, the generated client and the images.
struct Workspace(PathBuf);

/// One run of the pipeline.
#[derive(Debug)]
struct Run {
    image: String,
    is_bad: bool,
    /// What it has printed.
    rollout_id: String,
    result: String,
    /// The cluster's record of that rollout.
    record: Value,
}

impl Workspace {
    async fn prepare(fleet: &Fleet) -> anyhow::Result<Self> {
        let node = fleet.node(0);
        let workspace = Self(node.scratch("pipelines"));
        std::fs::create_dir_all(&workspace.0)?;
        // Each task runs as a user of its own.
        let log = std::fs::File::create(workspace.0.join("started"))?;
        log.set_permissions(std::fs::Permissions::from_mode(0o666))?;

        let token = ["token", "create", "ci", "--role=deployer", "--role=approver", "--quiet"];
        let token = node.ok(&token).await?;
        workspace.warren(&["login", node.listen(), "--token", token.trim()]).await?;
        workspace.warren(&["context", "export", "api"]).await?;
        let addresses = std::fs::read_to_string(workspace.0.join("api/addresses"))?;
        ensure!(addresses.lines().count() == MANAGERS, "{addresses}");

        let generate = r#"cp "$1"/docs/examples/*.py . &&
            python-grpc -m grpc_tools.protoc -I "$1/proto" --python_out=. --grpc_python_out=. "$1"/proto/warren/v1/*.proto"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", generate, "sh"]).arg(tree::root());
        let output = workspace.run(shell).await?;
        ensure!(output.status.success(), "{output:?}");

        let manifest = format!("image: {}{MANIFEST}", workspace.image("first", false)?);
        let said = node.command_with_input(&["apply", "-f", "-"], &manifest).await?;
        ensure!(said.code == Some(0), "{said:#?}");
        node.ok(&["service", "update", "web", "--approve-roles=approver"]).await?;
        Ok(workspace)
    }

    fn image(&self, name: &str, is_bad: bool) -> anyhow::Result<String> {
        let path = self.0.join(name);
        let work = if is_bad { "exit 1" } else { "exec sleep 100000" };
        let log = self.0.join("started");
        std::fs::write(
            &path,
            format!("#!/bin/sh\necho {} >>{}\n{work}\n", path.display(), log.display()),
        )?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        Ok(path.display().to_string())
    }

    async fn run(&self, mut command: Command) -> anyhow::Result<Output> {
        command.env_remove("WARREN_DATA_DIR").env("XDG_CONFIG_HOME", self.0.join("config"));
        Ok(timeout(TIMEOUT, command.current_dir(&self.0).kill_on_drop(true).output()).await??)
    }

    async fn warren(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut warren = Command::new(binary::warren()?);
        warren.args(arguments);
        let output = self.run(warren).await?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs the pipeline `count` times. Every third image is bad.
    async fn pipeline(
        &self,
        name: &str,
        count: u64,
        delay_seconds: u64,
    ) -> anyhow::Result<Vec<Run>> {
        let mut runs = Vec::new();
        for number in 0..count {
            // The pauses differ, so that some rollouts end by themselves and others are replaced at
            // any stage.
            sleep(Duration::from_secs(number * delay_seconds % 17)).await;

            let is_bad = number % 3 == 1;
            let image = self.image(&format!("{name}-{number}"), is_bad)?;
            let mut python = Command::new("python-grpc");
            python.args(["pipeline.py", "api", "web", &image]);
            let output = self.run(python).await?;

            let printed = String::from_utf8_lossy(&output.stdout);
            let (rollout_id, result) =
                printed.trim().split_once(' ').with_context(|| format!("{output:?}"))?;
            let status = ["rollout", "status", "web", "--rollout", rollout_id, "--output=json"];
            let record =
                wait::until("its record", TIMEOUT, async || self.warren(&status).await).await?;
            runs.push(Run {
                image,
                is_bad,
                rollout_id: rollout_id.to_owned(),
                result: result.to_owned(),
                record: serde_json::from_str(&record)?,
            });
        }
        Ok(runs)
    }

    /// Runs two pipelines at once, first while updates replace each other and then while they
    /// queue.
    async fn compete(&self, rollouts: u64) -> anyhow::Result<Vec<Run>> {
        let mut runs = Vec::new();
        for on_update in ["replace", "queue"] {
            let setting = format!("--set=update.on_update={on_update}");
            let set = ["service", "update", "web", "--detach", &setting];
            wait::until("on_update is set", TIMEOUT, async || self.warren(&set).await).await?;

            let names = [format!("ann-{on_update}"), format!("bob-{on_update}")];
            let (of_ann, of_bob) = tokio::try_join!(
                self.pipeline(&names[0], rollouts / 4, 5),
                self.pipeline(&names[1], rollouts / 4, 7)
            )?;
            runs.extend(of_ann.into_iter().chain(of_bob));
        }
        Ok(runs)
    }
}

impl Run {
    /// Checks the reported result against the cluster's record, and against what has really
    /// `started`.
    fn check(&self, started: &str) -> anyhow::Result<()> {
        ensure!(self.record["to_image"] == self.image, "it's the result of another image");
        let has_run = started.lines().any(|image| image == self.image);
        let outcome = self.record["outcome"].as_str().unwrap_or_default();
        let is_true = match self.result.as_str() {
            "live" => outcome == "completed" && has_run && !self.is_bad,
            "superseded" => outcome == "superseded" || outcome == "cancelled",
            "failed ROLLBACK_CAUSE_CRASHED" => outcome == "rolled-back" && has_run && self.is_bad,
            _ => false,
        };
        ensure!(is_true, "the result isn't true");

        let approvals = self.record["approvals"].as_array().context("approvals")?;
        let own = format!(": tested {}", self.image);
        let is_own = |approval: &Value| approval.as_str().is_some_and(|text| text.ends_with(&own));
        ensure!(approvals.iter().all(is_own), "it has another image's approval");
        let needed = if outcome == "completed" { 2 } else { usize::from(has_run) };
        ensure!(approvals.len() >= needed, "it has passed a gate without an approval");
        Ok(())
    }

    /// The position of its rollout in the service's history.
    fn order(&self) -> u64 {
        self.rollout_id.trim_start_matches('r').parse().unwrap_or_default()
    }
}

/// Kills the leader and cuts it off, in turns, until it's cancelled.
async fn disturb(fleet: &mut Fleet, faults: &mut u32) -> anyhow::Result<()> {
    loop {
        sleep(CALM).await;
        let leader = fleet.leader(0).await?;
        if faults.is_multiple_of(2) {
            fleet.node_mut(leader).crash()?;
            sleep(CALM / 2).await;
            fleet.resume(&[leader]).await?;
        } else {
            fleet.bed().part(&[leader])?;
            sleep(CALM).await;
            fleet.bed().heal()?;
        }
        *faults += 1;
    }
}

#[expect(clippy::print_stderr, reason = "the counts show how much a passing run has covered")]
async fn race(test: &str, rollouts: u64) -> anyhow::Result<()> {
    let Some(mut fleet) = of_processes(test, MANAGERS + 1, MANAGERS).await else { return Ok(()) };
    let _inside = fleet.bed().enter()?;
    let workspace = Workspace::prepare(&fleet).await?;

    let mut faults = 0;
    let runs = tokio::select! {
        runs = workspace.compete(rollouts) => runs?,
        result = disturb(&mut fleet, &mut faults) => return result,
    };

    let started = std::fs::read_to_string(workspace.0.join("started"))?;
    for run in &runs {
        run.check(&started).with_context(|| format!("{run:#?}"))?;
    }

    // No error handler has rolled back more than its own rollout.
    let live = runs.iter().filter(|run| run.result == "live");
    let last_live = live.max_by_key(|run| run.order()).context("no release has succeeded")?;
    wait::until("the last good image is the service's", TIMEOUT, async || {
        let service = workspace.warren(&["service", "inspect", "web", "--output=json"]).await?;
        ensure!(service.contains(&format!("\"{}\"", last_live.image)), "{service}");
        Ok(())
    })
    .await?;

    let count = |result: &str| runs.iter().filter(|run| run.result.starts_with(result)).count();
    let [live, failed, superseded] = ["live", "failed", "superseded"].map(count);
    eprintln!("{live} live, {failed} failed and {superseded} superseded, during {faults} faults");
    ensure!(failed > 0 && faults >= 2, "too little has gone wrong to prove anything");
    Ok(())
}

#[tokio::test]
async fn each_pipeline_learns_the_truth_about_its_own_version() -> anyhow::Result<()> {
    race("each_pipeline_learns_the_truth_about_its_own_version", 12).await
}

#[tokio::test]
async fn watch_through_a_follower_ends_when_the_leader_is_lost() -> anyhow::Result<()> {
    let test = "watch_through_a_follower_ends_when_the_leader_is_lost";
    let Some(mut fleet) = of_processes(test, MANAGERS, MANAGERS).await else { return Ok(()) };
    let create = ["service", "create", "web", "--image=/bin/true", "--replicas=0"];
    fleet.node(0).ok(&create).await?;

    for is_killed in [false, true] {
        fleet.all_vote().await?;
        let leader = fleet.leader(0).await?;
        let mut api = Api::of(fleet.node(others(&fleet, leader)[0]));
        let request = WatchRolloutRequest { service_id: "web".into(), ..Default::default() };
        let mut rollouts = api.rollouts.watch_rollout(request).await?.into_inner();
        let request = WatchEventsRequest { follow: true, ..Default::default() };
        let mut events =
            Api::of(fleet.node(leader)).events.watch_events(request).await?.into_inner();

        if is_killed {
            fleet.node_mut(leader).crash()?
        } else {
            fleet.bed().part(&[leader])?
        }
        let code = timeout(TIMEOUT, end_of(&mut rollouts)).await?;
        ensure!(code == Some(Code::Unavailable), "killed: {is_killed}, {code:?}");
        if !is_killed {
            ensure!(timeout(TIMEOUT, end_of(&mut events)).await? == Some(Code::Unavailable));
            fleet.bed().heal()?;
        }
    }
    Ok(())
}

/// Reads a stream to its end, and returns the code of its error.
async fn end_of<M>(stream: &mut tonic::Streaming<M>) -> Option<Code> {
    loop {
        match stream.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return None,
            Err(status) => return Some(status.code()),
        }
    }
}

mod nightly {
    #[tokio::test]
    async fn sixty_rollouts() -> anyhow::Result<()> {
        super::race("nightly::sixty_rollouts", 60).await
    }
}
