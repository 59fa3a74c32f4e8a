//! Privilege separation: a task can do no more on its machine than any unprivileged user.

use super::changing_link::ChangingLink;
use super::{Processes, options, pid, with_processes};
use crate::support::{eventually, skip};
use futures::StreamExt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::time::Duration;
use warren_core::spec::{Image, PullPolicy};
use warren_drivers::runtime::contract::{Bench, Fixture};
use warren_drivers::runtime::process::kill_listeners;
use warren_drivers::runtime::{
    ContainerSpec, ContainerState, ExecSpec, LogOptions, Options, RuntimeError, TtySize, open,
};

/// Runs a test that needs root, since only root can switch users.
async fn as_root(name: &str, test: impl AsyncFnOnce(&Processes)) {
    if nix::unistd::geteuid().is_root() {
        with_processes(test).await;
    } else {
        skip(name, "it is not root");
    }
}

/// A task that runs a shell script.
async fn script(bench: &Bench<'_>, fixture: &Processes, task: u8, text: &str) -> ContainerSpec {
    let path = fixture.dir.path().join(format!("script-{task}"));
    std::fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
    let image: Image = path.to_str().unwrap().parse().unwrap();
    let mut spec = bench.spec(task, &[]);
    spec.image = bench.runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
    spec.template.env.insert("PATH".into(), "/usr/bin:/bin".into());
    spec
}

#[tokio::test]
async fn a_task_reaches_neither_root_nor_other_tasks() {
    as_root("a_task_reaches_neither_root_nor_other_tasks", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let mut victim = bench.spec(1, &["sleep"]);
        victim.template.env.insert("PASSWORD".into(), "hunter2".into());
        let id = bench.run(&victim).await.unwrap();
        let pid = pid(fixture, &id, "task");
        let dir = fixture.dir.path().join("tasks").join(&id.0);
        let dir = dir.display();
        let attack = format!(
            // The two output streams aren't ordered relative to each other.
            "exec 2>&1
             id -u; id -G; grep NoNewPrivs /proc/self/status; echo $(ls /proc/self/fd)
             for file in /proc/{pid}/environ {dir}/task.json {dir}/log /etc/shadow; do
                 cat $file && echo got $file
             done
             ls {dir} {dir}/work && echo got the directory
             for pid in {pid} {warren} 1; do kill -9 $pid && echo got $pid; done
             touch here && echo wrote $(pwd) $TMPDIR",
            warren = std::process::id(),
        );
        let spec = script(&bench, fixture, 2, &attack).await;
        let (_, _, output) = bench.output(&spec).await.unwrap();
        let uid = u32::from(spec.address);
        assert!(uid > 1 << 30 && uid < 1 << 31, "{uid}");
        let begin = format!("{uid}\n{uid}\nNoNewPrivs:\t1\n");
        let files = output.strip_prefix(&begin).unwrap().lines().next().unwrap();
        // The shell keeps the script open as fd 10, and the directory listing takes one too.
        assert!(
            files.split(' ').all(|file| ["0", "1", "2", "3", "10"].contains(&file)),
            "{output}"
        );
        assert!(!output.contains("got") && !output.contains("hunter2"), "{output}");
        let last = output.lines().last().unwrap();
        let own: Vec<_> = last.strip_prefix("wrote ").unwrap().split(' ').collect();
        assert_eq!(own[0], own[1]);
    })
    .await;
}

#[tokio::test]
async fn processes_that_leave_the_group_are_killed_too() {
    as_root("processes_that_leave_the_group_are_killed_too", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let text = "setsid sh -c 'echo $$; exec sleep 1000' &\nsleep 1000";
        let id = bench.run(&script(&bench, fixture, 1, text).await).await.unwrap();
        let follow = LogOptions { follow: true, ..LogOptions::default() };
        let mut lines = bench.runtime.logs(&id, follow).await.unwrap();
        let line = lines.next().await.unwrap().unwrap();
        let child = format!("/proc/{}", std::str::from_utf8(&line.bytes).unwrap());
        assert!(Path::new(&child).exists());
        bench.runtime.stop(&id, None, Duration::from_secs(30)).await.unwrap();
        eventually("the end of its child", async || !Path::new(&child).exists()).await;
    })
    .await;
}

