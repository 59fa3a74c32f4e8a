//! Follows each section of docs/guides/disaster-recovery.md verbatim, on machines that suffered
//! that failure.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use warren_test::cluster::{Node, QUICK_DETECTION, Runtime};
use warren_test::testbed::disk::Disk;
use warren_test::{tree, wait};

use super::super::{SOON, joined, node_named, three_managers_with, voters};
use super::{create_web, pids, ready, text, up, write, written};

const PAGE: &str = "docs/guides/disaster-recovery.md";
/// How the guide describes a cluster that can tolerate losing a manager again.
const REPLACED: &str = "3, 3 up; 1 of them can fail";

/// The machines of a section, and what was printed on them.
struct Site {
    machines: BTreeMap<String, Node>,
    token: String,
    followed: usize,
    /// Whether the section must add a manager before it replaces the lost one.
    adds_first: bool,
}

impl Site {
    fn new(machines: Vec<(&str, Node)>) -> Self {
        let machines = machines.into_iter().map(|(name, node)| (name.to_owned(), node)).collect();
        Self { machines, token: String::new(), followed: 0, adds_first: false }
    }

    fn machine(&self, name: &str) -> anyhow::Result<&Node> {
        self.machines.get(name).with_context(|| format!("no machine {name}"))
    }

    /// Runs the console blocks under `heading`.
    async fn follow(&mut self, heading: &str) -> anyhow::Result<()> {
        let page = std::fs::read_to_string(tree::root().join(PAGE))?;
        let (_, rest) = page.split_once(&format!("\n## {heading}\n")).context("the section")?;
        let section = rest.split("\n## ").next().unwrap_or_default();
        let blocks = section.split("```console\n").skip(1);
        let lines = blocks.filter_map(|block| block.split_once("```")).flat_map(|(b, _)| b.lines());
        for line in lines {
            let (name, said) = line.split_once("# ").with_context(|| format!("whose: {line}"))?;
            Box::pin(self.do_as(name, said)).await.with_context(|| line.to_owned())?;
            self.followed += 1;
        }
        Ok(())
    }

    async fn do_as(&mut self, name: &str, said: &str) -> anyhow::Result<()> {
        let directory = self.shared()?;
        let own = said.split_whitespace().map(|word| match word {
            "warren.backup" | "passphrase" => directory.join(word).display().to_string(),
            _ => word.to_owned(),
        });
        let own: Vec<String> = own.collect();
        let words: Vec<&str> = own.iter().map(String::as_str).collect();
        match &words[..] {
            // These machines have no systemd. `install.rs` restores a cluster on one that does.
            ["warren", "install", more @ ..] => {
                let hostname = ["--hostname", name].map(str::to_owned).to_vec();
                let more = more.iter().map(|word| self.meant(word));
                let more = more.collect::<anyhow::Result<Vec<_>>>()?;
                let node = self.machines.get_mut(name).context("the machine")?;
                let all = [hostname, more].concat();
                node.set_arguments(&all.iter().map(String::as_str).collect::<Vec<_>>());
                node.resume().await
            }
            ["mv", "/var/lib/warren", to] => {
                let node = self.machines.get_mut(name).context("the machine")?;
                ensure!(node.has_ended()? || !node.run_file().exists(), "it runs");
                let aside = Path::new(to).file_name().context("a name")?;
                Ok(std::fs::rename(node.data_dir(), node.scratch(text(Path::new(aside))?))?)
            }
            ["df", ..] => {
                let dir = self.machine(name)?.data_dir();
                let shown = tokio::process::Command::new("df").arg("-h").arg(dir).output().await?;
                ensure!(shown.status.success(), "{shown:?}");
                Ok(())
            }
            ["warren", "cluster", "token", ..] => {
                self.token = self.typed(name, &words[1..]).await?.trim().to_owned();
                Ok(())
            }
            ["warren", "node", "replace", lost, ..] if self.adds_first => {
                self.replaced(name, lost).await?;
                self.typed(name, &words[1..]).await.map(drop)
            }
            ["warren", words @ ..] => {
                self.typed(name, words).await?;
                if words.first() == Some(&"down") || words.get(1) == Some(&"leave") {
                    self.ended(name).await?;
                }
                Ok(())
            }
            _ => bail!("this test cannot run that command"),
        }
    }

