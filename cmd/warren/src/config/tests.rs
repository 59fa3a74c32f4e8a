//! Tests of the precedence of configuration sources.

use super::*;
use std::io::Write as _;
use warren_node::config::{DEFAULT_POOL, SAVED, Upstreams};

fn client() -> ClientArgs {
    ClientArgs { data_dir: None, socket: None, context: None }
}

fn nothing(_: &str) -> Option<String> {
    None
}

fn file(text: &str) -> (tempfile::NamedTempFile, NodeFlags) {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let flags = NodeFlags { config: Some(file.path().into()), ..NodeFlags::default() };
    (file, flags)
}

#[test]
fn last_layer_wins_and_is_reported_as_the_source() {
    let (_file, mut flags) = file("http = \"127.0.0.1:1\"\nzone = \"a\"\nlog = \"warn\"\n");
    flags.given.push(("log", "debug".to_owned()));
    let env = |name: &str| match name {
        "WARREN_ZONE" => Some("b".to_owned()),
        "WARREN_LOG" => Some("error".to_owned()),
        _ => None,
    };
    let settings = settings(&flags, &client(), env).unwrap();
    let of = |key: &str| (settings[key].value.as_str(), settings[key].source.clone());
    assert_eq!(of("store"), ("redb", Source::Default));
    assert_eq!(of("http").0, "127.0.0.1:1");
    assert_eq!(of("zone"), ("b", Source::Env("WARREN_ZONE".into())));
    assert_eq!(of("log"), ("debug", Source::Flag("--log".into())));
}

#[test]
fn clients_find_the_configured_data_directory() {
    let data_dir = |text| crate::config_file::data_dir_in(file(text).0.path());
    assert_eq!(data_dir("data_dir = \"/srv/warren\"\n"), Some("/srv/warren".into()));
    assert_eq!((data_dir("zone = \"a\"\n"), data_dir("not TOML")), (None, None));
}

#[test]
fn saved_flags_persist_and_changes_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().join(SAVED);
    let client = ClientArgs { data_dir: Some(dir.path().into()), ..client() };
    let (_file, none) = file("log = \"warn\"\n");
    let start = |flags: &NodeFlags| {
        let read = settings(flags, &client, nothing).unwrap();
        let news = setting_changes(&read).unwrap().join("\n");
        let config = node_config(&read).unwrap();
        std::fs::write(&saved, config.saved).unwrap();
        (read["hostname"].clone(), news)
    };
    let named =
        |name: &str| vec![("join", "192.0.2.1:7400".to_owned()), ("hostname", name.to_owned())];
    start(&NodeFlags { given: named("m1"), ..none.clone() });
    for _ in 0..2 {
        let (hostname, news) = start(&none);
        let source = format!("last start ({})", saved.display());
        assert_eq!((hostname.value.as_str(), hostname.source.to_string()), ("m1", source));
        let same = "kept from the last start: hostname \"m1\". To change";
        assert!(news.starts_with(same), "and nothing else is kept: {news}");
        assert!(news.ends_with(&format!("delete {}", saved.display())), "{news}");
    }
    let other = NodeFlags { given: named("m2"), ..none.clone() };
    let (hostname, news) = start(&other);
    assert_eq!(news, "hostname is \"m2\" now, and was \"m1\" before");
    assert_eq!(hostname.source, Source::Flag("--hostname".into()));
    assert_eq!(start(&none).0.value, "m2");
    std::fs::remove_file(&saved).unwrap();
    let (hostname, news) = start(&none);
    assert_eq!((hostname.source, news.as_str()), (Source::Default, ""));
}

#[test]
fn unknown_saved_key_from_a_newer_version_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let text = "hostname = \"m1\"\nkey_of_the_next_version = \"1\"\n";
    std::fs::write(dir.path().join(SAVED), text).unwrap();
    let client = ClientArgs { data_dir: Some(dir.path().into()), ..client() };
    let (_file, none) = file("");
    let read = settings(&none, &client, nothing).unwrap();
    assert_eq!(read["hostname"].value, "m1");
    assert_eq!(setting_changes(&read).unwrap().len(), 1);
}

#[test]
fn unknown_key_is_rejected_with_a_suggestion() {
    let (_file, flags) = file("stroe = \"redb\"\n");
    let failure = settings(&flags, &client(), nothing).unwrap_err().to_string();
    assert!(failure.contains("there is no setting stroe"), "{failure}");
    assert!(failure.contains("did you mean store?"), "{failure}");
}