#[tokio::test]
async fn exec_runs_as_the_task_user_and_hides_its_env_from_the_helper() {
    let name = "exec_runs_as_the_task_user_and_hides_its_env_from_the_helper";
    as_root(name, async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let spec = bench.spec(1, &["sleep"]);
        let id = bench.run(&spec).await.unwrap();
        let uid = u32::from(spec.address);
        let work = fixture.dir.path().join("tasks").join(&id.0).join("work");
        for tty in [None, Some(TtySize { rows: 30, columns: 100 })] {
            // The dynamic loader honors these, and writes its trace as the user that it's running
            // as.
            let trace = work.join("trace").display().to_string();
            let env =
                [("LD_DEBUG", "files"), ("LD_DEBUG_OUTPUT", &trace), ("PATH", "/usr/bin:/bin")];
            let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let command = ["/bin/sh", "-c", "id -u; id -G; umask"].map(str::to_owned).into();
            let asked = ExecSpec { command, env, tty, ..ExecSpec::default() };
            let session = bench.runtime.exec(&id, asked).await.unwrap();
            let output: Vec<_> = session.output.map(|chunk| chunk.unwrap().bytes).collect().await;
            let output = String::from_utf8(output.concat()).unwrap().replace('\r', "");
            assert_eq!(output, format!("{uid}\n{uid}\n0022\n"));
            let traces: Vec<_> = std::fs::read_dir(&work).unwrap().map(Result::unwrap).collect();
            assert!(!traces.is_empty(), "the command has its variables");
            for trace in traces {
                assert_eq!(trace.metadata().unwrap().uid(), uid, "{trace:?}");
                std::fs::remove_file(trace.path()).unwrap();
            }
        }
    })
    .await;
}

#[tokio::test]
async fn respawning_process_is_killed_with_its_task() {
    as_root("respawning_process_is_killed_with_its_task", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        // Each process passes this pipe on, so it has a writer as long as any of them is running.
        let pipe = fixture.dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        std::fs::set_permissions(&pipe, PermissionsExt::from_mode(0o622)).unwrap();
        let nonblocking = nix::fcntl::OFlag::O_NONBLOCK.bits();
        let mut reader = File::options().read(true).custom_flags(nonblocking).open(&pipe).unwrap();
        // Each process starts its own session. `wait` returns once the first has exited, so the
        // others are neither in the task's process group nor its descendants. At the latest, they
        // die when the fixture's directory is removed, because the script is in it.
        let text = format!(
            "[ \"$1\" = hop ] || {{ setsid \"$0\" hop 3>{} & wait; echo up; exec sleep 1000; }}
             setsid \"$0\" hop &",
            pipe.display()
        );
        let id = bench.run(&script(&bench, fixture, 1, &text).await).await.unwrap();
        let follow = LogOptions { follow: true, ..LogOptions::default() };
        let mut lines = bench.runtime.logs(&id, follow).await.unwrap();
        assert_eq!(&*lines.next().await.unwrap().unwrap().bytes, b"up");
        let before = reader.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(before, Err(ErrorKind::WouldBlock), "the program runs");
        bench.runtime.remove(&id).await.unwrap();
        let after = reader.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(after, Ok(0), "the program runs without its task");
    })
    .await;
}

#[tokio::test]
async fn a_task_cannot_keep_a_port_of_its_node() {
    as_root("a_task_cannot_keep_a_port_of_its_node", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let spec = bench.spec(1, &["serve", &free.to_string()]);
        let id = bench.run(&spec).await.unwrap();
        let takes = async || tokio::net::TcpStream::connect((spec.address, free)).await.is_ok();
        eventually("the task takes the port", takes).await;
        let supervisor = options(fixture.dir.path(), fixture.scope()).supervisor;
        assert!(kill_listeners(free, &supervisor).unwrap());
        let ended = async || {
            let state = bench.runtime.inspect(&id).await.unwrap().state;
            matches!(state, ContainerState::Exited { .. })
        };
        eventually("the task has ended", ended).await;
        assert!(!kill_listeners(free, &supervisor).unwrap());
    })
    .await;
}

