//! The table of volumes with their backups, which the pages of apps and nodes show.

use crate::api::{Api, read};
use crate::failure::Failure;
use maud::{Html, html};
use warren_view::backups;
use warren_view::format::size;
use warren_wire::v1;

/// The volumes of one app, or all. Empty if there are none.
pub(super) async fn table(api: &Api, app: Option<&str>) -> Result<Html, Failure> {
    let mut volumes = api
        .volumes()
        .list_all_volumes(read(v1::ListVolumesRequest::default()))
        .await?
        .into_inner()
        .volumes;
    volumes.retain(|volume| app.is_none_or(|app| volume.app == app));
    if volumes.is_empty() {
        return Ok(Html::default());
    }

    Ok(html! {
        h2 { "Volumes" }
        table {
            thead { tr { th { "Volume" } th { "Node" } th { "Size" } th { "Last backup" } } }
            tbody { @for volume in volumes { (row(volume)) } }
        }
    })
}

fn row(volume: v1::Volume) -> Html {
    let status = volume.backup.unwrap_or_default();
    html! {
        tr {
            td { (volume.name) }
            td { (volume.node) }
            td { (volume.size_bytes.map_or_else(|| "unknown".to_owned(), size)) }
            td {
                (backups::last(&status))
                small { (status.exclusion) strong { (status.problem) } }
            }
        }
    }
}
