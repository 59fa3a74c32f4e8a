//! The process runtime: the contract, plus process-specific behavior.

mod changing_link;
mod only;
mod users;

use crate::support::{self, Check, and_then_clean, probe, scope};
use async_trait::async_trait;
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use warren_core::id::NodeId;
use warren_core::spec::{Image, Template};
use warren_core::units::Bytes;
use warren_drivers::runtime::contract::{Broken, Fixture};
use warren_drivers::runtime::process::ProcessOptions;
use warren_drivers::runtime::{
    ContainerKey, ContainerRuntime, NetworkSpec, Options, RuntimeError, Scope, open,
};

warren_drivers::runtime_contract!(check);

async fn check(_name: &str, check: Check) {
    let fixture = Processes::new();
    let clean = fixture.clean();
    and_then_clean(async { check(&fixture).await.unwrap() }, clean).await;
}

/// Runs a test and cleans up after it.
async fn with_processes(test: impl AsyncFnOnce(&Processes)) {
    let fixture = Processes::new();
    and_then_clean(test(&fixture), fixture.clean()).await;
}

/// The process ID of a running `task`, or of its `supervisor`.
fn pid(fixture: &Processes, id: &ContainerKey, which: &str) -> u32 {
    let run = fixture.dir.path().join("tasks").join(&id.0).join("run.json");
    let run: serde_json::Value = serde_json::from_slice(&std::fs::read(run).unwrap()).unwrap();
    u32::try_from(run[which]["pid"].as_u64().unwrap()).unwrap()
}

enum Dir {
    Own(TempDir),
    Lent(PathBuf),
}

impl Dir {
    fn path(&self) -> &Path {
        match self {
            Self::Own(dir) => dir.path(),
            Self::Lent(dir) => dir,
        }
    }
}

/// The probe's filename in a fixture's directory. It's copied there because task users may not be
/// able to read the source tree.
const PROBE: &str = "probe";

struct Processes {
    dir: Dir,
    scope: Scope,
    network: NetworkSpec,
}

fn options(dir: &Path, scope: Scope) -> ProcessOptions {
    ProcessOptions {
        scope,
        dir: dir.to_owned(),
        supervisor: vec![env!("CARGO_BIN_EXE_warren-test-supervisor").into()],
        log_bytes_max: Bytes::from_mib(1),
    }
}

impl Processes {
    fn new() -> Self {
        let base = support::reserve_loopback_subnet();
        let subnet = Ipv4Net::new(base, 24).unwrap();
        let gateway = Ipv4Addr::from(u32::from(base) + 1);
        let network = NetworkSpec { name: "test".into(), subnet, gateway, mtu: None };
        let dir = tempfile::tempdir().unwrap();
        // Tasks run as other users, who must be able to reach their binary.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::copy(probe(), dir.path().join(PROBE)).unwrap();
        Self { dir: Dir::Own(dir), scope: scope(), network }
    }

    /// Adopts another process's fixture, leaving its directory in place.
    fn adopt(dir: &Path, cluster: String, node: u64, subnet: &str) -> Self {
        let subnet: Ipv4Net = subnet.parse().unwrap();
        let gateway = Ipv4Addr::from(u32::from(subnet.network()) + 1);
        let network = NetworkSpec { name: "test".into(), subnet, gateway, mtu: None };
        let scope = Scope { cluster, node: NodeId(node) };
        Self { dir: Dir::Lent(dir.to_owned()), scope, network }
    }

    async fn runtime(&self) -> Arc<dyn ContainerRuntime> {
        open(Options::Process(options(self.dir.path(), self.scope.clone()))).await.unwrap()
    }

    /// Removes any tasks that a test left behind.
    async fn clean(&self) {
        let runtime = self.runtime().await;
        for container in runtime.list().await.unwrap() {
            runtime.remove(&container.id).await.unwrap();
        }
    }
}

#[async_trait]
impl Fixture for Processes {
    async fn open(&self, scope: Scope) -> Result<Arc<dyn ContainerRuntime>, RuntimeError> {
        open(Options::Process(options(self.dir.path(), scope))).await
    }

    fn scope(&self) -> Scope {
        self.scope.clone()
    }

    fn image(&self) -> Image {
        self.program().parse().unwrap()
    }

    fn program(&self) -> String {
        self.dir.path().join(PROBE).to_str().unwrap().to_owned()
    }

    fn network(&self) -> NetworkSpec {
        self.network.clone()
    }

    fn absent_image(&self) -> Image {
        "/no/such/program".parse().unwrap()
    }

    /// An executable file that no kernel can run.
    async fn unrunnable(&self, template: Template) -> Result<Template, Broken> {
        let path = self.dir.path().join("no-program");
        std::fs::write(&path, "no program")?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755))?;
        Ok(Template { image: path.to_str().unwrap().parse()?, ..template })
    }

    async fn squat(&self, name: &str) -> Result<(), Broken> {
        let dir = self.dir.path().join("tasks").join(name);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("mine"), "not yours")?;
        Ok(())
    }
}
