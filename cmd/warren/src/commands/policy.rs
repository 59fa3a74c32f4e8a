//! `warren image policy` and `warren image verify`

use crate::client::{ClientArgs, change, request};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::manifest;
use crate::output::{self, OutputArgs};
use clap::{Args, Subcommand};
use std::path::{Path, PathBuf};
use warren_wire::{convert, v1};

/// Decide which images may run, by their names and cosign signatures
#[derive(Subcommand, Debug)]
pub enum Policy {
    Apply(Apply),
    Show(Show),
    Check(Check),
    Rm(Rm),
}

run_subcommand!(Policy: Apply, Show, Check, Rm);

/// Replace the image policy, and list how the images of services fare
///
/// The policy applies to new versions. Whatever already runs keeps running, and can be restarted and rolled back.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren image policy apply -f policy.yaml --dry-run"))]
pub struct Apply {
    /// Policy to read; the paths of its keys are relative to it
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Only check the images of services. The exit code is 1 if one wouldn't pass
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Apply {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut policy = manifest::load(&self.file, warren_manifest::image_policy)?;
        for rule in &mut policy.rules {
            for key in &mut rule.keys {
                inline_pem(key, &self.file)?;
            }
            inline_pem(&mut rule.ca, &self.file)?;
        }

        let message = v1::SetImagePolicyRequest {
            policy: Some(convert::spec::render(&policy)),
            dry_run: self.dry_run,
        };
        let response =
            client.connect().await?.policies().set_image_policy(change(message)?).await?;
        let verdicts = response.into_inner().verdicts;

        if self.dry_run {
            show(&self.output, &verdicts)?;
            return check_all_pass(&verdicts);
        }
        output::say("applied the image policy");
        show(&self.output, &verdicts)
    }
}

/// If `value` is the path of a key or certificate, relative to the policy, replaces it with that file's content.
fn inline_pem(value: &mut String, policy_file: &Path) -> Result {
    if value.is_empty() || value.starts_with("-----BEGIN") {
        return Ok(());
    }

    let path = policy_file.with_file_name("").join(value.as_str());
    let pem = std::fs::read_to_string(&path)
        .map_err(|error| Error::usage(format!("{}: {error}", path.display())))?;
    if pem.contains("PRIVATE KEY") {
        let why = format!("{} is a private key: name the public one", path.display());
        return Err(Error::usage(why));
    }

    *value = pem;
    Ok(())
}

/// Print the image policy as JSON, which `apply` reads too
#[derive(Args, Debug)]
pub struct Show {}

impl Run for Show {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut policies = client.connect().await?.policies();
        let response = policies.get_image_policy(request(v1::GetImagePolicyRequest {})).await?;

        let Some(policy) = response.into_inner().policy else {
            return Err(Error::new(Exit::NotFound, "there is no image policy"));
        };
        output::line(output::json(&policy)?)
    }
}

/// Check the images of all services again; the exit code is 1 if one doesn't pass
#[derive(Args, Debug)]
pub struct Check {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Check {
    async fn run(self, client: &ClientArgs) -> Result {
        let mut policies = client.connect().await?.policies();
        let response = policies.verify_images(change(v1::VerifyImagesRequest::default())?).await?;
        let verdicts = response.into_inner().verdicts;

        show(&self.output, &verdicts)?;
        check_all_pass(&verdicts)
    }
}

/// Delete the image policy, so that every image may run
#[derive(Args, Debug)]
pub struct Rm {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl Run for Rm {
    async fn run(self, client: &ClientArgs) -> Result {
        confirm(self.yes, "Let every image run?")?;

        let mut policies = client.connect().await?.policies();
        policies.set_image_policy(change(v1::SetImagePolicyRequest::default())?).await?;
        output::say("deleted the image policy");
        Ok(())
    }
}

/// Check an image against the policy, and show each signature that was found
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren image verify registry.example/acme/web:v2",
    "warren image verify registry.example/acme/web:v2 --exempt 'the registry is down'"
))]
pub struct Verify {
    /// Image to check
    image: String,
    /// Let its current digest pass without a check for a day; this needs the role admin, and is audited
    #[arg(long, value_name = "REASON")]
    exempt: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Verify {
    async fn run(self, client: &ClientArgs) -> Result {
        let message = v1::VerifyImagesRequest {
            image: self.image,
            exempt_reason: self.exempt.unwrap_or_default(),
        };
        let mut response =
            client.connect().await?.policies().verify_images(change(message)?).await?.into_inner();
        let verdict = response.verdicts.pop().unwrap_or_default();

        output::print(self.output.output, &verdict, |verdict| {
            let details: String =
                verdict.details.iter().map(|line| format!("  {line}\n")).collect();
            format!("{}\n{details}{}: {}\n", verdict.image, verdict.result, verdict.summary)
        })?;
        if verdict.result == "passes" { Ok(()) } else { Err(Error::code(Exit::Failed as u8)) }
    }
}

fn show(output: &OutputArgs, verdicts: &[v1::ImageVerdict]) -> Result {
    output::print(output.output, &verdicts, |verdicts| {
        let rows = verdicts.iter().cloned().map(|verdict| {
            let name = verdict.image.split('@').next().unwrap_or_default().to_owned();
            vec![verdict.services.join(", "), name, verdict.result, verdict.summary]
        });
        output::table(&["SERVICES", "IMAGE", "RESULT", "DETAIL"], rows)
    })
}

fn check_all_pass(verdicts: &[v1::ImageVerdict]) -> Result {
    let is_failed = verdicts.iter().any(|verdict| verdict.result != "passes");
    if is_failed { Err(Error::code(Exit::Failed as u8)) } else { Ok(()) }
}
