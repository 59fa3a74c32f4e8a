//! Checks of the environment, address and limits of tasks.

use crate::runtime::contract::{Bench, Broken, Checked, DEADLINE, Fixture, ensure, eventually};
use crate::runtime::{BoxStream, RuntimeError};
use futures::StreamExt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_core::smoke::Sockets;
use warren_core::spec::LabelKey;
use warren_core::units::Bytes;

/// A task gets the template's variables, those that Warren sets for tasks, and its arguments in
/// order. It inherits nothing from Warren's own environment.
pub async fn a_task_gets_its_environment_and_arguments(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let mut spec = bench.spec(5, &["show", "a b", "", "\"c\"", "$HOME"]);
    spec.template.env.insert("GREETING".into(), "hello = world, ü".into());
    spec.template.env.insert("WARREN_TASK".into(), "not this".into());
    spec.template.labels.insert(LabelKey::parse("team")?, "blue".into());
    let (_, exit, output) = bench.output(&spec).await?;
    ensure!(exit.code == Some(0), "{exit:?}: {output}");
    for wanted in [
        "env GREETING=hello = world, ü".to_owned(),
        format!("env WARREN_ADDRESS={}", spec.address),
        "env WARREN_SERVICE=probe".to_owned(),
        "env WARREN_SLOT=5".to_owned(),
        "env WARREN_TASK=t5".to_owned(),
        "env WARREN_VERSION=v3".to_owned(),
        format!("env WARREN_NODE={}", spec.labels.node),
        "arg show|a b||\"c\"|$HOME".to_owned(),
    ] {
        ensure!(output.lines().any(|line| line == wanted), "{wanted:?} is not in {output}");
    }
    ensure!(!output.contains("env CARGO"), "Warren's own environment leaks: {output}");
    Ok(())
}

/// A task runs as the user of its template, even if the user database has no such user.
pub async fn task_runs_as_its_user_in_its_working_dir(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let mut spec = bench.spec(1, &["show"]);
    spec.template.working_dir = Some("/proc".into());
    spec.template.user = Some("4321:8765".into());
    match bench.output(&spec).await {
        Ok((_, _, output)) => {
            for wanted in ["uid 4321", "gid 8765", "cwd /proc"] {
                ensure!(output.lines().any(|line| line == wanted), "{wanted:?}: {output}");
            }
            Ok(())
        }
        // Without root, tasks cannot run as another user, and the error says so.
        Err(broken) if format!("{broken:?}").contains("only root") => Ok(()),
        Err(broken) => Err(broken),
    }
}

/// Processes on the host can reach the task at its address.
pub async fn task_is_reachable_at_its_address(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    for task in [1, 2] {
        let spec = bench.spec(task, &["serve", "8080"]);
        let container = bench.run(&spec).await?;
        let target = SocketAddr::from((spec.address, 8080));
        let response = eventually("an answer", || async {
            let Ok(mut stream) = TcpStream::connect(target).await else { return Ok(None) };
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok(Some(response))
        })
        .await?;
        ensure!(response == format!("t{task}\n"), "{response:?}");

        let sockets = bench.runtime.sockets(&container).await?;
        let expected = Sockets { open: [8080].into(), ..Sockets::default() };
        ensure!(sockets == Some(expected), "{sockets:?}");

        // A task whose sockets are unknown counts as listening, so that mustn't be the answer while
        // it exits.
        let watch = async {
            loop {
                match bench.runtime.sockets(&container).await {
                    Ok(Some(_)) => tokio::time::sleep(Duration::from_millis(1)).await,
                    last => return last,
                }
            }
        };
        let (killed, last) = tokio::join!(bench.runtime.kill(&container), watch);
        killed?;
        ensure!(last.is_err(), "{last:?}");
    }
    Ok(())
}

/// How many tasks to run before the runtime must have reported an OOM kill. An engine learns of an
/// exit and of its cause separately, and in the rare case that it sees the exit first, it never
/// reports the cause.
const KILLED_MAX: u8 = 5;

