//! Checks of the task lifecycle, from creation to deletion.

use crate::runtime::contract::{Bench, Broken, Checked, Fixture, ensure};
use crate::runtime::{ContainerRuntime, ContainerState, RuntimeError, Scope, unix_nanos};
use futures::future::try_join_all;
use std::time::{Duration, Instant, SystemTime};
use warren_core::id::NodeId;
use warren_core::spec::{PullPolicy, Signal};

/// A stop timeout long enough for any task that handles its signal.
const PATIENT: Duration = Duration::from_secs(30);

fn code(state: &ContainerState) -> Option<i32> {
    match state {
        ContainerState::Exited(exit) => exit.code,
        ContainerState::Created | ContainerState::Running(_) => None,
    }
}

/// When a running container was started.
fn since(state: &ContainerState) -> Result<u64, Broken> {
    match state {
        ContainerState::Running(since) => Ok(*since),
        ContainerState::Created | ContainerState::Exited(_) => {
            Err(Broken::new(format!("it does not run: {state:?}")))
        }
    }
}

/// The runtime reports every state, and every step is idempotent.
pub async fn task_lifecycle_steps_are_idempotent(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let runtime = &bench.runtime;
    let begin = unix_nanos(SystemTime::now() - Duration::from_secs(2));
    let spec = bench.spec(1, &["sleep"]);
    let id = runtime.create(&spec).await?;
    let created = bench.only().await?;
    ensure!(created.state == ContainerState::Created, "{created:?}");
    ensure!(created.labels == spec.labels && created.id == id, "{created:?}");
    ensure!(created.address == Some(spec.address), "{created:?}");

    runtime.start(&id).await?;
    runtime.start(&id).await?;
    let running = runtime.inspect(&id).await?;
    let since = since(&running.state)?;
    ensure!(since >= begin && since <= unix_nanos(SystemTime::now()), "{running:?}");
    ensure!(running.address == Some(spec.address), "{running:?}");

    let begin_stop = Instant::now();
    runtime.stop(&id, None, PATIENT).await?;
    ensure!(begin_stop.elapsed() < PATIENT, "it was killed: {:?}", begin_stop.elapsed());
    let ended = bench.only().await?;
    let ContainerState::Exited(exit) = &ended.state else {
        return Err(Broken::new(format!("{ended:?}")));
    };
    ensure!(exit.code == Some(143) && !exit.out_of_memory && exit.at >= since, "{exit:?}");
    ensure!(ended.address == Some(spec.address), "{ended:?}");

    runtime.stop(&id, None, PATIENT).await?;
    runtime.kill(&id).await?;
    runtime.remove(&id).await?;
    runtime.remove(&id).await?;
    ensure!(runtime.list().await?.is_empty(), "something is left");
    let gone = runtime.inspect(&id).await;
    ensure!(matches!(gone, Err(RuntimeError::NotFound { .. })), "{gone:?}");
    for gone in
        [runtime.start(&id).await, runtime.kill(&id).await, runtime.stop(&id, None, PATIENT).await]
    {
        ensure!(matches!(gone, Err(RuntimeError::NotFound { .. })), "{gone:?}");
    }
    Ok(())
}

/// A repeated call finds the container of the first one. A running task can be deleted.
pub async fn a_task_is_created_once(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let spec = bench.spec(1, &["sleep"]);
    let id = bench.run(&spec).await?;
    let before = bench.only().await?;
    ensure!(bench.runtime.create(&spec).await? == id, "another container was made");
    ensure!(bench.only().await? == before, "the container was changed");
    bench.runtime.remove(&id).await?;
    ensure!(bench.runtime.list().await?.is_empty(), "something is left");
    Ok(())
}

