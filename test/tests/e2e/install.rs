//! A node as a systemd unit: install, upgrade, kill and uninstall. Also the files that `make dist`
//! builds.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::systemd::Machine;
use warren_test::{binary, skip, wait};

const SOON: Duration = Duration::from_secs(60);
const WARREN: &str = "/usr/local/bin/warren";

async fn machine(test: &str) -> Option<Machine> {
    let programs = binary::warren().and_then(|warren| Ok((warren, binary::web()?)));
    let (warren, web) = programs.expect("the programs are built");
    match Machine::boot(warren, web).await.expect("a machine") {
        Ok(machine) => Some(machine),
        Err(why) => {
            skip(&format!("{}::{test}", module_path!()), &why);
            None
        }
    }
}

#[tokio::test]
async fn node_is_installed_upgraded_killed_and_uninstalled() {
    let name = "node_is_installed_upgraded_killed_and_uninstalled";
    let Some(machine) = machine(name).await else { return };
    let tasks = installed(&machine).await.unwrap();
    upgraded(&machine, &tasks).await.unwrap();
    killed(&machine, &tasks).await.unwrap();
    taken_away(&machine, &tasks).await.unwrap();
}

/// A container can't have modules of its own, so this checks how systemd calls `modprobe`.
#[tokio::test]
async fn unit_loads_the_bridge_filter_with_full_privileges() -> anyhow::Result<()> {
    let name = "unit_loads_the_bridge_filter_with_full_privileges";
    let Some(machine) = machine(name).await else { return Ok(()) };
    // It fails, because that must not keep the node from starting.
    let spy = "#!/bin/sh\n{ echo $1; grep CapBnd /proc/self/status; } >/tmp/modprobe; exit 1";
    let install_spy = r#"echo "$0" | install -D /dev/stdin /usr/local/sbin/modprobe"#;
    machine.ok(&["sh", "-c", install_spy, spy]).await?;

    machine.ok(&["/opt/warren", "install", "--runtime", "process"]).await?;

    let unrestricted = machine.ok(&["grep", "CapBnd", "/proc/1/status"]).await?;
    let call = machine.ok(&["cat", "/tmp/modprobe"]).await?;
    ensure!(call == format!("br_netfilter\n{unrestricted}"), "{call}");
    Ok(())
}

#[tokio::test]
async fn restored_node_is_set_up_to_start_at_boot() -> anyhow::Result<()> {
    let name = "restored_node_is_set_up_to_start_at_boot";
    let Some(machine) = machine(name).await else { return Ok(()) };
    let shell = async |line: &str| {
        let said = machine.run(&["sh", "-c", &format!("PATH=/opt:$PATH; {line} 2>&1")]).await?;
        ensure!(said.code == Some(0), "{line}: {said:?}");
        anyhow::Ok(said.out)
    };

    shell("warren up --detach --runtime process").await?;
    shell("echo correct-horse >/tmp/passphrase").await?;
    shell("warren cluster backup /tmp/backup --passphrase-file /tmp/passphrase").await?;
    shell("warren down --yes && mv /var/lib/warren /var/lib/warren.lost").await?;
    let advice =
        shell("warren cluster restore /tmp/backup --passphrase-file /tmp/passphrase").await?;
    ensure!(advice.contains("next: `warren install`"), "{advice}");

    // Somebody ignores that advice, and is told twice.
    let started = shell("warren up --detach").await?;
    ensure!(started.contains("won't start at boot"), "{started}");
    let checks = shell("warren doctor").await?;
    ensure!(checks.contains("! boot") && checks.contains("warren install"), "{checks}");

    shell("warren service create web --image /opt/web --replicas 2 --port http=8080").await?;
    let tasks = programs(&machine).await?;
    shell("warren install").await?;
    goes_on(&machine, &tasks).await?;
    ensure!(machine.ok(&["systemctl", "is-enabled", "warren"]).await? == "enabled\n");
    let checks = shell("warren doctor").await?;
    ensure!(checks.contains("✓ boot"), "{checks}");

    // A build that can't read the data directory must not replace the one that can.
    shell("rm /var/lib/warren/format && cp /opt/warren /usr/local/bin/newer && echo >>/usr/local/bin/newer").await?;
    let refusal = machine.run(&["/usr/local/bin/newer", "install"]).await?;
    ensure!(refusal.talk.contains("an earlier build"), "{refusal:?}");
    machine.ok(&["cmp", "/opt/warren", WARREN]).await.map(drop)
}

