//! What a task may do to its machine: what any user may who has no rights of their own.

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
use warren_core::spec::{Image, PullPolicy, Signal};
use warren_drivers::runtime::contract::{Bench, Fixture};
use warren_drivers::runtime::process::end_listeners;
use warren_drivers::runtime::{
    ContainerSpec, ContainerState, ExecSpec, LogOptions, Options, RuntimeError, TtySize, open,
};

/// Runs a test that only root can, since others have one user alone.
async fn as_root(name: &str, test: impl AsyncFnOnce(&Processes)) {
    if nix::unistd::geteuid().is_root() {
        with_processes(test).await;
    } else {
        skip(name, "it is not root");
    }
}

/// A task that runs a shell script.
async fn script(bench: &Bench<'_>, fixture: &Processes, task: u8, text: &str) -> ContainerSpec {
    let path = fixture.folder.path().join(format!("script-{task}"));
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
        let folder = fixture.folder.path().join("tasks").join(&id.0);
        let folder = folder.display();
        let attack = format!(
            // Lines of the two outputs have no order among each other.
            "exec 2>&1
             id -u; id -G; grep NoNewPrivs /proc/self/status; echo $(ls /proc/self/fd)
             for file in /proc/{pid}/environ {folder}/task.json {folder}/log /etc/shadow; do
                 cat $file && echo got $file
             done
             ls {folder} {folder}/work && echo got the folder
             for pid in {pid} {warren} 1; do kill -9 $pid && echo got $pid; done
             touch here && echo wrote $(pwd) $TMPDIR",
            warren = std::process::id(),
        );
        let spec = script(&bench, fixture, 2, &attack).await;
        let (_, _, said) = bench.output(&spec).await.unwrap();
        let uid = u32::from(spec.address);
        assert!(uid > 1 << 30 && uid < 1 << 31, "{uid}");
        let begin = format!("{uid}\n{uid}\nNoNewPrivs:\t1\n");
        let files = said.strip_prefix(&begin).unwrap().lines().next().unwrap();
        // The script is file 10 of its shell, and the folder is one too.
        assert!(files.split(' ').all(|file| ["0", "1", "2", "3", "10"].contains(&file)), "{said}");
        assert!(!said.contains("got") && !said.contains("hunter2"), "{said}");
        let last = said.lines().last().unwrap();
        let own: Vec<_> = last.strip_prefix("wrote ").unwrap().split(' ').collect();
        assert_eq!(own[0], own[1]);
    })
    .await;
}

#[tokio::test]
async fn what_leaves_the_group_of_a_task_ends_with_it_too() {
    as_root("what_leaves_the_group_of_a_task_ends_with_it_too", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let text = "setsid sh -c 'echo $$; exec sleep 1000' &\nsleep 1000";
        let id = bench.run(&script(&bench, fixture, 1, text).await).await.unwrap();
        let follow = LogOptions { follow: true, ..LogOptions::default() };
        let mut lines = bench.runtime.logs(&id, follow).await.unwrap();
        let line = lines.next().await.unwrap().unwrap();
        let child = format!("/proc/{}", std::str::from_utf8(&line.bytes).unwrap());
        assert!(Path::new(&child).exists());
        bench.runtime.stop(&id, Signal::TERM, Duration::from_secs(30)).await.unwrap();
        eventually("the end of its child", async || !Path::new(&child).exists()).await;
    })
    .await;
}