#[test]
fn explicit_config_file_must_exist_and_be_toml() {
    let flags = NodeFlags { config: Some("/nonexistent.toml".into()), ..NodeFlags::default() };
    assert!(settings(&flags, &client(), nothing).is_err());
    let (_file, flags) = file("http = \n");
    assert!(settings(&flags, &client(), nothing).is_err());
}

#[test]
fn defaults_are_valid_and_lists_accept_both_forms() {
    let (_file, flags) = file("[node_label]\ndisk = \"ssd\"\nrank = 3\n");
    let read = settings(&flags, &client(), nothing).unwrap();
    let config = node_config(&read).unwrap();
    assert_eq!(config.node_labels.len(), 2);
    assert_eq!(config.pool, DEFAULT_POOL);

    let (_file, flags) = file("dns_upstreams = [\"192.0.2.1\", \"192.0.2.2:5353\"]\n");
    let read = settings(&flags, &client(), nothing).unwrap();
    let config = node_config(&read).unwrap();
    let expected = ["192.0.2.1:53", "192.0.2.2:5353"].map(|text| text.parse().unwrap());
    assert_eq!(config.dns_upstreams, Upstreams::These(expected.to_vec()));

    let list = "freeze_windows = [\"0 18 * * 5 62h weekend\", \"0 0 20,27 12 * 5d holidays\"]\n";
    let (_file, flags) = file(list);
    let read = settings(&flags, &client(), nothing).unwrap();
    assert_eq!(node_config(&read).unwrap().freeze_windows.len(), 2);
    let text = "0 18 * * 5 62h weekend; 0 0 20,27 12 * 5d holidays;";
    let env = |name: &str| (name == "WARREN_FREEZE_WINDOWS").then(|| text.to_owned());
    let read = settings(&NodeFlags::default(), &client(), env).unwrap();
    assert_eq!(node_config(&read).unwrap().freeze_windows.len(), 2);
}

#[test]
fn invalid_value_names_its_source() {
    for (key, wrong) in [
        ("http", "7401"),
        ("metrics_alias_prefix", "9x-"),
        ("metrics_alias_prefix", "warren_"),
        ("dns", "localhost:53"),
        ("dns_upstreams", "dns.example"),
        ("publish_address", "0.0.0.0"),
        ("publish_address", "192.0.2.1,web"),
        ("ingress", "no"),
        ("dashboard", "yes"),
        ("prometheus", "localhost:9090"),
        ("acme_directory", "acme.example"),
        ("acme_email", "ops"),
        ("runtime", "podman"),
        ("store", "etcd"),
        ("zone", "War_ren!"),
        ("pool", "10.210.0.0/30"),
        ("pool", "10.210.1.0/16"),
        ("pool", "fd00::/16"),
        ("timings", "fast"),
        ("process_subnet", "127.0.0.0/22"),
        ("process_subnet", "127.64.4.0/24"),
        ("process_subnet", "127.64.5.0/22"),
        ("hostname", "Host_1"),
        ("node_label", "disk"),
        ("log", "info,=,"),
        ("log_format", "xml"),
        ("freeze_windows", "0 18 * * 5 weekend"),
        ("freeze_windows", "0 18 * * 5 62h weekend; 0 25 * * 5 62h late"),
        ("open_paths", "srv"),
        ("open_paths", "/srv/a,/srv/a/b"),
        ("stop_timeout", "20"),
    ] {
        let name = format!("WARREN_{}", key.to_uppercase());
        let env = |variable: &str| (variable == name).then(|| wrong.to_owned());
        let read = settings(&NodeFlags::default(), &client(), env).unwrap();
        let failure = node_config(&read).unwrap_err().to_string();
        assert!(failure.starts_with(&name), "{key}: {failure}");
    }
}

#[test]
fn flags_set_the_keys_of_the_same_name() {
    let words = ["up", "--node-label", "a=b", "--node-label", "c=d", "--docker-socket", "/a"];
    let matches = NodeFlags::augment_args(Command::new("up")).get_matches_from(words);
    let flags = NodeFlags::from_arg_matches(&matches).unwrap();
    let read = settings(&flags, &client(), nothing).unwrap();
    let docker = &read["docker_socket"];
    assert_eq!(docker.value, "/a");
    assert_eq!(docker.source, Source::Flag("--docker-socket".into()));
    assert_eq!(read["node_label"].value, "a=b,c=d");
}
