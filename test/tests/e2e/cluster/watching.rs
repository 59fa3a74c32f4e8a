//! Commands that are waiting when the manager they're connected to is killed.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use warren_test::cluster::{Node, Runtime};
use warren_test::rollout::Web;
use warren_test::{binary, wait};
use warren_wire::v1::RolloutPhase;

use super::{SOON, joined, leader, three_managers, voters};

/// An update during which a manager is killed.
struct Case {
    /// The phase in which the manager is killed.
    phase: RolloutPhase,
    /// Whether the command talks to the leader. Otherwise it talks to a follower.
    leads: bool,
    /// Whether the manager comes back before the rollout ends. Traffic can then move sooner,
    /// because its DNS server answers.
    returns: bool,
    flags: &'static [&'static str],
    exit: i32,
}

const CASES: [Case; 3] = [
    Case {
        phase: RolloutPhase::Updating,
        leads: true,
        returns: true,
        flags: &["--env", "VERSION=v2"],
        exit: 0,
    },
    Case {
        phase: RolloutPhase::RollingBack,
        leads: true,
        returns: false,
        flags: &["--env", "FAULT_CRASH_AFTER_S=0"],
        exit: 6,
    },
    Case {
        phase: RolloutPhase::Holding,
        leads: false,
        returns: true,
        flags: &[
            "--env=FAULT_CRASH_AFTER_S=off",
            "--env=VERSION=v3",
            "--strategy=canary",
            "--canary-steps=50,100",
            "--canary-window=2s",
        ],
        exit: 0,
    },
];

#[tokio::test]
async fn command_reports_the_outcome_whichever_manager_is_killed() {
    managers_killed().await.unwrap();
}

async fn managers_killed() -> anyhow::Result<()> {
    let mut managers = three_managers().await?;
    let _worker = joined(&managers[0], "worker", "w1").await?;
    let image = Runtime::Process.web_image("v1").await?;
    let create = ["service", "create", "web", "--image", &image];
    // An old task stops before its new one starts, so a rollback has to start it again. That takes
    // a moment.
    let pace = ["--order=stop-first", "--min-ready=1s", "--set=update.scale_down_delay=0s"];
    let place = ["--constraint", "node.role==worker"];
    managers[0].ok(&[&create[..], &pace, &place].concat()).await?;
    for (revision, case) in (2..).zip(&CASES) {
        let leads = leader(&managers, 0).await?;
        let at = if case.leads { leads } else { (leads + 1) % 3 };
        let web = Web::of(&managers[(at + 1) % 3], "web", image.clone());
        let node = ("WARREN_DATA_DIR", managers[at].data_dir());
        let killed = async {
            reach(&web, revision, case.phase).await?;
            managers[at].crash()?;
            wait::until("the others continue", SOON, async || web.rollout().await).await?;
            if case.returns { managers[at].resume().await } else { Ok(()) }
        };
        tokio::try_join!(update(&node, case.flags, case.exit), killed)
            .with_context(|| format!("killed while {}", case.phase))?;
        if !case.returns {
            managers[at].resume().await?;
        }
        voters(&managers[at], 3).await?;
        web.end().await?;
    }
    each_killed(&mut managers, &image).await
}

/// A logged-in user waits for an approval while each manager is killed and restarted.
async fn each_killed(managers: &mut [Node], image: &str) -> anyhow::Result<()> {
    let home = tempfile::tempdir()?;
    let login = ("XDG_CONFIG_HOME", home.path().to_owned());
    let token = managers[0].ok(&["token", "create", "ann", "--role", "admin", "--quiet"]).await?;
    let addresses = managers.iter().map(Node::listen);
    let words: Vec<_> = ["login"].into_iter().chain(addresses).collect();
    let words = [&words[..], &["--token", token.trim()]].concat();
    let output = warren(&login, &words)?.output().await?;
    ensure!(output.status.success(), "{output:?}");

    let killed = async {
        reach(&Web::of(&managers[0], "web", image.to_owned()), 5, RolloutPhase::Preparing).await?;
        for manager in managers.iter_mut() {
            manager.crash()?;
            manager.resume().await?;
            voters(manager, 3).await?;
        }
        Web::of(&managers[0], "web", image.to_owned()).approve().await
    };
    let flags = ["--env=VERSION=v4", "--approve-roles=captain"];
    tokio::try_join!(update(&login, &flags, 0), killed).context("killed while it waits")?;
    Ok(())
}

/// Waits until the rollout to this revision is in this phase.
async fn reach(web: &Web, revision: u32, phase: RolloutPhase) -> anyhow::Result<()> {
    wait::until(&format!("v{revision} is {phase}"), SOON, async || {
        let seen = web.rollout().await?;
        ensure!(seen.to_version == revision && seen.phase() == phase, "{seen:?}");
        Ok(())
    })
    .await
}

/// Updates the service by a command that loses its manager, and checks its exit code.
async fn update(who: &(&str, PathBuf), flags: &[&str], exit: i32) -> anyhow::Result<()> {
    let update = ["service", "update", "web", "--wait-timeout", "60s"];
    let output = warren(who, &[&update[..], flags].concat())?.output().await?;
    let talk = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(exit), "{}: {talk}", output.status);
    ensure!(talk.contains("retrying"), "it never retried: {talk}");
    Ok(())
}

/// A command whose identity comes from an environment variable: a data directory, or a directory of
/// logins.
fn warren((variable, path): &(&str, PathBuf), words: &[&str]) -> anyhow::Result<Command> {
    let mut warren = Command::new(binary::warren()?);
    warren.args(words).env_remove("WARREN_DATA_DIR").env(variable, path).kill_on_drop(true);
    Ok(warren)
}

#[tokio::test]
async fn a_command_gives_up_when_no_manager_comes_back() {
    given_up().await.unwrap();
}

async fn given_up() -> anyhow::Result<()> {
    let mut node = Node::start(Runtime::Process).await?;
    let create = ["service", "create", "web", "--image", "/bin/true"];
    let nowhere = ["--constraint", "node.labels.none==there"];
    let who = ("WARREN_DATA_DIR", node.data_dir());
    let mut command = warren(&who, &[&create[..], &nowhere].concat())?;
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut talk = BufReader::new(child.stderr.take().context("its messages")?).lines();
    talk.next_line().await?.context("it says what it waits for")?;
    node.crash()?;
    let mut said = Vec::new();
    while let Some(line) = talk.next_line().await? {
        said.push(line);
    }
    let status = child.wait().await?;
    ensure!(status.code() == Some(5), "{status}: {said:#?}");
    let lost = said.iter().filter(|line| line.ends_with("connection lost, retrying")).count();
    ensure!(lost == 1 && said.iter().any(|line| line.contains("for 30s")), "{said:#?}");
    Ok(())
}
