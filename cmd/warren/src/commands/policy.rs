//! `warren image policy` and `warren image verify`

use crate::client::{Client, ClientArgs, change, request};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::manifest::Input;
use crate::output::{self, Format, OutputArgs};
use clap::{Args, Subcommand};
use std::path::Path;
use warren_wire::convert;
use warren_wire::v1::{self, ImageResult};

/// Decide which images may run, by their names and cosign signatures
#[derive(Subcommand, Debug)]
pub enum Policy {
    Show(Show),
    Check(Check),
    Rm(Rm),
}

run_subcommand!(Policy: Show, Check, Rm);

/// Parses the policy that was read from `file`, with the keys and certificates that it names.
///
/// # Errors
/// The policy is invalid, or one of its files can't be read.
pub fn load(input: &Input, file: &Path) -> Result<v1::ImagePolicy> {
    let mut policy = input.parse(warren_manifest::image_policy)?;
    for rule in &mut policy.rules {
        for key in &mut rule.keys {
            inline_pem(key, file)?;
        }
        inline_pem(&mut rule.ca, file)?;
    }
    Ok(convert::spec::render(&policy))
}

/// Replaces the policy, and lists how the images of services fare.
///
/// # Errors
/// The cluster refuses the policy.
pub async fn apply(client: &Client, policy: v1::ImagePolicy) -> Result {
    let message = v1::SetImagePolicyRequest { policy: Some(policy), dry_run: false };
    let response = client.policies().set_image_policy(change(message)?).await?;

    output::say("applied the image policy");
    show(Format::Table, &response.into_inner().verdicts)
}

/// Lists how the images of services would fare under `policy`.
///
/// # Errors
/// One of them wouldn't pass. Otherwise, [`Exit::Pending`] if the cluster has another policy.
pub async fn preview(client: &Client, policy: v1::ImagePolicy, format: Format) -> Result {
    let current = client.policies().get_image_policy(request(v1::GetImagePolicyRequest {})).await?;
    let is_unchanged = current.get_ref().policy.as_ref() == Some(&policy);

    let message = v1::SetImagePolicyRequest { policy: Some(policy), dry_run: true };
    let response = client.policies().set_image_policy(change(message)?).await?.into_inner();
    show(format, &response.verdicts)?;
    check_all_pass(&response.verdicts)?;

    if is_unchanged {
        output::say("the image policy has no changes");
        return Ok(());
    }
    output::say("the image policy would change");
    Err(Error::code(Exit::Pending as u8))
}

/// If `value` is the path of a key or certificate, relative to the policy, replaces it with that
/// file's content.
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

/// Print the image policy as JSON, which `warren apply` reads too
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

        show(self.output.output, &verdicts)?;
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
    /// Let its current digest pass without a check for a day; this needs the role admin, and is
    /// audited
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

        output::ignore_broken_pipe(output::print(self.output.output, &verdict, |verdict| {
            let details: String =
                verdict.details.iter().map(|line| format!("  {line}\n")).collect();
            format!("{}\n{details}{}: {}\n", verdict.image, verdict.result(), verdict.summary)
        }))?;
        if verdict.result() == ImageResult::Passes {
            Ok(())
        } else {
            Err(Error::code(Exit::Failed as u8))
        }
    }
}

fn show(format: Format, verdicts: &[v1::ImageVerdict]) -> Result {
    let printed = output::print(format, &verdicts, |verdicts| {
        let rows = verdicts.iter().cloned().map(|verdict| {
            let name = verdict.image.split('@').next().unwrap_or_default().to_owned();
            vec![verdict.services.join(", "), name, verdict.result().to_string(), verdict.summary]
        });
        output::table(&["SERVICES", "IMAGE", "RESULT", "DETAIL"], rows)
    });
    output::ignore_broken_pipe(printed)
}

fn check_all_pass(verdicts: &[v1::ImageVerdict]) -> Result {
    let is_failed = verdicts.iter().any(|verdict| verdict.result() != ImageResult::Passes);
    if is_failed { Err(Error::code(Exit::Failed as u8)) } else { Ok(()) }
}