/// The runtime reports the exit code of each run, and a task that has exited can start again.
pub async fn an_exit_code_is_kept_and_a_task_starts_again(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["exit", "7"])).await?;
    let first = bench.end(&id).await?;
    ensure!(first.code == Some(7) && !first.out_of_memory, "{first:?}");
    // When the same task runs again, the runtime reports the second run's exit.
    bench.runtime.start(&id).await?;
    let second = bench.end(&id).await?;
    ensure!(second.code == Some(7) && second.at > first.at, "{second:?} after {first:?}");
    let zero = bench.run(&bench.spec(2, &["exit", "0"])).await?;
    let exit = bench.end(&zero).await?;
    ensure!(exit.code == Some(0), "{exit:?}");
    Ok(())
}

/// After the timeout, the runtime kills a task that ignores its stop signal.
pub async fn a_task_that_ignores_its_signal_is_killed(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["sleep"])).await?;
    // By default a process ignores this signal.
    let ignored: Signal = "WINCH".parse().map_err(|error: String| Broken::new(error))?;
    let begin = Instant::now();
    let limit = Duration::from_millis(300);
    bench.runtime.stop(&id, Some(ignored), limit).await?;
    ensure!(begin.elapsed() >= limit, "it was not waited for: {:?}", begin.elapsed());
    let state = bench.only().await?.state;
    ensure!(code(&state) == Some(137), "{state:?}");
    let id = bench.run(&bench.spec(2, &["sleep"])).await?;
    bench.runtime.kill(&id).await?;
    let state = bench.runtime.inspect(&id).await?.state;
    ensure!(code(&state) == Some(137), "{state:?}");
    Ok(())
}

/// If a command can never run, either starting it fails or it exits immediately with the
/// corresponding code. With an init process, the runtime only learns of the failure afterwards.
pub async fn a_command_that_cannot_run_is_refused(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let template = fixture.unrunnable(bench.spec(1, &[]).template).await?;
    let mut spec = bench.spec_of(1, template);
    spec.image = bench.runtime.resolve(&spec.template.image, PullPolicy::Never).await?;
    let id = bench.runtime.create(&spec).await?;
    match bench.runtime.start(&id).await {
        Err(RuntimeError::Refused { .. }) => {}
        Err(error) => return Err(error.into()),
        Ok(()) => {
            let exit = bench.end(&id).await?;
            ensure!(matches!(exit.code, Some(126 | 127)), "{exit:?}");
        }
    }
    let state = bench.only().await?.state;
    ensure!(!matches!(state, ContainerState::Running(_)), "{state:?}");
    Ok(())
}

/// A container that is not Warren's keeps its name.
pub async fn a_foreign_container_is_a_conflict(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let spec = bench.spec(1, &["sleep"]);
    let name = spec.labels.container_name();
    fixture.squat(&name).await?;
    match bench.runtime.create(&spec).await {
        Err(RuntimeError::Conflict { what, why }) => {
            ensure!(what.contains(&name) && why.contains("remove"), "{what}: {why}");
        }
        other => ensure!(false, "{other:?}"),
    }
    ensure!(bench.runtime.list().await?.is_empty(), "a foreign container is listed");
    Ok(())
}

/// Two running tasks never share an address. The second one can have it once the first has exited.
pub async fn an_address_in_use_is_a_conflict(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let spec = bench.spec(1, &["sleep"]);
    let first = bench.run(&spec).await?;
    let mut second = bench.spec(2, &["sleep"]);
    second.address = spec.address;
    let started = match bench.runtime.create(&second).await {
        Ok(id) => bench.runtime.start(&id).await,
        Err(error) => Err(error),
    };
    ensure!(matches!(started, Err(RuntimeError::Conflict { .. })), "{started:?}");
    bench.runtime.kill(&first).await?;
    let id = bench.runtime.create(&second).await?;
    bench.runtime.start(&id).await?;
    let container = bench.runtime.inspect(&id).await?;
    since(&container.state)?;
    ensure!(container.address == Some(spec.address), "{container:?}");
    Ok(())
}

