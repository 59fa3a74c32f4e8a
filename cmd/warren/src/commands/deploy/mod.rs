//! `warren deploy`

mod adopt;
mod plan;
mod refresh;
mod seeds;

pub use plan::page;

use self::adopt::Adoption;
use self::refresh::RefreshArgs;
use self::seeds::Seeds;
use crate::client::{Client, ClientArgs, change};
use crate::commands::accept::{self, AcceptArgs};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use crate::output::{self, Format};
use crate::progress::{WaitArgs, check_unchanged};
use crate::{manifest, project, release};
use clap::Args;
use std::path::{Path, PathBuf};
use warren_compose::{
    Deployed, ImageConfigs, Inputs, Options, Plan, Project, Release, UnsetReplicas,
};
use warren_core::spec::{Analysis, FailureAction, IngressRoute};
use warren_wire::convert;
use warren_wire::v1::{self, PlannedAction};

/// Run a compose project as one app, or release its next version
///
/// Warren reads the same files as `docker compose`, builds and pushes the images that have `build`,
/// and prints a plan. The cluster then updates the services in the order of `depends_on`, and runs
/// migrations. If anything fails, the app returns to its previous release, and the exit code is 6.
/// The release continues if this command is interrupted.
///
/// A service keeps its image until you change the reference or build it again, even if the tag has
/// moved in its registry. To follow the tag, use --refresh or --pull always, or set
/// `pull_policy: always`.
///
/// The service `web` of the app `shop` is called `shop-web`. In the project's directory, commands
/// accept `web` too.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren deploy --dry-run",
    "warren deploy --route web=shop.example,tls=auto",
    "warren deploy -f compose.yaml -f compose.prod.yaml --env-file prod.env"
))]
pub struct Deploy {
    /// Compose file (repeatable), or a directory of Warren manifests [default: compose.yaml and its
    /// override file]
    #[arg(long = "file", short, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the app, like Compose's --project-name [default: the project's name]
    #[arg(long, short = 'p', value_name = "APP")]
    app: Option<String>,
    /// File with variables (repeatable) [default: .env]
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Compose profile to enable (repeatable)
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// Run the whole app on this node, in later releases too
    #[arg(long, value_name = "NODE")]
    on: Option<String>,
    /// Mount relative paths such as ./data from this directory, as Compose does, in later releases
    /// too. Run it on the manager that the app is to stay on
    #[arg(long, conflicts_with = "on")]
    in_place: bool,
    /// Take over the project that Compose runs on this manager, with its data, images and
    /// hostnames. If it doesn't come up, it's given back
    #[arg(long, conflicts_with_all = ["on", "detach"])]
    adopt: bool,
    /// Route a hostname to a service, in later releases too, with the options of
    /// `service create --route` (repeatable)
    #[arg(long = "route", value_name = "SERVICE=HOST", value_parser = route)]
    routes: Vec<(String, String)>,
    /// Remove a route that an earlier --route added (repeatable)
    #[arg(long = "route-rm", value_name = "HOST[/PATH]")]
    removed_routes: Vec<IngressRoute>,
    /// Compose key that Warren should ignore instead of refusing it (repeatable)
    #[arg(long = "ignore", value_name = "KEY")]
    ignored: Vec<String>,
    #[command(flatten)]
    refresh: RefreshArgs,
    /// Delete the app's services that are no longer in the files; their volumes stay
    #[arg(long)]
    prune: bool,
    /// For this release only: `off` or `observe` releases a version despite its smoke test and its
    /// requests
    #[arg(long, value_name = "WHAT", value_parser = parse::word::<Analysis>())]
    analysis: Option<Analysis>,
    /// For this release only: what to do when a rollout fails [default: rollback]
    #[arg(long, value_name = "ACTION", value_parser = parse::word::<FailureAction>())]
    failure_action: Option<FailureAction>,
    /// Don't ask before stopping Compose or leaving local files out; hazards then need --accept
    #[arg(long, short)]
    yes: bool,
    /// Reason to record in the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Print the plan, and deploy nothing; images are still built and pushed. The exit code is 8 if
    /// there are changes
    #[arg(long)]
    dry_run: bool,
    /// Output format of the plan
    #[arg(long, short, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// A release that's ready to be planned.
struct PreparedRelease {
    client: Client,
    request: v1::ReleaseRequest,
    notes: Vec<Note>,
    adoption: Option<Adoption>,
    seeds: Option<Seeds>,
}

/// A note from the conversion of a compose project.
struct Note {
    /// The service that it's about. `None` for the project as a whole.
    service: Option<String>,
    text: String,
}

fn route(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(service, _)| !service.contains(','));
    let (service, route) = parts.ok_or("write SERVICE=HOST, as in web=shop.example,tls=auto")?;
    route.parse::<IngressRoute>()?;
    Ok((service.to_owned(), route.to_owned()))
}

