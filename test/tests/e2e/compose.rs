//! Compares the compose loader with `docker-compose config`, on our own cases and on a corpus of
//! public projects.
//!
//! `WARREN_COMPOSE_CORPUS` names a directory in which `cases.txt` has a directory and Compose's
//! arguments on each line, and `paths.txt` says what the projects' relative paths are.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use warren_compose::{Deployed, Facts, Options, PathKind, Problem, Project};
use warren_test::{say, skip, tree};

/// The corpus's test data of Compose tools, as opposed to projects that people run.
const FIXTURES: [&str; 3] = ["docker-compose/", "compose-spec-compose-go/", "kubernetes-kompose/"];

/// The lines of a file in the corpus, split into words.
fn lines(corpus: &Path, file: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(corpus.join(file)).expect("the corpus is complete");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(' ').map(str::to_owned).collect()).collect()
}

fn corpus(test: &str) -> Option<PathBuf> {
    let corpus = std::env::var_os("WARREN_COMPOSE_CORPUS").map(PathBuf::from);
    corpus.or_else(|| {
        skip(&format!("{}::{test}", module_path!()), "WARREN_COMPOSE_CORPUS is not set");
        None
    })
}

fn options(corpus: &Path, case: &[String]) -> Options {
    let values = |flag| {
        case[1..]
            .chunks(2)
            .filter(|pair| pair[0] == flag)
            .map(|pair| pair[1].clone().into())
            .collect()
    };
    Options {
        directory: corpus.join(&case[0]),
        files: values("-f"),
        env_files: values("--env-file"),
        environment: [("HOME".to_owned(), "/srv/user".to_owned())].into(),
        allow_unset: true,
        ..Options::default()
    }
}

fn load(options: &Options) -> Result<Project, Vec<Problem>> {
    warren_compose::load(options, &|file| std::fs::read_to_string(file))
}

fn compare(test: &str, corpus: &Path) {
    // Version 1, which Debian 12 ships, predates the Compose Specification.
    let version = Command::new("docker-compose").args(["version", "--short"]).output();
    if !version.is_ok_and(|version| !version.stdout.starts_with(b"1.")) {
        return skip(&format!("{}::{test}", module_path!()), "`docker-compose` is not installed");
    }
    let mut differences = Vec::new();
    let cases = lines(corpus, "cases.txt");
    for case in &cases {
        let mut compose = Command::new("docker-compose");
        compose
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", "/srv/user");
        compose.current_dir(corpus.join(&case[0])).args(&case[1..]).args([
            "--profile=*",
            "config",
            "--format=json",
        ]);
        let output = compose.output().expect("it has just run");
        let mut options = Options { profiles: vec!["*".to_owned()], ..options(corpus, case) };
        options.environment.extend(std::env::var("PATH").map(|path| ("PATH".to_owned(), path)));
        match (load(&options), serde_json::from_slice::<Value>(&output.stdout)) {
            (Ok(ours), Ok(theirs)) => {
                differ(&case.join(" "), &ours.to_json(), &theirs, &mut differences)
            }
            (Err(_), Err(_)) if case[0].starts_with("invalid") => {}
            (ours, _) => differences.push(format!(
                "{case:?}: {:?}, {}",
                ours.err(),
                String::from_utf8_lossy(&output.stderr)
            )),
        }
    }
    assert!(!cases.is_empty() && differences.is_empty(), "{}", differences.join("\n"));
}

