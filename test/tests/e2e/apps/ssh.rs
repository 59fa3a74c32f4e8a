//! From a laptop to the shop of the compose guide, on three servers that only let SSH in. See
//! `test/helpers/boot-server`.

use super::example;
use super::project::Project;
use crate::node::SOON;
use anyhow::{Context as _, ensure};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use warren_test::http::Site;
use warren_test::images::Image;
use warren_test::program::Program;
use warren_test::testbed::{self, Plan, Testbed};
use warren_test::{binary, tree, wait};

const IMAGES: [&str; 4] = ["nginx:1.27", "postgres:17", "redis:7", "shop:base"];

/// `m2` is only reached through a jump host.
const SSH_CONFIG: &str = "
Host m1
  HostName 198.18.0.11
Host m2
  HostName 198.18.0.12
  ProxyJump root@m1
Host m3
  HostName 198.18.0.13
Host *
  IdentityFile DIR/key
  UserKnownHostsFile DIR/known_hosts
  StrictHostKeyChecking accept-new
  LogLevel ERROR
";

pub(super) struct Servers {
    /// `None` while one is powered off.
    machines: Vec<Option<Program>>,
    disks: Vec<Disk>,
    pub(super) laptop: Project,
    _inside: testbed::Inside,
    pub(super) bed: Testbed,
}

/// A file system in memory that outlives its server.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> anyhow::Result<Self> {
        testbed::run("mount", &["--mkdir", "-t", "tmpfs", "disk", &path.to_string_lossy()], "")?;
        Ok(Self(path))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = testbed::run("umount", &["--lazy", &self.0.to_string_lossy()], "");
    }
}

impl Servers {
    pub(super) async fn boot(count: usize) -> anyhow::Result<Self> {
        let mut servers = Self::rent(count).await?;
        servers.boot_all().await?;
        Ok(servers)
    }

    /// Like [`Self::boot`], with disks that survive [`Self::power_off`].
    pub(super) async fn boot_with_disks(count: usize) -> anyhow::Result<Self> {
        let mut servers = Self::rent(count).await?;
        for machine in servers.bed.machines() {
            servers.disks.push(Disk::mount(servers.laptop.path(&machine.name))?);
        }
        servers.boot_all().await?;
        Ok(servers)
    }

    pub(super) fn power_off(&mut self, index: usize) {
        self.machines[index] = None;
    }

    pub(super) async fn power_on(&mut self, index: usize) -> anyhow::Result<()> {
        self.start(index)?;
        self.await_login(index).await
    }

    async fn rent(count: usize) -> anyhow::Result<Self> {
        let bed = Testbed::build(Plan::machines(count)).await?;
        let inside = bed.enter()?;
        let mut laptop = Project::on_laptop()?;
        let home = laptop.path("");
        let home = home.to_str().context("UTF-8")?;

        // ssh finds its configuration by the user's ID, whatever HOME says.
        laptop.write("ssh_config", &SSH_CONFIG.replace("DIR", home))?;
        laptop.write(
            "bin/ssh",
            &format!("#!/bin/sh\nexec /usr/bin/ssh -F {home}ssh_config \"$@\"\n"),
        )?;
        std::fs::set_permissions(laptop.path("bin/ssh"), std::fs::Permissions::from_mode(0o755))?;
        laptop.environment.push(("PATH", format!("{home}bin:{}", std::env::var("PATH")?)));
        laptop.expect(0, "ssh-keygen -q -t ed25519 -N '' -f key").await?;

        let machines = std::iter::repeat_with(|| None).take(count).collect();
        Ok(Self { machines, disks: Vec::new(), laptop, _inside: inside, bed })
    }

    async fn boot_all(&mut self) -> anyhow::Result<()> {
        for index in 0..self.machines.len() {
            self.start(index)?;
        }
        for index in 0..self.machines.len() {
            self.await_login(index).await?;
        }
        Ok(())
    }

    fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let machine = self.bed.machine(index);
        let group = machine.directory().parent().and_then(Path::file_name).context("a name")?;

