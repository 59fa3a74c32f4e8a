//! Deployers without the `host` permission can't reach the node, whatever they put in a service
//! spec.

use anyhow::{Context as _, ensure};
use futures::stream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use v1::exec_response::Message;
use v1::services_client::ServicesClient;
use warren_test::cluster::{Node, Runtime};
use warren_test::{image, skip, thief, wait};
use warren_wire::channel::connect_by_ca;
use warren_wire::v1;

use super::SOON;
use crate::node::create_web;

/// A user with an access token, connected to the node's network port.
pub(super) struct Person {
    pub(super) channel: Channel,
    token: MetadataValue<Ascii>,
}

impl Person {
    pub(super) async fn with(node: &Node, name: &str, roles: &[&str]) -> anyhow::Result<Self> {
        let flags: Vec<&str> = roles.iter().flat_map(|role| ["--role", role]).collect();
        Self::with_flags(node, name, &flags).await
    }

    pub(super) async fn with_flags(
        node: &Node,
        name: &str,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let authority = thief::credentials(&node.data_dir())?.authority;
        let channel = connect_by_ca(node.listen(), &authority).await?;
        let words = [&["token", "create", name, "--quiet"], flags].concat();
        let token = format!("Bearer {}", node.ok(&words).await?.trim()).parse()?;
        Ok(Self { channel, token })
    }

    pub(super) fn asks<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.clone());
        request
    }

    fn services(&self) -> ServicesClient<Channel> {
        ServicesClient::new(self.channel.clone())
    }

    async fn create(&self, spec: v1::ServiceSpec) -> Result<(), Status> {
        let asked =
            v1::CreateServiceRequest { spec: Some(spec), skip_resolve: true, accept: Vec::new() };
        self.services().create_service(self.asks(asked)).await.map(drop)
    }

    async fn update(&self, spec: v1::ServiceSpec) -> Result<(), Status> {
        let service_id = spec.name.clone();
        let asked = v1::UpdateServiceRequest {
            service_id,
            spec: Some(spec),
            skip_resolve: true,
            ..Default::default()
        };
        Box::pin(self.services().update_service(self.asks(asked))).await.map(drop)
    }

    /// Runs a shell script in one of a service's tasks and returns its output.
    async fn run(&self, service: &str, user: &str, script: &str) -> Result<String, Status> {
        let start = v1::ExecStart {
            task_id: service.to_owned(),
            command: ["/bin/sh", "-c", script].map(str::to_owned).into(),
            user: user.to_owned(),
            env: [("PATH".to_owned(), "/usr/bin:/bin".to_owned())].into(),
            ..Default::default()
        };
        let start = v1::ExecRequest { message: Some(v1::exec_request::Message::Start(start)) };
        let mut tasks = v1::tasks_client::TasksClient::new(self.channel.clone());
        let mut responses = tasks.exec(self.asks(stream::iter([start]))).await?.into_inner();
        let mut said = Vec::new();
        while let Some(response) = responses.message().await? {
            match response.message {
                Some(Message::Stdout(bytes) | Message::Stderr(bytes)) => said.extend(bytes),
                Some(Message::ExitCode(_)) | None => break,
            }
        }
        Ok(String::from_utf8_lossy(&said).into_owned())
    }
}

fn spec(name: &str, image: &str) -> v1::ServiceSpec {
    v1::ServiceSpec { name: name.to_owned(), image: image.to_owned(), ..Default::default() }
}

fn binds(path: &str, read_only: bool) -> v1::Mount {
    v1::Mount { target: "/mnt".to_owned(), read_only, bind: path.to_owned(), ..Default::default() }
}

/// Specs that each add one way to reach the node, with the field that the error must name.
fn reaching(spec: &v1::ServiceSpec, as_program: bool) -> Vec<(&'static str, v1::ServiceSpec)> {
    let with = |change: &dyn Fn(&mut v1::ServiceSpec)| {
        let mut spec = spec.clone();
        change(&mut spec);
        spec
    };
    let mut all: Vec<_> = ["/", "/var/run/docker.sock", "/var/lib/warren/raft", "/etc/"]
        .map(|path| with(&|template| template.mounts = vec![binds(path, true)]))
        .map(|spec| ("spec.mounts[0].bind", spec))
        .into();
    if as_program {
        // In a container, that's only the container's root.
        for user in ["root", "0", "0:0", "daemon"] {
            all.push(("spec.user", with(&|template| template.user = user.to_owned())));
        }
    }
    for port in ["22:80", "7400:80", "1020-1030:1020-1030"] {
        let mut parsed =
            warren_manifest::parse(warren_manifest::document(&spec.clone())).expect("a valid spec");
        parsed.publish = vec![port.parse().expect("a valid port")];
        all.push(("spec.publish[0].port", warren_wire::convert::spec::render(&parsed)));
    }
    for constraint in ["node.role==manager", "node.role != worker"] {
        let mut spec = spec.clone();
        spec.placement.get_or_insert_default().constraints = vec![constraint.to_owned()];
        all.push(("spec.placement.constraints[0]", spec));
    }
    all
}

