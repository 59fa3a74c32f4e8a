//! Imports have no cycles of any length, because changing one file in a cycle means reading them
//! all.

use std::collections::{BTreeMap, BTreeSet};

use warren_test::tree::{self, File};

use super::refuse;

/// A module: its crate's directory, followed by its path from the crate root.
type Module = Vec<String>;

/// What a file imports, outside of its tests.
struct Imports<'a> {
    /// The path of the file.
    file: &'a str,
    /// The paths in its `use` statements. Other files can import the same things from here.
    used: Vec<String>,
    /// The qualified paths that it uses inline.
    written: Vec<String>,
}

#[test]
fn imports_have_no_cycle() {
    let files = tree::rust_files();
    let modules: BTreeMap<Module, Imports<'_>> =
        files.iter().filter_map(|file| Some((module_of(&file.path)?, Imports::of(file)))).collect();
    let mut imports = BTreeSet::new();
    for (module, file) in &modules {
        for path in file.used.iter().chain(&file.written) {
            if let Some(other) = file_of(module, path, &modules) {
                imports.insert((module.clone(), other));
            }
        }
    }
    assert!(imports.len() > 1_000, "the imports are not found: {}", imports.len());
    // A module and its submodules are one unit.
    imports.retain(|(one, other)| !one.starts_with(other) && !other.starts_with(one));
    let offences: Vec<_> = on_cycles(imports)
        .iter()
        .map(|(one, other)| format!("{} imports {}", modules[one].file, modules[other].file))
        .collect();
    refuse("imports form a cycle", "move what the files share to a file of its own", &offences);
}

/// The edges of a graph that lie on a cycle, or between two. Edges from sources and to sinks are
/// peeled off until none is left, as in Kahn's topological sort.
fn on_cycles<T: Ord + Clone>(mut edges: BTreeSet<(T, T)>) -> BTreeSet<(T, T)> {
    loop {
        let (starts, ends): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let before = edges.len();
        edges.retain(|(from, to)| ends.contains(from) && starts.contains(to));
        if edges.len() == before {
            return edges;
        }
    }
}

#[test]
fn long_cycle_is_found() {
    let cycle = BTreeSet::from([(1, 2), (2, 3), (3, 4), (4, 1)]);
    assert_eq!(on_cycles(&cycle | &[(0, 1), (3, 5), (5, 6)].into()), cycle);
    assert_eq!(on_cycles([(1, 2), (1, 3), (2, 4), (3, 4)].into()), BTreeSet::new());
}

/// The module that a file defines, or `None` for binaries, tests and benches.
fn module_of(path: &str) -> Option<Module> {
    let (dir, rest) = path.split_once("/src/")?;
    if path.contains("/tests") || !(dir.starts_with("crates/") || dir.starts_with("cmd/")) {
        return None;
    }
    let names = rest.strip_suffix(".rs")?;
    let names = names.strip_suffix("/mod").unwrap_or(names);
    let is_root = ["lib", "main"].contains(&names);
    let names = names.split('/').filter(|_| !is_root).map(str::to_owned);
    Some([dir.to_owned()].into_iter().chain(names).collect())
}

impl<'a> Imports<'a> {
    fn of(file: &'a File) -> Self {
        let code = tree::code_only(&file.text);
        let code: Vec<&str> = code.lines().take(file.lines_before_tests()).collect();
        let code = code.join(" ");
        let words = code.split(|c: char| !(c.is_alphanumeric() || "_:".contains(c)));
        let is_path = |word: &&str| {
            ["crate::", "self::", "super::"].iter().any(|root| word.starts_with(root))
        };
        let written =
            words.filter(is_path).filter(|path| !path.ends_with("::")).map(str::to_owned).collect();
        let mut used = Vec::new();
        for statement in code.split(';') {
            let words = statement.trim_start_matches(|c: char| !c.is_alphabetic()).trim();
            let imported = words.rsplit_once("use ").filter(|(before, _)| {
                before.is_empty() || before.ends_with(' ') || before.ends_with(']')
            });
            if let Some((_, tree)) = imported {
                expand("", &tree.replace(char::is_whitespace, ""), &mut used);
            }
        }
        Self { file: &file.path, used, written }
    }

    /// The path by which the file imports something of this name.
    fn path_to(&self, name: &str) -> Option<&str> {
        let mut paths = self.used.iter().map(String::as_str);
        paths.find(|path| path.rsplit("::").next() == Some(name))
    }
}

/// Expands the braces of an import: `a::{b, c::{d, e}}` becomes `a::b`, `a::c::d` and `a::c::e`.
fn expand(before: &str, tree: &str, paths: &mut Vec<String>) {
    let (mut depth, mut begin) = (0, 0);
    for (at, c) in tree.char_indices().chain([(tree.len(), ',')]) {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = &tree[begin..at];
                begin = at + 1;
                match part.strip_suffix('}').and_then(|part| part.split_once('{')) {
                    Some((head, inner)) => expand(&format!("{before}{head}"), inner, paths),
                    None => paths.push(format!("{before}{part}")),
                }
            }
            _ => {}
        }
    }
}

/// The module that defines what `path` names in `module`, if it's in the same crate. Follows
/// `pub use` re-exports to their origin.
fn file_of(module: &Module, path: &str, modules: &BTreeMap<Module, Imports<'_>>) -> Option<Module> {
    let mut names = path.split("::").filter(|name| !name.is_empty()).peekable();
    let mut at = match *names.peek()? {
        "crate" => vec![module[0].clone()],
        "self" | "super" => module.clone(),
        // A child, or another crate.
        child => {
            let child: Module = module.iter().cloned().chain([child.to_owned()]).collect();
            modules.get(&child)?;
            module.clone()
        }
    };
    while names.next_if(|name| ["crate", "self", "super"].contains(name)).is_some_and(|name| {
        if name == "super" {
            at.pop();
        }
        true
    }) {}
    for name in names.filter(|name| !["self", "*"].contains(name)) {
        at.push(name.to_owned());
        if !modules.contains_key(&at) {
            at.pop();
            let passed_on = modules.get(&at).and_then(|imports| imports.path_to(name));
            if let Some(origin) = passed_on.and_then(|path| file_of(&at, path, modules)) {
                at = origin;
            }
            break;
        }
    }
    (at != *module).then_some(at)
}
