//! Files with one manifest per YAML document.

use crate::shape::Shape;
use crate::yaml::{self, Error, Example, Kind};
use crate::{defaults, parse, parse_analysis_template};
use serde_json::Value;
use std::collections::BTreeSet;
use warren_core::spec::{AnalysisTemplate, FieldError, ServiceSpec, Strategy};

impl Kind for ServiceSpec {
    const EXAMPLE: Example = Example {
        text: include_str!("../../../docs/examples/all-settings.yaml"),
        hint: "docs/guides/getting-started.md shows a whole manifest",
    };

    fn shape() -> &'static Shape {
        Shape::service()
    }
}

impl Kind for AnalysisTemplate {
    const EXAMPLE: Example = Example {
        text: include_str!("../../../docs/examples/templates/jobs.yaml"),
        hint: "docs/examples/templates/jobs.yaml is a whole template",
    };

    fn shape() -> &'static Shape {
        Shape::analysis_template()
    }
}

/// What a file declares.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManifestKind {
    /// One service per document.
    Services,
    /// One analysis template per document.
    AnalysisTemplates,
    /// The cluster's image policy.
    ImagePolicy,
}

impl ManifestKind {
    /// Recognizes a file by its top-level keys. If in doubt, it has services, whose parser then
    /// says what's wrong.
    ///
    /// # Errors
    /// The file is too large, isn't UTF-8, or mixes kinds.
    pub fn of(source: &str, bytes: &[u8]) -> Result<Self, Error> {
        let documents = yaml::top_level_keys(yaml::text(source, bytes)?);
        let mut kinds = documents.iter().filter_map(|keys| Self::of_document(keys));

        let first = kinds.next().unwrap_or(Self::Services);
        if kinds.any(|kind| kind != first) {
            let hint = "put services, analysis templates and the image policy into separate files";
            return Err(Error::new(source, "it has more than one kind of manifest", hint));
        }
        Ok(first)
    }

    fn of_document(keys: &[String]) -> Option<Self> {
        let has = |wanted: &str| keys.iter().any(|key| key == wanted);
        if has("image") {
            Some(Self::Services)
        } else if has("metrics") {
            Some(Self::AnalysisTemplates)
        } else if has("rules") || has("default") {
            Some(Self::ImagePolicy)
        } else {
            None
        }
    }
}

/// A file of valid service manifests.
#[derive(Debug)]
pub struct ManifestFile {
    source: String,
    text: String,
    /// Each service: what the file says, without shorthands or defaults, and the spec that it
    /// describes.
    pub services: Vec<(Value, ServiceSpec)>,
}

impl ManifestFile {
    /// Parses and validates a whole file. `source` names it in error messages.
    ///
    /// # Errors
    /// The first problem, with its line.
    pub fn parse(source: &str, bytes: &[u8]) -> Result<Self, Error> {
        let text = yaml::text(source, bytes)?;
        let documents = yaml::documents::<ServiceSpec>(source, text)?;
        if documents.is_empty() {
            return Err(Error::new(source, "there is no service in it", ""));
        }

        let mut services = Vec::new();
        let mut names = BTreeSet::new();
        for (index, mut document) in documents.into_iter().enumerate() {
            let subject = subject("service", &document);
            let located = |error: FieldError| Error {
                message: locate(source, text, index, &subject, &error),
                hint: ServiceSpec::EXAMPLE.hint_for(&error),
            };

            let spec = service(&mut document).map_err(located)?;
            if !names.insert(spec.name.clone()) {
                return Err(located(FieldError::new("name", "appears twice")));
            }
            services.push((document, spec));
        }
        Ok(Self { source: source.to_owned(), text: text.to_owned(), services })
    }

    /// Prefixes a problem that the cluster found in a service with the file, the line and the
    /// service's name.
    #[must_use]
    pub fn locate(&self, service: &str, error: &FieldError) -> String {
        let index = self.services.iter().position(|(_, spec)| spec.name.as_str() == service);
        let subject = format!("service {service}: ");
        locate(&self.source, &self.text, index.unwrap_or(usize::MAX), &subject, error)
    }
}

/// Parses and validates a file of analysis templates.
///
/// # Errors
/// The first problem, with its line.
pub fn analysis_templates(source: &str, bytes: &[u8]) -> Result<Vec<AnalysisTemplate>, Error> {
    let text = yaml::text(source, bytes)?;
    let documents = yaml::documents::<AnalysisTemplate>(source, text)?;
    if documents.is_empty() {
        return Err(Error::new(source, "there is no template in it", ""));
    }

    let templates = documents.into_iter().enumerate().map(|(index, document)| {
        let subject = subject("template", &document);
        parse_analysis_template(document).map_err(|error| Error {
            message: locate(source, text, index, &subject, &error),
            hint: AnalysisTemplate::EXAMPLE.hint_for(&error),
        })
    });
    templates.collect()
}

/// Also refuses settings that have no effect with the strategy. The API accepts those, because its
/// responses have every field, and clients send them back.
fn service(document: &mut Value) -> Result<ServiceSpec, FieldError> {
    defaults::spread_window(document)?;
    let spec = parse(document.clone())?;
    if spec.autoscale.is_some() && document.get("replicas").is_some() {
        return Err(FieldError::new("replicas", crate::AUTOSCALED));
    }

    let strategy = spec.update.strategy;
    let no_effect = |field: &str, why: &str| {
        let problem =
            format!("{why}, and update.strategy is {strategy}: change it, or leave {field} out");
        FieldError::new(field, problem)
    };
    if document["update"]["standby"].is_string() && strategy != Strategy::BlueGreen {
        return Err(no_effect("update.standby", "only blue-green keeps the old version ready"));
    }
    if document["canary"]["steps"][0].is_object() && !spec.update.uses_its_steps() {
        return Err(no_effect("canary", "only a canary has traffic weights"));
    }
    Ok(spec)
}

fn subject(kind: &str, document: &Value) -> String {
    let name = document["name"].as_str().map(|name| name.chars().take(80).collect::<String>());
    name.map(|name| format!("{kind} {}: ", name.escape_debug())).unwrap_or_default()
}

fn locate(source: &str, text: &str, index: usize, subject: &str, error: &FieldError) -> String {
    let line = yaml::line(text, index, &error.field).map(|line| format!("line {line}: "));
    format!("{source}: {}{subject}{error}", line.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_follows_from_the_top_level_keys() {
        let kind = |text: &str| ManifestKind::of("a.yaml", text.as_bytes()).ok();

        assert_eq!(kind(ServiceSpec::EXAMPLE.text), Some(ManifestKind::Services));
        assert_eq!(kind(AnalysisTemplate::EXAMPLE.text), Some(ManifestKind::AnalysisTemplates));
        assert_eq!(kind(r#"{"default": "deny"}"#), Some(ManifestKind::ImagePolicy));
        assert_eq!(kind("rules: ["), Some(ManifestKind::ImagePolicy));
        for mistake in ["", "name: web", "image: web\nrules: []", "a: ["] {
            assert_eq!(kind(mistake), Some(ManifestKind::Services), "{mistake}");
        }
        assert_eq!(kind("image: web\n---\ndefault: deny"), None);
    }
}
