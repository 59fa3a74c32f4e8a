//! Gives the compose converter what it needs from this machine: files, whether Git tracks them, and
//! built images.

use crate::client::{Client, failover_request};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::push::{no_docker, push};
use futures::StreamExt as _;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use warren_compose::{Build, Deployed, FileTree, FileType, Plan, Problem, Project, Source};
use warren_core::spec::{FileKind, PullPolicy};
use warren_wire::v1;

/// More files don't fit into an upload, so there's no point in walking through the rest of a photo
/// library.
const FILES_MAX: usize = 10_000;
/// How many images are inspected at once.
const INSPECT_CONCURRENCY: usize = 8;
/// An inspection that takes longer than this is reported as a pull.
const PULL_NOTICE_AFTER: Duration = Duration::from_secs(3);
/// How long a node may take to pull an image.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(40 * 60);

/// All problems of a project as one error.
#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
pub fn invalid(problems: Vec<Problem>) -> Error {
    Error::usage(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\nerror: "))
}

/// The variables of this process, without those that aren't UTF-8.
pub fn environment() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// The files of this machine.
pub struct LocalFiles;

impl FileTree for LocalFiles {
    fn file_type(&self, path: &Path) -> io::Result<FileType> {
        let found = path.metadata()?;
        Ok(if found.is_dir() {
            FileType::Directory
        } else if found.permissions().mode() & 0o100 == 0 {
            FileType::Regular
        } else {
            FileType::Executable
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        directory.read_dir()?.map(|entry| Ok(entry?.file_name().into())).collect()
    }

    fn is_tracked(&self, file: &Path) -> bool {
        let Some(directory) = file.parent() else { return false };
        let Some(name) = file.file_name() else { return false };
        git_ls_files(directory, &["--cached"]).iter().any(|tracked| tracked == name)
    }

    fn tracked_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        // The index still has files that were deleted since the last commit.
        let mut files = git_ls_files(directory, &["--cached"]);
        files.retain(|file| directory.join(file).symlink_metadata().is_ok());
        Ok(files)
    }

    fn all_files(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut unvisited = vec![PathBuf::new()];
        while let Some(inner) = unvisited.pop() {
            for entry in directory.join(&inner).read_dir()? {
                let entry = entry?;
                let path = inner.join(entry.file_name());
                if entry.file_type()?.is_dir() {
                    unvisited.push(path);
                } else {
                    files.push(path);
                }
            }
            if files.len() > FILES_MAX {
                return Err(io::Error::other(format!("it has more than {FILES_MAX} files")));
            }
        }
        Ok(files)
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(file)
    }

    fn pack(&self, directory: &Path, files: &[PathBuf], empty: &[PathBuf]) -> io::Result<Vec<u8>> {
        warren_archive::pack(directory, files, empty)
    }
}

/// The files below `directory` that `git ls-files` lists with these options. Empty outside a
/// repository.
fn git_ls_files(directory: &Path, options: &[&str]) -> Vec<PathBuf> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z"]).args(options).current_dir(directory).stderr(Stdio::null());
    let listed = git.output().map(|output| output.stdout).unwrap_or_default();
    let names = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    names.map(|name| std::ffi::OsStr::from_bytes(name).into()).collect()
}

/// The remote `origin` of the repository that `directory` is in. Empty if there is none, or if it's
/// a local path.
pub fn git_remote(directory: &Path) -> String {
    let mut git = Command::new("git");
    // Under sudo, the repository belongs to another user. Reading its settings runs none of its
    // hooks.
    git.args(["-c", "safe.directory=*", "config", "--get", "remote.origin.url"]);
    let output = git.current_dir(directory).stderr(Stdio::null()).output();
    host_and_path(
        String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).trim(),
    )
}