impl Run for Deploy {
    async fn run(self, client: &ClientArgs) -> Result {
        let data_dir = client.data_dir();
        let PreparedRelease { client, mut request, notes, adoption, seeds } =
            self.prepare(client).await?;
        let app = request.app.clone();

        let plan = release::plan(&client, &request).await?;
        request.expect_release = Some(plan.last_release);
        self.print_notes(&notes, &plan);

        // Without a change, the last release may still be running or paused.
        let is_unfinished = !plan.changed && has_unfinished_release(&client, &app).await?;
        let is_up_to_date = !plan.changed && !is_unfinished;
        if is_up_to_date && !self.dry_run {
            check_unchanged(&client, crate::problems::Subject::App(&app), &self.wait).await?;
            release::warn_of_nodes(&client).await;
        }

        let mut page = if is_unfinished {
            format!("No changes, but release {} of {app} hasn't finished\n", plan.number)
        } else {
            page(&app, &plan)?
        };
        page += &self.describe_newer_images(&request, &plan)?;
        if self.dry_run {
            page += &accept::describe(&plan.hazards);
        }
        output::ignore_broken_pipe(output::print(self.output, &plan, |_| page))?;

        if self.dry_run {
            return if plan.changed { Err(Error::code(Exit::Pending as u8)) } else { Ok(()) };
        }

        let accept = self.accept.with_yes(self.yes);
        accept.ask(&mut request, &plan.hazards)?;
        if let Some(seeds) = seeds {
            Box::pin(seeds.upload(&client, &plan, self.yes)).await?;
        }
        if let Some(adoption) = adoption {
            return Box::pin(adoption.hand_over(&client, request, &self.wait, self.yes, &data_dir))
                .await;
        }
        if is_up_to_date {
            if self.wait.wait_probation {
                release::follow(&client, &app, plan.number, &self.wait).await?;
            }
            return Ok(());
        }

        let number = if plan.changed {
            let call = async |request| Ok(client.apps().apply_release(change(request)?).await?);
            accept.send(&mut request, call).await?.into_inner().number
        } else {
            plan.number
        };
        output::say(format_args!("Deploying {app}, release {number}"));
        release::follow(&client, &app, number, &self.wait.awaiting_certificates()).await
    }
}

impl Deploy {
    /// Builds the request from the files and the flags, and connects to the cluster.
    async fn prepare(&self, client: &ClientArgs) -> Result<PreparedRelease> {
        let node_id = self.node(client)?;
        let mut prepared = match &self.files[..] {
            [directory] if directory.is_dir() && !self.adopt => {
                let request = self.read_manifests(directory)?;
                PreparedRelease {
                    client: client.connect().await?,
                    request,
                    notes: Vec::new(),
                    adoption: None,
                    seeds: None,
                }
            }
            _ => Box::pin(self.prepare_compose(client)).await?,
        };

        if !node_id.is_empty() {
            prepared.request.node_id = node_id;
        }
        prepared.request.reason = self.reason.clone().unwrap_or_default();
        prepared.request.once = self.overrides();
        prepared.request.prune = self.prune;
        prepared.request.accept = self.accept.names();
        prepared.request.refresh = self.refresh.members(&prepared.request)?;
        Ok(prepared)
    }

