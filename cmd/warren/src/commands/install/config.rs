//! The configuration file of an installed node: its existing settings, changed by those of the
//! command line.

use crate::config::{KEYS, Settings, Source};
use crate::error::{Error, Result};
use std::path::Path;

/// The first lines of a new configuration file.
const HEAD: &str =
    "# Settings of this node. `warren node config` lists all settings with their current values.\n";

/// The text of the file at `path`, with every setting from flags and the environment applied.
/// Comments in the file are kept only if no setting changes.
///
/// # Errors
/// The existing file cannot be read.
pub fn with(path: &Path, settings: &Settings) -> Result<String> {
    let old = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => HEAD.to_owned(),
        Err(error) => return Err(super::files::cannot("read", path, &error)),
    };
    let refuse = |why: toml::de::Error| Error::usage(format!("{}: {why}", path.display()));
    let mut table: toml::Table = old.parse().map_err(refuse)?;

    let before = table.clone();
    for key in KEYS {
        let Some(setting) = settings.get(key.name) else { continue };
        if matches!(setting.source, Source::Flag(_) | Source::Env(_)) {
            let value = toml::Value::String(setting.value.clone());
            table.insert(key.name.to_owned(), value);
        }
    }

    if table == before {
        return Ok(old);
    }
    Ok(format!("{HEAD}{table}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Setting;

    fn given(key: &'static str, value: &str) -> Settings {
        let source = Source::Flag(format!("--{key}"));
        [(key, Setting { value: value.to_owned(), source })].into()
    }

    #[test]
    fn flags_override_existing_settings_and_keep_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("warren.toml");
        let first = with(&path, &given("hostname", "m1")).unwrap();
        assert_eq!(first, format!("{HEAD}hostname = \"m1\"\n"));
        std::fs::write(&path, "# mine\nhostname = \"m1\"\nlog = \"debug\"\n").unwrap();
        assert_eq!(
            with(&path, &given("hostname", "m1")).unwrap(),
            std::fs::read_to_string(&path).unwrap()
        );
        let changed = with(&path, &given("hostname", "m2")).unwrap();
        assert!(changed.contains("hostname = \"m2\"\n") && changed.contains("log = \"debug\"\n"));
    }

    #[test]
    fn invalid_config_file_is_named_in_the_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("warren.toml");
        std::fs::write(&path, "hostname = \n").unwrap();
        let failure = with(&path, &Settings::new()).unwrap_err();
        assert!(failure.message.contains("warren.toml"), "{failure}");
    }
}