/// Spells a repository in the same way whether it's cloned over HTTPS or SSH, and leaves out any
/// credentials.
fn host_and_path(remote: &str) -> String {
    const BYTES_MAX: usize = 256;
    let (authority, path) = match remote.split_once("://") {
        Some((_, rest)) => rest.split_once('/').unwrap_or_default(),
        None => remote.split_once(':').unwrap_or_default(),
    };

    let host =
        authority.rsplit('@').next().and_then(|host| host.split(':').next()).unwrap_or_default();
    let path = path.trim_matches('/').trim_end_matches(".git");
    let spelled = format!("{host}/{path}").to_lowercase();
    if host.is_empty() || spelled.len() > BYTES_MAX { String::new() } else { spelled }
}

/// Warns about the files that Compose would mount, but that an upload leaves out.
pub fn warn_of_untracked(plan: &Plan) {
    for upload in plan.uploads.values().filter(|upload| upload.kind == FileKind::Config) {
        let Source::Directory(directory) = &upload.source else { continue };
        let files = git_ls_files(directory, &["--others", "--directory", "--no-empty-directory"]);
        if files.is_empty() {
            continue;
        }

        let mut names: Vec<_> = files.iter().take(5).map(|file| file.to_string_lossy()).collect();
        if files.len() > names.len() {
            names.push("and more".into());
        }
        output::say(format_args!(
            "warning: {} is mounted without {}, which Git doesn't track: use `git add` or `secrets`",
            directory.display(),
            names.join(", ")
        ));
    }
}

/// Warns if the app mounts paths of this directory from another node than `node_id`, as it does
/// after a move.
pub async fn warn_of_moved_paths(client: &Client, project: &Project, node_id: &str) {
    let request = failover_request(v1::ListVolumesRequest::default());
    let Ok(listed) = client.volumes().list_all_volumes(request).await else { return };

    let app = warren_compose::app_name(&project.name);
    for volume in listed.into_inner().volumes {
        let is_in_project = Path::new(&volume.path).starts_with(&project.directory);
        if volume.app == app && is_in_project && volume.node_id != node_id {
            output::say(format_args!(
                "warning: {app} uses the {} of {}, so edits on this machine have no effect",
                volume.path, volume.node
            ));
        }
    }
}

/// What the cluster has of an app, which may be nothing.
pub async fn deployed(client: &Client, app: &str) -> Result<Deployed> {
    let mut deployed = Deployed::default();

    let volumes = client
        .volumes()
        .list_all_volumes(failover_request(v1::ListVolumesRequest::default()))
        .await?;
    deployed.volumes.extend(volumes.into_inner().volumes.into_iter().map(|volume| volume.name));

    let services = client
        .services()
        .list_all_services(failover_request(v1::ListServicesRequest::default()))
        .await?;
    for service in services.into_inner().services.into_iter().filter(|service| service.app == app) {
        let paths = service.spec.unwrap_or_default().mounts.into_iter().map(|mount| mount.bind);
        deployed.binds.extend(paths.filter(|path| !path.is_empty()).map(PathBuf::from));
    }

    let apps = client
        .apps()
        .list_all_apps(failover_request(v1::ListAppsRequest::default()))
        .await?
        .into_inner()
        .apps;
    let existing = apps.into_iter().find(|existing| existing.name == app).unwrap_or_default();
    for added in existing.added_routes {
        let route = added.route.parse().map_err(|why: String| Error::new(Exit::Failed, why))?;
        deployed.routes.entry(added.service).or_default().push(route);
    }
    Ok(deployed)
}

/// Builds and pushes the images that a plan builds.
pub async fn build(client: &Client, plan: &Plan) -> Result {
    for (image, build) in plan.builds() {
        let image = image.as_str();
        let found =
            client.images().find_blobs(failover_request(v1::FindBlobsRequest::default())).await?;
        output::say(format_args!("Building {image}"));
        docker_build(image, &build, &found.into_inner().platforms).await?;
        push(client, image, image, None).await?;
    }
    Ok(())
}

