//! Gives the compose converter what it needs from this machine: files, Git's opinion of them, and built images.

use crate::client::{Client, patient};
use crate::error::{Error, Exit, Result};
use crate::output;
use crate::push::{no_docker, push};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use warren_compose::{Build, PathKind, Plan, Problem, Source};
use warren_core::objects::secret::CONFIG_BYTES_MAX;
use warren_core::spec::FileKind;
use warren_wire::v1;

/// How long a node may take to pull an image.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(40 * 60);

/// All problems of a project as one error.
#[expect(clippy::needless_pass_by_value, reason = "it's passed to map_err")]
pub fn invalid(problems: Vec<Problem>) -> Error {
    Error::usage(problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\nerror: "))
}

/// What a mounted path is.
pub fn kind_of(path: &Path) -> PathKind {
    let Ok(found) = path.metadata() else { return PathKind::Missing };
    if !found.is_dir() {
        let (directory, name) =
            (path.parent().unwrap_or(path), path.file_name().unwrap_or_default());
        let is_tracked = in_git(directory, &["--cached"]).iter().any(|it| it == name);
        return PathKind::File {
            is_executable: found.permissions().mode() & 0o100 != 0,
            is_tracked,
        };
    }
    // One that can't be read may well be a database's.
    let is_placeholder =
        |name: &std::ffi::OsStr| [".gitkeep", ".gitignore", ".keep"].iter().any(|it| name == *it);
    if path
        .read_dir()
        .is_ok_and(|all| all.flatten().all(|entry| is_placeholder(&entry.file_name())))
    {
        return PathKind::Missing;
    }
    let tracked = in_git(path, &["--cached"]);
    PathKind::Directory { is_tracked: tracked.iter().any(|file| !is_placeholder(file.as_os_str())) }
}

/// The files below `directory` that `git ls-files` lists with these options. Empty outside a repository.
fn in_git(directory: &Path, options: &[&str]) -> Vec<PathBuf> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z"]).args(options).current_dir(directory).stderr(Stdio::null());
    let listed = git.output().map(|output| output.stdout).unwrap_or_default();
    let names = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    names.map(|name| std::ffi::OsStr::from_bytes(name).into()).collect()
}

/// Warns about the files that Compose would mount, but that [`uploads`] leaves out.
pub fn warn_of_untracked(plan: &Plan) {
    for upload in plan.uploads.values().filter(|upload| upload.kind == FileKind::Config) {
        let Source::Directory(directory) = &upload.source else { continue };
        let files = in_git(directory, &["--others", "--directory", "--no-empty-directory"]);
        let mut names: Vec<_> = files.iter().take(5).map(|file| file.to_string_lossy()).collect();
        names.extend((files.len() > names.len()).then(|| "and more".into()));
        if !names.is_empty() {
            output::say(format_args!(
                "warning: {} is mounted without {}, which Git doesn't track: use `git add` or `secrets`",
                directory.display(),
                names.join(", ")
            ));
        }
    }
}

/// Reads the secrets and configs of a plan.
pub fn uploads(plan: &Plan) -> Result<Vec<v1::Upload>> {
    let read = |(name, upload): (&String, &warren_compose::Upload)| {
        let failed = |path: &Path, why: String| Error::usage(format!("{}: {why}", path.display()));
        let content = match &upload.source {
            Source::Text(text) => text.clone().into_bytes(),
            Source::File(path) | Source::Directory(path) => {
                let content = if path.is_dir() {
                    pack(plan, name, path, upload.kind == FileKind::Secret)
                } else {
                    std::fs::read(path)
                };
                let content = content.map_err(|error| failed(path, error.to_string()))?;
                if content.len() > CONFIG_BYTES_MAX {
                    let why = format!(
                        "it has {}, and an upload at most 500 KiB",
                        output::size(content.len() as u64)
                    );
                    return Err(
                        failed(path, why).hint("put it in the image instead of mounting it")
                    );
                }
                content
            }
        };
        let kind = upload.kind;
        Ok(v1::Upload { kind: v1::FileKind::from(kind).into(), name: name.clone(), content })
    };
    plan.uploads.iter().map(read).collect()
}

