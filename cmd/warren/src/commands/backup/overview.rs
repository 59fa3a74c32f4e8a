//! The state of all backups, for `warren backup ls` and `warren status`.

use crate::client::{Client, request};
use crate::error::Result;
use crate::output;
use serde::Serialize;
use std::collections::BTreeMap;
use warren_view::backups;
use warren_wire::v1;

/// No volume can have this name.
const STATE: &str = "(cluster state)";
const NOT_SET_UP: &str = "none: see `warren backup setup --help`";

/// The state of all backups.
#[derive(Serialize)]
pub struct Overview {
    #[serde(flatten)]
    cluster: v1::GetBackupsResponse,
    volumes: BTreeMap<String, v1::BackupStatus>,
}

impl Overview {
    pub async fn read(client: &Client) -> Result<Self> {
        let volumes = volumes(client).await?.into_iter();
        let volumes =
            volumes.map(|volume| (volume.name, volume.backup.unwrap_or_default())).collect();
        Ok(Self { cluster: cluster(client).await?, volumes })
    }

    /// Where backups go, in one line. Empty for a cluster with neither a bucket nor data.
    pub fn headline(&self) -> String {
        let v1::GetBackupsResponse { bucket, paused, unprotected_mounts, .. } = &self.cluster;
        let has_data = !self.volumes.is_empty() || !unprotected_mounts.is_empty();

        if self.cluster.drill {
            "none: this cluster is a drill".to_owned()
        } else if *paused {
            format!("{bucket}, paused: see `warren backup resume --help`")
        } else if bucket.is_empty() && has_data {
            NOT_SET_UP.to_owned()
        } else {
            bucket.clone()
        }
    }

    /// An indented line for each of up to `limit` volumes, worst first. Empty without a bucket.
    pub fn lines(&self, limit: usize) -> String {
        if self.cluster.bucket.is_empty() {
            return String::new();
        }
        let mut all = self.statuses();
        all.sort_by_key(|(_, status)| {
            (status.problem.is_empty(), !status.exclusion.is_empty(), status.last_unix_ms)
        });

        let mut text = String::new();
        for (name, status) in all.iter().take(limit) {
            let mut parts =
                vec![backups::last(status), status.exclusion.clone(), status.problem.clone()];
            parts.retain(|part| !part.is_empty());
            text += &format!("  {name}: {}\n", parts.join("; "));
        }
        if all.len() > limit {
            text += &format!("  and {} more in `warren backup ls`\n", all.len() - limit);
        }
        text
    }

    pub(super) fn page(&self) -> String {
        if self.cluster.bucket.is_empty() {
            return format!("backups: {NOT_SET_UP}\n");
        }

        let all = self.statuses();
        let rows = all.iter().map(|(name, status)| {
            let next = match status.next_unix_ms {
                _ if self.cluster.paused => "paused".to_owned(),
                Some(due) => output::moment(due),
                None => format!("never: {}", status.exclusion),
            };
            vec![(*name).to_owned(), backups::last(status), next, status.frequency.clone()]
        });
        let table = output::table(&["VOLUME", "LAST BACKUP", "NEXT", "SCHEDULE"], rows);
        let mut text = format!("backups: {}\n\n{table}", self.headline());

        for (name, status) in all.iter().filter(|(_, status)| !status.problem.is_empty()) {
            text += &format!("\n{name}: {}\n", status.problem);
        }
        if let Some(warning) = mount_warning(&self.cluster) {
            text += &format!("\n{warning}\n");
        }
        text
    }

    fn statuses(&self) -> Vec<(&str, &v1::BackupStatus)> {
        let volumes = self.volumes.iter().map(|(name, status)| (name.as_str(), status));
        volumes.chain(self.cluster.state.as_ref().map(|status| (STATE, status))).collect()
    }
}

pub(super) async fn cluster(client: &Client) -> Result<v1::GetBackupsResponse> {
    Ok(client.backups().get_backups(request(v1::GetBackupsRequest {})).await?.into_inner())
}

pub(super) async fn volumes(client: &Client) -> Result<Vec<v1::Volume>> {
    Ok(client
        .volumes()
        .list_all_volumes(request(v1::ListVolumesRequest::default()))
        .await?
        .into_inner()
        .volumes)
}

pub(super) fn mount_warning(cluster: &v1::GetBackupsResponse) -> Option<String> {
    if cluster.unprotected_mounts.is_empty() {
        return None;
    }
    Some(format!(
        "warning: these bind mounts aren't backed up: {}. Only those that `warren deploy` has given an app on one node are",
        cluster.unprotected_mounts.join(", ")
    ))
}