/// Lists the differences, apart from notation: Compose doubles each `$`, writes some numbers as
/// strings, and omits some zero values.
fn differ(path: &str, ours: &Value, theirs: &Value, found: &mut Vec<String>) {
    let key = path.rsplit('.').next().unwrap_or_default();
    let is_exact = ["command", "entrypoint"].contains(&key) || path.contains(".environment.");
    let is_same = match (ours, theirs) {
        _ if key.starts_with("x-") || key == "version" => true,
        (Value::Object(_), Value::Object(_) | Value::Null) | (Value::Null, Value::Object(_)) => {
            let [a, b] =
                [ours, theirs].map(|map| map.as_object().into_iter().flat_map(|map| map.keys()));
            let keys: std::collections::BTreeSet<_> = a.chain(b).collect();
            for key in keys {
                // In these maps, a key means something even without a value.
                if [".environment", ".networks"].iter().any(|end| path.ends_with(end))
                    && ours.get(key).is_some() != theirs.get(key).is_some()
                {
                    found.push(format!("{path}.{key} is only on one side"));
                }
                differ(&format!("{path}.{key}"), &ours[key], &theirs[key], found);
            }
            true
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            let (mut a, mut b) = (a.clone(), b.clone());
            if key == "extra_hosts" {
                [&mut a, &mut b].into_iter().for_each(|hosts| hosts.sort_by_key(Value::to_string));
            }
            a.iter().zip(&b).for_each(|(a, b)| differ(&format!("{path}[]"), a, b, found));
            true
        }
        (Value::Object(limits), Value::Number(_)) => limits.values().all(|limit| limit == theirs),
        (Value::String(a), Value::String(b)) => a.replace('$', "$$") == *b || a == b,
        (Value::Number(a), Value::Number(b)) => a.as_f64() == b.as_f64(),
        (Value::Number(a), Value::String(b)) => {
            a.to_string() == *b
                || humantime::parse_duration(b)
                    .is_ok_and(|span| Some(span.as_millis()) == a.as_u128())
        }
        (Value::Bool(true), Value::Null) => key == "create_host_path",
        (_, Value::Null) if !is_exact => {
            ["null", "false", "0", "0.0", "\"\"", "[]"].contains(&ours.to_string().as_str())
        }
        _ => ours == theirs,
    };
    if !is_same {
        found.push(format!("{path}: {ours} instead of {theirs}"));
    }
}

#[test]
fn own_cases_load_as_in_docker_compose() {
    compare("own_cases_load_as_in_docker_compose", &tree::root().join("test/data/compose"));
}

mod nightly {
    use super::*;

    #[test]
    fn corpus_loads_as_in_docker_compose() {
        let test = "nightly::corpus_loads_as_in_docker_compose";
        corpus(test).inspect(|corpus| compare(test, corpus));
    }
}

#[test]
fn real_projects_convert() {
    let Some(corpus) = corpus("real_projects_convert") else { return };
    let kinds = lines(&corpus, "paths.txt").into_iter().map(|line| {
        let kind = match line[1].as_str() {
            "missing" => PathKind::Missing,
            "folder" => PathKind::Directory { is_tracked: true },
            kind => PathKind::File { is_executable: kind == "executable", is_tracked: true },
        };
        (corpus.join(&line[0]), kind)
    });
    let kinds: BTreeMap<_, _> = kinds.collect();
    let path = &|path: &Path| kinds.get(path).copied().unwrap_or(PathKind::Missing);
    let facts = Facts {
        path,
        image: &|_| Value::Null,
        routes: &[],
        ignored: &[],
        in_place: false,
        seeds_volumes: false,
        deployed: &Deployed::default(),
    };
    let mut cases = lines(&corpus, "cases.txt");
    let (mut real, mut converted) = (0, 0);
    for case in cases.drain(..) {
        // Supply the variables that secrets take their content from.
        let mut options = options(&corpus, &case);
        let secrets = load(&options).expect("it loads").to_json()["secrets"].take();
        let names = secrets
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(_, it)| it["environment"].as_str());
        options.environment.extend(names.map(|name| (name.to_owned(), "value".to_owned())));
        let result = warren_compose::convert(&load(&options).expect("it loads"), &facts);
        let problems = result.err().unwrap_or_default();
        assert!(
            problems.iter().all(|it| it.at.line > 0 && !it.key.is_empty()),
            "{case:?}: {problems:?}"
        );
        if !FIXTURES.iter().any(|prefix| format!("{}/", case[0]).starts_with(prefix)) {
            (real, converted) = (real + 1, converted + u32::from(problems.is_empty()));
            problems.iter().for_each(|problem| say(&format!("{}: {problem}", case[0])));
        }
    }
    say(&format!("{converted} of {real} real projects convert"));
    assert!(converted * 100 >= real * 80, "{converted} of {real}");
}
