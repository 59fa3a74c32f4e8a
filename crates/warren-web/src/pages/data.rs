//! All data of the cluster, and how it's backed up.

use super::volumes;
use crate::api::read;
use crate::failure::Failure;
use crate::live;
use crate::page::{Page, Part, Signal, View};
use crate::visit::Visit;
use axum::Extension;
use axum::response::Response;
use maud::{Html, html};
use tonic::Code;
use warren_view::backups;
use warren_wire::v1;

struct Data;

/// Shows the page.
pub(super) async fn show(Extension(visit): Extension<Visit>) -> Response {
    live::respond(visit, Data).await
}

impl Page for Data {
    async fn load(&self, visit: &Visit) -> Result<View, Failure> {
        let api = visit.api();
        let bucket = match api.backups().get_backups(read(v1::GetBackupsRequest {})).await {
            Ok(response) => overview(response.get_ref()),
            // A token that's limited to some apps only sees their volumes.
            Err(denied) if denied.code() == Code::PermissionDenied => Html::default(),
            Err(status) => return Err(status.into()),
        };

        let volumes = volumes::list(api, None).await?;
        let table = if volumes.is_empty() {
            html! { p { "No service keeps data in a volume." } }
        } else {
            volumes::table(&volumes)
        };
        let parts = vec![Part::new("backups", bucket), Part::new("volumes", table)];
        Ok(View { title: "Data".to_owned(), parts, ..View::default() })
    }

    fn signals(&self) -> Vec<Signal> {
        vec![Signal::Events]
    }
}

fn overview(backups: &v1::GetBackupsResponse) -> Html {
    let state = backups.state.clone().unwrap_or_default();
    html! {
        @if backups.bucket.is_empty() {
            p.state.suspicious {
                strong { "No backups" } " Data that's only on a server is lost with it. "
                code { "warren backup setup" } " backs everything up to a bucket."
            }
        } @else {
            @if backups.drill {
                p.state.suspicious { strong { "No backups" } " This cluster was restored for practice." }
            } @else if backups.paused || backups.restored {
                p.state.suspicious { strong { "Paused" } " " code { "warren backup resume" } " resumes the backups." }
            }
            dl.facts {
                div { dt { "Bucket" } dd { code { (backups.bucket) } } }
                div { dt { "Last backup of the cluster's state" } dd { (backups::last(&state)) } }
            }
            @if !state.problem.is_empty() { p.problem { (state.problem) } }
        }
        @if !backups.unprotected_mounts.is_empty() {
            h2 { "Paths that Warren can't back up" }
            ul { @for mount in &backups.unprotected_mounts { li { (mount) } } }
        }
    }
}
