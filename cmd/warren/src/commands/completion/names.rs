//! Completes names from the cluster that the command line selects.

use crate::client::ClientArgs;
use crate::client::contexts::Contexts;
use crate::error::Result;
use clap::{Command, FromArgMatches};
use clap_complete::{ArgValueCompleter, CompletionCandidate};
use std::ffi::OsStr;
use std::time::Duration;
use warren_wire::v1::{self, DesiredState};

/// The timeout for fetching names, while the user is waiting at the prompt.
const TIME_MAX: Duration = Duration::from_secs(1);

/// What an argument names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    App,
    Image,
    Service,
    /// A service with a rollout in progress.
    Rollout,
    /// A service, or one of its tasks, as in web.3.
    Task,
    Node,
    Secret,
    Config,
    Volume,
    AnalysisTemplate,
    /// A hostname with a certificate.
    Host,
    Token,
    Channel,
    Context,
}

/// What the first argument of a command names. `None` for a new name, and for what is not in the
/// cluster.
fn subject(command: &[&str]) -> Option<Kind> {
    Some(match command {
        [.., "create" | "add"] | ["rollout", "profile", ..] | ["context", "export"] => return None,
        // Its arguments complete as paths.
        ["service", "cp"] => return None,
        ["why" | "forward"] | ["service", "logs" | "exec"] => Kind::Task,
        ["rollout", "pause" | "resume" | "promote" | "approve"] => Kind::Rollout,
        ["events" | "rebalance" | "run"]
        | ["job" | "service" | "rollout" | "freeze" | "traffic", ..] => Kind::Service,
        ["node", ..] => Kind::Node,
        ["app" | "source", ..] | ["backup", "run" | "verify"] => Kind::App,
        ["image", "rm"] => Kind::Image,
        ["secret", ..] => Kind::Secret,
        ["config", ..] => Kind::Config,
        ["volume", ..] => Kind::Volume,
        ["analysis", ..] => Kind::AnalysisTemplate,
        ["certificate", ..] => Kind::Host,
        ["notify", ..] => Kind::Channel,
        ["token", ..] => Kind::Token,
        ["context", ..] => Kind::Context,
        _ => return None,
    })
}

/// The tree of all commands, with names for every argument that takes one.
pub fn offered(tree: Command) -> Command {
    let client = client(tree.clone());
    with_names(tree, &[], &client)
}

/// The cluster that the command line has chosen so far.
fn client(tree: Command) -> ClientArgs {
    // The script writes the command line after `--`.
    let args = std::env::args_os().skip_while(|arg| arg != "--").skip(1);
    let matches = tree.ignore_errors(true).try_get_matches_from(args).ok();
    let chosen = matches.and_then(|matches| ClientArgs::from_arg_matches(&matches).ok());
    chosen.unwrap_or(ClientArgs { data_dir: None, socket: None, context: None })
}

fn with_names(command: Command, path: &[&str], client: &ClientArgs) -> Command {
    let first = command.get_positionals().next().map(|arg| arg.get_id().clone());
    let command = command.mut_args(|arg| {
        let kind = match arg.get_long() {
            Some("context") => Some(Kind::Context),
            Some("node") => Some(Kind::Node),
            Some("to") if path == ["volume", "move"] => Some(Kind::Node),
            Some("service") => Some(Kind::Service),
            None if first.as_ref() == Some(arg.get_id()) => subject(path),
            _ => None,
        };
        match kind {
            Some(kind) => arg.add(completer(kind, client.clone())),
            None => arg,
        }
    });

    command.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        with_names(command, &[path, &[name.as_str()]].concat(), client)
    })
}

fn completer(kind: Kind, client: ClientArgs) -> ArgValueCompleter {
    ArgValueCompleter::new(move |typed: &OsStr| {
        let typed = typed.to_string_lossy();
        let mut names = fetch_with_timeout(kind, &typed, &client).unwrap_or_default();
        names.retain(|name| name.starts_with(&*typed));
        names.into_iter().map(CompletionCandidate::new).collect::<Vec<_>>()
    })
}

/// Fetches names. Returns `None` on timeout, because errors don't belong in a prompt.
fn fetch_with_timeout(kind: Kind, typed: &str, client: &ClientArgs) -> Option<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = Box::pin(names(kind, typed, client));
    let names = runtime.block_on(async { tokio::time::timeout(TIME_MAX, names).await });
    // A lookup of a manager's address may take longer than the timeout. Do not wait for it.
    runtime.shutdown_background();
    names.ok()?.ok()
}

