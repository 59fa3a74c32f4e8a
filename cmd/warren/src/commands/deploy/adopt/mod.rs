//! `warren deploy --adopt` takes over a project that Compose runs on this machine.
//!
//! This module makes the release match the containers, and changes none of them. [`handover`] does
//! that.

mod containers;
mod handover;
mod mounts;

use self::containers::{Container, Image, docker, inspect};
use self::mounts::Imports;
use crate::client::Client;
use crate::error::{Error, Exit, Result};
use crate::push::push;
use crate::{output, project};
use std::collections::{BTreeMap, BTreeSet};
use warren_compose::{ImageConfigs, Member, Plan};
use warren_core::id::Slot;
use warren_core::spec::{Mode, Mount};
use warren_wire::v1;

/// A running compose project.
pub(super) struct Adoption {
    /// This machine, as requests name it.
    node: String,
    project: String,
    containers: Vec<Container>,
    /// The exact images that the containers run, by service.
    pins: BTreeMap<String, String>,
    imports: Imports,
    /// The names of the running containers. Those of each stage only depend on earlier ones.
    stages: Vec<Vec<String>>,
}

impl Adoption {
    pub(super) async fn find(node: String, project: &str, plan: &Plan) -> Result<Self> {
        let containers = containers::list(project).await?;
        let running: Vec<_> =
            containers.iter().filter(|container| container.state.running).collect();
        if running.is_empty() {
            let hint = "check its name with `docker compose ls`, and pass that with -p";
            return Err(Error::new(
                Exit::Failed,
                format!("Compose isn't running {project} on this machine"),
            )
            .hint(hint));
        }

        for container in &running {
            let member = plan.members.iter().find(|member| container.belongs_to(&member.key));
            if member.is_none_or(|member| member.spec.mode == Mode::Job) {
                let why = format!(
                    "{} is running, and isn't a long-running service of these files",
                    container.name()
                );
                return Err(Error::new(Exit::Failed, why)
                    .hint("wait for it, stop it, or add its --profile or --file"));
            }
        }

        let stages = stages(plan, &running);
        Ok(Self {
            node,
            project: project.to_owned(),
            containers,
            pins: BTreeMap::new(),
            imports: Imports::new(),
            stages,
        })
    }

    /// Finds the images that the containers run, whatever their tags or Dockerfiles have become,
    /// and pushes the built ones. Returns the configs of all images.
    pub(super) async fn provide_images(
        &mut self,
        client: &Client,
        plan: &Plan,
    ) -> Result<ImageConfigs> {
        let mut configs = ImageConfigs::new();
        for member in &plan.members {
            let Some(container) = self.containers_of(member).first().copied() else { continue };
            let image = &member.spec.template.image;
            if !image.is_pushed()
                && without_latest(&container.config.image) != without_latest(image.as_str())
            {
                return Err(mismatch(&format!(
                    "{} runs {}, but the file says {image}",
                    container.name(),
                    container.config.image
                )));
            }

            let details: Image = inspect("image", &container.image).await?;
            if image.is_pushed() {
                push(client, &container.image, image.as_str(), None).await?;
            } else {
                let (repository, _) = image.repository_and_tag();
                let mut digests = details.repo_digests.into_iter().flatten();
                let digest = digests.find(|digest| {
                    digest.split('@').next().is_some_and(|name| repository.ends_with(name))
                });
                let pin = digest.unwrap_or_else(|| container.image.clone());
                self.pins.insert(member.spec.name.to_string(), pin);
            }
            configs.insert(image.to_string(), details.config);
        }

        let mut rest = plan.clone();
        rest.members.retain(|member| !configs.contains_key(member.spec.template.image.as_str()));
        project::build(client, &rest).await?;
        configs.extend(project::inspect(client, &rest, &[]).await?);
        Ok(configs)
    }