    /// Prints the notes that are relevant to this release, and the plan's warnings.
    fn print_notes(&self, notes: &[Note], plan: &v1::PlanReleaseResponse) {
        let is_changed = |name: &str| {
            plan.services
                .iter()
                .any(|service| service.name == name && service.action() != PlannedAction::None)
        };
        for note in notes {
            // The notes about an unchanged service were shown when it last changed.
            let is_relevant = note.service.as_deref().map_or(plan.changed, is_changed);
            if self.dry_run || is_relevant {
                output::say(format_args!("note: {}", note.text));
            }
        }

        for warning in &plan.warnings {
            output::say(format_args!("warning: {warning}"));
        }
    }

    /// The node that the app is to be tied to. Empty if that stays as it is.
    fn node(&self, client: &ClientArgs) -> Result<String> {
        if self.in_place {
            this_node(client, "--in-place")
        } else {
            Ok(self.on.clone().unwrap_or_default())
        }
    }

    /// The safety checks that flags override for this release only.
    fn overrides(&self) -> Option<v1::SafetyChecks> {
        let analysis = self.analysis.map(|mode| mode.to_string()).unwrap_or_default();
        let failure_action =
            self.failure_action.map(|action| action.to_string()).unwrap_or_default();

        let checks = v1::SafetyChecks { analysis, failure_action, ..Default::default() };
        (checks != v1::SafetyChecks::default()).then_some(checks)
    }

    fn load(&self) -> Result<Project> {
        let options = Options {
            directory: std::env::current_dir()?,
            files: self.files.clone(),
            env_files: self.env_files.clone(),
            profiles: self.profiles.clone(),
            name: self.app.clone(),
            environment: project::environment(),
            allow_unset: false,
        };
        let loaded = warren_compose::load(&options, &|file| std::fs::read_to_string(file))
            .map_err(project::invalid)?;

        let files =
            loaded.files.iter().map(|file| file.strip_prefix(&options.directory).unwrap_or(file));
        let files: Vec<_> = files.map(|file| file.to_string_lossy()).collect();
        if files.len() > 1 || output::is_verbose() {
            output::say(format_args!("Read {}", files.join(", ")));
        }
        Ok(loaded)
    }

    /// What this release keeps of the earlier ones.
    async fn deployed(&self, client: &Client, loaded: &Project) -> Result<Deployed> {
        let mut deployed =
            project::deployed(client, &warren_compose::app_name(&loaded.name)).await?;

        for removed in &self.removed_routes {
            let is_removed = |route: &IngressRoute| route.is_at(&removed.host, &removed.path);
            if !deployed.routes.values().flatten().any(is_removed) {
                let why = format!("--route-rm: no --route has added {}", removed.host_and_path());
                let hint =
                    "see `warren route ls`; if the route is in the compose file, delete it there";
                return Err(Error::usage(why).hint(hint));
            }

            for routes in deployed.routes.values_mut() {
                routes.retain(|route| !is_removed(route));
            }
        }
        Ok(deployed)
    }

