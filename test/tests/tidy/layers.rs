//! The layers of the crates: which crate may import which.
//!
//! A new import between crates is a reviewed change of these tables, never a by-product.

use std::collections::BTreeMap;

use cargo_metadata::{DependencyKind, MetadataCommand, Package};

use warren_test::tree;

use super::refuse;

/// Our crates, and which of ours each may import outside its tests.
const OURS: &[(&str, &[&str])] = &[
    ("warren-core", &[]),
    ("warren-archive", &[]),
    ("warren-copier", &[]),
    ("warren-sim", &["warren-core"]),
    ("warren-manifest", &["warren-core"]),
    ("warren-compose", &["warren-core", "warren-manifest", "warren-wire"]),
    ("warren-wire", &["warren-core"]),
    ("warren-outbound", &["warren-core"]),
    ("warren-drivers", &["warren-archive", "warren-core", "warren-outbound"]),
    ("warren-dns", &["warren-core"]),
    ("warren-proxy", &["warren-core", "warren-wire", "warren-dns"]),
    ("warren-raft", &["warren-core", "warren-wire"]),
    ("warren-agent", &["warren-core", "warren-copier", "warren-wire", "warren-drivers"]),
    (
        "warren-manager",
        &[
            "warren-core",
            "warren-wire",
            "warren-raft",
            "warren-outbound",
            "warren-manifest",
            "warren-compose",
        ],
    ),
    ("warren-view", &["warren-wire"]),
    ("warren-web", &["warren-wire", "warren-view"]),
    (
        "warren-node",
        &[
            "warren-core",
            "warren-wire",
            "warren-outbound",
            "warren-drivers",
            "warren-dns",
            "warren-proxy",
            "warren-raft",
            "warren-agent",
            "warren-manager",
            "warren-web",
        ],
    ),
    ("warren", EVERY_LIBRARY),
    ("warren-test", EVERY_LIBRARY),
    ("web-app", &[]),
    ("warren-fuzz", &[]),
];

const EVERY_LIBRARY: &[&str] = &[
    "warren-archive",
    "warren-core",
    "warren-sim",
    "warren-manifest",
    "warren-compose",
    "warren-outbound",
    "warren-view",
    "warren-wire",
    "warren-drivers",
    "warren-dns",
    "warren-proxy",
    "warren-raft",
    "warren-agent",
    "warren-manager",
    "warren-web",
    "warren-node",
];

/// Everything that core may import: values and pure functions, nothing that blocks or does I/O.
const CORE: &[&str] = &[
    "cronexpr",
    "jiff",
    "humantime",
    "schemars",
    "idna",
    "imbl",
    "ipnet",
    "regex",
    "rmp-serde",
    "serde",
    "serde_bytes",
    "serde_json",
    "sha2",
    "strum",
    "thiserror",
];

/// Each heavy library is confined to one crate, so replacing it touches one directory. `test` may
/// import any.
const QUARANTINED: &[(&str, &[&str])] = &[
    ("bollard", &["warren-drivers"]),
    ("rtnetlink", &["warren-drivers"]),
    ("instant-acme", &["warren-outbound"]),
    ("hickory-server", &["warren-dns"]),
    ("hickory-proto", &["warren-dns"]),
    ("hickory-resolver", &["warren-dns"]),
    ("rmp-serde", &["warren-core", "warren-copier"]),
    ("openraft", &["warren-raft"]),
    ("redb", &["warren-raft", "warren-agent"]),
    ("sled", &["warren-raft"]),
    ("prost", &["warren-wire", "warren-proxy"]),
    (
        "tonic",
        &[
            "warren-wire",
            "warren-drivers",
            "warren-raft",
            "warren-agent",
            "warren-manager",
            "warren-web",
            "warren-node",
            "warren",
        ],
    ),
    ("rustls", &["warren-wire", "warren-outbound", "warren-proxy"]),
    ("rcgen", &["warren-wire", "warren-outbound"]),
    ("x509-parser", &["warren-wire", "warren-outbound"]),
    ("chacha20poly1305", &["warren-wire"]),
    ("maud", &["warren-web"]),
    ("ratatui", &["warren"]),
    ("clap", &["warren"]),
    ("toml", &["warren"]),
    ("serde-saphyr", &["warren-manifest", "warren-compose", "warren"]),
    ("tracing-subscriber", &["warren-proxy", "warren"]),
    ("metrics-exporter-prometheus", &["warren-manager", "warren-proxy", "warren-node"]),
    ("anyhow", &["warren"]),
    ("warren-fuzz", &[]),
    ("proptest", &[]),
    ("expect-test", &[]),
];

pub(super) fn packages() -> Vec<Package> {
    MetadataCommand::new()
        .manifest_path(tree::root().join("Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata reads the workspace")
        .packages
}

/// The names of what `package` imports outside its own tests, as the registry spells them.
fn imports(package: &Package) -> Vec<&str> {
    package
        .dependencies
        .iter()
        .filter(|dependency| dependency.kind == DependencyKind::Normal)
        .map(|dependency| dependency.name.as_str())
        .collect()
}

#[test]
fn crate_dependencies_follow_the_layer_table() {
    let ours: BTreeMap<&str, &[&str]> = OURS.iter().copied().collect();
    let mut offences = Vec::new();
    for package in packages() {
        let name = package.name.as_str();
        let Some(allowed) = ours.get(name) else {
            offences.push(format!("{name} is in no row of the table"));
            continue;
        };
        for import in imports(&package) {
            if ours.contains_key(import) && !allowed.contains(&import) {
                offences.push(format!("{name} imports {import}"));
            }
        }
        if name == "warren-test" {
            continue;
        }
        for import in imports(&package) {
            let holders = QUARANTINED.iter().find(|(library, _)| *library == import);
            if holders.is_some_and(|(_, holders)| !holders.contains(&name)) {
                offences.push(format!("{name} imports {import}"));
            }
            if name == "warren-core" && !CORE.contains(&import) {
                offences.push(format!("{name} imports {import}, which is not in its short list"));
            }
        }
    }
    refuse(
        "a crate imports one that the table of layers does not allow",
        "move the code to the layer that may know this, or argue for a row in test/tests/tidy/layers.rs",
        &offences,
    );
}
