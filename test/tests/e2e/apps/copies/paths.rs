//! Snapshots, backups and restores of the directories and files that a project mounts in place.

use crate::apps::bucket::{Bucket, RESTIC, load_restic};
use crate::apps::project::Project;
use crate::apps::{docker, fleet_with};
use anyhow::{Context as _, ensure};
use std::fs::read_to_string;
use std::os::unix::fs::symlink;
use warren_test::fleet::{Fleet, SOON};
use warren_test::images::Image;
use warren_test::{testbed, wait};

use super::{Shop, WRITER};

const POSTGRES: &str = "
name: shop
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ['./data:/var/lib/postgresql/data', './motd.conf:/etc/motd.conf:ro']
";

const SQLITE_WRITER: &str = "
import sqlite3, time
db = sqlite3.connect('/data/db', isolation_level=None)
db.execute('pragma journal_mode = wal')
db.execute('create table if not exists notes (id integer primary key autoincrement)')
while True:
    db.execute('insert into notes default values')
    time.sleep(0.01)
";

const NESTED: &str = "
name: files
services:
  outer: {image: 'musl:v1', command: sleep 1d, stop_grace_period: 1s, volumes: ['./data:/data']}
  inner: {image: 'musl:v1', command: sleep 1d, stop_grace_period: 1s, volumes: ['./data/db:/db']}
";

#[tokio::test]
async fn adopted_project_is_backed_up_and_restored() {
    let test = concat!(module_path!(), "::adopted_project_is_backed_up_and_restored");
    testbed::or_skip(test, Box::pin(back_up_adopted()).await);
}

async fn back_up_adopted() -> anyhow::Result<()> {
    Image::build(RESTIC).await?;
    let fleet = fleet_with(1, &["postgres:17"]).await?;
    let project = Project::new(&fleet, &[("compose.yaml", POSTGRES), ("motd.conf", "first")])?;
    project.expect(0, "docker-compose --progress quiet up --detach").await?;
    let is_ready = "docker exec shop-db-1 pg_isready -h 127.0.0.1";
    wait::until("PostgreSQL listens", SOON, async || project.expect(0, is_ready).await).await?;
    project.says(0, "warren deploy --adopt --yes", "until you run `warren backup setup`").await?;
    project.expect(0, "docker-compose --progress quiet down").await?;
    let _bucket = Bucket::start(&fleet, &project).await?;
    let shop = Shop { fleet, project };
    shop.sql("create table orders (id serial primary key)").await?;

    let _writer = shop.project.command(WRITER)?.spawn()?;
    let committed = shop.next_commit().await?;
    Bucket::set_up(&shop.project).await?;
    shop.run("warren status --check").await?;
    shop.project.says(0, "warren deploy", "up to date").await?;

    // The config file doesn't go back with the data.
    shop.sql("drop table orders").await?;
    shop.project.write("motd.conf", "second")?;
    let said = shop.run("warren volume restore ./data --yes").await?;
    ensure!(shop.order_count().await? >= committed);
    ensure!(read_to_string(shop.project.path("motd.conf"))? == "second");

    let undo = said.split('`').find(|part| part.starts_with("warren volume restore"));
    shop.run(&format!("{} --yes", undo.context("a way back")?)).await?;
    ensure!(!shop.has_orders_table().await?);

    // Removing the displaced data only forgets it.
    let copies = shop.project.json("warren volume history ./data").await?;
    let displaced = copies.as_array().context("copies")?.iter().find(|copy| copy["path"] != "");
    let displaced = displaced.context("the displaced directory is listed")?;
    let path = displaced["path"].as_str().context("a path")?;
    let copy = format!(
        "{}@{}",
        displaced["volume"].as_str().unwrap_or_default(),
        displaced["id"].as_str().unwrap_or_default()
    );
    shop.project.says(0, &format!("warren volume rm {copy} --yes"), path).await?;

    // PostgreSQL must not start anew on the directory that Docker would create.
    shop.run("warren app stop shop").await?;
    shop.run("rm -r data motd.conf").await?;
    let start = shop.project.command("warren app start shop")?.spawn()?;
    wait::until("the task waits", SOON, async || {
        shop.project.says(0, "warren volume ls", "is missing").await
    })
    .await?;
    drop(start);
    ensure!(!shop.project.path("data").exists());
    shop.run("warren volume restore --all --yes").await?;
    ensure!(shop.order_count().await? >= committed);
    ensure!(read_to_string(shop.project.path("motd.conf"))? == "first");

    shop.project.says(0, "warren app rm shop --volumes --yes", "its files stay").await?;
    ensure!(shop.project.path("data/PG_VERSION").exists());
    ensure!(std::path::Path::new(path).join("PG_VERSION").exists());
    Ok(())
}

