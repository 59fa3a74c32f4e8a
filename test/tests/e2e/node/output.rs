//! What the everyday commands print without a terminal: a golden file, and the samples in the first
//! guide. `UPDATE_EXPECT=1` rewrites both.

use anyhow::{Context as _, ensure};
use expect_test::expect_file;
use std::collections::BTreeMap;
use tokio::process::Command;
use warren_test::cluster::{Node, Runtime};
use warren_test::testbed::{self, Engines, Machine, Plan, Testbed};
use warren_test::{binary, tree, wait};

/// The maximum number of lines that a command prints while it waits for a plain update.
const PROGRESS_LINES_MAX: usize = 12;
const CREATE: &str = "service create web --image web:v1 --replicas 3 --port http=8080 --publish 8080:http \
                      --health-http 8080/health";
const COMPOSE: &str =
    "name: hello\nservices: {api: {image: 'web:$TAG', x-warren: {update: {min_ready: 1s}}}}";
const BROKEN_COMPOSE: &str = "name: hello\nservices: {api: {image: 'web:v2', command: [exit, '3'], \
                              deploy: {update_config: {failure_action: pause}}}}";
const UNFINISHED: i32 = 4;

/// A root shell on a machine with its own network and Docker engine, so that Warren needs no flags.
struct Session<'a> {
    machine: &'a Machine,
    transcript: String,
    /// The first output of each command.
    samples: BTreeMap<String, String>,
}

impl Session<'_> {
    /// Runs a command that has to succeed, records it, and returns its output.
    async fn run(&mut self, command: &str) -> anyhow::Result<String> {
        self.expect(if command.ends_with("--dry-run") { 8 } else { 0 }, command).await
    }

    async fn expect(&mut self, code: i32, command: &str) -> anyhow::Result<String> {
        let directory = self.machine.directory();
        let socket = self.machine.engine.as_ref().context("an engine")?.socket();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec \"$0\" {command} 2>&1")]).arg(binary::warren()?);
        shell.current_dir(directory).env("WARREN_DATA_DIR", directory.join("warren"));
        shell
            .env("WARREN_DOCKER_SOCKET", &socket)
            .env("DOCKER_HOST", format!("unix://{}", socket.display()));
        shell.envs([("WARREN_HOSTNAME", "berlin"), ("WARREN_TIMINGS", "short-relaxed")]);
        let output = {
            let _inside = self.machine.namespace.enter()?;
            shell.stdin(std::process::Stdio::null()).kill_on_drop(true).output()
        };
        let output = output.await?;
        let said = String::from_utf8(output.stdout)?;
        ensure!(output.status.code() == Some(code), "{command}: {said}");
        self.transcript += &format!("\n$ warren {command}\n");
        let own = directory.join("warren").display().to_string();
        Ok(said.replace(&format!(" --data-dir {own}"), "").replace(&own, "/var/lib/warren"))
    }

    /// Records a command with its output, up to the parts that depend on the machine and its load.
    async fn show(&mut self, command: &str) -> anyhow::Result<()> {
        let said = self.run(command).await?;
        let said: String =
            said.split_inclusive('\n').skip_while(|line| line.starts_with("warning:")).collect();
        let parts = ["\nnote:", "\nproblems:", "\nrecent events:"];
        let end = parts.iter().filter_map(|part| said.find(part)).min();
        self.record(command, &said[..end.unwrap_or(said.len())]);
        Ok(())
    }

    /// Records a command with its last lines. Which stages it sees before them depends on timing.
    async fn follow(&mut self, command: &str, last: usize) -> anyhow::Result<()> {
        let said = self.run(command).await?;
        ensure!(said.lines().count() <= PROGRESS_LINES_MAX, "{command}: {said}");
        let lines = said.lines().filter(|line| !line.starts_with("warning:"));
        let lines: Vec<_> = lines.filter_map(|line| line.split("; Warren keeps").next()).collect();
        let end = lines[lines.len().saturating_sub(last)..].join("\n");
        self.record(command, &format!("…\n{end}\n"));
        Ok(())
    }

    fn record(&mut self, command: &str, output: &str) {
        self.transcript += &normalize(output);
        self.samples.entry(format!("# warren {command}")).or_insert_with(|| output.to_owned());
    }

    /// Puts the real output under each command that has a sample in a page, unless only
    /// measurements differ.
    fn check_samples(&self, path: &str) -> anyhow::Result<()> {
        let path = tree::root().join(path);
        let page = std::fs::read_to_string(&path)?;
        let (mut lines, mut fresh) = (page.split_inclusive('\n').peekable(), String::new());
        while let Some(line) = lines.next() {
            fresh += line;
            let Some(real) = self.samples.get(line.trim_end()) else { continue };
            let is_output = |line: &&str| !line.starts_with(['#', '`']);
            let sample: String = std::iter::from_fn(|| lines.next_if(is_output)).collect();
            let is_current = sample.is_empty() || normalize(&sample) == normalize(real);
            fresh += if is_current { &sample } else { real };
        }
        expect_file![path].assert_eq(&fresh);
        Ok(())
    }
}

