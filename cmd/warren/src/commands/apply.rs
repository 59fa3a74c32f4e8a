//! `warren apply`

use crate::client::{Client, ClientArgs, change, read_spec, read_template, request};
use crate::commands::accept::{self, AcceptArgs};
use crate::commands::service::diff::{self, DiffLine};
use crate::commands::service::shared_volumes;
use crate::commands::service::update::{self, AcceptedUpdate};
use crate::commands::{Run, analysis, policy};
use crate::error::{Error, Exit, Result};
use crate::manifest::Input;
use crate::output::{self, Format};
use crate::progress::{self, WaitArgs, is_one_off};
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use warren_core::hazard::HazardKind;
use warren_core::spec::AnalysisTemplate;
use warren_manifest::{ManifestFile, ManifestKind, export_analysis_template};
use warren_wire::convert;
use warren_wire::status::service_of;
use warren_wire::v1::{self, ServiceStatus};

/// Apply a manifest: services, analysis templates or the image policy
///
/// The file is YAML with one service per document. Warren checks the whole file before it changes
/// anything. Services that are not in the file stay as they are.
///
/// A manifest is declarative: a key that it leaves out returns to its default, even if a flag has
/// set it in the meantime. Only an absent `replicas` keeps its value. --dry-run shows what would
/// change, including those resets.
///
/// If the cluster would refuse any service, none is changed. The command then waits for the
/// rollouts of its services, even those that an earlier command has started. If some fail, the exit
/// code is that of the first.
///
/// A file with `metrics` instead of `image` has analysis templates, and one with `rules` replaces
/// the image policy. Both affect only later rollouts. The dry run of a policy exits with 1 if a
/// service's image wouldn't pass it.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren apply -f web.yaml --dry-run",
    "warren apply -f web.yaml --reason 'new checkout'"
))]
pub struct Apply {
    /// Manifest to read; `-` for standard input
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Do not check that the images exist
    #[arg(long)]
    skip_resolve: bool,
    /// Print what would change, and change nothing. The exit code is 8 if there are changes
    #[arg(long)]
    dry_run: bool,
    /// Output format of the dry run
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT", requires = "dry_run")]
    output: Format,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// What would change in a service or a template.
#[derive(Serialize)]
struct Change {
    name: String,
    /// `create`, `update` or `none`.
    action: &'static str,
    lines: Vec<DiffLine>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hazards: Vec<v1::Hazard>,
}

/// A service that was sent to the cluster.
struct Applied {
    name: String,
    /// `created`, `updated`, `queued` or `unchanged`.
    action: &'static str,
    response: v1::UpdateServiceResponse,
}

impl Applied {
    /// Even an unchanged service is awaited if it's a one-off, or if its rollout hasn't ended.
    /// Otherwise, repeating a failed pipeline would make it pass.
    fn needs_wait(&self) -> bool {
        let Some(service) = &self.response.service else { return self.response.changed };
        let is_incomplete = is_one_off(service) && service.status() != ServiceStatus::Completed;

        self.response.changed || is_incomplete || !self.response.rollout_id.is_empty()
    }
}

impl Run for Apply {
    async fn run(self, client: &ClientArgs) -> Result {
        let input = Input::read(&self.file)?;
        match input.parse(ManifestKind::of)? {
            ManifestKind::Services => {
                let file = input.parse(ManifestFile::parse)?;
                Box::pin(self.apply_services(client.connect().await?, &file)).await
            }
            ManifestKind::AnalysisTemplates => {
                let templates = input.parse(warren_manifest::analysis_templates)?;
                let client = client.connect().await?;
                if self.dry_run {
                    return self.show(&template_changes(&client, &templates).await?);
                }
                analysis::apply(&client, &templates).await
            }
            ManifestKind::ImagePolicy => {
                let policy = policy::load(&input, &self.file)?;
                let client = client.connect().await?;
                if self.dry_run {
                    return policy::preview(&client, policy, self.output).await;
                }
                policy::apply(&client, policy).await
            }
        }
    }
}

impl Apply {
    async fn apply_services(&self, client: Client, file: &ManifestFile) -> Result {
        let existing = services_by_name(&client).await?;
        let specs: Vec<v1::ServiceSpec> =
            file.services.iter().map(|(document, _)| convert::spec::render(document)).collect();

        let mut accepted = self.accept.names();
        if specs.len() > 1 || self.dry_run {
            accepted = self.validate(&client, file, &specs).await?;
        }
        if self.dry_run {
            return Box::pin(self.preview(&client, file, &existing, specs)).await;
        }

        // The first service's migration may end before the last service is sent, and its output
        // must still be shown.
        let wait = self.wait.with_shared_timeout();
        let mut pending = Vec::new();
        let mut exit_code = 0;
        for spec in specs {
            let old = existing.get(&spec.name);
            let result = match old {
                None => self.create(&client, file, spec, &accepted).await,
                Some(service) => {
                    Box::pin(self.update(&client, file, service, spec, &accepted)).await
                }
            };
            let applied = match result {
                Ok(applied) => applied,
                // Give up, because the other services would fail in the same way.
                Err(failure) if failure.exit == Exit::Unreachable as u8 => return Err(failure),
                Err(failure) => {
                    report_failure(&failure, &mut exit_code);
                    continue;
                }
            };

            output::ignore_broken_pipe(output::line(format_args!(
                "{} {}",
                applied.name, applied.action
            )))?;
            if let Some(warning) = shared_volumes::warning(old, applied.response.service.as_ref()) {
                output::say(warning);
            }
            if applied.needs_wait() {
                pending.push(applied);
            }
        }

        Self::wait(&client, pending, &wait, &mut exit_code).await;
        if exit_code == 0 { Ok(()) } else { Err(Error::code(exit_code)) }
    }

