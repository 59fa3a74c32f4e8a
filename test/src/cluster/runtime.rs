//! What runs the tasks of a node: its name in commands, and its images.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::{Node, Runtime};
use crate::binary;

impl Node {
    /// Where the node looks for registry credentials, so that it doesn't use those of whoever runs
    /// the tests.
    pub fn docker_config(&self) -> PathBuf {
        self.scratch("docker")
    }
}

impl Runtime {
    /// The value of the command-line flag.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::Docker => "docker",
        }
    }

    /// The demo workload's image for this runtime: the path of the binary, or the name of a
    /// container image.
    ///
    /// # Errors
    /// The workload cannot be built, or Docker isn't running.
    pub async fn web_image(self, version: &str) -> anyhow::Result<String> {
        match self {
            Self::Process => path_text(&binary::for_every_user(binary::web()?)?),
            Self::Docker => {
                let docker = crate::image::docker().await.context("Docker isn't running")?;
                crate::image::web(&docker, version).await
            }
        }
    }
}

pub(super) fn path_text(path: &Path) -> anyhow::Result<String> {
    Ok(path.to_str().context("the path is not UTF-8")?.to_owned())
}
