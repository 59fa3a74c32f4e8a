//! Compromised workers, whose claims and messages are validated and limited, and other local users
//! of their machines.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use warren_wire::internal;

use anyhow::{Context as _, ensure};
use nix::sys::stat::{Mode, umask};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use warren_core::feature_level::FeatureLevel;
use warren_test::cluster::{Node, Runtime};
use warren_test::thief::{self, Dialer};
use warren_wire::channel::{AGENT_BYTES_MAX, SESSION_BYTES_MAX, Target, connect_by_ca};
use warren_wire::internal::agent_message::Message;
use warren_wire::internal::membership_client::MembershipClient;
use warren_wire::internal::sessions_client::SessionsClient;
use warren_wire::internal::{AgentMessage, ManagerMessage};
use warren_wire::pki::{MANAGER_NAME, NodeKey};

/// A generous timeout for anything that a manager does immediately.
const SOON: Duration = Duration::from_secs(20);

/// A compromised worker. Warren is stopped on it, and the attacker connects with its key and
/// certificate.
struct Stolen {
    hello: internal::Hello,
    dialer: Dialer,
    manager: Target,
    _disk: Node,
}

/// A session as the attacker sees it.
struct Session {
    say: mpsc::Sender<AgentMessage>,
    hear: Streaming<ManagerMessage>,
}

impl Stolen {
    async fn of(manager: &Node) -> anyhow::Result<Self> {
        let token = manager.ok(&["cluster", "token", "worker", "--quiet"]).await?;
        let join = ["--join", manager.listen(), "--token", token.trim(), "--hostname", "w1"];
        let mut disk = Node::start_with(Runtime::Process, &join).await?;
        disk.crash()?;
        let credentials = thief::credentials(&disk.data_dir())?;
        let key = NodeKey::from_pem(&credentials.key)?;
        let hello = hello(&key, "w1");
        let manager = manager.listen().parse()?;
        Ok(Self { hello, dialer: thief::dialer(credentials), manager, _disk: disk })
    }

    async fn attach(
        &self,
        change: impl FnOnce(&mut internal::Hello),
    ) -> anyhow::Result<Result<Session, Status>> {
        let mut hello = self.hello.clone();
        change(&mut hello);
        let channel = self.dialer.connect(&self.manager, MANAGER_NAME).await?;
        let (say, said) = mpsc::channel(4);
        say.send(AgentMessage { message: Some(Message::Hello(hello)) }).await?;
        let mut client = SessionsClient::new(channel)
            .max_encoding_message_size(SESSION_BYTES_MAX)
            .max_decoding_message_size(SESSION_BYTES_MAX);
        let attached = timeout(SOON, client.attach(ReceiverStream::new(said))).await?;
        Ok(attached.map(|response| Session { say, hear: response.into_inner() }))
    }

    /// The reason why a hello with this change is rejected.
    async fn refused(&self, change: impl FnOnce(&mut internal::Hello)) -> anyhow::Result<String> {
        let refused = self.attach(change).await?.err().context("it has a session")?;
        Ok(refused.message().to_owned())
    }

    /// Sends a message that gets the session closed.
    async fn is_cut_for(&self, what: &str, message: Message) -> anyhow::Result<()> {
        let mut session = self.attach(|_| {}).await??;
        session.say.send(AgentMessage { message: Some(message) }).await?;
        let ended = async { while let Ok(Some(_)) = session.hear.message().await {} };
        timeout(SOON, ended).await.with_context(|| format!("{what}: the session continues"))
    }

    /// The reason why a response to a request that the node never got is rejected.
    async fn respond(&self, id: Vec<u8>) -> anyhow::Result<Status> {
        let channel = self.dialer.connect(&self.manager, MANAGER_NAME).await?;
        let first = internal::RelayReply { reply: Some(internal::relay_reply::Reply::Id(id)) };
        let mut client = SessionsClient::new(channel);
        let answered = timeout(SOON, client.reply_to_relay(tokio_stream::once(first))).await?;
        answered.err().context("it is taken")
    }
}

