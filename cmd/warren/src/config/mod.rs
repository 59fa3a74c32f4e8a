//! The settings of a node, from defaults, its last start, a file, the environment and flags. Later
//! sources take precedence. Warren reads all of them once, before it opens any port.

mod keys;
mod node;
mod saved;

pub use keys::KEYS;
pub use node::node_config;
pub use saved::{save_restored, setting_changes};

use crate::client::{ClientArgs, suggest};
use crate::config_file::{CONFIG_FILE, read_table, refused};
use crate::error::Result;
use crate::output;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use keys::Key;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// The source of a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum Source {
    /// The default.
    Default,
    /// A flag or variable of the last start, which the node has kept in this file.
    LastStart(PathBuf),
    /// The configuration file.
    File(PathBuf),
    /// An environment variable.
    Env(String),
    /// A command line flag.
    Flag(String),
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::LastStart(path) => write!(f, "last start ({})", path.display()),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Env(name) => f.write_str(name),
            Self::Flag(name) => f.write_str(name),
        }
    }
}

/// A value as text, and its source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    /// The value. The items of a list are separated by [`keys::Key::separator`].
    pub value: String,
    /// The source of the value.
    pub source: Source,
}

/// The settings of a node, by key.
pub type Settings = BTreeMap<&'static str, Setting>;

/// The settings that may be given several times. Their values form a list.
const REPEATABLE: [&str; 2] = ["publish_address", "node_label"];

/// The flags of a node: the configuration file, and one for each key.
#[derive(Clone, Debug, Default)]
pub struct NodeFlags {
    config: Option<PathBuf>,
    /// The given values, by key.
    given: Vec<(&'static str, String)>,
}

/// The keys that have their flag here. The flag of the data directory belongs to [`ClientArgs`].
fn keys_with_flag() -> impl Iterator<Item = &'static Key> {
    KEYS.iter().filter(|key| key.name != "data_dir")
}

impl Args for NodeFlags {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .env("WARREN_CONFIG")
            .hide_env_values(true)
            .value_parser(value_parser!(PathBuf))
            .help(format!("Configuration file [default: {CONFIG_FILE}, if it exists]"));
        let flags = keys_with_flag().map(|key| {
            let is_list = REPEATABLE.contains(&key.name);
            let action = if is_list { ArgAction::Append } else { ArgAction::Set };
            let flag = Arg::new(key.name).long(key.flag()).value_name(key.value);
            flag.action(action).help(key.help())
        });
        let command = command.next_help_heading("Node").arg(config).args(flags);
        command.next_help_heading(None::<&str>)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for NodeFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = keys_with_flag().filter_map(|key| {
            let values: Vec<&str> =
                matches.get_many::<String>(key.name)?.map(String::as_str).collect();
            Some((key.name, values.join(",")))
        });
        Ok(Self { config: matches.get_one("config").cloned(), given: given.collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Reads the settings from all sources. `env` looks up an environment variable.
///
/// # Errors
/// A file cannot be read, or it has an unknown key.
pub fn settings(
    flags: &NodeFlags,
    client: &ClientArgs,
    env: impl Fn(&str) -> Option<String>,
) -> Result<Settings> {
    let mut settings = Settings::new();
    for key in KEYS {
        let value = key.default.to_owned();
        settings.insert(key.name, Setting { value, source: Source::Default });
    }

    let default_file = Path::new(CONFIG_FILE);
    let file = flags.config.as_deref().or_else(|| default_file.exists().then_some(default_file));
    if let Some(path) = file {
        settings.extend(read_file(path)?);
    }

    for key in KEYS {
        let name = key.env();
        if let Some(value) = env(&name) {
            settings.insert(key.name, Setting { value, source: Source::Env(name) });
        }
    }

    let data_dir = client.data_dir.as_ref().map(|path| ("data_dir", path.display().to_string()));
    for (key, value) in data_dir.into_iter().chain(flags.given.iter().cloned()) {
        // clap also reads `--data-dir` from the environment. If it did, name the environment as the
        // source.
        let is_from_env =
            |setting: &Setting| matches!(setting.source, Source::Env(_)) && setting.value == value;
        if !settings.get(key).is_some_and(is_from_env) {
            let source = Source::Flag(format!("--{}", key.replace('_', "-")));
            settings.insert(key, Setting { value, source });
        }
    }

    if let Some(token) = settings.get_mut("token").filter(|token| token.value == "-") {
        token.value = read_token()?;
    }

    // The saved settings rank low, but come last: they're in the data directory, which any other
    // source may set.
    saved::recall(&mut settings)?;
    Ok(settings)
}

/// Reads the join token from standard input, where no other user of the machine can see it.
fn read_token() -> Result<String> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        output::say("Paste the join token and press Enter:");
    }
    let mut line = String::new();
    stdin.read_line(&mut line)?;
    Ok(line.trim().to_owned())
}

fn read_file(path: &Path) -> Result<Vec<(&'static str, Setting)>> {
    settings_of(path, read_table(path)?)
}

fn settings_of(path: &Path, table: toml::Table) -> Result<Vec<(&'static str, Setting)>> {
    let settings = table.into_iter().map(|(name, value)| {
        let Some(key) = KEYS.iter().find(|key| key.name == name) else {
            let failure = refused(path, format!("there is no setting {name}"));
            return Err(match suggest(&name, KEYS.iter().map(|key| key.name)) {
                Some(meant) => failure.hint(format!("did you mean {meant}?")),
                None => failure.hint("`warren node config` lists all settings"),
            });
        };
        let value = text_of(value, key.separator()).ok_or_else(|| {
            refused(path, format!("{name} is neither a text, a number, nor a list"))
        })?;
        Ok((key.name, Setting { value, source: Source::File(path.to_owned()) }))
    });
    settings.collect()
}

fn text_of(value: toml::Value, separator: &str) -> Option<String> {
    use toml::Value;
    match value {
        Value::String(text) => Some(text),
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Array(list) => {
            let texts: Option<Vec<String>> =
                list.into_iter().map(|value| text_of(value, separator)).collect();
            texts.map(|texts| texts.join(separator))
        }
        Value::Table(table) => {
            let pairs: Option<Vec<String>> = table
                .into_iter()
                .map(|(key, value)| text_of(value, separator).map(|value| format!("{key}={value}")))
                .collect();
            pairs.map(|pairs| pairs.join(separator))
        }
        Value::Float(_) | Value::Datetime(_) => None,
    }
}

#[cfg(test)]
mod tests;
