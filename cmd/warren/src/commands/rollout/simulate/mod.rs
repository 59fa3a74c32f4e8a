//! `warren rollout simulate`

mod show;

use crate::client::{Client, ClientArgs, read_spec, read_template, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::flags::ChangeFlags;
use crate::manifest;
use crate::output::{self, OutputArgs};
use clap::Args;
use show::SimulationReport;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use warren_core::id::RevisionNumber;
use warren_core::rollout::Outcome as End;
use warren_core::spec::{AnalysisTemplate, Mode, ServiceSpec};
use warren_sim::{Fault, Finish, NODES_MAX, Simulation, TASKS_MAX, Trace};
use warren_wire::v1::{self, NodeStatus};

/// Simulate a rollout, optionally with injected faults, without changing anything
///
/// The simulation uses the same rollout logic as a cluster, but runs in simulated time. It starts
/// from a service of the cluster, or with --file from a manifest, which needs no cluster. The flags
/// of `warren service update` describe the update. If they do not change what tasks run, the
/// simulation rolls out another version of the same image. Placement, other services and freezes
/// are not simulated. Hooks succeed, and approvals are granted immediately (see --nobody-approves).
///
/// --fault is one of: crash:v2 (after its start), crash:v2@50% (half of its tasks), crash:v2@90s
/// (after 90 seconds), never-ready:v2, slow:v2@40s, flap:v2, no-image:v2 (v2 is any version),
/// errors:v2=50% (half of its requests fail), errors:v2:/checkout=100% (3% of its requests go
/// there), 404:v2=50% (half get a 404), jit:v2=x10/60s (it starts ten times slower, and speeds up
/// for a minute), cache:v2=x10/60s (it stays that slow for a minute), latency:v2=x3 (its responses
/// take three times as long), metric:v2:memory=95% (its tasks report this value, or none),
/// node-loss@3m (permanently), node-loss:node-2@3m+1m (for a minute), partition:node-2@1m+30s,
/// docker-outage:node-2@1m+30s, leader-change@2m, quorum-loss@2m+5m, clock-jump@1m+10m,
/// hook-fails:URL (part of the URL). Times are relative to the update.
///
/// If the service has a published port, a route or a virtual address, 100 requests a second arrive
/// there. Otherwise, errors and latency have no effect.
///
/// The exit code is that of the rollout: 0 if it completes, 6 if it is rolled back, 1 if it fails,
/// and 4 if it waits for a person or is not finished after --for.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren rollout simulate web --image web:v2 --fault crash:v2@50% --fault node-loss@3m",
    "warren rollout simulate --file web.yaml --strategy canary --fault never-ready:v2"
))]
pub struct Simulate {
    /// Name or ID of the service; with --file, needed only if the file has several services
    #[arg(required_unless_present = "file")]
    name: Option<String>,
    /// Manifest of the running service, instead of a cluster; `-` for standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Fault to inject (repeatable)
    #[arg(long, value_name = "FAULT", value_parser = fault)]
    fault: Vec<(String, Fault)>,
    /// Number of simulated nodes [default: as many as the cluster has; with --file 3]
    #[arg(long, value_name = "N")]
    nodes: Option<u32>,
    /// Random seed for the simulated latencies
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Never grant approvals
    #[arg(long)]
    nobody_approves: bool,
    /// How long the rollout may take in simulated time
    #[arg(long = "for", value_name = "TIME", default_value = "24h",
        value_parser = crate::flags::parse::duration)]
    longest: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    change: ChangeFlags,
}

/// The input of a simulation, and notes on what it does not show.
struct Setup {
    running: ServiceSpec,
    /// The analysis templates that the service uses.
    templates: Vec<AnalysisTemplate>,
    stable_version: u32,
    last_version: u32,
    nodes: u32,
    notes: Vec<String>,
}

fn fault(text: &str) -> Result<(String, Fault), String> {
    text.parse().map(|fault| (text.to_owned(), fault))
}

