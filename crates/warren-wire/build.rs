//! Compiles `proto/` without a system protoc.

use prost_types::FileDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};
use std::path::PathBuf;
use tonic_prost_build::Builder;

/// Messages with secret content. They implement `Debug` themselves.
const SILENT: [&str; 13] = [
    "AddChannelRequest",
    "SetUpBackupsRequest",
    "SetUpBackupsResponse",
    "RunRestic",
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
/// Messages that only exist to tell an empty collection from an absent one. JSON has the collection
/// itself.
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
        // Makes handlers native async functions. Under `async_trait`, each has its own lifetime
        // bounds, so rustc proves again for every one that the whole cluster state is `Send`
        // (rust-lang/rust#87012).
        .trait_attribute(".", "#[trait_variant::make(Send)]")
        .codec_path("crate::codec::SmallBufferCodec")
        .btree_map(".")
        // A spec takes 5 KB, and the future of a call holds several copies of its request.
        .boxed(".warren.v1.UpdateServiceRequest.seen")
        // Few lines of a log have one.
        .boxed(".warren.v1.LogsResponse.request")
        .skip_debug(SILENT);

    for file in descriptors.file.iter().filter(|file| file.package() == "warren.v1") {
        config = name_enums(config, file);
        if ["warren/v1/spec.proto", "warren/v1/policy.proto"].contains(&file.name()) {
            config = mirror_manifest(config, file);
        }
    }
    config.compile_fds(descriptors)?;
    Ok(())
}

/// Makes enums print as words such as `rolled-back`, in text and in JSON. An unspecified value
/// prints as nothing.
fn name_enums(mut config: Builder, file: &FileDescriptorProto) -> Builder {
    for enumeration in &file.enum_type {
        let path = format!(".warren.v1.{}", enumeration.name());
        // The causes of rollbacks are also the label values of a Prometheus metric.
        let case = if enumeration.name() == "RollbackCause" { "snake_case" } else { "kebab-case" };
        let derive = format!(r#"#[derive(strum::Display)] #[strum(serialize_all = "{case}")]"#);
        config = config.enum_attribute(&path, derive);

        let zero = enumeration.value[0].name();
        if zero.ends_with("_UNSPECIFIED") {
            config =
                config.field_attribute(format!("{path}.{zero}"), r#"#[strum(to_string = "")]"#);
        }
    }

    // prost stores an enum field as a number.
    for message in &file.message_type {
        for field in &message.field {
            let is_plain = field.label() == Label::Optional && field.oneof_index.is_none();
            if field.r#type() == Type::Enum && is_plain {
                let name = field.type_name().trim_start_matches(".warren.v1.");
                config = config.field_attribute(
                    format!(".warren.v1.{}.{}", message.name(), field.name()),
                    format!(r#"#[serde(serialize_with = "crate::json::enum_name::<{name}, _>")]"#),
                );
            }
        }
    }
    config
}

/// The JSON form of the spec's messages is the manifest, which is how they convert to core's types
/// and back.
fn mirror_manifest(mut config: Builder, file: &FileDescriptorProto) -> Builder {
    for message in &file.message_type {
        if message.name() == "ImageVerdict" || message.name().ends_with("Response") {
            continue;
        }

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
    config
}