    /// Checks that the cluster would accept all services, so that none changes if one is refused.
    /// Returns the hazards that the user has accepted.
    async fn validate(
        &self,
        client: &Client,
        file: &ManifestFile,
        specs: &[v1::ServiceSpec],
    ) -> Result<Vec<String>> {
        let mut message = v1::ValidateServicesRequest {
            specs: specs.to_vec(),
            skip_resolve: self.skip_resolve || self.dry_run,
            accept: self.accept.names(),
        };
        let locate = |status: tonic::Status| match service_of(&status) {
            Some(name) => Error::in_manifest(status, file, &name),
            None => status.into(),
        };
        let call = async |message| {
            client.services().validate_services(change(message)?).await.map_err(locate)
        };

        // A dry run shows the hazards with the other changes.
        if self.dry_run {
            let kinds = HazardKind::names().iter().map(ToString::to_string);
            let needs_admin = HazardKind::IgnoresFreeze.to_string();
            message.accept = kinds.filter(|kind| *kind != needs_admin).collect();
        }
        self.accept.send(&mut message, call).await?;
        Ok(message.accept)
    }

    /// Carries out `--dry-run`.
    async fn preview(
        &self,
        client: &Client,
        file: &ManifestFile,
        existing: &BTreeMap<String, v1::Service>,
        specs: Vec<v1::ServiceSpec>,
    ) -> Result {
        let mut changes = Vec::with_capacity(specs.len());
        for (spec, (_, parsed)) in specs.into_iter().zip(&file.services) {
            let change = match existing.get(&spec.name) {
                Some(current) => Box::pin(self.plan(client, file, current, spec)).await?,
                None => {
                    let redacted = read_spec(Some(convert::spec::redacted(parsed, true)))?;
                    let lines = diff::changes(None, &redacted)?;
                    Change { name: spec.name, action: "create", lines, hazards: Vec::new() }
                }
            };
            changes.push(change);
        }

        self.show(&changes)
    }

    /// Waits for the changed services, even if some fail.
    async fn wait(client: &Client, pending: Vec<Applied>, wait: &WaitArgs, exit: &mut u8) {
        for Applied { name, response, .. } in pending {
            let result = AcceptedUpdate { name: &name, response }.wait(client, wait).await;
            let Err(failure) = result else { continue };
            report_failure(&failure, exit);

            // If the user stopped waiting for one service, don't wait for the others.
            if [Exit::Unfinished as u8, Exit::Unreachable as u8].contains(&failure.exit) {
                break;
            }
        }
    }

    /// Finds out what the manifest would change in the service `current`.
    async fn plan(
        &self,
        client: &Client,
        file: &ManifestFile,
        current: &v1::Service,
        spec: v1::ServiceSpec,
    ) -> Result<Change> {
        let service = spec.name.clone();
        let message = v1::PlanUpdateRequest { update: Some(self.update_request(current, spec)) };
        let plan = client.services().plan_update(request(message)).await;
        let plan = plan.map_err(|status| Error::in_manifest(status, file, &service))?.into_inner();

        let old = read_spec(current.spec.clone())?;
        let new = read_spec(plan.spec)?;
        let action = if plan.differs { "update" } else { "none" };
        let lines = diff::changes(Some(&old), &new)?;
        Ok(Change { name: service, action, lines, hazards: plan.hazards })
    }

    /// Prints the changes, and fails if there are any.
    fn show(&self, changes: &[Change]) -> Result {
        let shown = output::print(self.output, &changes, |all| all.iter().map(page).collect());
        output::ignore_broken_pipe(shown)?;
        let is_pending = changes.iter().any(|change| change.action != "none");
        if is_pending { Err(Error::code(Exit::Pending as u8)) } else { Ok(()) }
    }

