//! Compiles `proto/` without a system protoc.

use std::path::PathBuf;

/// Messages with secret content. They implement `Debug` themselves.
const SILENT: [&str; 9] = [
    "AddSourceRequest",
    "Upload",
    "SetRegistryLoginRequest",
    "Credentials",
    "Passwords",
    "CreateFileRequest",
    "UpdateFileRequest",
    "FetchFileResponse",
    "Certificate",
];
/// Messages that only exist to tell an empty collection from an absent one. JSON has the collection itself.
const WRAPPERS: [&str; 3] = ["MetricChecks", "RollbackTriggers", "StepAnalysis"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for package in ["warren/v1", "warren/internal/v1"] {
        for entry in std::fs::read_dir(root.join(package))? {
            files.push(entry?.path());
        }
    }
    files.sort();
    println!("cargo:rerun-if-changed={}", root.join("warren").display());
    let descriptors = protox::compile(&files, [&root])?;
    std::fs::write(out.join("warren.fds"), prost::Message::encode_to_vec(&descriptors))?;
    let mut config = tonic_prost_build::configure()
        .type_attribute(".", "#[derive(serde::Serialize)]")
        // Makes handlers native async functions. Under `async_trait`, each has its own lifetime bounds, so rustc proves
        // again for every one that the whole cluster state is `Send` (rust-lang/rust#87012).
        .trait_attribute(".", "#[trait_variant::make(Send)]")
        .btree_map(".")
        // A spec takes 5 KB, and the future of a call holds several copies of its request.
        .boxed(".warren.v1.UpdateServiceRequest.seen")
        .skip_debug(SILENT)
        .field_attribute("FileInfo.kind", "#[serde(serialize_with = \"crate::json::file_kind\")]");
    // The JSON form of the spec's messages is the manifest, which is how they convert to core's types and back.
    let spec = descriptors
        .file
        .iter()
        .filter(|file| ["warren/v1/spec.proto", "warren/v1/policy.proto"].contains(&file.name()));
    let is_result = |name: &str| name == "ImageVerdict" || name.ends_with("Response");
    for message in spec.flat_map(|file| &file.message_type).filter(|it| !is_result(it.name())) {
        let path = format!(".warren.v1.{}", message.name());
        config = config.message_attribute(&path, "#[derive(serde::Deserialize)]");
        if WRAPPERS.contains(&message.name()) {
            config = config.message_attribute(&path, "#[serde(transparent)]");
        } else {
            config = config.message_attribute(&path, "#[serde(default)]").field_attribute(
                &path,
                "#[serde(skip_serializing_if = \"crate::json::is_unset\")]",
            );
        }
    }
    config.compile_fds(descriptors)?;
    Ok(())
}