async fn names(kind: Kind, typed: &str, client: &ClientArgs) -> Result<Vec<String>> {
    match kind {
        Kind::Service => services(client, |_| true).await,
        Kind::Rollout => services(client, |service| service.rollout.is_some()).await,
        Kind::Task => match typed.split_once('.') {
            Some((service, _)) => tasks(client, service).await,
            None => services(client, |_| true).await,
        },
        Kind::Node => {
            let mut nodes = client.connect().await?.nodes();
            let response =
                nodes.list_all_nodes(v1::ListNodesRequest::default()).await?.into_inner();
            Ok(response.nodes.into_iter().map(|node| node.hostname).collect())
        }
        Kind::App => {
            let list = client
                .connect()
                .await?
                .apps()
                .list_all_apps(v1::ListAppsRequest::default())
                .await?;
            Ok(list.into_inner().apps.into_iter().map(|app| app.name).collect())
        }
        Kind::Image => {
            let list = client
                .connect()
                .await?
                .images()
                .list_all_images(v1::ListImagesRequest::default())
                .await?;
            Ok(list.into_inner().images.into_iter().map(|image| image.name).collect())
        }
        Kind::Channel => {
            let channels = crate::commands::notify::channels(&client.connect().await?).await?;
            Ok(channels.into_iter().map(|channel| channel.name).collect())
        }
        Kind::Secret => files(client, v1::FileKind::Secret).await,
        Kind::Config => files(client, v1::FileKind::Config).await,
        Kind::Volume => {
            let mut volumes = client.connect().await?.volumes();
            let response =
                volumes.list_all_volumes(v1::ListVolumesRequest::default()).await?.into_inner();
            Ok(response.volumes.into_iter().map(|volume| volume.name).collect())
        }
        Kind::AnalysisTemplate => {
            let mut templates = client.connect().await?.analysis_templates();
            let request = v1::ListAnalysisTemplatesRequest {};
            let response = templates.list_analysis_templates(request).await?.into_inner();
            Ok(response.templates.into_iter().map(|template| template.name).collect())
        }
        Kind::Host => {
            let mut certificates = client.connect().await?.certificates();
            let request = v1::ListCertificatesRequest::default();
            let response = certificates.list_all_certificates(request).await?.into_inner();
            Ok(response.certificates.into_iter().map(|certificate| certificate.host).collect())
        }
        Kind::Token => {
            let mut cluster = client.connect().await?.clusters();
            let request = v1::ListAccessTokensRequest {};
            let response = cluster.list_access_tokens(request).await?.into_inner();
            Ok(response.tokens.into_iter().map(|token| token.name).collect())
        }
        Kind::Context => Ok(Contexts::load()?.contexts.into_keys().collect()),
    }
}

async fn services(client: &ClientArgs, want: fn(&v1::Service) -> bool) -> Result<Vec<String>> {
    let mut services = client.connect().await?.services();
    let response =
        services.list_all_services(v1::ListServicesRequest::default()).await?.into_inner();
    let wanted = response.services.into_iter().filter(want);
    let mut names: Vec<_> = wanted.filter_map(|service| Some(service.spec?.name)).collect();

    for (short, full) in crate::short_names::of_project() {
        if names.contains(&full) && !names.contains(&short) {
            names.push(short);
        }
    }
    Ok(names)
}

async fn tasks(client: &ClientArgs, service: &str) -> Result<Vec<String>> {
    let request = v1::ListTasksRequest { service_id: service.to_owned(), ..Default::default() };
    let response = client.connect().await?.tasks().list_all_tasks(request).await?.into_inner();
    let wanted = response.tasks.into_iter().filter(|task| task.desired() == DesiredState::Run);
    Ok(wanted.map(|task| format!("{}.{}", task.service, task.slot)).collect())
}

async fn files(client: &ClientArgs, kind: v1::FileKind) -> Result<Vec<String>> {
    let request = v1::ListFilesRequest { kind: kind.into(), ..Default::default() };
    let response = client.connect().await?.files().list_all_files(request).await?.into_inner();
    Ok(response.files.into_iter().map(|file| file.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_argument_that_names_something_offers_names() {
        fn check(command: &Command, path: &str) {
            let first = command.get_positionals().next();
            let value = first.and_then(|arg| arg.get_value_names()?.first()).map(|name| &**name);
            let is_name = matches!(value, Some("NAME" | "SERVICE" | "SERVICE=N" | "HOST"));
            let is_offered = first.is_some_and(|arg| arg.get::<ArgValueCompleter>().is_some());
            let is_new = path.ends_with(" create") || path.ends_with(" add");
            assert_eq!(is_offered, is_name && !is_new, "{path}: {value:?}");
            for sub in command.get_subcommands() {
                check(sub, &format!("{path} {}", sub.get_name()));
            }
        }
        check(&offered(crate::cli::tree()), "warren");
    }
}