#[tokio::test]
async fn a_command_has_the_user_of_its_task_and_its_helper_none_of_its_variables() {
    let name = "a_command_has_the_user_of_its_task_and_its_helper_none_of_its_variables";
    as_root(name, async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        let spec = bench.spec(1, &["sleep"]);
        let id = bench.run(&spec).await.unwrap();
        let uid = u32::from(spec.address);
        let work = fixture.folder.path().join("tasks").join(&id.0).join("work");
        for tty in [None, Some(TtySize { rows: 30, columns: 100 })] {
            // The loader obeys these, and writes as whoever it loads a program for.
            let trace = work.join("trace").display().to_string();
            let env =
                [("LD_DEBUG", "files"), ("LD_DEBUG_OUTPUT", &trace), ("PATH", "/usr/bin:/bin")];
            let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let command = ["/bin/sh", "-c", "id -u; id -G; umask"].map(str::to_owned).into();
            let asked = ExecSpec { command, env, tty, ..ExecSpec::default() };
            let session = bench.runtime.exec(&id, asked).await.unwrap();
            let said: Vec<_> = session.output.map(|chunk| chunk.unwrap().bytes).collect().await;
            let said = String::from_utf8(said.concat()).unwrap().replace('\r', "");
            assert_eq!(said, format!("{uid}\n{uid}\n0022\n"));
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
async fn a_program_that_starts_itself_again_and_again_ends_with_its_task() {
    as_root("a_program_that_starts_itself_again_and_again_ends_with_its_task", async |fixture| {
        let bench = Bench::new(fixture).await.unwrap();
        // The program passes this pipe on, so the pipe has a writer as long as the program runs anywhere.
        let pipe = fixture.folder.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        std::fs::set_permissions(&pipe, PermissionsExt::from_mode(0o622)).unwrap();
        let nonblocking = nix::fcntl::OFlag::O_NONBLOCK.bits();
        let mut reader = File::options().read(true).custom_flags(nonblocking).open(&pipe).unwrap();
        // Each process of the program has a session of its own. `wait` returns when the first one has ended, so the
        // others are neither in the group of the task nor its descendants. They end with the fixture's folder at the
        // latest, because the program is in it.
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
        let supervisor = options(fixture.folder.path(), fixture.scope()).supervisor;
        assert!(end_listeners(free, &supervisor).unwrap());
        let ended = async || {
            let state = bench.runtime.inspect(&id).await.unwrap().state;
            matches!(state, ContainerState::Exited { .. })
        };
        eventually("the task has ended", ended).await;
        assert!(!end_listeners(free, &supervisor).unwrap());
    })
    .await;
}

#[tokio::test]
async fn a_program_that_is_closed_to_others_is_not_given_to_tasks() {
    as_root("a_program_that_is_closed_to_others_is_not_given_to_tasks", async |fixture| {
        let runtime = fixture.runtime().await;
        let folder = fixture.folder.path();
        let make = |name: &str, mode: u32| {
            let path = folder.join(name);
            std::fs::write(&path, "#!/bin/sh\nPASSWORD=hunter2\n").unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            path
        };
        std::fs::create_dir(folder.join("home")).unwrap();
        let private = make("private", 0o711);
        let at_home = make("home/script", 0o755);
        std::fs::set_permissions(folder.join("home"), PermissionsExt::from_mode(0o700)).unwrap();
        let link = folder.join("link");
        symlink(&at_home, &link).unwrap();
        for (program, closed) in
            [(&private, &private), (&at_home, &folder.join("home")), (&link, &folder.join("home"))]
        {
            let image = program.to_str().unwrap().parse().unwrap();
            match runtime.resolve(&image, PullPolicy::Missing).await {
                Err(RuntimeError::ImageMissing { why, .. }) => {
                    assert!(why.contains(&format!("cannot access {}:", closed.display())), "{why}");
                }
                other => panic!("{program:?}: {other:?}"),
            }
        }
        let pipe = folder.join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o755)).unwrap();
        let image = pipe.to_str().unwrap().parse().unwrap();
        let refused = runtime.resolve(&image, PullPolicy::Missing).await.unwrap_err();
        assert!(refused.to_string().contains("not a file"), "nobody waits for a pipe: {refused}");
        assert_eq!(std::fs::read_dir(folder.join("store")).unwrap().count(), 0, "it was copied");
    })
    .await;
}

#[tokio::test]
async fn a_link_that_changes_while_its_program_is_copied_gives_no_key_away() {
    let name = "a_link_that_changes_while_its_program_is_copied_gives_no_key_away";
    as_root(name, async |fixture| {
        let runtime = fixture.runtime().await;
        let folder = fixture.folder.path();
        let (program, key) = (folder.join("program"), folder.join("seal.key"));
        std::fs::write(&program, "#!/bin/sh\n").unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(&key, "hunter2").unwrap();
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).unwrap();
        // Whoever checks the path first and opens it afterwards opens the key.
        let Some(link) = ChangingLink::mount(&folder.join("mount"), &program, &key) else {
            return skip(name, "it cannot mount a FUSE file system");
        };
        let image = link.path().to_str().unwrap().parse().unwrap();
        runtime.resolve(&image, PullPolicy::Missing).await.unwrap();
        assert_eq!(std::fs::read_link(link.path()).unwrap(), key, "the link has changed");
        let store = std::fs::read_dir(folder.join("store")).unwrap();
        let kept = store.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap());
        assert_eq!(kept.collect::<Vec<_>>(), ["#!/bin/sh\n"]);
    })
    .await;
}

#[tokio::test]
async fn a_folder_that_another_user_made_is_not_used_for_tasks() {
    as_root("a_folder_that_another_user_made_is_not_used_for_tasks", async |fixture| {
        let folder = fixture.folder.path().join("data-tasks");
        std::fs::create_dir(&folder).unwrap();
        chown(&folder, Some(4321), None).unwrap();
        let error = open(Options::Process(options(&folder, fixture.scope()))).await.err().unwrap();
        assert!(error.to_string().contains("belongs to user 4321"), "{error}");
    })
    .await;
}

#[test]
fn whose_files_are_is_known_before_the_task_is() {
    let owner = warren_drivers::runtime::process::owner;
    let address = Ipv4Addr::new(127, 64, 0, 5);
    if nix::unistd::geteuid().is_root() {
        assert_eq!(owner(None, address), Some((2_134_900_741, 2_134_900_741)));
        assert_eq!(owner(Some("4321"), address), Some((4321, 4321)), "and not root's group");
    }
    assert_eq!(owner(Some("nobody-here"), address), None);
}
