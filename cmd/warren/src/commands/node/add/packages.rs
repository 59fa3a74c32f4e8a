//! Finds out what a server has, and installs the rest from its distribution.

use crate::commands::confirm;
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::ssh::Server;

/// Prints the kernel, the architecture, and whichever of the things that matter are there.
const EXAMINE: &str = "uname -s; uname -m; [ -d /run/systemd/system ] && echo systemd; \
    for program in dockerd nft iptables apt-get dnf; do command -v $program >/dev/null && echo $program; done; \
    docker info >/dev/null 2>&1 && echo engine; true";

/// A program that a node needs, and its packages.
struct Need {
    program: &'static str,
    debian: &'static str,
    fedora: &'static str,
}

const NEEDS: [Need; 3] = [
    Need { program: "dockerd", debian: "docker.io", fedora: "moby-engine" },
    Need { program: "nft", debian: "nftables", fedora: "nftables" },
    Need { program: "iptables", debian: "iptables", fedora: "iptables-nft" },
];

/// What a server runs.
pub(super) struct System {
    /// As `uname -m` prints it.
    architecture: String,
    found: Vec<String>,
}

impl System {
    /// Fails for a server that can't be a node whatever is installed.
    pub(super) async fn examine(server: &Server) -> Result<Self> {
        let host = server.destination();
        let output = server.run(EXAMINE, &[]).await?;
        let mut lines = output.lines().map(str::to_owned);
        let kernel = lines.next().unwrap_or_default();
        let system =
            Self { architecture: lines.next().unwrap_or_default(), found: lines.collect() };

        if kernel != "Linux" || !["x86_64", "aarch64"].contains(&system.architecture.as_str()) {
            let architecture = &system.architecture;
            let why = format!(
                "{host} runs {kernel} on {architecture}, but a node needs Linux on x86_64 or arm64"
            );
            return Err(Error::new(Exit::Failed, why));
        }
        if !system.has("systemd") {
            return Err(Error::new(Exit::Failed, format!("{host} doesn't run systemd")).hint(
                "install Warren there by hand, and have its init system run `warren up` at boot",
            ));
        }
        Ok(system)
    }

    fn has(&self, what: &str) -> bool {
        // An engine that responds may have its daemon elsewhere, as in a snap.
        self.found.iter().any(|found| found == what || (what == "dockerd" && found == "engine"))
    }

    /// The command that installs what's `missing`. `None` for an unknown distribution.
    fn command_to_install(&self, missing: &[&Need]) -> Option<String> {
        let packages = |name: fn(&Need) -> &'static str| {
            missing.iter().map(|need| name(need)).collect::<Vec<_>>().join(" ")
        };

        if self.has("apt-get") {
            // A new server is often busy with unattended upgrades.
            let install =
                "DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -y";
            Some(format!("apt-get update && {install} {}", packages(|need| need.debian)))
        } else if self.has("dnf") {
            Some(format!("dnf install -y {}", packages(|need| need.fedora)))
        } else {
            None
        }
    }
}

/// Offers to install what's missing, and starts Docker. A node chooses its runtime once, so this
/// has to come first.
pub(super) async fn install_missing(server: &Server, system: &System, yes: bool) -> Result {
    let host = server.destination();
    let missing: Vec<_> = NEEDS.iter().filter(|need| !system.has(need.program)).collect();

    if !missing.is_empty() {
        let programs = missing.iter().map(|need| need.program).collect::<Vec<_>>().join(", ");
        let by_hand = format!("install {programs} there, and run this command again");
        let Some(command) = system.command_to_install(&missing) else {
            return Err(Error::new(Exit::Failed, format!("{host} lacks {programs}")).hint(by_hand));
        };

        output::say(format_args!(
            "{host} lacks {programs}. To install what's missing:\n  {command}"
        ));
        confirm(yes, "Run that?")?;
        output::say("installing, which may take a few minutes");
        server.run(&command, &[]).await.map_err(|error| error.hint(by_hand))?;
    }

    if !system.has("engine") {
        output::say(format_args!("starting Docker on {host}"));
        server.run("systemctl enable --now docker", &[]).await?;
    }
    Ok(())
}
