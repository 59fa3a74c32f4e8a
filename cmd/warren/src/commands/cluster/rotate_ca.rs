//! `warren cluster rotate-ca`

use crate::client::{Client, ClientArgs, request};
use crate::commands::{Run, confirm};
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep};
use tonic::Code;
use warren_wire::v1;

/// How often the command polls the cluster for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// For this long after the CA was replaced, the command shows the progress of the nodes instead of
/// replacing it again.
const RECENT: Duration = Duration::from_secs(3600);

/// How long the cluster may have no leader. An election takes a second.
const LEADERLESS_MAX: Duration = Duration::from_secs(20);

/// Replace the certificate authority and the seal key after a manager was stolen
///
/// Anyone with the disk of a manager can sign certificates and decrypt the cluster's secrets.
/// Remove the stolen manager first, with `warren node demote` and `warren node rm`, because the
/// remaining managers get the new keys. Services keep running, and rollouts continue. If this
/// command is interrupted, the cluster continues the work. Run the command again to see the
/// progress. The command does not wait for unreachable nodes. It lists them, and they get new
/// certificates when they return.
///
/// Join tokens become invalid. Access tokens stay valid for users who are logged in, but
/// `warren login` needs new ones, because a token pins the CA. Replace the tokens and secrets that
/// the thief could read.
#[derive(Args, Debug)]
pub struct RotateCa {
    /// How long to wait until all reachable nodes have new certificates
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = crate::flags::parse::duration)]
    wait_timeout: Duration,
    /// Replace the CA again, even if it was replaced within the last hour
    #[arg(long)]
    again: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for RotateCa {
    async fn run(self, client: &ClientArgs) -> Result {
        // With few managers, a login does not recognise the new CA. This connection outlives the
        // change.
        let client = client.connect().await?;
        let mut rotation = poll(&client).await?;
        if self.again || is_first(&rotation) {
            confirm(self.yes, &question(&client).await?)?;
            let start = request(v1::RotateCaRequest { start: true });
            rotation = client.clusters().rotate_ca(start).await?.into_inner();
            output::say(format_args!("the cluster has a new CA: {}", rotation.ca_fingerprint));
        } else {
            let minutes = since(&rotation).as_secs() / 60;
            output::say(format_args!(
                "the CA was replaced {minutes}m ago; --again replaces it once more"
            ));
        }

        let rotation = self.await_completion(&client, rotation).await?;
        output::print(self.output.output, &rotation, text)
    }
}

impl RotateCa {
    async fn await_completion(
        &self,
        client: &Client,
        mut rotation: v1::RotateCaResponse,
    ) -> Result<v1::RotateCaResponse> {
        let started_at = Instant::now();
        let mut last_report = String::new();
        while !is_done(&rotation) {
            let remaining_work = remaining_work(&rotation);
            if started_at.elapsed() > self.wait_timeout {
                let why = format!("the CA is not replaced everywhere yet: {remaining_work}");
                return Err(Error::new(Exit::Unfinished, why).hint(
                    "the cluster continues. To see how far it is, run the command again. If a node that is named here \
                     does not belong to you any more, remove it with `warren node rm`",
                ));
            }

            if last_report != remaining_work {
                output::say(&remaining_work);
                last_report = remaining_work;
            }

            sleep(POLL_INTERVAL).await;
            // Keep polling while no manager is reachable, because the leader may be changing.
            match poll(client).await {
                Ok(next) => rotation = next,
                Err(failure) if failure.exit == Exit::Unreachable as u8 => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(rotation)
    }
}

/// Reads the progress of the rotation, and waits for a leader if there is none.
async fn poll(client: &Client) -> Result<v1::RotateCaResponse> {
    let started_at = Instant::now();
    loop {
        let request = request(v1::RotateCaRequest { start: false });
        match client.clusters().rotate_ca(request).await {
            Err(status)
                if status.code() == Code::Unavailable && started_at.elapsed() < LEADERLESS_MAX =>
            {
                sleep(POLL_INTERVAL).await;
            }
            response => return Ok(response?.into_inner()),
        }
    }
}

async fn question(client: &Client) -> Result<String> {
    let request = request(v1::GetClusterRequest {});
    let cluster = client.clusters().get_cluster(request).await?.into_inner();
    let managers: Vec<String> = cluster
        .managers
        .iter()
        .map(|manager| format!("{} ({})", manager.node_id, manager.address))
        .collect();
    Ok(format!(
        "Replace the CA of cluster {}? These managers get the new keys: {}. If one of them was stolen, remove it first.",
        cluster.id,
        managers.join(", ")
    ))
}

fn text(rotation: &v1::RotateCaResponse) -> String {
    let ca = &rotation.ca_fingerprint;
    let away = rotation.nodes_away.join(", ");
    match away.as_str() {
        "" => format!("all nodes have certificates of the CA {ca}\n"),
        away => format!(
            "all nodes that respond have certificates of the CA {ca}\nthese will renew when they return: {away}\n"
        ),
    }
}

/// Whether this command starts a rotation, rather than resuming an interrupted command.
fn is_first(rotation: &v1::RotateCaResponse) -> bool {
    rotation.replaced_unix_s == 0 || (is_done(rotation) && since(rotation) >= RECENT)
}

/// How long ago the CA was replaced.
fn since(rotation: &v1::RotateCaResponse) -> Duration {
    let at = UNIX_EPOCH + Duration::from_secs(rotation.replaced_unix_s.unsigned_abs());
    SystemTime::now().duration_since(at).unwrap_or_default()
}

fn is_done(rotation: &v1::RotateCaResponse) -> bool {
    rotation.secrets_to_reseal == 0 && rotation.nodes_to_renew.is_empty()
}

fn remaining_work(rotation: &v1::RotateCaResponse) -> String {
    let mut parts = Vec::new();
    if rotation.secrets_to_reseal != 0 {
        parts.push(format!("secrets to seal again: {}", rotation.secrets_to_reseal));
    }
    if !rotation.nodes_to_renew.is_empty() {
        let nodes = rotation.nodes_to_renew.join(", ");
        parts.push(format!("nodes without a new certificate: {nodes}"));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_nodes_are_listed_but_not_awaited() {
        let now = v1::RotateCaResponse {
            ca_fingerprint: "ab12".to_owned(),
            nodes_away: vec!["w1".to_owned(), "w2".to_owned()],
            ..v1::RotateCaResponse::default()
        };
        assert!(is_done(&now));
        assert!(text(&now).ends_with("these will renew when they return: w1, w2\n"));
    }

    #[test]
    fn a_repeated_command_shows_the_progress() {
        let node = || vec!["w1".to_owned()];
        let ago = |seconds: u64, nodes_to_renew| {
            let at = SystemTime::now() - Duration::from_secs(seconds);
            let replaced_unix_s = at.duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed();
            v1::RotateCaResponse { replaced_unix_s, nodes_to_renew, ..Default::default() }
        };
        assert!(!is_first(&ago(60, node())) && !is_first(&ago(60, Vec::new())));
        assert!(!is_first(&ago(7_200, node())) && is_first(&ago(7_200, Vec::new())));
        // A new leader has not heard from its nodes yet.
        assert!(is_first(&v1::RotateCaResponse { nodes_to_renew: node(), ..Default::default() }));
    }
}
