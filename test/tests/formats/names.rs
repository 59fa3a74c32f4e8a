//! No released field or variant is ever renamed or removed. The golden log can't show that for all
//! of them, because it only has the names that its script happens to use, so this reads them from
//! the source.

use std::collections::{BTreeMap, BTreeSet};
use warren_test::tree;

const CRATES: [&str; 2] = ["crates/warren-core/", "crates/warren-raft/"];

/// The serialized names of each type's fields and variants. Types of the same name share an entry.
type Names = BTreeMap<String, BTreeSet<String>>;

#[test]
fn released_names_are_kept() {
    let mut names = Names::new();
    for file in tree::rust_files() {
        if !file.is_test() && CRATES.iter().any(|prefix| file.path.starts_with(prefix)) {
            collect(&file.text, &mut names);
        }
    }
    // Writing the list on every change would add a file to every new option, so it's only written
    // for a release.
    for release in super::releases() {
        let path = release.join("names.txt");
        if super::is_update() && !path.exists() {
            std::fs::write(&path, format(&names)).unwrap();
        }
        let missing = missing(&std::fs::read_to_string(&path).unwrap(), &names);
        assert!(missing.is_empty(), "keep {missing:?} with #[serde(rename)]; see ADR-031");
    }
}

#[test]
fn only_changes_to_serialized_names_count() {
    let of = |body: &str| {
        let mut names = Names::new();
        collect(&format!("#[derive(Deserialize)]\npub enum Probe {{\n{body}\n}}\n"), &mut names);
        names
    };
    let released = format(&of("    Tcp { port: u16 },"));
    for (body, lost) in [
        ("    Tcp {\n        port: u16,\n        host: net::Host,\n    },\n    Udp,", &[][..]),
        ("    #[serde(rename = \"Tcp\")]\n    Socket { port: u16 },", &[]),
        ("    Tcp { number: u16 },\n    Udp { port: u16 },", &["Probe.Tcp.port"]),
        ("    Socket { port: u16 },", &["Probe.Tcp", "Probe.Tcp.port"]),
    ] {
        assert_eq!(missing(&released, &of(body)), lost, "{body}");
    }
}

#[test]
fn stored_names_are_not_those_that_users_see() {
    let source = "#[derive(Deserialize)]
#[derive(Display)]
pub enum Back {
    #[strum(serialize = \"gradually\")]
    Gradual,
}
";
    let mut names = Names::new();
    collect(source, &mut names);
    assert_eq!(format(&names), "Back Gradual case=rust\n");
}

fn format(names: &Names) -> String {
    let line = |(of, names): (&String, &BTreeSet<String>)| {
        names.iter().fold(of.clone(), |line, name| line + " " + name) + "\n"
    };
    names.iter().map(line).collect()
}

fn missing(released: &str, names: &Names) -> Vec<String> {
    let lines = released.lines().filter_map(|line| line.split_once(' '));
    let all = lines.flat_map(|(of, names)| names.split(' ').map(move |name| (of, name)));
    all.filter(|(of, name)| !names.get(*of).is_some_and(|names| names.contains(*name)))
        .map(|(of, name)| format!("{of}.{name}"))
        .collect()
}

/// Adds the names in the types that derive `Deserialize`. This relies on rustfmt's layout.
fn collect(source: &str, names: &mut Names) {
    for (at, _) in source.match_indices("#[derive(") {
        let indent = source[..at].rsplit('\n').next().unwrap_or_default();
        let end = format!("{indent}}}");
        let Some((head, rest)) = source[at..].split_once(" {\n") else { continue };
        // A type that's decoded from another one has no stored names of its own.
        if !head.contains("Deserialize") || head.contains(";\n") || head.contains("from = ") {
            continue;
        }
        let mut words = head.split_whitespace().skip_while(|it| !matches!(*it, "struct" | "enum"));
        let of = attribute(head, "rename").or_else(|| words.nth(1).map(identifier)).unwrap();
        let names = names.entry(of.to_owned()).or_default();
        names.insert(format!("case={}", attribute(head, "rename_all").unwrap_or("rust")));
        let (mut attributes, mut variant) = (String::new(), String::new());
        for line in rest.lines().take_while(|line| *line != end).map(str::trim) {
            if line.starts_with("#[") || !(attributes.is_empty() || attributes.ends_with(']')) {
                attributes += line;
            } else if !line.starts_with("//") {
                let attributes = std::mem::take(&mut attributes);
                let mut rename = attribute(&attributes, "rename");
                if line.starts_with(char::is_uppercase) {
                    let name = rename.take().unwrap_or_else(|| identifier(line));
                    names.insert(name.to_owned());
                    variant = format!("{name}.");
                }
                let fields = line.split(' ').filter_map(|word| word.strip_suffix(':'));
                let stored = fields.filter(|_| !attributes.contains("serde(skip)"));
                names.extend(stored.map(|field| format!("{variant}{}", rename.unwrap_or(field))));
            }
        }
    }
}

fn attribute<'a>(attributes: &'a str, key: &str) -> Option<&'a str> {
    attributes.split_once(&format!("{key} = \""))?.1.split('"').next()
}

fn identifier(text: &str) -> &str {
    text.split(|it: char| !it.is_alphanumeric()).next().unwrap_or(text)
}
