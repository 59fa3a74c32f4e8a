//! Analysis templates as YAML: what `warren analysis template apply` reads and `show` prints.

use super::analysis::Metric;
use super::key::{Form, Parsed, Text, read};
use super::read::{Example, content, documents};
use crate::error::{Error, Result};
use crate::output;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use warren_core::spec::AnalysisTemplate;

const EXAMPLE: Example = Example {
    text: include_str!("../../../../docs/examples/templates/jobs.yaml"),
    hint: "docs/examples/templates/jobs.yaml is a whole template",
};

/// One template.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Template {
    /// Lower-case letters, digits and `_`.
    name: String,
    /// The arguments with their default values. If the default is empty, each service has to give a value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    args: BTreeMap<String, String>,
    /// As in the section `analysis` of a manifest. Queries may contain `{{args.NAME}}`.
    metrics: Vec<Metric>,
}

impl Form<AnalysisTemplate> for Template {
    fn read(&self) -> Parsed<AnalysisTemplate> {
        let template = AnalysisTemplate {
            name: read("name", &self.name)?,
            args: self.args.read().map_err(|error| error.within("args"))?,
            checks: self.metrics.read().map_err(|error| error.within("metrics"))?,
        };
        template.check()?;
        Ok(template)
    }

    fn write(template: &AnalysisTemplate) -> Option<Self> {
        let AnalysisTemplate { name, args, checks } = template;
        Some(Self { name: name.text(), args: Form::write(args)?, metrics: Form::write(checks)? })
    }
}

/// Reads all templates of a file, or of standard input for `-`.
///
/// # Errors
/// The file cannot be read, or a template is invalid.
pub fn load(file: &Path) -> Result<Vec<AnalysisTemplate>> {
    let (source, bytes) = content(file)?;
    parse(&source, &bytes)
}

fn parse(source: &str, bytes: &[u8]) -> Result<Vec<AnalysisTemplate>> {
    let templates: Vec<Template> = documents(source, bytes, &EXAMPLE)?;
    if templates.is_empty() {
        return Err(Error::usage(format!("{source}: there is no template in it")));
    }
    let read = |template: &Template| {
        template
            .read()
            .map_err(|error| Error::usage(format!("{source}: template {}: {error}", template.name)))
    };
    templates.iter().map(read).collect()
}

/// The file for a template.
///
/// # Errors
/// The template cannot be written as YAML.
pub fn yaml(template: &AnalysisTemplate) -> Result<String> {
    output::yaml(&Template::write(template))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_printed_as_it_is_read() {
        let templates = parse("jobs.yaml", EXAMPLE.text.as_bytes()).unwrap();
        let [template] = &templates[..] else { panic!("{templates:?}") };
        let text = yaml(template).unwrap();
        assert_eq!(parse("printed", text.as_bytes()).unwrap(), templates, "{text}");
    }

    #[test]
    fn a_mistake_is_refused_with_its_place() {
        let refused = |from: &str, to: &str| {
            let text = EXAMPLE.text.replace(from, to);
            assert_ne!(text, EXAMPLE.text);
            parse("jobs.yaml", text.as_bytes()).unwrap_err().to_string()
        };
        let unknown = refused("args: {queue: \"\"}", "args: {topic: \"\"}");
        assert!(unknown.contains("template jobs: metrics[0].query: "), "{unknown}");
        let wrong = refused("{max: 1000}", "{most: 1000}");
        assert!(wrong.contains("template jobs: metrics[0].critical"), "{wrong}");
        let other = refused("args: {queue: \"\"}", "args: [queue]");
        assert!(other.contains("write it as in\n    args: {queue: \"\"}"), "{other}");
        assert!(parse("empty", b"").unwrap_err().to_string().contains("there is no template"));
    }

    #[test]
    fn fuzz_analysis_template() {
        warren_fuzz::check("analysis_template", |input| {
            let Ok(templates) = parse("fuzzed", input) else { return false };
            for template in templates {
                let printed = yaml(&template).unwrap();
                assert_eq!(parse("printed", printed.as_bytes()).unwrap(), [template], "{printed}");
            }
            true
        });
    }
}