        let _inside = machine.namespace.enter()?;
        let mut boot = Command::new(tree::root().join("test/helpers/boot-server"));
        boot.arg(self.laptop.path("")).arg(&machine.name).arg(group);
        self.machines[index] = Some(Program::start(&mut boot, &self.laptop.path("boot.log"))?);
        Ok(())
    }

    async fn await_login(&self, index: usize) -> anyhow::Result<()> {
        let line = format!("ssh root@{} docker version >/dev/null", self.bed.machine(index).name);
        let booted =
            wait::until("the server is up", SOON, async || self.laptop.expect(0, &line).await)
                .await;
        booted.map(drop).with_context(|| {
            std::fs::read_to_string(self.laptop.path("boot.log")).unwrap_or_default()
        })
    }

    /// Gives a server images that it would pull. The laptop builds with the engine of the server
    /// that got some last.
    pub(super) async fn load(&mut self, name: &str, images: &[Image]) -> anyhow::Result<()> {
        let socket = self.laptop.path(&format!("{name}.sock")).display().to_string();
        let forward = format!("ssh -fN -L {socket}:/run/docker.sock root@{name} >/dev/null 2>&1");
        self.laptop.expect(0, &forward).await?;

        let docker =
            bollard::Docker::connect_with_unix(&socket, 300, bollard::API_DEFAULT_VERSION)?;
        let docker = docker.negotiate_version().await?;
        for image in images {
            image.load(&docker).await?;
        }

        self.laptop.environment.push(("DOCKER_HOST", format!("unix://{socket}")));
        Ok(())
    }

    /// Publishes the binary under test as a release, which a client without the node's code
    /// downloads.
    pub(super) async fn publish_release(&mut self) -> anyhow::Result<()> {
        let name =
            format!("warren-{}-linux-{}.tar.gz", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
        let directory = binary::warren()?.parent().context("a directory")?.display();
        let pack = format!(
            "tar -c -C {directory} \"warren\" | gzip -1 >{name}; sha256sum {name} >SHA256SUMS"
        );
        self.laptop.expect(0, &pack).await?;

        let url = format!("file://{}", self.laptop.path("").display());
        self.laptop.environment.push(("WARREN_RELEASE_URL", url));
        Ok(())
    }
}

#[tokio::test]
async fn three_servers_serve_the_shop() {
    let test = concat!(module_path!(), "::three_servers_serve_the_shop");
    testbed::or_skip(test, Box::pin(serve_the_shop()).await);
}

async fn serve_the_shop() -> anyhow::Result<()> {
    let mut images = Vec::new();
    for name in IMAGES {
        images.push(Image::build(name).await?);
    }
    let mut servers = Servers::boot(3).await?;
    servers.publish_release().await?;
    prepare_project(&mut servers, &images).await?;
    let laptop = &servers.laptop;

    // Anyone on a server can read command lines.
    let spy =
        "ssh root@m3 'while sleep 0.05; do grep -las WR[NA]-1- /proc/[0-9]*/cmdline; done' >spied";
    let spy = laptop.command(spy)?.spawn()?;
    let started_at = Instant::now();
    laptop.says(0, "warren node add root@m1 --yes", "created a cluster").await?;
    laptop.says(0, "warren node add ops@m2 --yes", "m2 is up, as a manager").await?;
    laptop.says(0, "warren node add ops@m3 --yes", "m3 is up, as a manager").await?;
    let set_up_in = started_at.elapsed();
    drop(spy);
    ensure!(std::fs::read_to_string(laptop.path("spied"))?.is_empty());

    laptop.expect(0, "cd shop; warren deploy").await?;
    for machine in servers.bed.machines() {
        let site = Site::http((machine.address, 80).into(), "shop.example");
        wait::until("the shop responds", SOON, async || {
            let (status, page) = site.get("/").await?;
            ensure!(status == 200 && page.contains("v1"), "{status} {page}");
            Ok(())
        })
        .await?;

        let api = tokio::net::TcpStream::connect((machine.address, 7400));
        ensure!(
            tokio::time::timeout(Duration::from_secs(1), api).await.is_err(),
            "the API is public"
        );
    }
    warren_test::say(&format!(
        "set up in {set_up_in:.0?}, and serving after {:.0?}",
        started_at.elapsed()
    ));

    // The context's first server dies, and with it the jump host of the second.
    laptop.says(0, "warren cluster info", "3 up").await?;
    servers.power_off(0);
    wait::until("commands use the third", SOON, async || {
        servers.laptop.says(0, "warren node ls", "down").await
    })
    .await?;
    Ok(())
}

/// Writes the guide's project, and gives the servers the images that they'd pull. The laptop builds
/// with m1's engine.
async fn prepare_project(servers: &mut Servers, images: &[Image]) -> anyhow::Result<()> {
    for name in ["m2", "m3"] {
        servers.load(name, &images[..3]).await?;
    }
    servers.load("m1", images).await?;

    let laptop = &servers.laptop;
    let block = |language| example("compose.md", language);
    laptop.write("shop/compose.yaml", &block("yaml")?)?;
    laptop.write("shop/nginx.conf", &block("nginx")?)?;
    laptop.write("shop/.env", &block("ini")?.replace(",tls=auto", ""))?;
    laptop.write("shop/Dockerfile", "FROM shop:base\nENV VERSION=v1\n")
}

#[tokio::test]
async fn commands_go_around_a_server_that_is_cut_off() {
    let test = concat!(module_path!(), "::commands_go_around_a_server_that_is_cut_off");
    testbed::or_skip(test, Box::pin(cut_off_the_first_server()).await);
}

