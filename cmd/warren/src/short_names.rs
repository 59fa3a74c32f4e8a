//! Inside a project's directory, `db` stands for `shop-db`, and commands know which app is meant.

use crate::block_on::block_on;
use crate::client::{ClientArgs, request};
use crate::error::{Error, Result};
use clap::{Arg, ArgMatches, Args, Command};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use warren_compose::{Options, Problem, Project, app_name, service_name};
use warren_wire::v1;

/// Long enough for an election. After that, the command itself says what's wrong with the cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Names in the cluster, by their names in the compose file.
type FullNames = BTreeMap<String, String>;

/// The app that a command is about.
#[derive(Args, Debug)]
pub struct AppArg {
    /// Name of the app [default: that of the compose project in this directory]
    name: Option<String>,
}

impl AppArg {
    /// Its name.
    ///
    /// # Errors
    /// None was given, and there's no valid project here.
    pub fn name(&self) -> Result<String> {
        if let Some(name) = &self.name {
            return Ok(name.clone());
        }
        let project = current_project().map_err(|problems| {
            let why = match problems.iter().find(|problem| !problem.at.file.is_empty()) {
                Some(problem) => format!("the compose project here doesn't load: {problem}"),
                None => "there is no compose project here".to_owned(),
            };
            Error::usage(why).hint("name the app; `warren app ls` lists them")
        })?;
        Ok(app_name(&project.name))
    }
}

/// The app of the project in this directory.
pub fn current_app() -> Option<String> {
    Some(app_name(&current_project().ok()?.name))
}

/// The services of the project in this directory. Empty if there's none.
pub fn of_project() -> FullNames {
    let Ok(project) = current_project() else { return FullNames::new() };
    let app = app_name(&project.name);
    project.services().map(|name| (name.to_owned(), service_name(&app, name))).collect()
}

/// Returns a tree of commands that expands the short names in `matches`, if there are any.
pub fn expanding(
    tree: impl FnOnce() -> Command,
    matches: &ArgMatches,
    client: &ClientArgs,
) -> Option<Command> {
    let mut path = Vec::new();
    let mut leaf = matches;
    while let Some((name, inner)) = leaf.subcommand() {
        path.push(name);
        leaf = inner;
    }
    if !takes_services(&path) {
        return None;
    }

    // Most commands have no short name in them, and shouldn't pay for another call.
    let mut names = of_project();
    let mut values = leaf.ids().filter_map(|id| leaf.get_raw(id.as_str())).flatten();
    if !values.any(|value| expand(&value.to_string_lossy(), &names).is_some()) {
        return None;
    }

    // A service that's really called `db` wins, so that a name never changes its meaning with the
    // directory.
    let existing = existing_names(client).ok()?;
    names.retain(|short, full| existing.contains(full) && !existing.contains(short));
    Some(with_expansion(tree(), &path, &names))
}

fn current_project() -> Result<Project, Vec<Problem>> {
    let options = Options {
        directory: std::env::current_dir().unwrap_or_default(),
        profiles: vec!["*".to_owned()],
        environment: crate::project::environment(),
        allow_unset: true,
        ..Options::default()
    };
    warren_compose::load(&options, &|file| std::fs::read_to_string(file))
}

/// Whether a command's first argument is an existing service, or one of its tasks.
fn takes_services(path: &[&str]) -> bool {
    match path {
        [.., "create"] | ["rollout", "profile", ..] => false,
        ["forward", ..] => true,
        ["why" | "events" | "rebalance" | "run" | "job" | "service" | "rollout" | "freeze", ..] => {
            true
        }
        _ => false,
    }
}

fn existing_names(client: &ClientArgs) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let lookup = async {
        let mut services = client.connect().await?.services();
        let listed = services
            .list_all_services(request(v1::ListServicesRequest::default()))
            .await?
            .into_inner();
        names.extend(listed.services.into_iter().filter_map(|service| Some(service.spec?.name)));
        Ok(())
    };

    block_on(async {
        tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(lookup)).await.unwrap_or(Ok(()))
    })?;
    Ok(names)
}

fn with_expansion(command: Command, path: &[&str], names: &FullNames) -> Command {
    if let Some((name, rest)) = path.split_first() {
        return command.mut_subcommand(name, |inner| with_expansion(inner, rest, names));
    }

    let is_copy = command.get_name() == "cp";
    let first = command.get_positionals().next().map(|arg| arg.get_id().clone());
    command.mut_args(|arg: Arg| {
        let is_service = first.as_ref() == Some(arg.get_id())
            || arg.get_long() == Some("service")
            || (is_copy && arg.is_positional());
        if !is_service || arg.get_value_parser().type_id() != std::any::TypeId::of::<String>() {
            return arg;
        }

        let names = names.clone();
        arg.value_parser(move |word: &str| {
            let is_local_path = is_copy && !word.contains(':');
            let expanded = if is_local_path { None } else { expand(word, &names) };
            Ok::<_, Infallible>(expanded.unwrap_or_else(|| word.to_owned()))
        })
    })
}

/// Expands the name in `db`, `db.2`, `db=3` or `db.2:/path`.
fn expand(word: &str, names: &FullNames) -> Option<String> {
    let mut name = word.split([':', '=']).next()?;
    if !names.contains_key(name) {
        name = name.rsplit_once('.').filter(|(_, slot)| slot.parse::<u32>().is_ok())?.0;
    }
    Some(format!("{}{}", names.get(name)?, &word[name.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_in_an_argument_is_expanded() {
        let names = FullNames::from([("db".to_owned(), "shop-db".to_owned())]);
        for rest in ["", ".2", "=3", ":/db", ".2:/a.1"] {
            assert_eq!(expand(&format!("db{rest}"), &names), Some(format!("shop-db{rest}")));
        }
        for word in ["db2", "db.sql", "./db:x", "shop-db"] {
            assert_eq!(expand(word, &names), None, "{word}");
        }
    }
}