    /// Converts the compose project, and builds and pushes its images.
    async fn prepare_compose(&self, client: &ClientArgs) -> Result<PreparedRelease> {
        let loaded = self.load()?;

        // Defer a connection error, so that the files are checked even without a cluster.
        let connection = client.connect().await;
        let deployed = match &connection {
            Ok(client) => self.deployed(client, &loaded).await?,
            Err(_) => Deployed::default(),
        };

        let servers =
            client.selected_context().ok().flatten().map(|context| context.ssh).unwrap_or_default();
        let convert = |images: &ImageConfigs| {
            let inputs = Inputs {
                tree: &project::LocalFiles,
                images,
                routes: &self.routes,
                ignored: &self.ignored,
                in_place: self.in_place || self.adopt,
                seeds_volumes: !servers.is_empty(),
                deployed: &deployed,
                unset_replicas: UnsetReplicas::Keep,
            };
            warren_compose::release(&loaded, &inputs).map_err(project::invalid)
        };

        // Convert without the images first, so that mistakes in the files show before anything is
        // built.
        let Release { plan: draft, request } = convert(&ImageConfigs::new())?;
        let refreshed = self.refresh.members(&request)?;
        project::warn_of_untracked(&draft);
        for warning in &draft.warnings {
            output::say(format_args!("warning: {warning}"));
        }

        if let Ok(connected) = &connection {
            let node_id = client.local_node().ok().flatten().unwrap_or_default();
            project::warn_of_moved_paths(connected, &loaded, &node_id).await;
        }

        let mut adoption = None;
        if self.adopt {
            adoption =
                Some(Adoption::find(this_node(client, "--adopt")?, &loaded.name, &draft).await?);
        }

        // Convert again once the images exist, this time with their configs.
        let client = connection?;
        let images = match &mut adoption {
            Some(adoption) => adoption.provide_images(&client, &draft).await?,
            None => {
                self.confirm_empty_volumes(&draft)?;
                project::build(&client, &draft).await?;
                project::inspect(&client, &draft, &refreshed).await?
            }
        };

        let Release { plan, mut request } = convert(&images)?;
        request.git_remote = project::git_remote(&loaded.directory);
        if let Some(adoption) = &mut adoption {
            adoption.adapt(&plan, &mut request).await?;
        }
        let notes = conversion_notes(&plan);
        let seeds = (!plan.seeds.is_empty()).then_some(Seeds { directories: plan.seeds, servers });
        Ok(PreparedRelease { client, request, notes, adoption, seeds })
    }

    fn confirm_empty_volumes(&self, plan: &Plan) -> Result {
        if plan.left_behind.is_empty() {
            return Ok(());
        }
        output::say(format_args!(
            "The files in {} aren't copied into the new volumes.",
            plan.left_behind.join(", ")
        ));
        confirm(self.yes || self.dry_run, "Start without that data?")
    }

    /// The services of a directory of manifests keep their names and networks.
    fn read_manifests(&self, directory: &Path) -> Result<v1::ReleaseRequest> {
        let mut members = Vec::new();
        for entry in directory.read_dir()? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "yaml" || extension == "yml") {
                for (document, _) in manifest::services(&file)?.services {
                    let spec = Some(convert::spec::render(&document));
                    members.push(v1::Member { spec, ..Default::default() });
                }
            }
        }

        if members.is_empty() || !self.routes.is_empty() {
            return Err(Error::usage(
                "a directory needs manifests named *.yaml, and those have their own routes",
            ));
        }

        let directory = directory.canonicalize()?;
        let default_name = directory.file_name().unwrap_or_default().to_string_lossy();
        let app = warren_compose::app_name(self.app.as_deref().unwrap_or(&default_name));
        Ok(v1::ReleaseRequest { app, members, ..Default::default() })
    }
}

/// This machine, as requests name it. `flag` needs it to be a manager.
fn this_node(client: &ClientArgs, flag: &str) -> Result<String> {
    let Some(id) = client.local_node()? else {
        let hint = format!("run `sudo warren deploy {flag}` there, in the project's directory");
        return Err(Error::usage(format!(
            "{flag} only works on a manager itself, without a login"
        ))
        .hint(hint));
    };
    Ok(format!("id:{id}"))
}

/// Attributes each note to the service that its compose key belongs to.
fn conversion_notes(plan: &Plan) -> Vec<Note> {
    let mut notes = Vec::new();
    for note in &plan.notes {
        // The trailing dots keep `services.web` from matching `services.web2`.
        let key = format!("{}.", note.key);
        let member =
            plan.members.iter().find(|member| key.starts_with(&format!("{}.", member.key)));
        let service = member.map(|member| member.spec.name.to_string());
        notes.push(Note { service, text: note.to_string() });
    }
    notes
}

async fn has_unfinished_release(client: &Client, app: &str) -> Result<bool> {
    let releases = release::get(client, app).await?.releases;
    Ok(releases.iter().any(|release| release.ended_unix_ms == 0))
}
