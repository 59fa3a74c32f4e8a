//! `warren service inspect`

use crate::client::{ClientArgs, StaleArgs, read_spec, request, service_error};
use crate::commands::{Run, freeze};
use crate::error::Result;
use crate::output::{self, Format, OutputArgs};
use crate::rollout;
use clap::Args;
use warren_core::spec::{IngressRoute, ServiceSpec};
use warren_wire::{convert, v1};

/// Show the details of a service
///
/// `--output yaml` prints a manifest of the service that `warren apply -f` can read.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service inspect web",
    "warren service inspect web --output yaml > web.yaml"
))]
pub struct Inspect {
    /// Name or ID of the service
    name: String,
    /// Version to show, as in 3 or v3 [default: the current one]
    #[arg(long, value_name = "VERSION", value_parser = version)]
    version: Option<u32>,
    #[command(flatten)]
    stale: StaleArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Parses `3` or `v3`.
///
/// # Errors
/// The value is invalid. The message says what to write instead.
pub fn version(text: &str) -> Result<u32, String> {
    let number = text.strip_prefix('v').unwrap_or(text).parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("{text:?} is not a version: write 3 or v3"))
}

impl Run for Inspect {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = self.stale.connect(client).await?;
        let mut details = client.service(&self.name).await?;

        if let Some(number) = self.version {
            let message =
                v1::GetServiceVersionRequest { service_id: self.name.clone(), version: number };
            let response = client.services().get_service_version(request(message)).await;
            let response = response.map_err(service_error)?;
            let version = response.into_inner().version.unwrap_or_default();
            if self.output.output == Format::Json {
                return output::line(output::json(&version)?);
            }

            // A version only has a template, so show it with the service's current settings.
            let service = details.service.get_or_insert_default();
            let template = convert::spec::read(&version.template).map_err(anyhow::Error::new)?;
            let spec = ServiceSpec { template, ..read_spec(service.spec.take())? };
            service.spec = Some(convert::spec::render(&spec));
            service.deployment_labels = version.deployment_labels;
        }

        match self.output.output {
            Format::Json => output::line(output::json(&details)?),
            Format::Yaml => {
                let spec = read_spec(details.service.unwrap_or_default().spec)?;
                output::raw(output::yaml(&warren_manifest::export(&spec))?)
            }
            Format::Table => output::page(&table(&details)?),
        }
    }
}

fn table(details: &v1::GetServiceResponse) -> Result<String> {
    let service = details.service.clone().unwrap_or_default();
    let spec = read_spec(service.spec.clone())?;

    let status = service.status().to_string();
    let stable = match service.stable_version {
        0 => "none yet".to_owned(),
        number => format!("v{number}"),
    };
    let split: Vec<String> = service
        .split
        .iter()
        .map(|part| format!("v{} {}", part.version, rollout::share(part.per_mille)))
        .collect();
    let queued = service.rollout.as_ref().and_then(|rollout| rollout.queued.as_ref());
    let tasks = format!("{} ready", super::ls::ready(&service));
    let ports = service.spec.as_ref().map(super::ls::ports).unwrap_or_default();
    let routes: Vec<String> = spec.routes.iter().map(IngressRoute::host_and_path).collect();

    let mut text = output::pairs(&[
        ("name", spec.name.to_string()),
        ("id", service.id),
        ("status", status),
        ("tasks", tasks),
        ("ports", ports),
        ("routes", routes.join(", ")),
        ("address", service.virtual_address),
        ("version", format!("v{}, stable: {stable}", service.version)),
        ("traffic", split.join(", ")),
        ("rollout", service.rollout.as_ref().map(rollout::brief).unwrap_or_default()),
        ("queued", queued.map(rollout::queued).unwrap_or_default()),
        ("frozen", service.freeze.as_ref().map(freeze::describe).unwrap_or_default()),
        ("changed by", service.changed_by),
        ("created", output::moment(service.created_unix_ms)),
    ]);

    text.push_str("\nlabels:\n");
    for (key, value) in &service.deployment_labels {
        text.push_str(&format!("  {key}={value}\n"));
    }

    if !details.waits.is_empty() {
        text.push_str("\nwaiting:\n");
        text.push_str(&crate::commands::why::lines(&details.waits));
    }

    text.push_str("\nspec:\n");
    for line in output::yaml(&warren_manifest::export(&spec))?.lines() {
        text.push_str(&format!("  {line}\n"));
    }

    if !details.tasks.is_empty() {
        text.push('\n');
        text.push_str(&super::ps::table(&details.tasks));
    }
    Ok(text)
}