/// A task above its memory limit is killed, and the runtime reports the reason. A task below its
/// limit keeps running.
pub async fn task_over_its_memory_limit_is_killed(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let limit = Some(Bytes::from_mib(64));
    let mut modest = bench.spec(1, &["eat", "16"]);
    modest.template.resources.memory = limit;
    let modest = bench.run(&modest).await?;
    let mut known = false;
    for task in 2..2 + KILLED_MAX {
        let mut greedy = bench.spec(task, &["eat", "192"]);
        greedy.template.resources.memory = limit;
        let greedy = bench.run(&greedy).await?;
        let exit = bench.end(&greedy).await?;
        ensure!(exit.code == Some(137), "{exit:?}");
        known = exit.out_of_memory;
        if known {
            break;
        }
    }
    ensure!(known, "none of {KILLED_MAX} OOM kills was reported");
    let stats = bench.runtime.stats(&modest).await?;
    ensure!(stats.memory_limit == limit && stats.memory < Bytes::from_mib(64), "{stats:?}");
    bench.runtime.stop(&modest, None, DEADLINE).await?;
    let exit = bench.end(&modest).await?;
    ensure!(!exit.out_of_memory && exit.code == Some(143), "{exit:?}");
    Ok(())
}

/// The runtime counts a process that's OOM-killed inside a task. Alternatively the whole task
/// exits, and the runtime reports the cause.
pub async fn killed_processes_are_counted(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let mut spec = bench.spec(1, &["feed", "192"]);
    spec.template.resources.memory = Some(Bytes::from_mib(64));
    let id = bench.run(&spec).await?;
    eventually("a killed process", || async {
        match bench.runtime.stats(&id).await {
            Ok(stats) => Ok(stats.oom_kills.is_some_and(|kills| kills > 0).then_some(())),
            Err(RuntimeError::Conflict { .. }) => {
                let exit = bench.end(&id).await?;
                ensure!(exit.out_of_memory, "{exit:?}");
                Ok(Some(()))
            }
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// CPU time grows with work, and memory with allocations. The listed processes are the task's.
/// These calls fail for a task that isn't running.
pub async fn resource_usage_is_measured(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let burning = bench.run(&bench.spec(1, &["burn"])).await?;
    let holding = bench.run(&bench.spec(2, &["eat", "48"])).await?;
    let half = Duration::from_millis(500);
    let stats = eventually("half a second of CPU", || async {
        let stats = bench.runtime.stats(&burning).await?;
        Ok((stats.cpu >= half).then_some(stats))
    })
    .await?;
    ensure!(stats.memory_limit.is_none(), "{stats:?}");
    eventually("48 MiB of memory", || async {
        let stats = bench.runtime.stats(&holding).await?;
        Ok((stats.memory >= Bytes::from_mib(48)).then_some(()))
    })
    .await?;
    let processes = bench.runtime.processes(&burning).await?;
    let is_burning = |pid: &u32| {
        std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.ends_with(b"burn\0"))
    };
    ensure!(processes.iter().any(is_burning), "{processes:?}");
    bench.runtime.kill(&burning).await?;
    let ended = bench.runtime.stats(&burning).await;
    ensure!(matches!(ended, Err(RuntimeError::Conflict { .. })), "{ended:?}");
    let ended = bench.runtime.processes(&burning).await;
    ensure!(matches!(ended, Err(RuntimeError::Conflict { .. })), "{ended:?}");
    Ok(())
}

/// How long the check waits for a hint. After that, it assumes that the listener was not ready, and
/// runs the task again.
const HEARD_WITHIN: Duration = Duration::from_millis(500);

/// A listener gets a hint after every start and exit.
pub async fn changes_are_announced(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let mut events = bench.runtime.events().await?;
    let id = bench.runtime.create(&bench.spec(6, &["sleep"])).await?;
    // A listener misses earlier changes, so rerun the task until it has seen both events.
    let begin = Instant::now();
    loop {
        ensure!(begin.elapsed() < DEADLINE, "a start and an exit were not both heard");
        bench.runtime.start(&id).await?;
        let is_started = is_hinted(&mut events).await?;
        bench.runtime.kill(&id).await?;
        if is_hinted(&mut events).await? && is_started {
            return Ok(());
        }
    }
}

async fn is_hinted(events: &mut BoxStream<()>) -> Result<bool, Broken> {
    match timeout(HEARD_WITHIN, events.next()).await {
        Ok(Some(hint)) => {
            hint?;
            Ok(true)
        }
        Ok(None) => Err(Broken::new("the events ended")),
        Err(_) => Ok(false),
    }
}