#[tokio::test]
async fn sqlite_under_an_absolute_path_is_backed_up_and_restored() {
    let test = concat!(module_path!(), "::sqlite_under_an_absolute_path_is_backed_up_and_restored");
    testbed::or_skip(test, Box::pin(back_up_sqlite()).await);
}

async fn back_up_sqlite() -> anyhow::Result<()> {
    Image::build(RESTIC).await?;
    let fleet = fleet_with(1, &["stores:v1"]).await?;
    let project = Project::new(&fleet, &[("notes/writer.py", SQLITE_WRITER)])?;
    let data = project.path("elsewhere").display().to_string();
    project.write(
        "notes/compose.yaml",
        &format!(
            "services: {{app: {{image: 'stores:v1', user: root, entrypoint: [python3, -u, /writer.py], \
             stop_grace_period: 1s, volumes: ['{data}:/data', './writer.py:/writer.py:ro']}}}}"
        ),
    )?;
    project.expect(0, "cd notes; docker-compose --progress quiet up --detach").await?;
    project.expect(0, "cd notes; warren deploy --adopt --yes").await?;

    let query = async |statement: &str| {
        let script = format!(
            "import sqlite3; db = sqlite3.connect('/data/db', isolation_level=None); \
             print(*db.execute('{statement}').fetchone())"
        );
        let line = format!("warren service exec notes-app -- python3 -c \"{script}\"");
        let output = wait::until(statement, SOON, async || project.expect(0, &line).await).await?;
        anyhow::Ok(output.trim().to_owned())
    };
    let committed = query("select max(id) from notes").await?;
    let _bucket = Bucket::start(&fleet, &project).await?;
    Bucket::set_up(&project).await?;

    query("delete from notes returning 1").await?;
    project.expect(0, &format!("warren volume restore {data} --yes")).await?;
    ensure!(query("pragma integrity_check").await? == "ok");
    ensure!(
        query(&format!("select count(*) from notes where id <= {committed}")).await? == committed
    );
    Ok(())
}

async fn deploy_nested() -> anyhow::Result<(Fleet, Project)> {
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let files = [("compose.yaml", NESTED), ("data/upload", "1"), ("data/db/table", "1")];
    let project = Project::new(&fleet, &files)?;
    project.expect(0, "warren deploy --in-place").await?;
    project.expect(0, "warren volume snapshot ./data ./data/db").await?;
    project.expect(0, "echo -n 2 | tee data/upload data/db/table").await?;
    Ok((fleet, project))
}

/// What the tasks see: the upload, and the table in each of them.
async fn seen(project: &Project) -> anyhow::Result<String> {
    let line = "warren service exec files-outer -- cat /data/upload /data/db/table";
    let outer =
        wait::until("the outer task runs", SOON, async || project.expect(0, line).await).await?;

    let line = "warren service exec files-inner -- cat /db/table";
    let inner =
        wait::until("the inner task runs", SOON, async || project.expect(0, line).await).await?;
    Ok(outer + &inner)
}

#[tokio::test]
async fn nested_paths_are_restored_separately_and_attacks_change_nothing() {
    let test = concat!(
        module_path!(),
        "::nested_paths_are_restored_separately_and_attacks_change_nothing"
    );
    testbed::or_skip(test, Box::pin(attack_nested()).await);
}

