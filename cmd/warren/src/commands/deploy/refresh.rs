//! The flags of `warren deploy` that follow moved tags, and the message that suggests them.

use super::Deploy;
use crate::error::{Error, Result};
use clap::{Args, ValueEnum};
use warren_compose::service_name;
use warren_wire::v1;

/// Which image tags to look up again.
#[derive(Args, Debug)]
pub(super) struct RefreshArgs {
    /// Look this service's image tag up again, for all services and jobs that share it (repeatable)
    #[arg(long = "refresh", value_name = "SERVICE", conflicts_with = "adopt")]
    services: Vec<String>,
    /// When to look up image tags
    #[arg(long, value_enum, default_value_t, value_name = "WHEN", conflicts_with = "adopt")]
    pull: Pull,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Pull {
    /// If the app doesn't use the tag yet, or its `pull_policy` is `always`
    #[default]
    Missing,
    /// Now, for all services
    Always,
}

impl RefreshArgs {
    /// The members to refresh, by their full names.
    pub(super) fn members(&self, request: &v1::ReleaseRequest) -> Result<Vec<String>> {
        let all = member_names(request);

        let mut named = Vec::new();
        for given in &self.services {
            let Some(name) = full_name(request, given) else {
                let why = format!("--refresh: {} has no service {given}", request.app);
                return Err(Error::usage(why).hint(format!("its services are {}", all.join(", "))));
            };
            named.push(name);
        }
        Ok(if self.pull == Pull::Always { all } else { named })
    }
}

impl Deploy {
    /// Says which images have moved on in their registries, and how to release them. Empty if none
    /// has.
    pub(super) fn describe_newer_images(
        &self,
        request: &v1::ReleaseRequest,
        plan: &v1::PlanReleaseResponse,
    ) -> Result<String> {
        if plan.newer_images.is_empty() {
            return Ok(String::new());
        }

        let mut text = String::new();
        let mut words = self.project_flags();
        for v1::NewerImage { image, services } in &plan.newer_images {
            let names: Vec<_> = services.iter().map(|name| short_name(request, name)).collect();
            text += &format!("There's a newer image for {image} ({}).\n", names.join(", "));

            // The others move with the first.
            if let Some(first) = names.first() {
                words.push("--refresh".to_owned());
                words.push((*first).to_owned());
            }
        }

        let flags = shlex::try_join(words.iter().map(String::as_str)).map_err(Error::usage)?;
        let them = if plan.newer_images.len() == 1 { "it" } else { "them" };
        text += &format!("To release {them}, run: warren deploy {flags}\n");
        Ok(text)
    }

    /// The flags that another deploy needs to read the same project.
    fn project_flags(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |flag: &str, value: &str| words.extend([flag.to_owned(), value.to_owned()]);

        for file in &self.files {
            add("--file", &file.to_string_lossy());
        }
        if let Some(app) = &self.app {
            add("--app", app);
        }
        for file in &self.env_files {
            add("--env-file", &file.to_string_lossy());
        }
        for profile in &self.profiles {
            add("--profile", profile);
        }
        for key in &self.ignored {
            add("--ignore", key);
        }
        words
    }
}

fn member_names(request: &v1::ReleaseRequest) -> Vec<String> {
    let specs = request.members.iter().filter_map(|member| member.spec.as_ref());
    specs.map(|spec| spec.name.clone()).collect()
}

/// The member that a user means, by its name in the cluster or in the compose file.
fn full_name(request: &v1::ReleaseRequest, given: &str) -> Option<String> {
    let members = member_names(request);
    let candidates = [given.to_owned(), service_name(&request.app, given)];
    candidates.into_iter().find(|name| members.contains(name))
}

/// A member's name without that of its app, unless that would mean another member.
fn short_name<'a>(request: &v1::ReleaseRequest, member: &'a str) -> &'a str {
    match member.strip_prefix(&format!("{}-", request.app)) {
        Some(short) if full_name(request, short).as_deref() == Some(member) => short,
        Some(_) | None => member,
    }
}