/// The hello of a machine whose key is `key`.
fn hello(key: &NodeKey, hostname: &str) -> internal::Hello {
    internal::Hello {
        key: key.fingerprint().to_string(),
        boot: 1,
        protocol_min: 1,
        protocol_max: 1,
        hostname: hostname.to_owned(),
        address: "127.0.0.1".to_owned(),
        platform: "linux/amd64".to_owned(),
        runtime: "process".to_owned(),
        version: "0.1.0".to_owned(),
        feature_level: FeatureLevel::OURS.0,
        ..internal::Hello::default()
    }
}

async fn node_named(manager: &Node, name: &str) -> anyhow::Result<Value> {
    manager.json(&["node", "inspect", name]).await
}

fn status(task_id: &str, phase: &str) -> internal::TaskStatus {
    internal::TaskStatus {
        task_id: task_id.to_owned(),
        phase: phase.to_owned(),
        ..Default::default()
    }
}

fn statuses(tasks: Vec<internal::TaskStatus>) -> Message {
    Message::Status(internal::Status { seq: 1, tasks })
}

#[tokio::test]
async fn flooding_or_lying_worker_is_disconnected_and_logged_once() {
    floods().await.unwrap();
}

async fn floods() -> anyhow::Result<()> {
    let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let create = ["service", "create", "web", "--image", "/bin/sleep", "--min-ready", "0s"];
    manager.ok(&[&create[..], &["--", "1000"]].concat()).await?;
    let tasks = manager.json(&["service", "ps", "web"]).await?;
    let task = tasks[0]["id"].as_str().context("a task")?;
    let thief = Stolen::of(&manager).await?;
    let long =
        internal::TaskStatus { detail: "x".repeat(AGENT_BYTES_MAX), ..status("t1", "running") };
    let unreadable = vec![status("t1", "exploded"); 200];
    for (what, message) in [
        ("1 MiB", statuses(vec![long])),
        ("statuses that cannot be read", statuses(unreadable)),
        ("more statuses than a node has tasks", statuses(vec![status("t1", "running"); 1_000])),
        ("a task of the manager", statuses(vec![status(task, "failed")])),
    ] {
        thief.is_cut_for(what, message).await?;
    }
    let log = manager.log_end();
    let lines = log.lines().filter(|line| line.contains("session closed")).count();
    ensure!(lines == 4, "one line for each session: {log}");
    let response = thief.respond(vec![7; 16]).await?;
    ensure!(response.code() == Code::NotFound, "an unsolicited reply: {response}");
    let tasks = manager.json(&["service", "ps", "web"]).await?;
    ensure!(tasks[0]["id"] == task && tasks[0]["phase"] == "running", "{tasks}");
    Ok(())
}

#[tokio::test]
async fn a_worker_cannot_choose_its_labels_name_or_addresses() {
    claims().await.unwrap();
}

async fn claims() -> anyhow::Result<()> {
    let manager = Node::start_with(Runtime::Process, &["--hostname", "m1"]).await?;
    let thief = Stolen::of(&manager).await?;
    let session = thief.attach(|hello| {
        hello.labels = BTreeMap::from([("pci".to_owned(), "true".to_owned())]);
        hello.hostname = "vault".to_owned();
    });
    let session = session.await??;
    let node = node_named(&manager, "w1").await?;
    ensure!(node["labels"] == serde_json::json!({}), "{node}");
    ensure!(node["own_labels"]["pci"] == "true", "{node}");
    let create = ["service", "create", "pay", "--image", "/bin/sleep", "--detach"];
    let only = ["--constraint", "node.labels.pci==true", "--", "1000"];
    manager.ok(&[&create[..], &only].concat()).await?;
    let why = warren_test::wait::until("it is planned", SOON, async || {
        // The node stays up as long as the manager hears from it.
        let beat = Message::Heartbeat(internal::Heartbeat::default());
        session.say.send(AgentMessage { message: Some(beat) }).await?;
        let why = manager.ok(&["why", "pay"]).await?;
        ensure!(why.contains("pci is only self-reported"), "{why}");
        Ok(why)
    });
    why.await?;
    let tasks = manager.json(&["service", "ps", "pay"]).await?;
    ensure!(tasks.as_array().is_none_or(Vec::is_empty), "{tasks}");
    let many: BTreeMap<_, _> = (0..1_000).map(|i| (format!("l{i}"), "x".to_owned())).collect();
    let told = thief.refused(|hello| hello.labels = many).await?;
    ensure!(told.contains("labels") && told.contains("limit is 4096"), "{told}");
    for subnet in ["10.0.0.0/8", "8.8.8.0/24", "127.64.0.0/10"] {
        let told = thief.refused(|hello| hello.subnet = subnet.to_owned()).await?;
        ensure!(told.contains("cannot give the node a subnet"), "{subnet}: {told}");
    }
    tokens(&manager).await
}