async fn cut_off_the_first_server() -> anyhow::Result<()> {
    let mut servers = Servers::boot(3).await?;
    servers.publish_release().await?;
    let laptop = &servers.laptop;
    for name in ["m1", "m2", "m3"] {
        laptop.expect(0, &format!("warren node add root@{name} --yes")).await?;
        laptop.expect(0, &format!("ssh root@{name} ufw allow 7400/tcp")).await?;
    }

    // A second login doesn't tunnel, and reaches all three managers.
    let address = servers.bed.machine(0).address;
    laptop.expect(0, "warren token create direct --role viewer --quiet >token").await?;
    laptop.expect(0, &format!("warren login {address}:7400 --name direct <token")).await?;

    servers.bed.part(&[0])?;
    wait::until("the tunnel reaches the majority", SOON, async || {
        laptop.says(0, "warren node ls --context default", "down").await
    })
    .await?;
    laptop.says(0, "warren node ls --context direct", "down").await
}

#[tokio::test]
async fn setup_asks_first_can_be_repeated_and_keeps_clusters_apart() {
    let test =
        concat!(module_path!(), "::setup_asks_first_can_be_repeated_and_keeps_clusters_apart");
    testbed::or_skip(test, Box::pin(repeat_and_refuse()).await);
}

async fn repeat_and_refuse() -> anyhow::Result<()> {
    let mut servers = Servers::boot(3).await?;
    servers.publish_release().await?;
    let laptop = &servers.laptop;

    laptop.expect(0, "ssh root@m1 dpkg --remove --force-depends nftables").await?;
    laptop.says(2, "warren node add root@m1", "m1 lacks nft").await?;
    laptop
        .expect(
            1,
            "ssh root@m1 'test -e /usr/sbin/nft || ls -A /usr/local/bin | grep -q \"warren\"'",
        )
        .await?;
    laptop.says(1, "warren node add root@m1 --yes --binary /bin/false", "can't run a node").await?;
    laptop.expect(0, "warren node add root@m1 --yes").await?;

    // As if the first attempt had been interrupted just before it logged in.
    laptop
        .expect(0, "rm -r .config/warren/contexts.toml; ssh root@m1 systemctl stop \"warren\"")
        .await?;
    laptop.says(0, "warren node add root@m1", "only logs in").await?;

    // Interrupt a join at each of its steps.
    for step in ["copying", "blocks other nodes", "blocks HTTP", "starting Warren"] {
        let mut add = laptop.command("warren node add ops@m2 --yes >progress 2>&1")?.spawn()?;
        wait::until(step, SOON, async || {
            let progress = std::fs::read_to_string(laptop.path("progress"))?;
            // What the last attempt began may have finished on the server.
            ensure!(progress.contains(step) || progress.contains("is up"), "{progress}");
            Ok(())
        })
        .await?;
        add.kill().await?;
        std::fs::remove_file(laptop.path("progress"))?;
    }
    for _ in 0..2 {
        laptop.says(0, "warren node add ops@m2 --yes", "m2 is up").await?;
    }
    ensure!(laptop.json("warren node ls").await?.as_array().context("nodes")?.len() == 2);

    laptop.says(2, "warren node add root@m3 --context staging", "--yes").await?;
    laptop
        .says(1, "warren node add root@m1 --context staging --yes", "the context default")
        .await?;
    laptop.expect(0, "warren node add root@m3 --context staging --yes").await?;
    laptop.says(1, "warren node add root@m3 --context default --yes", "another cluster").await?;
    laptop.expect(0, "warren login ops@m2 --name second").await?;
    laptop.says(0, "warren node ls", "m1").await?;

    // Another machine answers at the same address.
    laptop
        .expect(0, "for socket in .config/warren/ssh/*; do ssh -S $socket -O exit any; done")
        .await?;
    laptop.expect(0, "echo \"* $(cat key.pub)\" >known_hosts").await?;
    laptop.says(5, "warren node ls --context staging", "Host key verification failed").await
}

#[tokio::test]
async fn first_deploy_offers_to_upload_the_laptops_data() {
    let test = concat!(module_path!(), "::first_deploy_offers_to_upload_the_laptops_data");
    let run = async {
        let image = Image::build("musl:v1").await?;
        let mut servers = Servers::boot(1).await?;
        servers.publish_release().await?;
        servers.load("m1", &[image]).await?;
        let laptop = &servers.laptop;
        laptop.expect(0, "warren node add root@m1 --yes").await?;

        let compose =
            "services: {web: {image: 'musl:v1', command: sleep 1d, volumes: ['./data:/data']}}";
        laptop.write("notes/compose.yaml", compose)?;
        laptop.write("notes/data/notes.db", "from the laptop")?;
        laptop.says(2, "cd notes; warren deploy", "of data for the volume").await?;

        let local =
            "docker run -d --name local --network none -v $PWD/notes/data:/data musl:v1 sleep 1d";
        laptop.expect(0, local).await?;
        laptop.says(1, "cd notes; warren deploy --yes", "the container local").await?;
        laptop.expect(0, "docker rm --force local").await?;

        laptop.expect(0, "cd notes; warren deploy --yes").await?;
        laptop
            .says(0, "warren service exec notes-web -- cat /data/notes.db", "from the laptop")
            .await?;
        laptop.says(0, "cd notes; warren volume snapshot ./data", "saved").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}