    /// Makes the request start what Compose is running, with the same data, and nothing else.
    pub(super) async fn adapt(&mut self, plan: &Plan, request: &mut v1::ReleaseRequest) -> Result {
        let mut hostnames = BTreeMap::new();
        let mut imports = Imports::new();

        for (member, requested) in plan.members.iter().zip(&mut request.members) {
            let containers = self.containers_of(member);
            for (slot, container) in (1..).zip(&containers) {
                mounts::compare(container, &member.spec, Slot(slot), &mut imports)
                    .map_err(|why| mismatch(&why))?;
            }

            requested.runs = false;
            let spec = requested.spec.get_or_insert_default();
            spec.pre_start.clear();

            if matches!(member.spec.mode, Mode::Replicated { .. })
                && member.spec.autoscale.is_none()
            {
                spec.replicas = Some(running_count(member, &containers));
                hostnames
                    .extend(hostname(member, &containers).map(|name| (spec.name.clone(), name)));
            }
        }

        // An app that isn't tied to its node can move later.
        let is_tied = plan.members.iter().map(|member| &member.spec.template).any(|template| {
            template.mounts.iter().any(Mount::ties_to_node)
                || template.container.network_mode.is_some()
        });
        if is_tied {
            request.node_id.clone_from(&self.node);
        }

        let volumes = existing_volumes(plan, &imports).await?;
        request.adoption = Some(v1::Adoption {
            node_id: self.node.clone(),
            volumes,
            hostnames,
            images: self.pins.clone(),
        });
        self.imports = imports;
        Ok(())
    }

    fn containers_of(&self, member: &Member) -> Vec<&Container> {
        let mut containers: Vec<_> =
            self.containers.iter().filter(|container| container.belongs_to(&member.key)).collect();
        containers.sort_by_key(|container| !container.state.running);
        containers
    }
}

/// A service that has exited may be a migration, so it doesn't start either.
fn running_count(member: &Member, containers: &[&Container]) -> u32 {
    let count = containers.iter().map(|container| u32::from(container.state.running)).sum();
    if count == 0 {
        let name = &member.spec.name;
        output::say(format_args!(
            "warning: {name} isn't running, and stays off until `warren service scale {name} 1`"
        ));
    }
    count
}

fn hostname(member: &Member, containers: &[&Container]) -> Option<String> {
    let template = &member.spec.template;
    if template.container.hostname.is_some() {
        return None;
    }
    if let [only] = containers {
        return Some(only.config.hostname.clone());
    }

    if containers.len() > 1 && template.writes_data() {
        output::say(format_args!(
            "warning: the replicas of {} get new hostnames",
            member.spec.name
        ));
    }
    None
}

/// The named volumes of the plan that this machine has, whether or not a container mounts them.
async fn existing_volumes(plan: &Plan, imports: &Imports) -> Result<Vec<String>> {
    let existing = docker(&["volume", "ls", "--quiet"]).await?;
    let mounted: BTreeSet<_> =
        plan.members.iter().flat_map(|member| member.spec.template.volumes(Slot(1))).collect();

    let kept = mounted.into_iter().filter(|name| !imports.contains_key(name)).map(String::from);
    Ok(kept.filter(|name| existing.lines().any(|line| line == name)).collect())
}

fn stages(plan: &Plan, running: &[&Container]) -> Vec<Vec<String>> {
    let mut stages = Vec::new();
    let mut left: Vec<_> = plan.members.iter().collect();

    // The loader refuses cycles, so each round takes at least one member.
    for _ in &plan.members {
        let names: BTreeSet<_> = left.iter().map(|member| member.spec.name.as_str()).collect();
        let ready = left.extract_if(.., |member| {
            member.after.iter().all(|(name, _)| !names.contains(name.as_str()))
        });

        let containers = ready.flat_map(|member| {
            running.iter().filter(|container| container.belongs_to(&member.key))
        });
        stages.push(containers.map(|container| container.name().to_owned()).collect::<Vec<_>>());
    }
    stages.retain(|stage| !stage.is_empty());
    stages
}

fn without_latest(image: &str) -> &str {
    image.trim_end_matches(":latest")
}

fn mismatch(why: &str) -> Error {
    Error::new(Exit::Failed, why).hint("nothing was changed; adopt the project with the files and variables that it was started with")
}