/// Machines get their labels from their join token, and can't get a subnet outside the pool.
async fn tokens(manager: &Node) -> anyhow::Result<()> {
    let token = ["cluster", "token", "worker", "--quiet", "--label", "gpu=true"];
    let token = manager.ok(&token).await?;
    let (_, secret) = token.trim().rsplit_once('-').context("a token ends with its secret")?;
    let authority = thief::credentials(&manager.data_dir())?.authority;
    let channel = connect_by_ca(manager.listen(), &authority).await?;
    let key = NodeKey::generate()?;
    let join = async |subnet: &str, runtime: &str| {
        let hello = internal::Hello {
            subnet: subnet.to_owned(),
            runtime: runtime.to_owned(),
            ..hello(&key, "w2")
        };
        let certificate_request = key.request()?;
        let (secret, hello) = (secret.to_owned(), Some(hello));
        let request = internal::JoinRequest { secret, certificate_request, hello };
        anyhow::Ok(MembershipClient::new(channel.clone()).join(request).await)
    };
    for (subnet, runtime) in [("8.8.8.0/24", "docker 28"), ("10.0.0.0/8", "docker 28")] {
        let told = join(subnet, runtime).await?.expect_err("it is let in").message().to_owned();
        ensure!(told.contains("is not a /24 in"), "{told}");
    }
    join("", "docker 28").await??;
    let node = node_named(manager, "w2").await?;
    ensure!(node["labels"] == serde_json::json!({ "gpu": "true" }), "{node}");
    Ok(())
}

/// What another local user can read or list in a data directory.
fn readable(dir: &Path, found: &mut Vec<String>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let (path, kind) = {
            let entry = entry?;
            (entry.path(), entry.file_type()?)
        };
        let mode = std::fs::symlink_metadata(&path)?.permissions().mode();
        if !kind.is_symlink() && mode & 0o077 != 0 {
            found.push(format!("{} {mode:o}", path.display()));
        }
        if kind.is_dir() {
            readable(&path, found)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn other_local_users_cannot_read_node_data() {
    closed().await.unwrap();
}

async fn closed() -> anyhow::Result<()> {
    // The node inherits this umask, so anything created without an explicit mode is open to
    // everyone.
    umask(Mode::empty());
    let mut node = Node::start(Runtime::Process).await?;
    let create = ["service", "create", "web", "--image", "/bin/sleep", "--env", "PASSWORD=x"];
    node.ok(&[&create[..], &["--min-ready", "0s", "--", "1000"]].concat()).await?;
    let data = node.data_dir();
    let check = || {
        let mut found = Vec::new();
        readable(&data, &mut found)?;
        ensure!(found.is_empty(), "others can read {found:#?}");
        let mode = std::fs::metadata(&data)?.permissions().mode();
        ensure!(mode & 0o077 == 0, "others can list the data directory: {mode:o}");
        anyhow::Ok(())
    };
    check()?;
    node.stop().await?;
    // Like someone who followed the advice to open up the directory, and then went further.
    for (path, mode) in [("", 0o755), ("raft", 0o755), ("raft/FORMAT", 0o644), ("pki", 0o777)] {
        std::fs::set_permissions(data.join(path), std::fs::Permissions::from_mode(mode))?;
    }
    node.resume().await?;
    check()
}
