//! Brings a file into long form: short forms expanded, values of their declared types, and paths
//! absolute. Files in long form can be merged without knowing how each was written.

mod short_form;

use crate::keys::{Key, Kind};
use crate::merge;
use crate::node::{Map, Node, Problem, Tag, Value, child, join};
use std::path::Path;

/// Where a file's paths are relative to, and what is wrong with it so far.
pub(crate) struct Reader<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) home: Option<&'a str>,
    pub(crate) problems: &'a mut Vec<Problem>,
}

impl Reader<'_> {
    /// Converts a node in place. An invalid one is reported, and becomes null.
    pub(crate) fn read(&mut self, node: &mut Node, kind: Kind, path: &str) {
        if node.value == Value::Null || node.tag == Tag::Reset {
            return;
        }
        if let Err(why) = self.try_read(node, kind, path) {
            self.problems.push(node.at.problem(path, why));
            node.value = Value::Null;
        }
    }

    fn try_read(&mut self, node: &mut Node, kind: Kind, path: &str) -> Result<(), String> {
        let scalar = |what: &str, parse: &dyn Fn(&str) -> Option<Value>| {
            node.text().and_then(|text| parse(&text)).ok_or_else(|| format!("write {what}"))
        };

        node.value = match (kind, &node.value) {
            (Kind::Any, _) => return Ok(()),
            (Kind::Short(form, long), _) => {
                short_form::expand(form, node, self)?;
                return self.try_read(node, *long, path);
            }

            (Kind::Text, _) => scalar("a string", &|text| Some(text.into()))?,
            (Kind::Path, _) => scalar("a path", &|text| Some(Value::Text(self.absolute(text))))?,
            (Kind::Bool, _) => scalar("true or false", &|text| boolean(text).map(Value::Bool))?,
            (Kind::Int, _) => scalar("a whole number", &|text| text.parse().ok().map(Value::Int))?,
            (Kind::Float, _) => scalar("a number", &|text| text.parse().ok().map(Value::Float))?,
            (Kind::Bytes, _) => {
                scalar("a size such as 512m or 1gb", &|text| bytes(text).map(Value::Int))?
            }
            (Kind::Duration, _) => {
                scalar("a duration such as 10s or 1m30s", &|text| millis(text).map(Value::Int))?
            }
            (Kind::Mode, Value::Int(mode)) => Value::Text(format!("{mode:04o}")),
            (Kind::Mode, _) => scalar("permissions in octal, such as 0440", &|text| {
                octal_mode(text).map(Value::Text)
            })?,

            (Kind::Command, Value::Text(line)) => {
                let words = short_form::split_command(line).ok_or("a quote isn't closed")?;
                Value::List(words.iter().map(|word| node.with(word.as_str())).collect())
            }
            (Kind::Command, Value::List(_)) => return self.read_children(node, Kind::Text, path),
            (Kind::Command, _) => return Err("write a string or a list of strings".to_owned()),

            (Kind::Mapping, Value::List(items)) => Value::Map(pairs(items)?),
            (Kind::Mapping, Value::Map(_)) => return self.read_children(node, Kind::Text, path),
            (Kind::Mapping, _) => return Err("write a map, or a list of KEY=VALUE".to_owned()),
            (Kind::MapOf(item), Value::Map(_)) => return self.read_children(node, *item, path),
            (Kind::Record(keys), Value::Map(_)) => return self.read_record(node, keys, path),
            (Kind::MapOf(_) | Kind::Record(_), _) => {
                return Err("write a map of keys and values".to_owned());
            }

            (Kind::ListOf(..), Value::Map(_)) => return Err("write a list".to_owned()),
            (Kind::ListOf(item, identity), _) => {
                Value::List(merge::unique(self.read_items(node, *item, path), identity))
            }
        };
        Ok(())
    }

    /// The valid items of a list. A single value counts as a list of one.
    fn read_items(&mut self, node: &Node, kind: Kind, path: &str) -> Vec<Node> {
        let mut items = if let Value::List(items) = &node.value {
            items.clone()
        } else {
            vec![node.with(node.value.clone())]
        };
        for item in &mut items {
            self.read(item, kind, path);
        }
        items.retain(|item| item.value != Value::Null);
        items
    }

    fn read_children(&mut self, node: &mut Node, kind: Kind, path: &str) -> Result<(), String> {
        if let Value::Map(map) = &mut node.value {
            for (key, value) in map {
                self.read(value, kind, &child(path, key));
            }
        } else {
            for item in node.children_mut() {
                self.read(item, kind, path);
            }
        }
        Ok(())
    }

    fn read_record(&mut self, node: &mut Node, keys: &[Key], path: &str) -> Result<(), String> {
        self.check_extension(node, keys, path);
        for (name, node) in node.map_mut().iter_mut().filter(|(name, _)| !name.starts_with("x-")) {
            let path = child(path, name);
            match keys.iter().find(|key| key.name == name) {
                Some(key) => self.read(node, key.kind, &path),
                None => self.problems.push(node.at.problem(&path, unknown_key(name, keys))),
            }
        }
        Ok(())
    }

    /// Refuses `x-warren` where nothing reads it. Its author may be counting on a backup or a
    /// route.
    fn check_extension(&mut self, node: &Node, keys: &[Key], path: &str) {
        let Some(extension) = node.get("x-warren") else { return };
        let path = child(path, "x-warren");

        // Only a project has `services`, and only a service `depends_on`. The converter checks the
        // keys.
        let has_key = |name| keys.iter().any(|key| key.name == name);
        if !has_key("services") && !has_key("depends_on") && !path.starts_with("volumes.") {
            let why = "has no effect here: remove it, or move it directly under a service or a top-level volume";
            self.problems.push(extension.at.problem(&path, why));
        }
    }

    /// Resolves a path against the file's directory, or `~` against the home directory.
    pub(crate) fn absolute(&self, path: &str) -> String {
        let is_windows_path = path.get(1..3) == Some(":\\");
        let resolved = if let Some(rest) = path.strip_prefix('~')
            && let Some(home) = self.home
        {
            join(Path::new(home), rest.trim_start_matches('/'))
        } else if path.starts_with('/') || path.is_empty() || is_windows_path {
            return path.to_owned();
        } else {
            join(self.directory, path)
        };
        resolved.to_string_lossy().into_owned()
    }
}

