//! Attaches to a task through its log. Its output comes in whole lines, and it has neither input
//! nor a terminal.

use super::files::Root;
use super::{Process, observe};
use crate::runtime::{
    ContainerKey, ContainerRuntime, ExecControl, ExecSession, LogOptions, OutputChunk,
    RuntimeError, TtySize,
};
use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;
use warren_core::converge::ContainerState;

pub(super) async fn start(
    runtime: &Process,
    id: &ContainerKey,
) -> Result<ExecSession, RuntimeError> {
    let control = Control { root: runtime.root.clone(), id: id.clone() };
    if observe::inspect(&runtime.root, id).await?.state != ContainerState::Created {
        return Err(RuntimeError::Conflict {
            what: format!("task {id}"),
            why: "it was started before".to_owned(),
        });
    }

    runtime.start(id).await?;
    let lines = runtime.logs(id, LogOptions { follow: true, ..LogOptions::default() }).await?;
    let output = lines.map_ok(|line| OutputChunk {
        stream: line.stream,
        bytes: [&line.bytes[..], b"\n"].concat().into(),
    });
    Ok(ExecSession { stdin: None, output: output.boxed(), control: Box::new(control) })
}

struct Control {
    root: Root,
    id: ContainerKey,
}

impl Control {
    fn refuse(&self, why: &str) -> RuntimeError {
        RuntimeError::Refused { what: format!("task {}", self.id), why: why.to_owned() }
    }
}

#[async_trait]
impl ExecControl for Control {
    async fn resize(&self, _: TtySize) -> Result<(), RuntimeError> {
        Err(self.refuse("it has no terminal to resize"))
    }

    async fn wait(&self) -> Result<i32, RuntimeError> {
        loop {
            if let ContainerState::Exited(exit) =
                observe::inspect(&self.root, &self.id).await?.state
            {
                return exit.code.ok_or_else(|| self.refuse("its exit code is unknown"));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
