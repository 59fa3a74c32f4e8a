//! The two commands of the guide to disaster recovery, from a laptop, on servers with systemd, ufw
//! and an S3 bucket.

use super::bucket::{Bucket, RESTIC};
use super::project::Project;
use super::ssh::Servers;
use anyhow::{Context as _, ensure};
use std::time::Duration;
use warren_core::objects::backup::RESTIC_IMAGE;
use warren_test::images::Image;
use warren_test::{testbed, wait};

/// A server needs that long to be taken for lost, or to boot, with the timings of production.
const LONG: Duration = Duration::from_secs(240);

/// It's deployed in place, with a config file, a directory in the project and one outside.
const BLOG: &str = "
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['./data:/var/lib/postgresql/data']
  web:
    image: nginx:1.27
    ports: ['8080:80']
    volumes: ['./site.conf:/etc/nginx/conf.d/default.conf:ro', '/srv/pages:/pages', 'cache:/cache']
volumes:
  cache: {x-warren: {backup: false}}
";
const SITE: &str = "server { listen 80; root /pages; }";

struct Hoster {
    servers: Servers,
    _bucket: Bucket,
}

impl Hoster {
    /// The blog runs on m1, in a cluster of the first `members` servers, and has a backup.
    async fn start(count: usize, members: usize) -> anyhow::Result<Self> {
        let mut images = Vec::new();
        for name in ["nginx:1.27", "postgres:17", RESTIC] {
            images.push(Image::build(name).await?);
        }
        let mut servers = Servers::boot_with_disks(count).await?;
        servers.publish_release().await?;
        for number in 1..=count {
            servers.load(&format!("m{number}"), &images).await?;
            servers.laptop.expect(0, &format!("docker tag {RESTIC} {RESTIC_IMAGE}")).await?;
        }

        // The jump host is the server that gets lost.
        let laptop = &servers.laptop;
        laptop.expect(0, "sed -i /ProxyJump/d ssh_config").await?;
        for number in 1..=members {
            laptop.expect(0, &format!("warren node add root@m{number} --yes")).await?;
            laptop.expect(0, &format!("ssh root@m{number} ufw allow 8080/tcp")).await?;
        }
        laptop.write("blog/compose.yaml", BLOG)?;
        laptop.write("blog/site.conf", SITE)?;
        let deploy = "mkdir -p /srv/pages && echo first >/srv/pages/index.html && tar -x -C /srv && cd /srv/blog && \
                      \"warren\" deploy --in-place";
        laptop.expect(0, &format!("tar -c blog | ssh root@m1 '{deploy}'")).await?;

        let _bucket = Bucket::serve(laptop).await?;
        let hoster = Self { servers, _bucket };
        hoster.sql("create table posts as select 'hello' as title").await?;
        Bucket::set_up(hoster.laptop()).await?;
        Ok(hoster)
    }

    const fn laptop(&self) -> &Project {
        &self.servers.laptop
    }

    async fn sql(&self, statement: &str) -> anyhow::Result<String> {
        let line = format!("warren service exec blog-db -- psql -U postgres -qAtc \"{statement}\"");
        wait::until(statement, LONG, async || self.laptop().expect(0, &line).await).await
    }

    /// Checks the app itself, on the server `host`.
    async fn check_blog(&self, host: &str, page: &str) -> anyhow::Result<()> {
        let fetch = format!("ssh root@{host} curl -fsS http://127.0.0.1:8080/");
        wait::until("the blog responds", LONG, async || self.laptop().says(0, &fetch, page).await)
            .await?;
        ensure!(self.sql("select title from posts").await?.trim() == "hello");
        Ok(())
    }
}

/// The line of the guide that starts with `start`, for this bucket and the server `host`.
fn from_guide(start: &str, host: &str) -> anyhow::Result<String> {
    let guide = std::fs::read_to_string(
        warren_test::tree::root().join("docs/guides/disaster-recovery.md"),
    )?;
    let line = guide.lines().find(|line| line.starts_with(start)).context("the guide has it")?;
    Ok(Bucket::localize(line).replace("new.example", host))
}

#[tokio::test]
async fn one_command_replaces_a_lost_server() {
    let test = concat!(module_path!(), "::one_command_replaces_a_lost_server");
    testbed::or_skip(test, Box::pin(replace_a_server()).await);
}

