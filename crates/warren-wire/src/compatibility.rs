//! Checks that the API keeps working for existing clients.

use crate::v1::FILE_DESCRIPTOR_SET;
use prost_reflect::{DescriptorPool, FieldDescriptor};
use std::collections::BTreeSet;

/// One line for each thing that a generated client relies on. A change is compatible if it only
/// adds lines.
fn surface() -> BTreeSet<String> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let describe_field = |field: FieldDescriptor| {
        let label = match (field.is_list(), field.supports_presence()) {
            (true, _) => "repeated ",
            (false, true) => "optional ",
            (false, false) => "",
        };
        format!("field {} = {}: {label}{:?}", field.full_name(), field.number(), field.kind())
    };

    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        lines.extend(message.fields().map(describe_field));
    }

    for enumeration in pool.all_enums() {
        lines.extend(enumeration.values().map(|value| {
            format!("value {}.{} = {}", enumeration.full_name(), value.name(), value.number())
        }));
    }

    for service in pool.services() {
        lines.extend(service.methods().map(|method| {
            let stream = |streams| if streams { "stream " } else { "" };
            let input =
                format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let output =
                format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            format!("rpc {}({input}) returns ({output})", method.full_name())
        }));
    }
    lines
}

/// `released.txt` lists the API of the last release, including the protocols between nodes, which
/// have to work during an upgrade. `UPDATE_EXPECT=1` adds new lines to it, but never removes one.
/// The first release creates the file.
#[test]
fn api_has_no_breaking_change() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/released.txt");
    let Ok(released) = std::fs::read_to_string(path) else { return };
    let current = surface();
    let broken: Vec<_> = released.lines().filter(|line| !current.contains(*line)).collect();
    assert!(broken.is_empty(), "removed, renamed, renumbered or retyped: {broken:#?}");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(path, current.iter().map(|line| format!("{line}\n")).collect::<String>())
            .unwrap();
    } else {
        assert!(!released.is_empty(), "run this test with UPDATE_EXPECT=1");
    }
}

/// The source documents spell these out, so they're fixed even before the first release.
// req: B6 B15 B16
#[test]
fn update_request_is_as_specified() {
    let surface = surface();
    for line in [
        "field warren.v1.UpdateServiceRequest.service_id = 1: string",
        "field warren.v1.UpdateServiceRequest.image = 2: string",
        "field warren.v1.UpdateServiceRequest.strategy = 3: optional warren.v1.DeploymentStrategy",
        "field warren.v1.UpdateServiceRequest.update_config = 4: optional warren.v1.UpdateConfig",
        "value warren.v1.DeploymentStrategy.ROLLING = 0",
        "value warren.v1.DeploymentStrategy.BLUE_GREEN = 1",
        "value warren.v1.DeploymentStrategy.CANARY = 2",
        "field warren.v1.UpdateConfig.parallelism = 1: optional int32",
        "field warren.v1.UpdateConfig.delay_seconds = 2: optional int64",
        "field warren.v1.UpdateConfig.failure_action = 3: optional string",
        "field warren.v1.UpdateConfig.canary_weight = 4: optional int32",
        "field warren.v1.UpdateConfig.max_surge = 5: optional int32",
        "field warren.v1.UpdateConfig.max_unavailable = 6: optional int32",
        "field warren.v1.UpdateConfig.canary_steps = 7: repeated int32",
        "field warren.v1.UpdateConfig.stability_window_seconds = 8: optional int64",
    ] {
        assert!(surface.contains(line), "{line}");
    }
}
