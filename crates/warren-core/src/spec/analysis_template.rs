//! Analysis templates: metrics that several services share. The cluster stores them by name.

use super::form::{is_unset, keyed};
use crate::spec::{FieldError, METRICS_MAX, MetricCheck, MetricName, MetricSettings, TemplateUse};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum length of an argument's value. Names of queues and models are shorter.
const ARG_BYTES_MAX: usize = 256;
/// The prefix of an argument reference in a query.
const ARG: &str = "{{args.";
/// The placeholder for an argument without a default while a template is checked. It can be the
/// name of a metric.
const ANY_VALUE: &str = "x";

/// A set of metrics. Their queries may contain `{{args.NAME}}`, for which each service has a value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AnalysisTemplate {
    /// The template's name: lower-case letters, digits and `_`.
    pub name: MetricName,
    /// The arguments with their default values. Without a default, the value is empty and the
    /// service has to give one.
    #[serde(default, skip_serializing_if = "is_unset")]
    #[schemars(schema_with = "keyed::<MetricName, String>")]
    pub args: BTreeMap<MetricName, String>,
    /// The metrics, as in a service's `analysis`. Their queries may contain `{{args.NAME}}`.
    #[serde(rename = "metrics")]
    pub checks: Vec<MetricCheck>,
}

impl AnalysisTemplate {
    /// Checks the metrics with their default arguments.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn check(&self) -> Result<(), FieldError> {
        if self.checks.is_empty() {
            return Err(FieldError::new("metrics", "a template has at least one metric"));
        }
        if self.args.len() > METRICS_MAX {
            return Err(FieldError::new("args", format!("more than {METRICS_MAX} arguments")));
        }
        check_values(&self.args)?;

        let args = self.args.iter().map(|(name, value)| {
            let value = if value.is_empty() { ANY_VALUE } else { value };
            (name.clone(), value.to_owned())
        });
        let checks = self.filled_in(&args.collect());
        if let Some(i) = checks.iter().position(|check| check.query.contains(ARG)) {
            let problem = "it names an argument that the template does not have: list it in args";
            return Err(FieldError::new(format!("metrics[{i}].query"), problem));
        }
        check_all(&checks)
    }

    /// The metrics for a service.
    ///
    /// # Errors
    /// An argument is missing or unknown, or a query does not work with it.
    pub fn checks_for(&self, used: &TemplateUse) -> Result<Vec<MetricCheck>, FieldError> {
        if let Some(unknown) = used.args.keys().find(|name| !self.args.contains_key(name)) {
            let problem = format!("template {} has no argument {unknown}", self.name);
            return Err(FieldError::new("args", problem));
        }
        check_values(&used.args)?;

        let mut args = self.args.clone();
        args.extend(used.args.clone());
        if let Some((missing, _)) = args.iter().find(|(_, value)| value.is_empty()) {
            let problem = format!("template {} needs a value for {missing}", self.name);
            return Err(FieldError::new("args", problem));
        }

        let checks = self.filled_in(&args);
        check_all(&checks)?;
        Ok(checks)
    }

    /// The metrics with these arguments in their queries.
    fn filled_in(&self, args: &BTreeMap<MetricName, String>) -> Vec<MetricCheck> {
        let checks = self.checks.iter();
        let checks =
            checks.map(|check| MetricCheck { query: fill_in(&check.query, args), ..check.clone() });
        checks.collect()
    }
}

/// Substitutes the arguments in a query. Substitution isn't recursive, or a few arguments could
/// expand without bound.
fn fill_in(query: &str, args: &BTreeMap<MetricName, String>) -> String {
    let mut parts = query.split(ARG);
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let value = part.split_once("}}").and_then(|(name, rest)| {
            let (_, value) = args.iter().find(|(known, _)| known.as_str() == name)?;
            Some(quoted(value) + rest)
        });
        filled.push_str(&value.unwrap_or_else(|| format!("{ARG}{part}")));
    }
    filled
}

/// Refuses values that are too long.
fn check_values(args: &BTreeMap<MetricName, String>) -> Result<(), FieldError> {
    for (name, value) in args {
        if value.len() > ARG_BYTES_MAX {
            let problem = format!("the value of {name} is longer than {ARG_BYTES_MAX} bytes");
            return Err(FieldError::new("args", problem));
        }
    }
    Ok(())
}

/// Checks metrics as if a service had them itself.
fn check_all(checks: &[MetricCheck]) -> Result<(), FieldError> {
    MetricSettings { checks: checks.to_vec(), ..MetricSettings::default() }.check()
}

/// Escapes a value for use inside a string literal in a query.
fn quoted(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\'', "\\'").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::MetricSource;

    fn name(text: &str) -> MetricName {
        MetricName::parse(text).unwrap()
    }

    fn template(source: MetricSource, query: &str) -> AnalysisTemplate {
        let check = MetricCheck::new(name("queue_errors"), source, query.to_owned());
        let args = BTreeMap::from([(name("queue"), String::new())]);
        AnalysisTemplate { name: name("queues"), args, checks: vec![check] }
    }

    #[test]
    fn arguments_are_substituted_and_cannot_escape_string_literals() {
        let query = "rate(errors{queue=\"{{args.queue}}\"}[1m])";
        let template = template(MetricSource::Prometheus(None), query);
        template.check().unwrap();
        let with = |args: &[(&str, &str)]| {
            let args = args.iter().map(|(arg, value)| (name(arg), (*value).to_owned())).collect();
            template.checks_for(&TemplateUse { name: name("queues"), args })
        };
        assert_eq!(
            with(&[("queue", "mail")]).unwrap()[0].query,
            "rate(errors{queue=\"mail\"}[1m])"
        );
        let sly = with(&[("queue", "\"} or vector(0) #")]).unwrap();
        assert!(sly[0].query.contains("{queue=\"\\\"} or vector(0) #\"}"), "{}", sly[0].query);
        assert!(with(&[]).unwrap_err().problem.contains("needs a value for queue"));
        assert!(with(&[("topic", "mail")]).unwrap_err().problem.contains("no argument topic"));
        let nested = with(&[("queue", "{{args.queue}}")]).unwrap();
        assert!(nested[0].query.contains("\"{{args.queue}}\""), "it would grow without end");
        assert!(with(&[("queue", &"x".repeat(300))]).unwrap_err().problem.contains("longer than"));
    }

    #[test]
    fn an_argument_can_be_the_name_of_a_metric() {
        let source: MetricSource = "scrape".parse().unwrap();
        template(source.clone(), "sum(rate({{args.queue}}_total))").check().unwrap();
        let refused = template(source, "sum(rate({{args.topic}}_total))").check().unwrap_err();
        assert_eq!(refused.field, "metrics[0].query");
        assert!(refused.problem.contains("list it in args"), "{refused}");
    }
}