async fn installed(machine: &Machine) -> anyhow::Result<Vec<String>> {
    let said = machine.run(&["/opt/warren", "install", "--runtime", "quantum"]).await?;
    ensure!(said.code == Some(2) && said.talk.contains("--runtime"), "{said:?}");
    ensure!(machine.run(&["ls", "/etc/warren"]).await?.code != Some(0), "it wrote something");
    machine.ok(&["/opt/warren", "install", "--runtime", "process"]).await?;
    let again = machine.run(&["/opt/warren", "install", "--runtime", "process"]).await?;
    ensure!(again.code == Some(0) && again.talk.contains("all files are up to date"), "{again:?}");
    let modes = ["stat", "--format", "%a", "/etc/warren/warren.toml", WARREN];
    ensure!(machine.ok(&modes).await? == "600\n755\n");
    ensure!(machine.ok(&["systemctl", "is-enabled", "warren"]).await? == "enabled\n");
    let create = ["service", "create", "web", "--image", "/opt/web", "--replicas", "2"];
    machine.ok(&[&[WARREN][..], &create, &["--port", "http=8080"]].concat()).await?;
    wait::until("two tasks run", SOON, async || {
        let tasks = programs(machine).await?;
        ensure!(tasks.len() == 2, "{tasks:?}");
        Ok(tasks)
    })
    .await
}

/// The processes that run the tasks' own binary.
async fn programs(machine: &Machine) -> anyhow::Result<Vec<String>> {
    let list = machine.ok(&["ps", "-eo", "pid=,args="]).await?;
    let of_tasks =
        list.lines().filter(|line| !line.contains("supervise") && !line.contains(" ps "));
    let of_tasks = of_tasks.filter(|line| line.contains("/images/") || line.ends_with("/web"));
    Ok(of_tasks.map(|line| line.trim().to_owned()).collect())
}

async fn upgraded(machine: &Machine, tasks: &[String]) -> anyhow::Result<()> {
    let before = main_pid(machine).await?;
    // Appending bytes changes a binary's identity but not its behavior.
    machine
        .ok(&[
            "sh",
            "-c",
            "cp /opt/warren /tmp/newer; echo >>/tmp/newer; mount -o remount,exec /tmp",
        ])
        .await?;
    machine.ok(&["/tmp/newer", "install"]).await?;
    ensure!(main_pid(machine).await? != before, "it was not restarted");
    machine.ok(&["cmp", "/tmp/newer", WARREN]).await?;
    let before = main_pid(machine).await?;
    machine.ok(&[WARREN, "install"]).await?;
    ensure!(main_pid(machine).await? == before, "it was restarted without a change");
    // The install script replaces the binary itself.
    machine
        .ok(&["sh", "-c", &format!("cp /opt/warren {WARREN}.new; mv {WARREN}.new {WARREN}")])
        .await?;
    machine.ok(&[WARREN, "install"]).await?;
    ensure!(main_pid(machine).await? != before, "it still runs the replaced binary");
    goes_on(machine, tasks).await
}

async fn killed(machine: &Machine, tasks: &[String]) -> anyhow::Result<()> {
    let before = main_pid(machine).await?;
    machine.ok(&["kill", "-9", &before]).await?;
    wait::until("systemd starts it again", SOON, async || {
        ensure!(machine.run(&["systemctl", "is-active", "warren"]).await?.out == "active\n");
        let now = main_pid(machine).await?;
        ensure!(now != before, "not yet");
        Ok(())
    })
    .await?;
    goes_on(machine, tasks).await
}

/// Checks that the node is ready and has the same tasks as before, with the same processes.
async fn goes_on(machine: &Machine, tasks: &[String]) -> anyhow::Result<()> {
    ensure!(programs(machine).await? == tasks, "{:?}", programs(machine).await?);
    wait::until("both tasks are ready again", SOON, async || {
        let list = machine.ok(&[WARREN, "service", "ls", "--output", "json"]).await?;
        let list: Value = serde_json::from_str(&list)?;
        let ready = list.pointer("/services/0/ready").or_else(|| list.pointer("/0/ready"));
        ensure!(ready.and_then(Value::as_u64) == Some(2), "{list}");
        Ok(())
    })
    .await?;
    ensure!(programs(machine).await? == tasks, "{:?}", programs(machine).await?);
    Ok(())
}