impl Run for Simulate {
    async fn run(self, client: &ClientArgs) -> Result {
        let setup = match &self.file {
            Some(file) => self.setup_from_file(file)?,
            None => self.setup_from_cluster(&client.connect().await?).await?,
        };
        let Setup { running, templates, stable_version, last_version, nodes, mut notes } = setup;

        let mut next = running.clone();
        self.change.apply_to(&mut next)?;
        let name = running.name.to_string();

        let stable_version = stable_version.max(1);
        let simulation = Simulation {
            stable: simplify_spec(running, &templates, &mut notes),
            next: simplify_spec(next, &templates, &mut notes),
            templates,
            numbers: (
                RevisionNumber(stable_version),
                RevisionNumber(last_version.max(stable_version)),
            ),
            nodes: self.nodes.unwrap_or(nodes),
            seed: self.seed,
            faults: self.fault,
            approve: !self.nobody_approves,
            longest: self.longest,
        };
        let trace = simulation.play().map_err(|why| {
            Error::new(Exit::Failed, format!("{name}: nothing to simulate: {why}"))
        })?;

        // Most notes were added once for each version, so remove the duplicates.
        let mut seen_notes = BTreeSet::new();
        notes.retain(|note| seen_notes.insert(note.clone()));
        check_versions(&simulation.faults, &trace)?;
        notes.extend(unused(&simulation, &trace));

        let report = SimulationReport::new(&name, simulation.nodes, &trace, notes);
        output::ignore_broken_pipe(output::print(self.output.output, &report, show::page))?;
        verdict(&name, &trace)
    }
}

impl Simulate {
    fn setup_from_file(&self, file: &std::path::Path) -> Result<Setup> {
        let source = file.display();
        let specs: Vec<_> =
            manifest::services(file)?.services.into_iter().map(|(_, spec)| spec).collect();
        let names: Vec<_> = specs.iter().map(|spec| spec.name.as_str()).collect();

        let spec = match (&self.name, &specs[..]) {
            (None, [spec]) => Some(spec),
            (None, _) => None,
            (Some(name), _) => specs.iter().find(|spec| spec.name.as_str() == name),
        };
        let running = spec.cloned().ok_or_else(|| {
            let why = match &self.name {
                Some(name) => format!("NAME: {source} has no service {name}"),
                None => format!("NAME is missing, and {source} has several services"),
            };
            Error::usage(why).hint(format!("name one of {}", names.join(", ")))
        })?;

        Ok(Setup {
            running,
            templates: Vec::new(),
            stable_version: 1,
            last_version: 1,
            nodes: 3,
            notes: Vec::new(),
        })
    }

    async fn setup_from_cluster(&self, client: &Client) -> Result<Setup> {
        let name = self.name.clone().unwrap_or_default();
        let service = client.service(&name).await?.service.unwrap_or_default();

        let message = v1::ListVersionsRequest { service_id: name };
        let response =
            client.services().list_versions(request(message)).await.map_err(service_error)?;
        let versions = response.into_inner().versions;
        let last_version = versions.iter().map(|version| version.number).max().unwrap_or(1);

        let message = v1::ListNodesRequest::default();
        let nodes = client.nodes().list_all_nodes(request(message)).await?.into_inner().nodes;
        let up_count = nodes.iter().filter(|node| node.status() == NodeStatus::Up).count();
        let node_count = u32::try_from(up_count).unwrap_or(u32::MAX).clamp(1, NODES_MAX);

        let mut notes = Vec::new();
        if service.active_rollout().is_some() {
            notes.push(
                "a rollout is in progress: the simulation assumes that it completes".to_owned(),
            );
        }
        if service.freeze.is_some() {
            notes.push("rollouts are frozen: this one would wait, or need a reason".to_owned());
        }

        let running = read_spec(service.spec)?;
        let templates = templates_of(client, &running).await?;
        Ok(Setup {
            running,
            templates,
            stable_version: service.stable_version,
            last_version,
            nodes: node_count,
            notes,
        })
    }
}

async fn templates_of(client: &Client, spec: &ServiceSpec) -> Result<Vec<AnalysisTemplate>> {
    if spec.update.analysis.metrics.templates.is_empty() {
        return Ok(Vec::new());
    }
    let request = request(v1::ListAnalysisTemplatesRequest {});
    let response = client.analysis_templates().list_analysis_templates(request).await?;
    response.into_inner().templates.iter().map(read_template).collect()
}