    /// Runs a command, retrying during an election as the guide tells its reader to.
    async fn typed(&self, name: &str, words: &[&str]) -> anyhow::Result<String> {
        let node = self.machine(name)?;
        wait::until("there is a leader", SOON, async || {
            let said = node.command(words).await?;
            ensure!(!said.talk.contains("no leader at the moment"), "{said:?}");
            Ok(said)
        })
        .await
        .and_then(|said| match said.code {
            Some(0) => Ok(said.out),
            _ => bail!("{said:?}\n{}", node.log_end()),
        })
    }

    /// Waits until three managers vote and are up, without the lost one. The cluster may not have
    /// noticed the loss yet.
    async fn replaced(&self, name: &str, lost: &str) -> anyhow::Result<()> {
        let node = self.machine(name)?;
        wait::until(&format!("three managers vote without {lost}"), SOON, async || {
            let lost = node_named(node, lost).await?;
            let info = node.json(&["cluster", "info"]).await?;
            let managers = info["managers"].as_array().context("managers")?;
            let others = managers.iter().filter(|manager| manager["node_id"] != lost["id"]);
            let voting = others.filter(|one| one["votes"] == true && one["up"] == true).count();
            ensure!(voting == 3, "{managers:?}");
            Ok(())
        })
        .await
    }

    /// Maps a word from the guide to its value in this test.
    fn meant(&self, word: &str) -> anyhow::Result<String> {
        Ok(match word.strip_suffix(":7400") {
            Some(machine) => self.machine(machine)?.listen().to_owned(),
            None if word == "TOKEN" => self.token.clone(),
            None => word.to_owned(),
        })
    }

    /// The location of the files that the operator copies between machines.
    fn shared(&self) -> anyhow::Result<std::path::PathBuf> {
        Ok(self.machines.values().next().context("a machine")?.scratch("."))
    }

    async fn ended(&mut self, name: &str) -> anyhow::Result<()> {
        let node = self.machines.get_mut(name).context("the machine")?;
        wait::until("it has stopped", SOON, async || {
            ensure!(node.has_ended()?, "it runs");
            Ok(())
        })
        .await
    }
}

fn fresh() -> anyhow::Result<Node> {
    Node::stopped(Runtime::Process, &[])
}

async fn three() -> anyhow::Result<[Node; 3]> {
    three_managers_with(&[QUICK_DETECTION])
        .await?
        .try_into()
        .map_err(|_| anyhow::anyhow!("three managers"))
}

#[tokio::test]
async fn guide_recovers_from_losing_one_manager() {
    one().await.unwrap();
}

async fn one() -> anyhow::Result<()> {
    let [first, second, mut third] = three().await?;
    third.lose()?;
    let mut site = Site::new(vec![("m1", first), ("m2", second), ("new", fresh()?)]);
    site.adds_first = true;
    site.follow("One of three managers is lost").await?;
    ensure!(site.followed == 5, "{}", site.followed);
    let page = std::fs::read_to_string(tree::root().join(PAGE))?;
    ensure!(page.contains(&format!("You are done when `cluster info` says `votes: {REPLACED}`")));
    wait::until("the sign that the guide names", SOON, async || {
        let info = site.machine("m1")?.ok(&["cluster", "info"]).await?;
        ensure!(info.contains(REPLACED), "{info}");
        Ok(())
    })
    .await?;
    voters(site.machine("new")?, 3).await?;
    drop(third);
    ensure!(node_named(site.machine("m1")?, "m3").await.is_err());
    // A node that leaves gracefully isn't reported as missing.
    let worker = joined(site.machine("m1")?, "worker", "m3").await?;
    site.machines.insert("m3".to_owned(), worker);
    site.follow("Remove a node gracefully").await?;
    ensure!(node_named(site.machine("m1")?, "m3").await.is_err(), "it is forgotten");
    ensure!(!site.machine("m3")?.data_dir().exists(), "its data is put aside");
    voters(site.machine("m1")?, 3).await
}

#[tokio::test]
async fn guide_recovers_from_losing_two_managers() {
    two().await.unwrap();
}