async fn main_pid(machine: &Machine) -> anyhow::Result<String> {
    let pid = machine.ok(&["systemctl", "show", "--property=MainPID", "--value", "warren"]).await?;
    Ok(pid.trim().to_owned())
}

async fn taken_away(machine: &Machine, tasks: &[String]) -> anyhow::Result<()> {
    ensure!(!tasks.is_empty());
    let asked = machine.run(&[WARREN, "uninstall"]).await?;
    ensure!(asked.code == Some(2) && asked.talk.contains("--yes"), "{asked:?}");
    machine.ok(&["/opt/warren", "uninstall", "--purge", "--yes"]).await?;
    ensure!(programs(machine).await?.is_empty(), "{:?}", programs(machine).await?);
    for path in
        [WARREN, "/etc/systemd/system/warren.service", "/etc/warren/warren.toml", "/var/lib/warren"]
    {
        ensure!(machine.run(&["test", "-e", path]).await?.code == Some(1), "{path} is still there");
    }
    let again = machine.run(&["/opt/warren", "uninstall", "--yes"]).await?;
    ensure!(again.code == Some(0) && again.talk.contains("nothing was installed"), "{again:?}");
    Ok(())
}

#[test]
fn install_into_an_image_writes_files_and_starts_nothing() -> anyhow::Result<()> {
    let root = tempfile::tempdir()?;
    let run = |words: &[&str]| -> anyhow::Result<String> {
        let mut command = Command::new(binary::warren()?);
        let said = command.args(words).arg("--root").arg(root.path()).output()?;
        ensure!(said.status.success(), "{said:?}");
        Ok(String::from_utf8(said.stderr)?)
    };
    let said = run(&["install", "--hostname", "m1"])?;
    ensure!(said.contains("Warren was not started"), "{said}");
    let config = root.path().join("etc/warren/warren.toml");
    ensure!(std::fs::read_to_string(&config)?.contains("hostname = \"m1\"\n"));
    ensure!(std::fs::metadata(&config)?.permissions().mode() & 0o777 == 0o600);
    ensure!(root.path().join("usr/local/bin/warren").exists());
    let page = root.path().join("usr/local/share/man/man1/warren.1");
    ensure!(page.exists());
    run(&["uninstall", "--yes"])?;
    ensure!(!page.exists());
    ensure!(config.exists() && !root.path().join("usr/local/bin/warren").exists());
    run(&["uninstall", "--purge", "--yes"])?;
    ensure!(!config.exists());
    Ok(())
}

