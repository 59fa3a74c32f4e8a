//! Turns what users write into core's [`ServiceSpec`]: YAML manifests, API messages, patches and
//! `--set` values.
//!
//! All of them first become a *document*, a JSON tree with the shape of the spec's serde form.
//! Everything here works from the spec's JSON Schema, so a new field of the spec needs no change in
//! this crate.
//!
//! # What manifest must not know
//! gRPC, the cluster's state, and the command line.

mod check;
mod defaults;
pub mod env_file;
mod file;
mod patch;
mod path;
mod shape;
mod yaml;

pub use check::quote_numbers;
pub use file::{ManifestFile, ManifestKind, analysis_templates};
pub use patch::{REPLACE, changed_paths, dropped_field, is_path, patch, set};
pub use shape::{Field, Shape, json_schema};
pub use yaml::{Error, MANIFEST_BYTES_MAX, image_policy};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use warren_core::spec::{
    AnalysisTemplate, FieldError, Manifest, ServiceSpec, Strategy, UpdateSettings, profile,
};

/// Why `replicas` is refused beside `autoscale`.
pub const AUTOSCALED: &str =
    "`autoscale` sets the number of tasks: leave it out, and set autoscale.min";

/// Validates a document and fills in the defaults of absent keys.
///
/// # Errors
/// The first invalid field, by its path in the manifest.
pub fn parse(mut document: Value) -> Result<ServiceSpec, FieldError> {
    defaults::spread_window(&mut document)?;
    build(document)
}

/// Like [`parse`], for an analysis template.
///
/// # Errors
/// The first invalid field.
pub fn parse_analysis_template(document: Value) -> Result<AnalysisTemplate, FieldError> {
    let template: AnalysisTemplate = decode(Shape::analysis_template(), document, None)?;
    template.check()?;
    Ok(template)
}

/// The complete document of a spec, or of a part of one.
///
/// # Panics
/// `value` has no JSON form. Every part of a spec has one.
pub fn document(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("every part of a spec has a JSON form")
}

/// The shortest document that [`parse`] reads as `spec`: it leaves out defaults, and the image's
/// digest.
#[must_use]
pub fn without_defaults(spec: &ServiceSpec) -> Value {
    let mut spec = spec.clone();
    for step in &mut spec.template.pre_start {
        step.pinned = None;
    }

    let mut document = document(&spec);
    let inherited = defaults::of_profile(&document);
    defaults::prune(Shape::service(), &mut document, Some(&inherited));
    if let Some(keys) = document.as_object_mut() {
        keys.shift_remove("pinned");
        keys.retain(|key, _| key != "replicas" || spec.autoscale.is_none());
    }
    document
}

/// The manifest of `spec` as people would write it, for a line-by-line comparison.
#[must_use]
pub fn readable(spec: &ServiceSpec) -> Value {
    let mut document = without_defaults(spec);
    defaults::abbreviate(&mut document);
    document
}

/// Like [`readable`], but fit for `warren apply`, which refuses settings that have no effect with
/// the strategy. An earlier strategy may have left some behind.
#[must_use]
pub fn export(spec: &ServiceSpec) -> Value {
    let mut spec = spec.clone();
    let default = spec.update.profile.map_or_else(UpdateSettings::default, profile);
    if spec.update.strategy != Strategy::BlueGreen {
        spec.update.standby = default.standby;
    }
    if !spec.update.uses_its_steps() {
        spec.update.steps = default.steps;
    }
    readable(&spec)
}

/// The manifest of an analysis template, without defaults.
#[must_use]
pub fn export_analysis_template(template: &AnalysisTemplate) -> Value {
    let mut document = document(template);
    defaults::prune(Shape::analysis_template(), &mut document, None);
    document
}

fn build(mut document: Value) -> Result<ServiceSpec, FieldError> {
    defaults::expand(&mut document)?;
    let inherited = defaults::of_profile(&document);
    let manifest: Manifest = decode(Shape::service(), document, Some(&inherited))?;
    ServiceSpec::try_from(manifest)?.admitted()
}

/// serde's errors have no paths and read like a compiler's, so the document is checked against its
/// shape first.
fn decode<T: DeserializeOwned>(
    shape: &Shape,
    mut document: Value,
    inherited: Option<&Value>,
) -> Result<T, FieldError> {
    check::check(shape, &document)?;
    defaults::fill(shape, &mut document, inherited)?;
    serde_json::from_value(document).map_err(|error| FieldError::new("", error))
}

#[cfg(test)]
mod tests;
