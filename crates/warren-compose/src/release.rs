//! Turns a project into the request for a release. `warren deploy` and Git sources both go through
//! here, and [`Inputs`] is all that may differ between them.

use crate::convert::paths::IN_PLACE;
use crate::convert::{Deployed, Facts, Member, Plan, Source, Upload, convert};
use crate::file_tree::{FileTree, classify};
use crate::load::Project;
use crate::node::{Position, Problem, relative_to};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use warren_core::objects::secret::{CONFIG_BYTES_MAX, SECRET_BYTES_MAX};
use warren_core::spec::FileKind;
use warren_wire::v1;

/// The configs of images as Docker reports them, by reference.
pub type ImageConfigs = BTreeMap<String, serde_json::Value>;

/// What a release depends on besides the compose files.
pub struct Inputs<'a> {
    /// The files that the project mounts.
    pub tree: &'a dyn FileTree,
    /// The images' volumes and health checks. Callers first pass none, to learn which images there
    /// are.
    pub images: &'a ImageConfigs,
    /// See [`Facts::routes`].
    pub routes: &'a [(String, String)],
    /// See [`Facts::ignored`].
    pub ignored: &'a [String],
    /// See [`Facts::in_place`].
    pub in_place: bool,
    /// See [`Facts::seeds_volumes`].
    pub seeds_volumes: bool,
    /// See [`Facts::deployed`].
    pub deployed: &'a Deployed,
    /// What happens to a service whose file names no number of replicas.
    pub unset_replicas: UnsetReplicas,
}

/// The meaning of an absent `replicas`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnsetReplicas {
    /// The service keeps its number, which somebody may have set with `warren service scale`.
    Keep,
    /// It has one task. In Git, a key that's left out has its default.
    One,
}

/// A project that's ready to be sent to the cluster.
#[derive(Debug)]
pub struct Release {
    /// Its services, builds and notes.
    pub plan: Plan,
    /// The request, with the content of all uploads.
    pub request: v1::ReleaseRequest,
}

/// Converts a project, and reads the files that it uploads.
///
/// # Errors
/// Every key that Warren can't honour, or else every upload that's unreadable or too large.
pub fn release(project: &Project, inputs: &Inputs<'_>) -> Result<Release, Vec<Problem>> {
    let facts = Facts {
        path: &|path| classify(inputs.tree, path),
        image: &|name| inputs.images.get(name).cloned().unwrap_or_default(),
        routes: inputs.routes,
        ignored: inputs.ignored,
        in_place: inputs.in_place,
        seeds_volumes: inputs.seeds_volumes,
        deployed: inputs.deployed,
    };
    let plan = convert(project, &facts)?;

    let mut uploads = Vec::new();
    let mut problems = Vec::new();
    for (name, upload) in &plan.uploads {
        match read_upload(inputs.tree, &plan, name, upload) {
            Ok(content) => {
                let kind = v1::FileKind::from(upload.kind).into();
                uploads.push(v1::Upload { kind, name: name.clone(), content });
            }
            Err(error) => {
                let display_name = match &upload.source {
                    Source::File(path) | Source::Directory(path) => {
                        format!("./{}", relative_to(path, &project.directory))
                    }
                    Source::EmptyDirectory | Source::Text(_) => name.clone(),
                };
                problems.push(Position::default().problem(&display_name, error));
            }
        }
    }
    if !problems.is_empty() {
        return Err(problems);
    }

    let request = v1::ReleaseRequest {
        app: plan.app.clone(),
        project: project.name.clone(),
        project_directory: project.directory.display().to_string(),
        members: plan.members.iter().map(|member| render(member, inputs.unset_replicas)).collect(),
        uploads,
        ..v1::ReleaseRequest::default()
    };
    Ok(Release { plan, request })
}

fn read_upload(
    tree: &dyn FileTree,
    plan: &Plan,
    name: &str,
    upload: &Upload,
) -> io::Result<Vec<u8>> {
    let content = match &upload.source {
        Source::Text(text) => text.clone().into_bytes(),
        Source::EmptyDirectory => tree.pack(Path::new("/"), &[], &plan.mount_points(name))?,
        Source::File(file) => tree.read(file)?,
        Source::Directory(directory) => {
            // A config only has what Git tracks, because viewers can read it.
            let mut files = match upload.kind {
                FileKind::Config => tree.tracked_files(directory)?,
                FileKind::Secret => tree.all_files(directory)?,
            };
            files.sort();
            tree.pack(directory, &files, &plan.mount_points(name))?
        }
    };

    let limit = match upload.kind {
        FileKind::Secret => SECRET_BYTES_MAX,
        FileKind::Config => CONFIG_BYTES_MAX,
    };
    if content.len() > limit {
        return Err(io::Error::other(format!(
            "it has {} KiB, and is uploaded as a {}, of at most {} KiB: put it in the image, \
             or {IN_PLACE}",
            content.len().div_ceil(1024),
            upload.kind,
            limit / 1024
        )));
    }
    Ok(content)
}

fn render(member: &Member, unset_replicas: UnsetReplicas) -> v1::Member {
    let mut spec: v1::ServiceSpec = warren_wire::convert::spec::render(&member.spec);
    if !member.has_replicas && unset_replicas == UnsetReplicas::Keep {
        spec.replicas = None;
    }

    let after = member.after.iter().map(|(name, condition)| (name.clone(), condition.to_string()));
    v1::Member {
        spec: Some(spec),
        after: after.collect(),
        optional: member.optional.clone(),
        restarts_with: member.restarts_with.clone(),
        runs: member.runs,
        added_routes: member.added_routes.clone(),
        external_volumes: member.external_volumes.clone(),
    }
}
