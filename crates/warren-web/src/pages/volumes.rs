//! The table of volumes with their backups, which the data page and the pages of apps show.

use crate::api::{Api, read};
use crate::failure::Failure;
use maud::{Html, html};
use warren_view::backups;
use warren_view::format::size;
use warren_wire::v1;

/// The volumes of one app, or all.
pub(super) async fn list(api: &Api, app: Option<&str>) -> Result<Vec<v1::Volume>, Failure> {
    let request = read(v1::ListVolumesRequest::default());
    let mut volumes = api.volumes().list_all_volumes(request).await?.into_inner().volumes;
    volumes.retain(|volume| app.is_none_or(|app| volume.app == app));
    Ok(volumes)
}

/// The table. Empty if there are no volumes.
pub(super) fn table(volumes: &[v1::Volume]) -> Html {
    html! {
        @if !volumes.is_empty() {
            h2 { "Volumes" }
            table {
                thead { tr { th { "Volume" } th.wide { "Used by" } th { "Node" } th { "Size" } th { "Last backup" } } }
                tbody { @for volume in volumes { (row(volume)) } }
            }
        }
    }
}

fn row(volume: &v1::Volume) -> Html {
    let status = volume.backup.clone().unwrap_or_default();
    html! {
        tr {
            td { (volume.name) small { (volume.path) } small { (volume.problem) } }
            td.wide {
                @if !volume.app.is_empty() { a href={ "apps/" (volume.app) } { (volume.app) } }
                small { (volume.tasks.join(", ")) }
            }
            td { (volume.node) }
            td {
                @if volume.size_partial { "over " }
                (volume.size_bytes.map_or_else(|| "unknown".to_owned(), size))
            }
            td {
                (backups::last(&status))
                small { (status.frequency) (status.exclusion) }
                @if !status.problem.is_empty() { small { strong { (status.problem) } } }
            }
        }
    }
}