async fn attack_nested() -> anyhow::Result<()> {
    let (fleet, project) = deploy_nested().await?;
    let restore = "warren volume restore ./data --yes";

    // Only its mount table shows that this container would go on writing to the displaced
    // directory.
    let mount = format!("{}:/data:ro", project.path("data").display());
    docker(
        &fleet,
        0,
        &["run", "-d", "--name=idle", "--network=none", "-v", &mount, "musl:v1", "sleep", "1d"],
    )?;
    project.says(1, restore, "has it mounted").await?;
    docker(&fleet, 0, &["rm", "--force", "idle"])?;
    ensure!(seen(&project).await? == "222");

    let volumes = project.json("warren volume ls").await?;
    let name = volumes[0]["name"].as_str().context("a name")?;
    let deployer = Project::logged_in(&fleet, "ann", "--role deployer").await?;
    for command in [
        format!("warren volume restore {name} --yes"),
        format!("warren volume restore {name} --as mine"),
        format!("warren volume snapshot {name}"),
        format!("warren volume forget {name} --yes"),
        format!("warren service create spy --image musl:v1 --mount source={name},target=/data"),
    ] {
        let output = deployer.command(&command)?.output().await?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(said.contains("permission `host`"), "{command}: {said}");
    }

    project.expect(0, restore).await?;
    ensure!(seen(&project).await? == "122");
    project.expect(0, "warren volume restore ./data/db --yes").await?;
    ensure!(seen(&project).await? == "111");

    // The outer task can replace the inner path with a link to anywhere.
    project.write("victim/secret", "untouched")?;
    std::fs::rename(project.path("data/db"), project.path("data/moved"))?;
    symlink(project.path("victim"), project.path("data/db"))?;
    for command in ["warren volume snapshot ./data/db", "warren volume restore ./data/db --yes"] {
        project.says(1, command, "a container can have created").await?;
    }
    ensure!(read_to_string(project.path("victim/secret"))? == "untouched");

    // Whoever took the name would get the copies' data in the next restore.
    project.expect(0, "warren app rm files --volumes --yes").await?;
    let squat =
        format!("warren service create spy --image musl:v1 --mount source={name},target=/data");
    let output = deployer.command(&squat)?.output().await?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("takes the name"), "{output:?}");
    Ok(())
}

#[tokio::test]
async fn symlink_hides_neither_a_nested_path_nor_a_shared_one() {
    let test = concat!(module_path!(), "::symlink_hides_neither_a_nested_path_nor_a_shared_one");
    testbed::or_skip(test, Box::pin(mount_through_symlink()).await);
}

async fn mount_through_symlink() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let compose = NESTED.replace("./data/db:", "./alias:");
    let files = [("compose.yaml", &*compose), ("data/upload", "1"), ("data/db/table", "1")];
    let project = Project::new(&fleet, &files)?;
    symlink("data/db", project.path("alias"))?;
    project.expect(0, "warren deploy --in-place").await?;
    project.expect(0, "warren volume snapshot ./data ./alias").await?;
    project.expect(0, "echo -n 2 | tee data/upload data/db/table").await?;

    project.expect(0, "warren volume restore ./data --yes").await?;
    ensure!(seen(&project).await? == "122");
    project.expect(0, "warren volume restore ./data ./alias --yes").await?;
    ensure!(seen(&project).await? == "111");

    // The service would run twice on the same files.
    project.write("compose.yaml", &NESTED.replace("inner:", "store:"))?;
    let deploy = "warren deploy --prune --yes --accept leaves-data";
    project.says(1, deploy, "which a symlink makes the same as").await?;

    // It takes two releases, and one rollback can't undo both. The copies from before stay usable.
    project.write("compose.yaml", NESTED)?;
    project.expect(0, deploy).await?;
    project.expect(0, "echo -n 2 >data/db/table; warren volume restore ./alias --yes").await?;
    ensure!(seen(&project).await? == "111");
    project.write("compose.yaml", &NESTED.replace("inner:", "store:"))?;
    project.expect(0, deploy).await?;
    let rollback = "warren app rollback files --to 1 --yes --accept leaves-data";
    project.says(1, rollback, "which a symlink makes the same as").await
}