    async fn create(
        &self,
        client: &Client,
        file: &ManifestFile,
        spec: v1::ServiceSpec,
        accepted: &[String],
    ) -> Result<Applied> {
        let name = spec.name.clone();
        let mut message = v1::CreateServiceRequest {
            spec: Some(spec),
            skip_resolve: self.skip_resolve,
            accept: accepted.to_vec(),
        };
        let call = async |message| {
            let created = client.services().create_service(change(message)?).await;
            created.map_err(|status| Error::in_manifest(status, file, &name))
        };
        let created = self.accept.send(&mut message, call).await?.into_inner();

        let service = created.service;
        let response = v1::UpdateServiceResponse { service, changed: true, ..Default::default() };
        Ok(Applied { name, action: "created", response })
    }

    async fn update(
        &self,
        client: &Client,
        file: &ManifestFile,
        current: &v1::Service,
        spec: v1::ServiceSpec,
        accepted: &[String],
    ) -> Result<Applied> {
        let name = current.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let mut message = self.update_request(current, spec);
        message.accept = accepted.to_vec();
        let call = async |message| {
            let response = client.services().update_service(change(message)?).await;
            response.map_err(|status| Error::in_manifest(status, file, &name))
        };
        let response = self.accept.send(&mut message, call).await?.into_inner();

        if !response.changed && progress::is_unprepared(current) {
            let why =
                format!("{name} is unchanged, and has no tasks because a pre_start step failed");
            return Err(Error::new(Exit::Failed, why).hint(progress::retry_steps(&name)));
        }

        if response.changed {
            for note in update::notes(&name, &response) {
                output::say(note);
            }
        } else if self.wait.detach && !response.rollout_id.is_empty() {
            output::say(format_args!(
                "{name}: a rollout is in progress; follow it with `warren rollout watch {name}`"
            ));
        }

        // Skip the check for a one-off service: the command waits for it anyway, and then shows its
        // output too.
        if !response.changed && !is_one_off(current) {
            progress::check_unchanged(client, crate::problems::Subject::Service(&name), &self.wait)
                .await?;
        }

        let action = match (response.changed, response.queued) {
            (false, _) => "unchanged",
            (true, false) => "updated",
            (true, true) => "queued",
        };
        Ok(Applied { name, action, response })
    }

    fn update_request(
        &self,
        current: &v1::Service,
        spec: v1::ServiceSpec,
    ) -> v1::UpdateServiceRequest {
        v1::UpdateServiceRequest {
            service_id: current.id.clone(),
            spec: Some(spec),
            update_mask: vec![warren_manifest::REPLACE.to_owned()],
            seen: current.spec.clone().map(Box::new),
            expect_generation: current.generation,
            reason: self.reason.clone().unwrap_or_default(),
            skip_resolve: self.skip_resolve,
            accept: self.accept.names(),
            ..Default::default()
        }
    }
}

/// Prints a failure that does not abort the command. The exit code is that of the first one.
fn report_failure(failure: &Error, exit: &mut u8) {
    output::say(format_args!("error: {failure}"));
    if *exit == 0 {
        *exit = failure.exit;
    }
}

fn page(change: &Change) -> String {
    let Change { name, action, lines, hazards } = change;
    let lines = match (*action, &lines[..]) {
        ("none", _) => return format!("{name}: no changes\n"),
        (_, []) => "  only hidden values, such as the key of a hook\n".to_owned(),
        (_, lines) => diff::text(lines),
    };
    format!("{name}: {action}\n{lines}{}", accept::describe(hazards))
}

async fn services_by_name(client: &Client) -> Result<BTreeMap<String, v1::Service>> {
    let list =
        client.services().list_all_services(request(v1::ListServicesRequest::default())).await?;

    let mut services = BTreeMap::new();
    for service in list.into_inner().services {
        let name = service.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        services.insert(name, service);
    }
    Ok(services)
}

async fn template_changes(client: &Client, templates: &[AnalysisTemplate]) -> Result<Vec<Change>> {
    let request = request(v1::ListAnalysisTemplatesRequest {});
    let existing = client.analysis_templates().list_analysis_templates(request).await?.into_inner();

    let mut changes = Vec::new();
    for template in templates {
        let name = template.name.to_string();
        let old = match existing.templates.iter().find(|old| old.name == name) {
            Some(old) => Some(export_analysis_template(&read_template(old)?)),
            None => None,
        };
        let new = export_analysis_template(template);

        let action = match &old {
            None => "create",
            Some(old) if *old == new => "none",
            Some(_) => "update",
        };
        let lines = diff::document_changes(old.as_ref(), &new)?;
        changes.push(Change { name, action, lines, hazards: Vec::new() });
    }
    Ok(changes)
}
