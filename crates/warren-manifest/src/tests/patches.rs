//! Declarative replacement, field masks and `--set`.

use super::{WHOLE, print, read};
use crate::{ManifestFile, REPLACE, patch, set};
use serde_json::json;
use std::time::Duration;
use warren_core::spec::{Mode, Probe, ProfileName, ServiceSpec, Strategy, profile};
use warren_core::units::Bytes;

fn whole() -> ServiceSpec {
    read(WHOLE).unwrap().remove(0)
}

/// The service `current` after `warren apply` of a manifest.
fn apply(current: &ServiceSpec, text: &str) -> ServiceSpec {
    let (document, _) =
        ManifestFile::parse("web.yaml", text.as_bytes()).unwrap().services.remove(0);
    patch(current, document, &[REPLACE.to_owned()]).unwrap()
}

fn with(spec: &ServiceSpec, values: &[&str]) -> Result<ServiceSpec, String> {
    let values = values.iter().map(|pair| pair.split_once('=').unwrap());
    let values: Vec<_> = values.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    set(spec, &values).map_err(|error| error.to_string())
}

#[test]
fn apply_resets_every_absent_key_except_replicas() {
    let current = whole();
    assert_eq!(apply(&current, &print(&current)), current);
    let mut bare = ServiceSpec::new(current.name.clone(), "x".parse().unwrap());
    bare.mode = current.mode;
    assert_eq!(apply(&current, "name: web\nimage: x\n"), bare);
    assert_eq!(apply(&current, "name: web\nimage: x\nhealth: null\nenv:\n"), bare);
    assert_eq!(
        apply(&current, "name: web\nimage: x\nreplicas: 0\n").mode,
        Mode::Replicated { replicas: 0 }
    );
    let global = apply(&current, "name: web\nimage: x\nmode: global\n");
    assert_eq!(global.mode, Mode::Global);
    assert_eq!(apply(&global, "name: web\nimage: x\n").mode, Mode::default());
}

#[test]
fn empty_list_overrides_that_of_a_profile() {
    let spec = apply(
        &whole(),
        "name: web\nimage: x\nupdate: {profile: default}\nanalysis: {triggers: []}\n",
    );
    let metrics = &spec.update.analysis.metrics;
    assert_eq!((metrics.checks.len(), metrics.triggers.len()), (1, 0));
    assert_eq!(apply(&spec, &print(&spec)), spec);
}

#[test]
fn patch_without_a_mask_merges_maps_and_replaces_lists() {
    let given = json!({
        "env": { "NEW": "1" },
        "args": ["only"],
        "resources": { "memory": "128Mi" },
        "health": { "tcp": { "port": 9 } },
        "container_labels": { "org.example.a": "b" },
    });
    let mut expected = whole();
    expected.template.env.insert("NEW".into(), "1".into());
    expected.template.args = vec!["only".into()];
    expected.template.resources.memory = Some(Bytes::from_mib(128));
    expected.template.health.as_mut().unwrap().probe = Probe::Tcp { port: 9 };
    expected.template.labels.insert("org.example.a".parse().unwrap(), "b".into());
    assert_eq!(patch(&whole(), given, &[]), Ok(expected));
}

#[test]
fn mask_selects_fields_and_resets_absent_ones() {
    let given = json!({ "user": "ignored", "update": { "delay": "7s" } });
    let mask = ["update.delay", "update.drain", "env.DEBUG", "readiness"].map(str::to_owned);
    let mut expected = whole();
    (expected.update.delay, expected.update.drain) = (Duration::from_secs(7), Duration::ZERO);
    expected.template.env.remove("DEBUG");
    expected.template.readiness = None;
    assert_eq!(patch(&whole(), given.clone(), &mask), Ok(expected));
    let refused = patch(&whole(), given, &["update.dealy".to_owned()]).unwrap_err();
    assert_eq!(refused.to_string(), "update: unknown key \"dealy\": did you mean delay?");
}

#[test]
fn another_profile_replaces_settings_but_keeps_hooks() {
    let next =
        with(&whole(), &["update.drain=1s", "update.profile=bluegreen-5m", "mounts="]).unwrap();
    assert_eq!((next.update.strategy, next.update.drain.as_secs()), (Strategy::BlueGreen, 1));
    assert_eq!(next.update.analysis, profile(ProfileName::Bluegreen5m).analysis);
    assert_eq!(next.update.hooks, whole().update.hooks);
}

#[test]
fn set_reads_each_value_by_the_type_of_its_key() {
    let values = [
        "env.A=010",
        "env.EMPTY=",
        "env.B=a: [b",
        "init=true",
        "resources.pids=7",
        "resources.cpus=",
        "args=[--port, 010]",
        "routes[0].retry=idempotent",
        "canary.window=9s",
    ];
    let spec = with(&whole(), &values).unwrap();
    let template = &spec.template;
    assert_eq!(
        [&template.env["A"], &template.env["EMPTY"], &template.env["B"]],
        ["010", "", "a: [b"]
    );
    assert_eq!(
        (template.init, template.resources.pids, template.resources.cpus),
        (true, Some(7), None)
    );
    assert_eq!(template.args, ["--port", "010"]);
    assert_eq!(spec.routes[0].to_string(), "shop.example/api,to=http,tls=auto,retry=idempotent");
    assert_eq!(spec.update.steps[0].hold, Duration::from_secs(9));
    assert_eq!(with(&whole(), &["mode=global", "placement="]).unwrap().mode, Mode::Global);
    for (value, says) in [
        ("resources.memroy=1Gi", "resources: unknown key \"memroy\": did you mean memory?"),
        ("shm_size=1Gi", "unknown key \"shm_size\": did you mean resources.shm_size?"),
        ("resources.memory=lots", "resources.memory: \"lots\" is not a size"),
        ("init=yes", "init: neither true nor false"),
        ("routes.tls=off", "routes: is a list: pick an item, as in routes[0]"),
        ("routes[9].tls=off", "routes[9].tls: the list has no such item"),
        ("image=", "image: is missing"),
        ("image.tag=v2", "image: unknown key \"tag\""),
    ] {
        let refused = with(&whole(), &[value]).unwrap_err();
        assert!(refused.starts_with(says), "{value}: {refused}");
    }
}
