//! The settings that a node keeps in its data directory for the next start, so that `warren up`
//! needs no flags then.

use super::{KEYS, Setting, Settings, Source, settings_of};
use crate::config_file::{read_table, refused};
use crate::error::Result;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use warren_node::config::SAVED;

/// The first line of the file.
const HEAD: &str =
    "# Flags and variables of the last start. They apply if nothing else sets these keys.\n";

/// The keys that are not kept: a node joins once, and the data directory has the file.
const NOT_KEPT: [&str; 3] = ["data_dir", "join", "token"];
/// The keys that only apply when a cluster is created.
const FIXED: [&str; 3] = ["pool", "timings", "zone"];

/// The file of the node with these settings.
fn path(settings: &Settings) -> PathBuf {
    let dir = settings.get("data_dir").map(|setting| setting.value.as_str()).unwrap_or_default();
    Path::new(dir).join(SAVED)
}

/// Reads the file. If a newer version of Warren ran here before, its new keys are ignored.
fn read(settings: &Settings) -> Result<Vec<(&'static str, Setting)>> {
    let path = path(settings);
    // Without permission, nobody can tell which settings apply.
    match path.try_exists() {
        Ok(true) => {}
        Ok(false) => return Ok(Vec::new()),
        // There is no data directory yet.
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(Vec::new()),
        Err(error) => return Err(refused(&path, error)),
    }

    let mut table = read_table(&path)?;
    table.retain(|name, _| KEYS.iter().any(|key| key.name == name));
    let mut kept = settings_of(&path, table)?;
    for (_, setting) in &mut kept {
        setting.source = Source::LastStart(path.clone());
    }
    Ok(kept)
}

/// Uses the settings of the last start where only the default would apply.
///
/// # Errors
/// The file cannot be read.
pub(super) fn recall(settings: &mut Settings) -> Result {
    for (key, saved) in read(settings)? {
        if let Some(current) =
            settings.get_mut(key).filter(|current| current.source == Source::Default)
        {
            *current = saved;
        }
    }
    Ok(())
}

/// The content of the file for the next start.
pub(super) fn text(settings: &Settings) -> String {
    let is_kept = |source: &Source| match source {
        Source::Flag(_) | Source::Env(_) | Source::LastStart(_) => true,
        Source::File(_) | Source::Default => false,
    };
    let kept = settings
        .iter()
        .filter(|(key, current)| !NOT_KEPT.contains(key) && is_kept(&current.source));
    let kept =
        kept.map(|(key, current)| ((*key).to_owned(), toml::Value::String(current.value.clone())));
    format!("{HEAD}{}", kept.collect::<toml::Table>())
}

/// Makes the first start in a restored data directory use the store that its log was written with,
/// and the hostname that its apps are tied to.
///
/// # Errors
/// The file cannot be written.
pub fn save_restored(data_dir: &Path, store: &str, hostname: Option<&str>) -> Result {
    let mut text = HEAD.to_owned();
    if !KEYS.iter().any(|key| key.name == "store" && key.default == store) {
        text += &format!("store = {}\n", toml::Value::from(store));
    }
    if let Some(hostname) = hostname {
        text += &format!("hostname = {}\n", toml::Value::from(hostname));
    }
    if text == HEAD {
        return Ok(());
    }

    let path = data_dir.join(SAVED);
    std::fs::write(&path, text).map_err(|error| refused(&path, error))
}

/// Lines that tell the user what this start keeps from the last one, and what it changes.
///
/// # Errors
/// The file cannot be read.
pub fn setting_changes(settings: &Settings) -> Result<Vec<String>> {
    let mut kept = Vec::new();
    let mut lines = Vec::new();
    for (key, saved) in read(settings)? {
        let Some(current) = settings.get(key) else { continue };
        if current.value != saved.value && FIXED.contains(&key) {
            lines.push(format!(
                "{key} {:?} only applies to a new cluster: an existing one keeps its own",
                current.value
            ));
        } else if current.value != saved.value {
            lines.push(format!(
                "{key} is {:?} now, and was {:?} before",
                current.value, saved.value
            ));
        } else if current.source == saved.source {
            kept.push(format!("{key} {:?}", current.value));
        }
    }

    if !kept.is_empty() {
        lines.push(format!(
            "kept from the last start: {}. To change a setting, pass its flag. To return to the defaults, delete {}",
            kept.join(", "),
            path(settings).display()
        ));
    }
    Ok(lines)
}