#[tokio::test]
async fn crashed_task_waits_for_a_path_that_has_gone() {
    let test = concat!(module_path!(), "::crashed_task_waits_for_a_path_that_has_gone");
    testbed::or_skip(test, Box::pin(crash_without_data()).await);
}

async fn crash_without_data() -> anyhow::Result<()> {
    let (fleet, project) = deploy_nested().await?;
    project.expect(0, "rm -r data").await?;
    for container in docker(&fleet, 0, &["ps", "--quiet"])?.lines() {
        docker(&fleet, 0, &["kill", container])?;
    }

    wait::until("both tasks wait", SOON, async || {
        let volumes = project.expect(0, "warren volume ls").await?;
        ensure!(volumes.matches("is missing").count() >= 2, "{volumes}");
        Ok(())
    })
    .await?;
    ensure!(!project.path("data").exists());

    project.says(0, "warren volume restore --all --yes", "files is up").await?;
    ensure!(seen(&project).await? == "111");
    Ok(())
}

#[tokio::test]
async fn task_waits_for_a_disk_but_not_for_an_empty_directory() {
    let test = concat!(module_path!(), "::task_waits_for_a_disk_but_not_for_an_empty_directory");
    testbed::or_skip(test, Box::pin(start_without_disk()).await);
}

async fn start_without_disk() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let compose = NESTED.replace("./data/db:", "./spool:");
    let files = [("compose.yaml", &*compose), ("disk/table", "1"), ("spool/mail", "1")];
    let project = Project::new(&fleet, &files)?;
    project.expect(0, "mkdir data && mount --bind disk data").await?;
    project.expect(0, "warren deploy --in-place").await?;

    project.expect(0, "rm spool/mail && umount data").await?;
    for container in docker(&fleet, 0, &["ps", "--quiet"])?.lines() {
        docker(&fleet, 0, &["kill", container])?;
    }
    let volumes = wait::until("one task waits, and the other runs", SOON, async || {
        project.expect(0, "warren service exec files-inner -- sleep 0").await?;
        project.says(0, "warren volume ls", "/data is missing").await?;
        project.expect(0, "warren volume ls").await
    })
    .await?;
    ensure!(!volumes.contains("/spool is missing"), "{volumes}");

    let advice = volumes.split('`').find(|part| part.starts_with("warren volume create"));
    project.expect(0, "mount --bind disk data").await?;
    project.expect(0, advice.context("a way back")?).await?;
    let read = "warren service exec files-outer -- cat /data/table";
    wait::until("the task has its data", SOON, async || project.expect(0, read).await).await?;
    project.expect(0, "umount data").await?;
    Ok(())
}

#[tokio::test]
async fn missing_config_file_costs_no_backup_and_a_racing_path_gets_no_live_one() {
    let test = concat!(
        module_path!(),
        "::missing_config_file_costs_no_backup_and_a_racing_path_gets_no_live_one"
    );
    testbed::or_skip(test, Box::pin(back_up_the_rest()).await);
}

async fn back_up_the_rest() -> anyhow::Result<()> {
    Image::build(RESTIC).await?;
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let compose = NESTED.replace("'./data:/data'", "'./data:/data', './app.conf:/app.conf:ro'");
    let files = [("compose.yaml", &*compose), ("app.conf", ""), ("data/db/table", "1")];
    let project = Project::new(&fleet, &files)?;
    project.expect(0, "warren deploy --in-place").await?;
    load_restic(&fleet).await?;
    project.expect(0, "mkdir bucket && warren backup setup $PWD/bucket").await?;

    project.expect(0, "rm app.conf").await?;
    project.says(1, "warren backup run files", "backed up files_data-").await?;

    // The outer task could swap the inner path for a link while Docker is mounting it for restic.
    project.write("app.conf", "")?;
    let live = "x-warren: {paths: {./data/db: {backup: {live: true}}}}";
    project.write("compose.yaml", &format!("{compose}{live}"))?;
    project.expect(0, "warren deploy").await?;
    project.says(1, "warren backup run ./data/db", "could replace it with a symlink").await
}

#[tokio::test]
async fn deployer_without_host_cannot_move_a_tied_app_by_its_volume() {
    let test =
        concat!(module_path!(), "::deployer_without_host_cannot_move_a_tied_app_by_its_volume");
    testbed::or_skip(test, Box::pin(move_as_deployer()).await);
}