/// Converts a spec to what the simulation supports.
fn simplify_spec(
    mut spec: ServiceSpec,
    templates: &[AnalysisTemplate],
    notes: &mut Vec<String>,
) -> ServiceSpec {
    let references = &mut spec.update.analysis.metrics.templates;
    let old_count = references.len();
    references.retain(|reference| templates.iter().any(|template| template.name == reference.name));
    if references.len() < old_count {
        notes.push(
            "analysis templates are not simulated with --file: they are in the cluster".into(),
        );
    }

    if !spec.placement.constraints.is_empty() {
        spec.placement.constraints.clear();
        notes.push("placement is not simulated: every node takes every task".to_owned());
    }

    if let Mode::Replicated { replicas } = &mut spec.mode
        && *replicas > TASKS_MAX
    {
        notes.push(format!("simulated with {TASKS_MAX} tasks instead of {replicas}"));
        *replicas = TASKS_MAX;
    }
    spec
}

/// Refuses faults for versions that are not part of the rollout.
fn check_versions(faults: &[(String, Fault)], trace: &Trace) -> Result {
    let from = trace.from;
    let to = trace.to;
    for (text, fault) in faults {
        if let Fault::Behave { revision: version, .. }
        | Fault::Answer { revision: version, .. }
        | Fault::Metric { revision: version, .. } = fault
            && ![from, to].contains(version)
        {
            return Err(Error::usage(format!("--fault {text}: {version} is not in this rollout"))
                .hint(format!("the rollout goes from {from} to {to}: name one of them")));
        }
    }
    Ok(())
}

/// Notes about faults without an effect.
fn unused(simulation: &Simulation, trace: &Trace) -> Vec<String> {
    let is_analysed = simulation.next.is_analysed();
    let why = |fault: &Fault| {
        if matches!(fault, Fault::Answer { .. }) && !is_analysed {
            return Some("no effect, because Warren sees no requests: add --publish or --route");
        }
        if let Fault::Metric { name, .. } = fault
            && !trace.metrics.contains(name)
        {
            return Some("no effect, because the rollout does not read this metric from its tasks");
        }
        (fault.at() > trace.lasted).then_some("no effect, because the rollout ended earlier")
    };
    let faults = simulation.faults.iter();
    faults.filter_map(|(text, fault)| Some(format!("--fault {text}: {}", why(fault)?))).collect()
}

/// The exit code that the real rollout would have.
fn verdict(name: &str, trace: &Trace) -> Result {
    let duration = output::duration(trace.lasted);
    let error = |exit, what: String| Error::new(exit, format!("{name}: simulated: {what}"));
    let with_reason = |what: &str, reason: &str| match reason {
        "" => format!("{what} after {duration}"),
        reason => format!("{what} after {duration}: {reason}"),
    };

    Err(match &trace.finish {
        Finish::Ended { outcome, reason } => match outcome {
            End::Completed => return Ok(()),
            End::RolledBack => error(Exit::RolledBack, with_reason("rolled back", reason)),
            End::Superseded | End::Cancelled => {
                error(Exit::Superseded, with_reason("called off", reason))
            }
            End::Failed => error(Exit::Failed, with_reason("failed", reason)),
        },
        Finish::Waits(waits) => {
            error(Exit::Unfinished, format!("it waits for an operator: {}", waits.join("; ")))
        }
        Finish::TimeUp(waits) => {
            let why = format!("not over after {duration}: {}", waits.join("; "));
            error(Exit::Unfinished, why).hint("to simulate more time, use --for")
        }
        Finish::TooMuch => {
            let why = format!("too many events after {duration}");
            error(Exit::Unfinished, why).hint("simulate it with fewer tasks")
        }
        Finish::Broken(invariant) => {
            let hint = "this is a bug in Warren: please report it with this command";
            error(Exit::Failed, format!("Warren broke a promise: {invariant}")).hint(hint)
        }
    })
}

#[cfg(test)]
mod tests;