async fn replace_a_server() -> anyhow::Result<()> {
    let mut hoster = Hoster::start(3, 3).await?;
    hoster.laptop().says(1, "warren node replace m1 --yes", "still up").await?;

    // A move takes the whole app along, and works back and forth.
    hoster.laptop().says(0, "warren node drain m1 --move-volumes --wait", "is drained").await?;
    hoster.laptop().expect(0, "warren node activate m1").await?;
    hoster.laptop().expect(0, "warren volume move /srv/pages --to m1").await?;
    hoster.check_blog("m1", "first").await?;
    hoster
        .laptop()
        .expect(0, "ssh root@m1 'echo second >/srv/pages/index.html' && warren backup run")
        .await?;

    // The node that it has left has an older copy at the same paths, which the other lacks.
    let history = hoster.laptop().json("warren volume history /srv/pages").await?;
    let visited_m2 = history.as_array().context("copies")?.iter().any(|copy| copy["node"] == "m2");
    let fresh = if visited_m2 { "m3" } else { "m2" };
    let on_fresh = |line: &str| format!("ssh root@{fresh} '{line}'");
    let replace = format!("warren node replace m1 --with {fresh}");

    hoster.servers.power_off(0);
    let laptop = hoster.laptop();
    wait::until("m1 is down", LONG, async || {
        laptop.says(1, "warren status --check", "warren node replace m1").await
    })
    .await?;
    laptop.says(2, &replace, "powered off").await?;

    // Two of the three managers are gone.
    let other = if visited_m2 { "m2" } else { "m3" };
    laptop.expect(0, &format!("ssh root@{other} systemctl stop warren")).await?;
    laptop.says(1, &format!("{replace} --yes"), "no leader").await?;
    laptop.expect(0, &format!("ssh root@{other} systemctl start warren")).await?;
    wait::until("there's a leader", LONG, async || laptop.says(2, &replace, "powered off").await)
        .await?;

    laptop.expect(0, &on_fresh("mkdir -p /srv/pages && touch /srv/pages/other")).await?;
    laptop.says(1, &format!("{replace} --yes"), "isn't empty").await?;
    laptop.expect(0, &on_fresh("rm -r /srv/pages && mkdir -p /srv/blog && mount -t tmpfs -o size=4m none /srv/blog")).await?;
    laptop.says(1, &format!("{replace} --yes"), "too little space").await?;
    laptop.expect(0, &on_fresh("umount /srv/blog")).await?;
    ensure!(!laptop.expect(0, "warren node ls").await?.contains("drain"), "nothing has changed");

    // The first attempt is interrupted.
    let mut attempt = laptop.command(&format!("{replace} --yes"))?.spawn()?;
    wait::until("the restore runs", LONG, async || {
        laptop.says(0, "warren volume ls", "restore of").await
    })
    .await?;
    attempt.kill().await?;
    let said = laptop.expect(0, &format!("{replace} --yes")).await?;
    ensure!(said.contains("blog is up") && said.contains("removed m1"), "{said}");
    hoster.check_blog(fresh, "second").await?;

    // The old server returns.
    hoster.servers.power_on(0).await?;
    let laptop = hoster.laptop();
    let has_stopped = "ssh root@m1 'grep -q \"stops its tasks\" /var/log/services/warren.log && \
                       test -z \"$(docker ps -q)\" && test -e /srv/blog/data/PG_VERSION'";
    wait::until("m1 has stopped its tasks", LONG, async || laptop.expect(0, has_stopped).await)
        .await?;
    laptop.expect(0, "warren backup run").await?;
    laptop.expect(0, "warren app restart blog").await?;
    hoster.check_blog(fresh, "second").await
}

#[tokio::test]
async fn one_command_restores_a_lost_cluster() {
    let test = concat!(module_path!(), "::one_command_restores_a_lost_cluster");
    testbed::or_skip(test, Box::pin(restore_a_cluster()).await);
}

async fn restore_a_cluster() -> anyhow::Result<()> {
    let mut hoster = Hoster::start(3, 1).await?;
    let laptop = hoster.laptop();
    let restore = |host| {
        Ok::<_, anyhow::Error>(
            from_guide("warren node add root@new.example --restore", host)? + " --yes",
        )
    };
    laptop.says(1, &restore("m2")?, "still running").await?;

    // A drill gets the data, but can't touch the bucket. Warren can't know whether the port used to
    // be public.
    let drill = format!("{} --drill", restore("m3")?);
    laptop.says(1, &drill, "sudo ufw allow 8080/tcp").await?;
    for host in ["m2", "m3"] {
        laptop.expect(0, &format!("ssh root@{host} ufw allow 8080/tcp")).await?;
    }
    laptop.says(0, &drill, "blog is up").await?;
    hoster.check_blog("m3", "first").await?;
    for command in ["warren backup resume --yes", "warren backup run"] {
        laptop.says(1, command, "is a drill").await?;
    }
    laptop.expect(0, "warren context use default").await?;
    hoster.servers.power_off(2);

    hoster.servers.power_off(0);
    let laptop = hoster.laptop();
    laptop.expect(0, "rm -r blog .config/warren/contexts.toml").await?;
    laptop.write("wrong.key", &"k".repeat(64))?;
    laptop.says(1, &restore("m2")?.replace("backup.key", "wrong.key"), "another key").await?;

    let small_disk = "mkdir -p /srv/blog && mount -t tmpfs -o size=4m none /srv/blog";
    laptop.expect(0, &format!("ssh root@m2 '{small_disk}'")).await?;
    laptop.says(1, &restore("m2")?, "too little space").await?;
    laptop.expect(0, "ssh root@m2 'test -z \"$(ls /var/lib/warren)\" && umount /srv/blog'").await?;

    // PostgreSQL must not take what it finds on the new server for its data.
    laptop
        .expect(0, "ssh root@m2 'mkdir -p /srv/blog/data && touch /srv/blog/data/.gitkeep'")
        .await?;
    laptop.says(1, &restore("m2")?, "would be used instead of its backup").await?;
    laptop.expect(0, "ssh root@m2 rm /srv/blog/data/.gitkeep").await?;
    laptop.says(0, &restore("m2")?, "blog is up").await?;
    hoster.check_blog("m2", "first").await?;

    hoster.servers.power_off(1);
    hoster.servers.power_on(1).await?;
    hoster.check_blog("m2", "first").await?;
    hoster.laptop().expect(0, "warren backup run").await?;

    // The server that was taken for lost backs up to the same bucket.
    hoster.servers.power_on(0).await?;
    let laptop = hoster.laptop();
    wait::until("the old cluster notices", LONG, async || {
        let said =
            laptop.expect(0, "ssh root@m1 '\"warren\" backup run; \"warren\" backup ls'").await?;
        ensure!(said.contains("the same bucket"), "{said}");
        Ok(())
    })
    .await?;
    laptop.says(1, "warren backup run", "the same bucket").await
}
