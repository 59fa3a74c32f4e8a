//! `warren analysis template`

use crate::client::{Client, ClientArgs, change, read_template, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use crate::manifest;
use crate::output::{self, Format, OutputArgs};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use warren_core::spec::AnalysisTemplate;
use warren_wire::convert;
use warren_wire::v1::{self, MetricVerdict};

/// Manage metrics shared between services
#[derive(Subcommand, Debug)]
pub enum Analysis {
    /// Test, show and delete shared metric templates; `warren apply` creates them
    #[command(subcommand)]
    Template(Template),
}

run_subcommand!(Analysis: Template);

/// Manage metric templates shared between services
#[derive(Subcommand, Debug)]
pub enum Template {
    Test(Test),
    #[command(visible_alias = "list")]
    Ls(Ls),
    Show(Show),
    Rm(Rm),
}

run_subcommand!(Template: Test, Ls, Show, Rm);

/// Creates or replaces templates, for `warren apply`.
///
/// # Errors
/// The cluster refuses one. Those before it are saved.
pub async fn apply(client: &Client, templates: &[AnalysisTemplate]) -> Result {
    for template in templates {
        let name = &template.name;
        let message = Some(convert::spec::render(template));
        let request = change(v1::ApplyAnalysisTemplateRequest { template: message })?;

        if let Err(status) = client.analysis_templates().apply_analysis_template(request).await {
            let failure = Error::in_template(status);
            return Err(Error {
                message: format!("template {name}: {}", failure.message),
                ..failure
            });
        }
        output::say(format_args!("template {name} is saved"));
    }
    Ok(())
}

/// Measure the metrics of a template once, for the running version of a service
///
/// This catches mistakes in queries before they hold up a rollout. It takes a few seconds and
/// changes nothing. With --file, the template doesn't have to exist in the cluster.
///
/// The exit code is 1 if a value breaches its threshold, or if a metric cannot be measured.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren analysis template test jobs --service web --arg queue=jobs_waiting"
))]
pub struct Test {
    /// Name of the template
    name: String,
    /// Service to measure
    #[arg(long, value_name = "SERVICE")]
    service: String,
    /// Argument of the template (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::pair)]
    arg: Vec<(String, String)>,
    /// File with the template; `-` for standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Test {
    async fn run(self, client: &ClientArgs) -> Result {
        let file_templates = self.file.as_deref().map(manifest::analysis_templates).transpose()?;
        let client = client.connect().await?;
        let template = match file_templates {
            None => find(&client, self.name).await?,
            Some(templates) => {
                let found = templates.iter().find(|template| template.name.as_str() == self.name);
                let missing =
                    || Error::usage(format!("NAME: the file has no template {}", self.name));
                convert::spec::render(found.ok_or_else(missing)?)
            }
        };

        let request = request(v1::TestAnalysisTemplateRequest {
            template: Some(template),
            service_id: self.service,
            args: self.arg.into_iter().collect(),
        });
        let response = client.analysis_templates().test_analysis_template(request).await;
        let metrics = response.map_err(service_error)?.into_inner().metrics;

        output::ignore_broken_pipe(output::print(self.output.output, &metrics, |metrics| {
            let rows = metrics.iter().map(|metric| {
                vec![metric.name.clone(), metric.result().to_string(), metric.text.clone()]
            });
            output::table(&["METRIC", "RESULT", "VALUE"], rows)
        }))?;
        verdict(&metrics)
    }
}

/// Fails if a rollout with these metrics would.
fn verdict(metrics: &[v1::TestedMetric]) -> Result {
    let is_bad = |metric: &&v1::TestedMetric| {
        matches!(metric.result(), MetricVerdict::Fail | MetricVerdict::Error)
    };
    let bad = metrics.iter().filter(is_bad).map(|metric| metric.name.as_str());
    match &bad.collect::<Vec<_>>()[..] {
        [] => Ok(()),
        bad => Err(Error::new(Exit::Failed, format!("failed metrics: {}", bad.join(", ")))
            .hint("correct the query or the limit, and test it again with --file")),
    }
}

/// List analysis templates with their metrics
#[derive(Args, Debug)]
pub struct Ls {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Ls {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let request = request(v1::ListAnalysisTemplatesRequest {});
        let response = client.analysis_templates().list_analysis_templates(request).await?;
        output::print(self.output.output, &response.into_inner().templates, |templates| {
            let rows = templates.iter().map(|template| {
                let metrics = template.metrics.iter().map(|metric| metric.name.as_str());
                let metrics = metrics.collect::<Vec<_>>().join(", ");
                vec![template.name.clone(), metrics, template.services.join(", ")]
            });
            output::table(&["NAME", "METRICS", "USED BY"], rows)
        })
    }
}

/// Print an analysis template as YAML
///
/// `warren apply` reads the output.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren analysis template show jobs > jobs.yaml"))]
pub struct Show {
    /// Name of the template
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Show {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let template = find(&client, self.name).await?;
        match self.output.output {
            Format::Table | Format::Yaml => output::raw(output::yaml(
                &warren_manifest::export_analysis_template(&read_template(&template)?),
            )?),
            Format::Json => output::line(output::json(&template)?),
        }
    }
}

/// Delete an analysis template that no service uses
#[derive(Args, Debug)]
#[command(after_help = examples!("warren analysis template rm jobs"))]
pub struct Rm {
    /// Name of the template
    name: String,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let message = v1::DeleteAnalysisTemplateRequest { name: self.name.clone() };
        client.analysis_templates().delete_analysis_template(change(message)?).await?;
        output::say(format_args!("template {} is deleted", self.name));
        Ok(())
    }
}

/// One template of the cluster.
async fn find(client: &Client, name: String) -> Result<v1::AnalysisTemplate> {
    let request = request(v1::GetAnalysisTemplateRequest { name });
    let response = client.analysis_templates().get_analysis_template(request).await?;
    Ok(response.into_inner().template.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_metric_fails_the_template_test() {
        let tested = |results: &[MetricVerdict]| {
            let metrics = results.iter().map(|result| v1::TestedMetric {
                name: format!("m_{result}"),
                result: (*result).into(),
                text: String::new(),
            });
            verdict(&metrics.collect::<Vec<_>>()).map_err(|failure| failure.message)
        };
        assert_eq!(
            tested(&[
                MetricVerdict::Pass,
                MetricVerdict::Warn,
                MetricVerdict::NoData,
                MetricVerdict::Unspecified
            ]),
            Ok(())
        );
        let failed = "failed metrics: m_fail, m_error".to_owned();
        assert_eq!(
            tested(&[MetricVerdict::Pass, MetricVerdict::Fail, MetricVerdict::Error]),
            Err(failed)
        );
    }
}