async fn move_as_deployer() -> anyhow::Result<()> {
    let fleet = fleet_with(2, &["musl:v1"]).await?;
    let compose = "
name: tools
services:
  cache: {image: 'musl:v1', command: sleep 1d, stop_grace_period: 1s, volumes: ['cache:/cache']}
  agent: {image: 'musl:v1', command: sleep 1d, stop_grace_period: 1s, volumes: ['/run:/host']}
volumes: {cache: {}}
";
    let project = Project::new(&fleet, &[("compose.yaml", compose)])?;
    project.expect(0, "warren deploy --in-place").await?;

    let deployer = Project::logged_in(&fleet, "ann", "--role deployer").await?;
    deployer.says(1, "warren volume move tools_cache --to m2", "permission `host`").await
}

#[tokio::test]
async fn restore_of_a_path_survives_a_crash_in_each_phase() {
    let test = concat!(module_path!(), "::restore_of_a_path_survives_a_crash_in_each_phase");
    testbed::or_skip(test, Box::pin(crash_in_each_phase()).await);
}

/// The tests of the driver crash between the single steps of an exchange.
async fn crash_in_each_phase() -> anyhow::Result<()> {
    let (mut fleet, project) = deploy_nested().await?;

    for phase in ["copying", "stopping", "exchanging"] {
        project.expect(0, "echo -n 2 | tee data/upload data/db/table").await?;
        let started = project
            .json("warren volume restore ./data ./data/db --yes --detach 2>/dev/null")
            .await?;
        let id = started["id"].as_str().context("an ID")?;

        // A phase may be too short to catch, and the crash then comes just after it.
        let watch = format!(
            "while now=$(warren volume ls -o json) && echo \"$now\" | grep -q {id} && \
             ! echo \"$now\" | grep -qi '\"phase\": \".*{phase}'; do :; done"
        );
        project.expect(0, &watch).await?;
        fleet.node_mut(0).crash()?;
        fleet.resume(&[0]).await?;

        wait::until("the restore has ended", SOON, async || {
            ensure!(!project.expect(0, "warren volume ls").await?.contains("restore of"));
            Ok(())
        })
        .await?;
        let contents = seen(&project).await?;
        ensure!(
            contents == "111" || (contents == "222" && phase == "copying"),
            "{phase}: {contents}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn nobody_uploads_a_media_library_by_surprise() {
    let test = concat!(module_path!(), "::nobody_uploads_a_media_library_by_surprise");
    testbed::or_skip(test, Box::pin(wait_for_a_choice()).await);
}

async fn wait_for_a_choice() -> anyhow::Result<()> {
    Image::build(RESTIC).await?;
    let fleet = fleet_with(1, &["musl:v1"]).await?;
    let project = Project::new(&fleet, &[("music/song", "la"), ("db/app.sqlite", "rows")])?;
    let _bucket = Bucket::start(&fleet, &project).await?;
    Bucket::set_up(&project).await?;

    let music = project.path("music").display().to_string();
    let compose = format!(
        "services: {{web: {{image: 'musl:v1', command: sleep 1d, volumes: ['{music}:/music:ro', '{}:/db', \
         '/dev/null:/null']}}}}\n",
        project.path("db").display()
    );
    project.write("player/compose.yaml", &compose)?;
    project
        .says(0, "cd player; warren deploy", &format!("! {music} isn't backed up until you choose"))
        .await?;

    project.says(0, "warren backup run", "backed up player_db-").await?;
    project.says(1, "warren status --check", "read-only, and outside the project").await?;
    ensure!(project.json("warren volume ls").await?.as_array().context("volumes")?.len() == 2);

    project.write(
        "player/compose.yaml",
        &format!("{compose}x-warren: {{paths: {{{music}: {{backup: true}}}}}}"),
    )?;
    project.says(0, "cd player; warren deploy", "same tasks").await?;
    project.says(0, "warren backup run", "player_music-").await?;
    project.expect(0, "warren status --check").await?;
    Ok(())
}