#[test]
fn debian_package_is_complete_and_installs() -> anyhow::Result<()> {
    if Command::new("dpkg-deb").arg("--version").output().is_err() {
        skip("install::debian_package_is_complete_and_installs", "dpkg-deb is not here");
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    // Strip the debug symbols, which make up most of a test binary.
    let program = dir.path().join("warren");
    let stripped = Command::new("strip").arg("-o").arg(&program).arg(binary::warren()?).output()?;
    ensure!(stripped.status.success(), "{stripped:?}");
    let package = packaged(&program, &dir.path().join("one"))?;
    let twice = packaged(&program, &dir.path().join("two"))?;
    ensure!(std::fs::read(&package)? == std::fs::read(&twice)?, "two builds differ");
    install_script_verifies_its_download(&dir.path().join("two"))?;
    let root = dir.path().join("root");
    std::fs::create_dir_all(root.join("var/lib/dpkg"))?;
    std::fs::write(root.join("var/lib/dpkg/status"), "")?;
    dpkg(&root, &["--install", package.to_str().context("UTF-8")?])?;
    for path in [
        "usr/bin/warren",
        "lib/systemd/system/warren.service",
        "usr/share/bash-completion/completions/warren",
        "usr/share/man/man1/warren-service-update.1.gz",
        "usr/share/doc/warren/guides/install-cluster.md",
    ] {
        ensure!(root.join(path).exists(), "{path} is not in the package");
    }
    let mut diff = Command::new("diff");
    diff.arg(warren_test::tree::root().join("proto/warren/v1"))
        .arg(root.join("usr/share/warren/proto/warren/v1"));
    ensure!(diff.status()?.success(), "the package has other protos");
    let unit = std::fs::read_to_string(root.join("lib/systemd/system/warren.service"))?;
    ensure!(unit.contains("ExecStart=/usr/bin/warren up\n"), "{unit}");
    std::fs::create_dir_all(root.join("usr/local/bin"))?;
    std::fs::write(root.join("usr/local/bin/warren"), "an earlier installation")?;
    let said = Command::new(&program).args(["install", "--root"]).arg(&root).output()?;
    ensure!(String::from_utf8_lossy(&said.stderr).contains("installed twice"), "{said:?}");
    std::fs::create_dir_all(root.join("var/lib/warren"))?;
    dpkg(&root, &["--purge", "warren"])?;
    ensure!(!root.join("usr/bin/warren").exists() && !root.join("var/lib/warren").exists());
    Ok(())
}

/// Runs the install script of the release in `directory` against a local web server, and then
/// damages the release.
fn install_script_verifies_its_download(directory: &Path) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    let served = directory.to_owned();
    // The thread ends with the test's process.
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|it| drop(serve(it, &served)))
    });
    let bin = tempfile::tempdir()?;
    let install = || {
        let mut script = Command::new("sh");
        script.arg(directory.join("install.sh")).env("no_proxy", "*");
        script.env("WARREN_RELEASE_URL", &url).env("WARREN_INSTALL_DIR", bin.path()).output()
    };
    let said = install()?;
    ensure!(said.status.success() && said.stdout.starts_with(b"Installed warren "), "{said:?}");
    let installed = bin.path().join("warren");
    ensure!(Command::new(&installed).arg("--version").output()?.status.success());
    std::fs::write(&installed, "the old version")?;
    let sums = std::fs::read_to_string(directory.join("SHA256SUMS"))?;
    let archive =
        sums.split_whitespace().find(|name| name.contains(".tar.")).context("a tarball")?;
    std::fs::OpenOptions::new().append(true).open(directory.join(archive))?.write_all(b"\0")?;
    for sums in [sums.as_str(), ""] {
        std::fs::write(directory.join("SHA256SUMS"), sums)?;
        let said = install()?;
        let error = String::from_utf8_lossy(&said.stderr);
        ensure!(!said.status.success() && error.contains("match its checksum"), "{said:?}");
        ensure!(
            std::fs::read(&installed)? == b"the old version" && bin.path().read_dir()?.count() == 1
        );
    }
    Ok(())
}

/// Responds to one HTTP request with a file of `directory`.
fn serve(mut stream: TcpStream, directory: &Path) -> anyhow::Result<()> {
    let head = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = head.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).context("a request")?;
    let body = std::fs::read(directory.join(path.trim_start_matches('/')))?;
    write!(stream, "HTTP/1.0 200 OK\r\ncontent-length: {}\r\n\r\n", body.len())?;
    Ok(stream.write_all(&body)?)
}

/// Packages a binary and verifies the checksums.
fn packaged(program: &Path, dir: &Path) -> anyhow::Result<std::path::PathBuf> {
    let script = warren_test::tree::root().join("cmd/warren/packaging/build");
    let said = Command::new(script).env("GZIP_LEVEL", "1").arg(program).arg(dir).output()?;
    ensure!(said.status.success(), "{said:?}");
    let sums =
        Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(dir).output()?;
    ensure!(sums.status.success(), "{sums:?}");
    let files = std::fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
    files
        .into_iter()
        .find(|path| path.extension().is_some_and(|end| end == "deb"))
        .context("a package")
}

/// Runs `dpkg` on an alternate root. Maintainer scripts run on the host and are told which root it
/// is.
fn dpkg(root: &Path, words: &[&str]) -> anyhow::Result<()> {
    let said = Command::new("dpkg")
        .arg(format!("--instdir={}", root.display()))
        .arg(format!("--admindir={}/var/lib/dpkg", root.display()))
        .args(["--force-script-chrootless", "--force-depends", "--log=/dev/null"])
        .args(words)
        .output()?;
    ensure!(said.status.success(), "{said:?}");
    Ok(())
}