async fn two() -> anyhow::Result<()> {
    let [first, mut second, mut third] = three().await?;
    let worker = joined(&first, "worker", "w1").await?;
    create_web(&first, "2").await?;
    let known = ready(&first, 2).await?;
    let before = pids(&worker)?;
    write(&first, "w1").await?;
    wait::until("m1 has it all", SOON, async || written(&first, "w1").await).await?;
    second.lose()?;
    third.lose()?;
    for lost in [&second, &third] {
        // They were killed, so they recorded no shutdown.
        let _ = std::fs::remove_file(lost.run_file());
    }
    let machines = vec![("m1", first), ("m2", second), ("m3", third)];
    let mut site = Site::new(machines);
    site.follow("Two of three managers are lost").await?;
    ensure!(site.followed == 10, "{}", site.followed);
    let manager = site.machine("m1")?;
    voters(manager, 3).await?;
    written(site.machine("m3")?, "w1").await?;
    up(manager, "w1").await?;
    ensure!(ready(manager, 2).await? == known && pids(&worker)? == before, "adopted");
    Ok(())
}

#[tokio::test]
async fn guide_recovers_from_losing_all_managers() {
    all().await.unwrap();
}

async fn all() -> anyhow::Result<()> {
    let first = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let worker = joined(&first, "worker", "w1").await?;
    create_web(&first, "2").await?;
    let known = ready(&first, 2).await?;
    let before = pids(&worker)?;
    write(&first, "w1").await?;
    let mut site = Site::new(vec![("m1", first), ("w1", worker), ("new", fresh()?)]);
    std::fs::write(site.shared()?.join("passphrase"), "correct horse battery\n")?;
    site.follow("Take backups").await?;
    site.machines.get_mut("m1").context("it")?.lose()?;
    site.follow("All managers are lost, and there is a backup").await?;
    ensure!(site.followed == 9, "{}", site.followed);
    let manager = site.machine("new")?;
    up(manager, "w1").await?;
    written(manager, "w1").await?;
    let adopted = ready(manager, 2).await?;
    let events = async || manager.ok(&["events"]).await;
    ensure!(adopted == known, "{adopted:?} instead of {known:?}: {}", events().await?);
    ensure!(pids(site.machine("w1")?)? == before, "no process was touched");
    Ok(())
}

#[tokio::test]
async fn guide_recovers_a_damaged_manager() {
    damaged().await.unwrap();
}

async fn damaged() -> anyhow::Result<()> {
    let [first, mut second, third] = three().await?;
    second.lose()?;
    let log = second.data_dir().join("raft/log.redb");
    let mut bytes = std::fs::read(&log)?;
    for byte in bytes.iter_mut().skip(64) {
        *byte ^= 0x55;
    }
    std::fs::write(&log, bytes)?;
    let said = second.refused(&["--http", "off"]).await?;
    ensure!(said.talk.contains("damaged"), "{said:?}");
    let _ = std::fs::remove_file(second.run_file());
    let mut site = Site::new(vec![("m1", first), ("m2", second), ("m3", third)]);
    wait::until("the loss is noticed", SOON, async || {
        let known = node_named(site.machine("m1")?, "m2").await?;
        ensure!(known["status"] == "down", "{known}");
        Ok(())
    })
    .await?;
    site.follow("The data directory of a manager is damaged").await?;
    ensure!(site.followed == 6, "{}", site.followed);
    voters(site.machine("m2")?, 3).await
}

#[tokio::test]
async fn guide_recovers_from_a_full_disk() {
    let node = Node::stopped(Runtime::Process, &["--hostname", "m1"]).unwrap();
    let Some(disk) = Disk::mount(&node.make_data_dir().unwrap()) else {
        let name = concat!(module_path!(), "::guide_recovers_from_a_full_disk");
        return warren_test::skip(name, "this user may not mount a small disk");
    };
    full(node, &disk).await.unwrap();
}

async fn full(mut node: Node, disk: &Disk) -> anyhow::Result<()> {
    node.resume().await?;
    let ballast = disk.fill()?;
    let said = node.command(&["node", "label", "m1", "while=full"]).await?;
    ensure!(said.code == Some(1) && said.talk.contains("no space left"), "{said:?}");
    std::fs::remove_file(ballast)?;
    let mut site = Site::new(vec![("m1", node)]);
    if site.machines.get_mut("m1").context("it")?.has_ended()? {
        site.do_as("m1", "warren install").await?;
    }
    site.follow("The disk of a manager is full").await?;
    ensure!(node_named(site.machine("m1")?, "m1").await?["labels"]["room"] == "made");
    Ok(())
}