/// After a restart, the runtime finds all tasks from before.
pub async fn tasks_are_adopted_after_a_restart(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let running = bench.run(&bench.spec(1, &["sleep"])).await?;
    let ending = bench.run(&bench.spec(2, &["exit-after", "300", "9"])).await?;
    bench.runtime.create(&bench.spec(3, &["sleep"])).await?;
    let before = bench.runtime.list().await?;
    let Bench { fixture, image, runtime } = bench;
    drop(runtime);
    let bench = Bench { fixture, image, runtime: fixture.open(fixture.scope()).await? };
    let after = bench.runtime.list().await?;
    ensure!(after.len() == 3, "{after:?}");
    ensure!(after[0] == before[0], "{:?} became {:?}", before[0], after[0]);
    ensure!(after[2] == before[2], "{:?} became {:?}", before[2], after[2]);
    ensure!(after[1].id == ending && after[1].labels == before[1].labels, "{after:?}");
    let exit = bench.end(&ending).await?;
    ensure!(exit.code == Some(9), "{exit:?}");
    bench.runtime.stop(&running, None, PATIENT).await?;
    let state = bench.runtime.inspect(&running).await?.state;
    ensure!(code(&state) == Some(143), "{state:?}");
    Ok(())
}

/// Two nodes on one machine do not see each other's tasks.
pub async fn another_node_sees_nothing(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    bench.run(&bench.spec(1, &["sleep"])).await?;
    let scope = fixture.scope();
    for other in [
        Scope { node: NodeId(scope.node.0 + 1), ..scope.clone() },
        Scope { cluster: format!("{}x", scope.cluster), ..scope },
    ] {
        let other = fixture.open(other).await?;
        let seen = other.list().await?;
        ensure!(seen.is_empty(), "{seen:?}");
    }
    Ok(())
}

/// Tasks can start at the same time.
pub async fn many_tasks_start_at_once(fixture: &dyn Fixture) -> Checked {
    const TASKS: u8 = 8;
    let bench = Bench::new(fixture).await?;
    let specs: Vec<_> = (1..=TASKS).map(|task| bench.spec(task, &["sleep"])).collect();
    let ids = try_join_all(specs.iter().map(|spec| bench.run(spec))).await?;
    let listed = bench.runtime.list().await?;
    ensure!(listed.len() == ids.len(), "{listed:?}");
    for (container, spec) in listed.iter().zip(&specs) {
        since(&container.state)?;
        ensure!(container.labels == spec.labels, "{container:?}");
        ensure!(container.address == Some(spec.address), "{container:?}");
    }
    try_join_all(ids.iter().map(|id| bench.runtime.remove(id))).await?;
    ensure!(bench.runtime.list().await?.is_empty(), "something is left");
    Ok(())
}

/// Deletes everything in the runtime's scope except volumes, as a node does when it leaves its
/// cluster.
pub async fn leave(runtime: &dyn ContainerRuntime) -> Result<(), RuntimeError> {
    for container in runtime.list().await? {
        runtime.remove(&container.id).await?;
    }
    runtime.remove_networks().await?;
    runtime.cleanup(&[]).await.map(drop)
}

/// When a node leaves, all its tasks are deleted, running or not. Those of other nodes stay.
pub async fn leaving_removes_only_this_node_s_tasks(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    bench.runtime.pin(&bench.image, &fixture.image()).await?;
    bench.run(&bench.spec(1, &["sleep"])).await?;
    bench.runtime.create(&bench.spec(2, &["sleep"])).await?;
    let scope = fixture.scope();
    let other = Scope { node: NodeId(scope.node.0 + 1), ..scope };
    leave(&*fixture.open(other).await?).await?;
    ensure!(bench.runtime.list().await?.len() == 2, "another node's were taken");
    leave(&*bench.runtime).await?;
    ensure!(bench.runtime.list().await?.is_empty(), "something is left");
    leave(&*bench.runtime).await?;
    // The node can start tasks again afterwards.
    let bench = Bench::new(fixture).await?;
    bench.run(&bench.spec(1, &["sleep"])).await?;
    Ok(())
}