/// Replaces measurements, paths, IDs and addresses with `#`. Column widths vary with them, so
/// padding is dropped.
fn normalize(text: &str) -> String {
    let word = |word: &str| {
        let core = word.trim_matches(['(', ')', ',', ';', ':', '.']);
        let is_count = core.len() <= 3 && core.chars().all(|it| it.is_ascii_digit() || it == '/');
        let is_name = core.starts_with("web") || core.len() == 2 && core.starts_with('v');
        let is_count = is_count && !word.ends_with("),");
        let varies = core == "-" || core.contains(|it: char| it.is_ascii_digit() || it == '/');
        if varies && !is_name && !is_count { word.replace(core, "#") } else { word.to_owned() }
    };
    let line = |line: &str| line.split_whitespace().map(word).collect::<Vec<_>>().join(" ") + "\n";
    text.lines().map(line).collect()
}

#[tokio::test]
async fn everyday_output_matches_its_golden_file() {
    let test = concat!(module_path!(), "::everyday_output_matches_its_golden_file");
    testbed::or_skip(test, Box::pin(first_day()).await);
}

async fn first_day() -> anyhow::Result<()> {
    let bed = Testbed::build(Plan { engines: Engines::Plain, ..Plan::machines(1) }).await?;
    let machine = bed.machine(0);
    let docker = machine.engine.as_ref().context("an engine")?.client()?;
    for tag in ["v1", "v2"] {
        let name = bollard::query_parameters::TagImageOptionsBuilder::new().repo("web").tag(tag);
        docker.tag_image(&machine.web_image(tag).await?, Some(name.build())).await?;
    }
    let mut session = Session { machine, transcript: String::new(), samples: BTreeMap::new() };
    for command in ["up --detach", "status", "cluster update --name production"] {
        session.show(command).await?;
    }
    session.follow(CREATE, 1).await?;
    for command in ["service ls", "service ps web", "node ls", "cluster info", "why web"] {
        session.show(command).await?;
    }
    session.show("service update web --image web:v2 --dry-run").await?;
    session.follow("service update web --image web:v2", 1).await?;
    session.run("rollout watch web").await?;
    session.show("rollout status web").await?;
    session.follow("service rollback web", 1).await?;
    session.show("run web -- get http://web:8080/health").await?;
    std::fs::write(
        machine.directory().join("cache.yaml"),
        "name: cache\nimage: web:v1\nupdate: {min_ready: 1s}",
    )?;
    session.follow("apply -f cache.yaml", 1).await?;
    for tag in ["v1", "v2"] {
        std::fs::write(machine.directory().join("compose.yaml"), COMPOSE.replace("$TAG", tag))?;
        session.follow("deploy", 2).await?;
    }
    std::fs::write(machine.directory().join("compose.yaml"), BROKEN_COMPOSE)?;
    let said = session.expect(UNFINISHED, "deploy").await?;
    ensure!(said.contains("hello-api is paused"), "{said}");
    failures(machine).await?;
    session.show("down --yes").await?;
    expect_file!["output.txt"].assert_eq(&session.transcript);
    session.check_samples("docs/guides/getting-started.md")
}

/// Commands that would otherwise exit with 0 although something is wrong. They aren't part of the
/// golden file.
async fn failures(machine: &Machine) -> anyhow::Result<()> {
    let mut session = Session { machine, transcript: String::new(), samples: BTreeMap::new() };
    let crash = "name: crash\nimage: web:v1\nargs: [exit, '3']";
    std::fs::write(machine.directory().join("crash.yaml"), crash)?;
    session.expect(1, "apply -f crash.yaml").await?;
    wait::until("the same manifest fails again", super::SOON, async || {
        let said = session.expect(1, "apply -f crash.yaml").await?;
        ensure!(
            said.contains("is unchanged, and doesn't work") && said.contains("keep crashing"),
            "{said}"
        );
        Ok(())
    })
    .await?;
    session.run("service create dump --image web:v1 --mode job -- env").await?;
    session.run("job run dump").await?;
    session.expect(1, "job run dump >/dev/full").await.map(drop)
}

#[tokio::test]
async fn unchanged_deploy_fails_while_the_app_keeps_crashing() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let app = node.scratch("late");
    let alive = tempfile::NamedTempFile::new()?;
    let script = format!("while [ -e {} ]; do sleep 0.2; done; exit 3", alive.path().display());
    let manifest = format!("name: late-web\nimage: /bin/sh\nargs: [-c, '{script}']\n");
    std::fs::create_dir(&app)?;
    std::fs::write(app.join("web.yaml"), manifest + "update: {min_ready: 1s}")?;
    let deploy = ["deploy", "-f", app.to_str().context("a UTF-8 path")?];
    node.ok(&deploy).await?;
    ensure!(node.ok(&deploy).await?.contains("up to date"));
    drop(alive);
    wait::until("the same deploy fails", super::SOON, async || {
        let said = node.command(&deploy).await?;
        ensure!(said.code == Some(1) && said.talk.contains("keep crashing"), "{said:?}");
        let check = node.command(&["status", "--check"]).await?;
        ensure!(format!("{check:?}").contains("The last one ended with: exit code 3"), "{check:?}");
        Ok(())
    })
    .await
}
