//! Lets users name a volume as their compose file does: `./data`, `/srv/media` or `db`.

use crate::client::{Client, request};
use crate::error::{Error, Exit, Result};
use crate::short_names;
use warren_core::spec::normalize_path;
use warren_wire::v1;

/// The name of the volume that `given` means. Anything that's neither a path nor a short name is
/// returned as it is, because it may be a new volume, or a deleted one that still has copies.
pub async fn resolve(client: &Client, given: &str) -> Result<String> {
    resolve_within(client, given, Reach::AnyApp).await
}

/// Whose short names count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    AnyApp,
    /// Only those of the project in the current directory. Repeating a deletion must not hit
    /// another app's volume.
    OwnProject,
}

pub(super) async fn resolve_within(client: &Client, given: &str, reach: Reach) -> Result<String> {
    let listed =
        client.volumes().list_all_volumes(request(v1::ListVolumesRequest::default())).await?;
    let volumes = listed.into_inner().volumes;
    let directory = std::env::current_dir().unwrap_or_default();

    let absolute = normalize_path(&directory.join(given).to_string_lossy());
    let is_path = given.starts_with(['.', '/']);

    let is_exact =
        |volume: &&v1::Volume| volume.name == given || (is_path && volume.path == absolute);
    let mut matches: Vec<_> = volumes.iter().filter(is_exact).collect();
    if matches.is_empty() {
        matches.extend(volumes.iter().filter(|volume| has_short_name(volume, given)));

        let project = short_names::current_app();
        let is_own = |volume: &&v1::Volume| Some(&volume.app) == project.as_ref();
        let is_own_only = reach == Reach::OwnProject || is_path;
        if is_own_only || matches.iter().any(is_own) {
            matches.retain(is_own);
        }
    }

    match &matches[..] {
        [only] => Ok(only.name.clone()),
        [] if is_path => Err(Error::new(Exit::NotFound, format!("no volume stands for {given}"))
            .hint("see `warren volume ls`")),
        [] => Ok(given.to_owned()),
        several => {
            let names: Vec<_> = several.iter().map(|volume| volume.name.as_str()).collect();
            Err(Error::usage(format!("{given} could be any of {}", names.join(", ")))
                .hint("name one of those"))
        }
    }
}

/// The same for `NAME` or `NAME@ID`. Returns the name and the ID.
pub(super) async fn resolve_copy<'g>(
    client: &Client,
    given: &'g str,
    reach: Reach,
) -> Result<(String, Option<&'g str>)> {
    match given.rsplit_once('@').filter(|(_, id)| !id.contains('/')) {
        Some((name, id)) => Ok((resolve_within(client, name, reach).await?, Some(id))),
        None => Ok((resolve_within(client, given, reach).await?, None)),
    }
}

/// Whether its compose file calls a volume `given`. On a laptop, a relative path isn't where it is
/// on the node.
fn has_short_name(volume: &v1::Volume, given: &str) -> bool {
    if !given.starts_with("./") {
        return volume.name == format!("{}_{given}", volume.app);
    }

    let ending = normalize_path(given);
    volume.path.ends_with(&ending)
        || volume.name == warren_compose::volume_for_path(&volume.app, &ending[1..])
}