#[tokio::test]
async fn private_binary_is_not_given_to_tasks() {
    as_root("private_binary_is_not_given_to_tasks", async |fixture| {
        let runtime = fixture.runtime().await;
        let dir = fixture.dir.path();
        let make = |name: &str, mode: u32| {
            let path = dir.join(name);
            std::fs::write(&path, "#!/bin/sh\nPASSWORD=hunter2\n").unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            path
        };
        std::fs::create_dir(dir.join("home")).unwrap();
        let private = make("private", 0o711);
        let at_home = make("home/script", 0o755);
        std::fs::set_permissions(dir.join("home"), PermissionsExt::from_mode(0o700)).unwrap();
        let link = dir.join("link");
        symlink(&at_home, &link).unwrap();
        for (program, closed) in
            [(&private, &private), (&at_home, &dir.join("home")), (&link, &dir.join("home"))]
        {
            let image = program.to_str().unwrap().parse().unwrap();
            match runtime.resolve(&image, PullPolicy::Missing).await {
                Err(RuntimeError::ImageMissing { why, .. }) => {
                    assert!(why.contains(&format!("cannot access {}:", closed.display())), "{why}");
                }
                other => panic!("{program:?}: {other:?}"),
            }
        }
        let pipe = dir.join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o755)).unwrap();
        let image = pipe.to_str().unwrap().parse().unwrap();
        let refused = runtime.resolve(&image, PullPolicy::Missing).await.unwrap_err();
        assert!(refused.to_string().contains("not a file"), "nobody waits for a pipe: {refused}");
        assert_eq!(std::fs::read_dir(dir.join("store")).unwrap().count(), 0, "it was copied");
    })
    .await;
}

#[tokio::test]
async fn symlink_race_during_copy_does_not_leak_a_key() {
    let name = "symlink_race_during_copy_does_not_leak_a_key";
    as_root(name, async |fixture| {
        let runtime = fixture.runtime().await;
        let dir = fixture.dir.path();
        let (program, key) = (dir.join("program"), dir.join("seal.key"));
        std::fs::write(&program, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(&key, "hunter2").unwrap();
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).unwrap();
        // Code that checks the path first and opens it afterwards would open the key.
        let Some(link) = ChangingLink::mount(&dir.join("mount"), &program, &key) else {
            return skip(name, "it cannot mount a FUSE file system");
        };
        let image = link.path().to_str().unwrap().parse().unwrap();
        runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
        assert_eq!(std::fs::read_link(link.path()).unwrap(), key, "the link has changed");
        let store = std::fs::read_dir(dir.join("store")).unwrap();
        let kept = store.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap());
        assert_eq!(kept.collect::<Vec<_>>(), ["#!/bin/sh\n"]);
    })
    .await;
}

#[tokio::test]
async fn directory_owned_by_another_user_is_refused() {
    as_root("directory_owned_by_another_user_is_refused", async |fixture| {
        let dir = fixture.dir.path().join("data-tasks");
        std::fs::create_dir(&dir).unwrap();
        chown(&dir, Some(4321), None).unwrap();
        let error = open(Options::Process(options(&dir, fixture.scope()))).await.err().unwrap();
        assert!(error.to_string().contains("belongs to user 4321"), "{error}");
    })
    .await;
}

#[test]
fn file_owner_is_known_before_the_task_exists() {
    let owner = warren_drivers::runtime::process::owner;
    let address = Ipv4Addr::new(127, 64, 0, 5);
    if nix::unistd::geteuid().is_root() {
        assert_eq!(owner(None, address), Some((2_134_900_741, 2_134_900_741)));
        assert_eq!(owner(Some("4321"), address), Some((4321, 4321)), "and not root's group");
    }
    assert_eq!(owner(Some("nobody-here"), address), None);
}