/// The error for a key that isn't one of `keys`, with a suggestion if it looks like a typo.
fn unknown_key(name: &str, keys: &[Key]) -> String {
    let nearest = keys.iter().map(|key| (strsim::osa_distance(name, key.name), key.name)).min();
    match nearest.filter(|(distance, _)| *distance <= 2) {
        Some((_, key)) => format!("is not a key of Compose: did you mean {key}?"),
        None => "is not a key of Compose: remove it, or start its name with x-".to_owned(),
    }
}

/// Turns a list of `KEY=VALUE` into a map. A key alone is null.
pub(crate) fn pairs(items: &[Node]) -> Result<Map, String> {
    let pairs = items.iter().map(|item| {
        let text =
            item.text().ok_or("write each item as KEY=VALUE, in quotes if it has a colon")?;
        Ok(match text.split_once('=') {
            Some((key, value)) => (key.to_owned(), item.with(value)),
            None => (text, item.with(Value::Null)),
        })
    });
    pairs.collect()
}

/// Normalizes file permissions to four octal digits.
fn octal_mode(text: &str) -> Option<String> {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok()?;
    Some(format!("{mode:04o}"))
}

fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "y" | "yes" | "on" => Some(true),
        "false" | "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Multiplies the decimal number at the start of a text by the `factor` of the unit after it.
fn scaled(text: &str, factor: impl Fn(&str) -> Option<i128>) -> Option<i128> {
    let unit_start = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let (number, unit) = text.split_at(unit_start.unwrap_or(text.len()));

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_i128.checked_pow(fraction.len().try_into().ok()?)?;
    Some(digits.checked_mul(factor(unit)?)? / divisor)
}

/// Parses a size as Docker does: every unit is a power of 1024, and -1 is unlimited.
pub(crate) fn bytes(text: &str) -> Option<i64> {
    let factor = |unit: &str| {
        let unit = unit.trim_start().to_ascii_lowercase();
        let unit = unit.strip_suffix("ib").or_else(|| unit.strip_suffix('b')).unwrap_or(&unit);
        let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == unit)?;
        Some(1 << (10 * power))
    };
    if text == "-1" { Some(-1) } else { scaled(text, factor)?.try_into().ok() }
}

/// Parses a duration as Go does, plus days and weeks.
fn millis(text: &str) -> Option<i64> {
    const UNITS: [(&str, i128); 9] = [
        ("ns", 1),
        ("us", 1_000),
        ("µs", 1_000),
        ("ms", 1_000_000),
        ("s", 1_000_000_000),
        ("m", 60_000_000_000),
        ("h", 3_600_000_000_000),
        ("d", 86_400_000_000_000),
        ("w", 604_800_000_000_000),
    ];
    let nanos_per =
        |unit: &str| UNITS.iter().find(|(name, _)| *name == unit).map(|(_, nanos)| *nanos);

    // Each term is a number and its unit, such as the `1m` of `1m30s`.
    let mut rest = if text == "0" { "0s" } else { text };
    let mut nanos = 0_i128;
    loop {
        let unit_start = rest.find(char::is_alphabetic)?;
        let after = rest[unit_start..].trim_start_matches(char::is_alphabetic);
        let term = &rest[..rest.len() - after.len()];
        nanos = nanos.checked_add(scaled(term, nanos_per)?)?;

        rest = after;
        if rest.is_empty() {
            return (nanos / 1_000_000).try_into().ok();
        }
    }
}