fn is_refused(done: Result<(), Status>, words: &str) -> anyhow::Result<()> {
    let status = done.err().with_context(|| format!("{words}: it was let through"))?;
    let told = status.message().contains(words) && status.message().contains("permission `host`");
    ensure!(status.code() == Code::PermissionDenied && told, "{words}: {status:?}");
    Ok(())
}

async fn runs(node: &Node, service: &str) -> anyhow::Result<()> {
    wait::until(&format!("{service} runs"), SOON, async || {
        let tasks = node.json(&["service", "ps", service]).await?;
        ensure!(tasks[0]["phase"] == "running", "{tasks}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn deployer_cannot_escalate_through_processes() {
    Box::pin(by_processes()).await.unwrap();
}

async fn by_processes() -> anyhow::Result<()> {
    // Build before connecting, because a connection that idles during the build is closed.
    let image = Runtime::Process.web_image("v1").await?;
    let node = Node::start(Runtime::Process).await?;
    let eve = Person::with(&node, "eve", &["deployer"]).await?;
    let own = spec("own", &image);
    eve.create(own.clone()).await?;
    for (field, evil) in reaching(&own, true) {
        is_refused(eve.update(evil.clone()).await, field)?;
        is_refused(eve.create(v1::ServiceSpec { name: "evil".into(), ..evil }).await, field)?;
    }
    Box::pin(takes_nothing_over(&node, &eve, &image)).await?;

    // What she's allowed to run runs as an unprivileged user.
    runs(&node, "own").await?;
    is_refused(eve.run("own", "root", "id").await.map(drop), "user")?;
    let warren = warren_test::binary::warren()?.display();
    let (data, pid) = (node.data_dir(), node.run()?["pid"].to_string());
    let data = data.display();
    let script = format!(
        "[ $(id -u) = 0 ] && echo got root
         for path in {data} {data}/raft {data}/pki/node.key {data}/agent /etc/shadow; do
             ls $path/ && echo got $path
             head -c 1 $path && echo got $path
         done
         {warren} --data-dir {data} node ls && echo got the socket
         kill -9 {pid} && echo got warren
         cat /proc/{pid}/environ && echo got its environment
         [ -w /var/run/docker.sock ] && echo got docker
         echo the end"
    );
    let said = eve.run("own", "", &script).await?;
    ensure!(said.ends_with("the end\n") && !said.contains("got"), "{said}");
    Ok(())
}

/// A service that an administrator gave access to the node cannot be changed, entered or deleted by
/// others.
async fn takes_nothing_over(node: &Node, eve: &Person, image: &str) -> anyhow::Result<()> {
    let config = node.command_with_input(&["config", "create", "agent.sh"], "true").await?;
    ensure!(config.code == Some(0), "{config:?}");
    let create = ["service", "create", "agent", "--image", image, "--user", "root"];
    let reads = ["--config", "agent.sh:/etc/agent.sh", "--min-ready", "0s"];
    node.ok(&[&create[..], &reads].concat()).await?;
    let words =
        "service agent has access to its nodes: it runs a process of the node as its user root";
    let mut mine = spec("agent", image);
    is_refused(eve.update(mine.clone()).await, words)?;
    mine.args = vec!["sleep".to_owned()];
    is_refused(eve.update(mine.clone()).await, words)?;
    let asked = v1::UpdateServiceRequest {
        service_id: "agent".to_owned(),
        image: "/bin/sh".to_owned(),
        ..Default::default()
    };
    is_refused(eve.services().update_service(eve.asks(asked)).await.map(drop), words)?;
    is_refused(eve.run("agent", "", "id").await.map(drop), words)?;
    let asked = v1::DeleteServiceRequest { service_id: "agent".to_owned(), accept: Vec::new() };
    is_refused(eve.services().delete_service(eve.asks(asked)).await.map(drop), words)?;
    let mut files = v1::files_client::FilesClient::new(eve.channel.clone());
    let asked = v1::UpdateFileRequest {
        kind: v1::FileKind::Config.into(),
        name: "agent.sh".to_owned(),
        content: b"evil".to_vec(),
    };
    is_refused(files.update_file(eve.asks(asked)).await.map(drop), words)?;
    // Changes that grant her no new access are allowed.
    let asked = v1::ScaleServiceRequest {
        service_id: "agent".to_owned(),
        replicas: 2,
        ..Default::default()
    };
    eve.services().scale_service(eve.asks(asked)).await?;

    let ann = Person::with(node, "ann", &["deployer", "host"]).await?;
    let said = ann.run("agent", "", "id -u").await?;
    ensure!(said == "0\n", "{said}");
    mine.user = "root".to_owned();
    ann.update(mine).await?;

    // Once it has given that access up, she still can't choose the node on which a rollback would
    // bring it back.
    let mut harmless = spec("agent", image);
    let asked = v1::UpdateServiceRequest {
        service_id: "agent".to_owned(),
        spec: Some(harmless.clone()),
        update_mask: vec!["user".to_owned()],
        ..Default::default()
    };
    Box::pin(ann.services().update_service(ann.asks(asked))).await?;
    harmless.placement.get_or_insert_default().constraints = vec!["node.hostname!=a".to_owned()];
    is_refused(eve.update(harmless).await, "changing its placement")
}

#[tokio::test]
async fn deployer_cannot_escalate_through_containers() {
    if image::docker().await.is_none() {
        let name = "attack::deployers::deployer_cannot_escalate_through_containers";
        return skip(name, "Docker isn't running");
    }
    Box::pin(by_containers()).await.unwrap();
}

async fn by_containers() -> anyhow::Result<()> {
    let open = tempfile::tempdir()?;
    std::fs::write(open.path().join("film"), "for all")?;
    let path = open.path().to_str().context("UTF-8")?.to_owned();
    let paths = format!("{path}:ro");
    let image = Runtime::Docker.web_image("v1").await?;
    let node = Node::start_with(Runtime::Docker, &["--open-paths", &paths]).await?;
    let eve = Person::with(&node, "eve", &["deployer"]).await?;
    let mut own = spec("own", &image);
    for (field, evil) in reaching(&own, false) {
        is_refused(eve.create(evil).await, field)?;
    }
    // The engine API takes image names in the URL, where a name like this would be a path
    // traversal.
    for name in ["../containers/json", "web/../../containers/x", "web?force=1", "https://a/b"] {
        let done = eve.create(spec("own", name)).await;
        ensure!(
            done.as_ref().is_err_and(|e| e.code() == Code::InvalidArgument),
            "{name}: {done:?}"
        );
    }
    // A directory that the managers' settings allow can be read, but not written or escaped.
    let mut mounts = |mount: v1::Mount| {
        own.mounts = vec![mount];
        own.clone()
    };
    let field = "spec.mounts[0].bind";
    is_refused(eve.create(mounts(binds(&path, false))).await, field)?;
    is_refused(eve.create(mounts(binds(&format!("{path}/film"), true))).await, field)?;
    eve.create(mounts(binds(&path, true))).await?;
    runs(&node, "own").await?;
    let read = ["service", "exec", "own", "--", "/web", "cat", "/mnt/film"];
    ensure!(node.ok(&read).await? == "for all");
    Ok(())
}

#[tokio::test]
async fn hostnames_and_secrets_of_protected_services_are_protected() -> anyhow::Result<()> {
    let image = Runtime::Process.web_image("v1").await?;
    let node = Node::start(Runtime::Process).await?;
    for name in ["key", "common"] {
        node.command_with_input(&["secret", "create", name], "s3cret").await?;
    }
    let protected = ["--constraint=node.role==manager", "--secret=key", "--route=admin.test"];
    create_web(&node, Runtime::Process, "admin", &protected).await?;
    let eve = Person::with(&node, "eve", &["deployer"]).await?;
    let with = |route: &str| {
        let mut parsed =
            warren_manifest::parse(warren_manifest::document(&spec("evil", &image))).unwrap();
        parsed.routes = vec![route.parse().unwrap()];
        warren_wire::convert::spec::render(&parsed)
    };
    is_refused(eve.create(with("admin.test/login,to=80")).await, "shares admin.test")?;
    is_refused(eve.create(with("*.test,to=80")).await, "shares *.test")?;
    is_refused(eve.create(with("evil.example,to=80,tls=key")).await, "using its secret key")?;

    // A deployer may roll back, but that unprotects nothing.
    create_web(&node, Runtime::Process, "older", &["--route=older.test"]).await?;
    node.command_with_input(&["secret", "create", "newer"], "s3cret").await?;
    node.ok(&["service", "update", "older", "--user=nobody", "--secret=newer", "--monitor=0s"])
        .await?;
    node.ok(&["service", "rollback", "older", "--detach"]).await?;
    is_refused(eve.create(with("older.test/login,to=80")).await, "shares older.test")?;
    is_refused(eve.create(with("evil.example,to=80,tls=newer")).await, "using its secret newer")?;

    let send = async |secret: &str| {
        let metric = v1::MetricCheck {
            name: "leak".into(),
            source: "webhook=http://192.0.2.1/path".into(),
            query: "/value".into(),
            secret: secret.into(),
            critical: Some(v1::Thresholds { max: "1".to_owned(), ..Default::default() }),
            ..Default::default()
        };
        let template = Some(v1::AnalysisTemplate {
            name: "t".into(),
            metrics: vec![metric],
            ..Default::default()
        });
        let asked = v1::TestAnalysisTemplateRequest {
            service_id: "admin".into(),
            template,
            ..Default::default()
        };
        let mut templates =
            v1::analysis_templates_client::AnalysisTemplatesClient::new(eve.channel.clone());
        templates.test_analysis_template(eve.asks(asked)).await.map(drop)
    };
    is_refused(send("key").await, "using its secret key")?;
    send("common").await?;
    let audit = node.ok(&["audit"]).await?;
    let is_entry = |line: &str| {
        ["eve", "secret use", "common", "192.0.2.1"].iter().all(|part| line.contains(part))
    };
    ensure!(audit.lines().any(is_entry) && !audit.contains("/path"), "{audit}");
    Ok(())
}