async fn docker_build(image: &str, build: &Build, platforms: &[String]) -> Result {
    let local_platform = format!(
        "linux/{}",
        std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64")
    );
    let mut docker = tokio::process::Command::new("docker");
    docker.args(["build", "--tag", image]);

    // Cross-build if no node has this machine's platform. Never add a second --platform, or buildx
    // would build both.
    let has_platform = build.arguments.iter().any(|argument| argument.starts_with("--platform="));
    if let Some(platform) = platforms.first()
        && !platforms.contains(&local_platform)
        && !has_platform
    {
        docker.arg(format!("--platform={platform}"));
    }

    if output::live() {
        docker.stdout(io::stderr());
    } else {
        docker.arg("--quiet").stdout(Stdio::null());
    }
    docker.args(&build.arguments).envs(&build.environment);

    let mut child = docker.stdin(Stdio::piped()).kill_on_drop(true).spawn().map_err(no_docker)?;
    if let Some(mut stdin) = child.stdin.take()
        && let Some(dockerfile) = &build.dockerfile
    {
        stdin.write_all(dockerfile.as_bytes()).await.map_err(no_docker)?;
    }

    if !child.wait().await?.success() {
        let why = format!("the build of {image} failed, so nothing was deployed");
        return Err(Error::new(Exit::Failed, why));
    }
    Ok(())
}

/// The configs of a plan's images, by name. The tags of the `refreshed` members are looked up
/// again.
pub async fn inspect(
    client: &Client,
    plan: &Plan,
    refreshed: &[String],
) -> Result<BTreeMap<String, serde_json::Value>> {
    let mut images = BTreeMap::new();
    for member in &plan.members {
        let template = &member.spec.template;
        let request =
            images.entry(template.image.to_string()).or_insert_with(|| v1::InspectImageRequest {
                image: template.image.to_string(),
                pull: template.pull.to_string(),
                app: plan.app.clone(),
                refresh: false,
            });

        // One member takes along all that share its image.
        let is_named = refreshed.iter().any(|name| name == member.spec.name.as_str());
        request.refresh |= is_named || template.pull == PullPolicy::Always;
    }

    let lookups = images.values().map(|request| inspect_image(client, request));
    let results: Vec<_> =
        futures::stream::iter(lookups).buffered(INSPECT_CONCURRENCY).collect().await;

    let mut configs = BTreeMap::new();
    let mut errors = Vec::new();
    for (image, result) in images.keys().zip(results) {
        match result {
            Ok(config) => {
                configs.insert(image.clone(), config);
            }
            Err(error) => errors.push(error),
        }
    }

    // Report all failures at once, with the exit code of the first.
    if let Some(first) = errors.first() {
        let messages: Vec<_> = errors.iter().map(Error::to_string).collect();
        return Err(Error { message: messages.join("\nerror: "), ..Error::code(first.exit) });
    }
    Ok(configs)
}

async fn inspect_image(
    client: &Client,
    message: &v1::InspectImageRequest,
) -> Result<serde_json::Value> {
    let image = &message.image;
    let mut request = failover_request(message.clone());
    request.set_timeout(INSPECT_TIMEOUT);

    let mut images = client.images();
    let mut call = std::pin::pin!(images.inspect_image(request));
    let response = match tokio::time::timeout(PULL_NOTICE_AFTER, &mut call).await {
        Ok(response) => response?,
        Err(_) => {
            output::say(format_args!("Pulling {image}"));
            call.await?
        }
    };
    Ok(serde_json::from_str(&response.into_inner().config).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #[test]
    fn remote_is_the_same_over_https_and_ssh_and_has_no_credentials() {
        for remote in [
            "https://ci:token@git.example/Acme/shop.git",
            "git@git.example:acme/shop.git",
            "ssh://git@git.example:2222/acme/shop/",
        ] {
            assert_eq!(super::host_and_path(remote), "git.example/acme/shop");
        }
        assert_eq!(super::host_and_path("/srv/git/shop"), "");
    }
}
