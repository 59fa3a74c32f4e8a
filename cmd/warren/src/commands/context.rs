//! `warren context`

use crate::client::ClientArgs;
use crate::client::contexts::Contexts;
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use serde::Serialize;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use warren_wire::pki::MANAGER_NAME;

/// Switch between clusters
#[derive(Subcommand, Debug)]
pub enum Context {
    #[command(visible_alias = "list")]
    Ls(Ls),
    Use(Use),
    Rm(Rm),
    Export(Export),
}

run_subcommand!(Context: Ls, Use, Rm, Export);

/// List the clusters that you have logged in to
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Shown {
    name: String,
    current: bool,
    managers: Vec<String>,
    ssh: Vec<String>,
}

impl Run for Ls {
    async fn run(self, _: &ClientArgs) -> Result {
        let Contexts { current, contexts } = Contexts::load()?;
        let shown: Vec<Shown> = contexts
            .into_iter()
            .map(|(name, context)| Shown {
                current: current.as_ref() == Some(&name),
                name,
                managers: context.managers.into_iter().map(|manager| manager.address).collect(),
                ssh: context.ssh.into_iter().map(|host| host.destination).collect(),
            })
            .collect();

        output::print(self.output.output, &shown, |shown| {
            let rows = shown.iter().map(|context| {
                let mark = if context.current { "*" } else { "" };
                vec![
                    mark.to_owned(),
                    context.name.clone(),
                    context.managers.join(", "),
                    context.ssh.join(", "),
                ]
            });
            output::table(&["", "NAME", "MANAGERS", "OVER SSH"], rows)
        })
    }
}

/// Set the cluster that commands use by default
#[derive(Args, Debug)]
#[command(after_help = examples!("warren context use production", "warren context use --local"))]
pub struct Use {
    /// Name of the cluster, as in `warren context ls`
    #[arg(required_unless_present = "local")]
    name: Option<String>,
    /// Use the node on this machine instead, as before the first login
    #[arg(long, conflicts_with = "name")]
    local: bool,
}

impl Run for Use {
    async fn run(self, _: &ClientArgs) -> Result {
        let mut contexts = Contexts::load()?;
        match (&self.name, self.local) {
            (_, true) => {
                contexts.current = None;
                contexts.save()?;
                output::say("commands now use the node on this machine");
            }
            (Some(name), false) => {
                contexts.named(name)?;
                contexts.current = Some(name.clone());
                contexts.save()?;
                output::say(format_args!("commands now use {name}"));
            }
            (None, false) => return Err(Error::usage("name a cluster, or use --local")),
        }
        Ok(())
    }
}

/// Remove a cluster from the list
///
/// The access token stays valid until it expires. To revoke it, run `warren token rm` on a manager.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren context rm staging"))]
pub struct Rm {
    /// Name of the cluster, as in `warren context ls`
    name: String,
}

impl Run for Rm {
    async fn run(self, _: &ClientArgs) -> Result {
        let mut contexts = Contexts::load()?;
        contexts.named(&self.name)?;
        contexts.contexts.remove(&self.name);
        if contexts.current.as_ref() == Some(&self.name) {
            contexts.current = None;
        }
        contexts.save()?;
        output::say(format_args!("removed {} from the list", self.name));
        Ok(())
    }
}

/// Write what a gRPC client needs to connect to a cluster
///
/// Creates DIRECTORY with four files: `addresses` (the managers, one on each line), `server-name`
/// (the name in their certificates), `ca.pem` (the cluster's certificate authority) and `token`
/// (your access token). It asks the cluster for the current ones, so export again after you change
/// the managers or run `warren cluster rotate-ca`.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren context export ./warren-api", "warren context export ./staging --context staging"))]
pub struct Export {
    /// Directory to create
    directory: PathBuf,
}

impl Run for Export {
    async fn run(self, client: &ClientArgs) -> Result {
        let contexts = Contexts::load()?;
        let name = client.context.as_ref().or(contexts.current.as_ref()).ok_or_else(|| {
            Error::new(
                Exit::NotFound,
                "you aren't logged in to a cluster, and gRPC clients need an access token",
            )
            .hint("run `warren token create NAME --role ROLE` on a manager, then `warren login`")
        })?;
        let context = Box::pin(crate::client::refresh(contexts.named(name)?)).await?.context;

        let managers = context.managers.iter().map(|manager| &manager.address);
        // Through a tunnel, those addresses are as the server sees them.
        let reached_at = if context.ssh.is_empty() { context.reached_at.as_slice() } else { &[] };
        let mut addresses = String::new();
        for address in reached_at.iter().chain(managers) {
            if !addresses.lines().any(|line| line == address) {
                addresses += &format!("{address}\n");
            }
        }

        let files = [
            ("addresses", addresses.as_str()),
            ("server-name", MANAGER_NAME),
            ("ca.pem", &context.authority),
            ("token", &context.secret),
        ];
        self.write(&files).map_err(|error| {
            Error::new(
                Exit::Failed,
                format!("cannot write to {}: {error}", self.directory.display()),
            )
        })?;

        output::say(format_args!(
            "exported {name} to {}; keep the token in it private",
            self.directory.display()
        ));
        Ok(())
    }
}

impl Export {
    fn write(&self, files: &[(&str, &str)]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        for (name, content) in files {
            let path = self.directory.join(name);
            // A file that's there already might be readable by others, or a link.
            let _ = std::fs::remove_file(&path);
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(content.as_bytes())?;
        }
        Ok(())
    }
}