/// Packs a directory. A config only has what Git tracks, because viewers can read it.
fn pack(plan: &Plan, name: &str, directory: &Path, is_secret: bool) -> std::io::Result<Vec<u8>> {
    let mut files = if is_secret { Vec::new() } else { in_git(directory, &["--cached"]) };
    let mut left = Vec::from_iter(is_secret.then(PathBuf::new));
    while let Some(inner) = left.pop() {
        for entry in directory.join(&inner).read_dir()? {
            let entry = entry?;
            (if entry.file_type()?.is_dir() { &mut left } else { &mut files })
                .push(inner.join(entry.file_name()));
        }
    }
    files.retain(|file| directory.join(file).symlink_metadata().is_ok());
    files.sort();
    warren_drivers::archive::pack(directory, &files, &plan.mount_points(name))
}

/// Builds and pushes the images that a plan builds.
pub async fn build(client: &Client, plan: &Plan) -> Result {
    let builds = plan
        .members
        .iter()
        .filter_map(|it| Some((it.spec.template.image.as_str(), it.build.as_ref()?)));
    for (image, build) in builds.collect::<BTreeMap<_, _>>() {
        let found = client.images().find_blobs(patient(v1::FindBlobsRequest::default())).await?;
        output::say(format_args!("Building {image}"));
        docker_build(image, build, &found.into_inner().platforms).await?;
        push(client, image, image, None).await?;
    }
    Ok(())
}

async fn docker_build(image: &str, build: &Build, platforms: &[String]) -> Result {
    let own = format!(
        "linux/{}",
        std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64")
    );
    let mut docker = tokio::process::Command::new("docker");
    docker.args(["build", "--tag", image]);

    // With two of these flags, buildx would build for both platforms.
    let has_platform = build.arguments.iter().any(|argument| argument.starts_with("--platform="));
    if let Some(platform) = platforms.first()
        && !platforms.contains(&own)
        && !has_platform
    {
        docker.arg(format!("--platform={platform}"));
    }

    docker
        .args((!output::live()).then_some("--quiet"))
        .args(&build.arguments)
        .envs(&build.environment);
    let progress = if output::live() { std::io::stderr().into() } else { Stdio::null() };
    let mut child = docker
        .stdin(Stdio::piped())
        .stdout(progress)
        .kill_on_drop(true)
        .spawn()
        .map_err(no_docker)?;
    if let Some((mut input, text)) = child.stdin.take().zip(build.dockerfile.as_ref()) {
        input.write_all(text.as_bytes()).await.map_err(no_docker)?;
    }
    match child.wait().await?.success() {
        true => Ok(()),
        false => Err(Error::new(
            Exit::Failed,
            format!("the build of {image} failed, so nothing was deployed"),
        )),
    }
}

/// The configs of a plan's images, by name.
pub async fn inspect(client: &Client, plan: &Plan) -> Result<BTreeMap<String, serde_json::Value>> {
    use futures::StreamExt as _;
    let templates = plan.members.iter().map(|member| &member.spec.template);
    let images: BTreeMap<_, _> =
        templates.map(|it| (it.image.to_string(), it.pull.to_string())).collect();
    let lookups = images.into_iter().map(|(image, pull)| async move {
        let mut request =
            patient(v1::InspectImageRequest { image: image.clone(), pull, app: plan.app.clone() });
        request.set_timeout(INSPECT_TIMEOUT);
        let mut images = client.images();
        let mut call = std::pin::pin!(images.inspect_image(request));
        let found = match tokio::time::timeout(Duration::from_secs(3), &mut call).await {
            Ok(found) => found,
            Err(_) => {
                output::say(format_args!("Pulling {image}"));
                call.await
            }
        };
        Ok((image, serde_json::from_str(&found?.into_inner().config).unwrap_or_default()))
    });
    let found: Vec<Result<_>> = futures::stream::iter(lookups).buffered(8).collect().await;
    let failed: Vec<_> =
        found.iter().filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
    found.into_iter().collect::<Result<_>>().map_err(|first| Error {
        message: failed.join("\nerror: "),
        hint: String::new(),
        ..first
    })
}
