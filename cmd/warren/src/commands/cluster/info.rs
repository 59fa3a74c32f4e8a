//! `warren cluster info`

use crate::client::{ClientArgs, request};
use crate::commands::Run;
use crate::error::Result;
use crate::output::{self, OutputArgs};
use clap::Args;
use warren_core::cluster::membership::Quorum;
use warren_wire::v1;

/// Show the managers and the join tokens
///
/// This works without a leader too. It then shows what this manager knows.
#[derive(Args, Debug)]
pub struct Info {
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Info {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let response = client.clusters().get_cluster(request(v1::GetClusterRequest {})).await?;
        output::print(self.output.output, &response.into_inner(), text)
    }
}

/// The feature level of the cluster, the nodes that hold it back, and the version of Warren on this
/// manager.
fn level(cluster: &v1::GetClusterResponse) -> String {
    let held = match &cluster.level_held_back_by[..] {
        [] => String::new(),
        nodes => format!(", held back by {}", hostnames(nodes)),
    };
    format!("{}{held} (this manager runs Warren {})", cluster.feature_level, cluster.version)
}

/// Lists as many nodes as fit on a line.
pub(super) fn hostnames(nodes: &[String]) -> String {
    const SHOWN_MAX: usize = 5;
    match nodes.split_at(nodes.len().min(SHOWN_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

/// How many managers vote, and how many of them may fail.
fn votes(managers: &[v1::Manager]) -> String {
    let (up, down): (Vec<_>, Vec<_>) =
        managers.iter().filter(|manager| manager.votes).partition(|manager| manager.up);
    let quorum = Quorum { voters: up.len() + down.len(), up: up.len() };
    let down: Vec<&str> = down.iter().map(|manager| manager.hostname.as_str()).collect();

    let spare = match (quorum.may_fail(), quorum.voters, managers.len()) {
        (1.., _, _) => format!("{} of them can fail", quorum.may_fail()),
        (0, 3.., _) => {
            format!("cannot lose another until {} responds again or is replaced", down.join(", "))
        }
        (0, _, 0..=2) => "no fault tolerance: run at least three managers".to_owned(),
        (0, _, _) => "cannot lose any until the learners have caught up and vote".to_owned(),
    };
    format!("{}, {} up; {spare}", quorum.voters, quorum.up)
}

fn text(cluster: &v1::GetClusterResponse) -> String {
    let is_upgrading = !cluster.level_held_back_by.is_empty();
    let mut proxies = cluster.trusted_proxies.join(" ");
    if cluster.proxy_protocol {
        proxies += ", with the PROXY protocol";
    }

    let mut text = output::pairs(&[
        ("name", cluster.name.clone()),
        ("cluster", cluster.id.clone()),
        ("epoch", output::detail(cluster.epoch.to_string())),
        ("zone", cluster.zone.clone()),
        ("pool", cluster.pool.clone()),
        ("proxies", proxies),
        ("votes", votes(&cluster.managers)),
        ("term", output::detail(cluster.term.to_string())),
        ("level", if is_upgrading { level(cluster) } else { output::detail(level(cluster)) }),
        ("CA", cluster.ca_fingerprint.clone()),
        ("state", output::detail(format!("entry {} in {}", cluster.applied_index, cluster.store))),
    ]);

    text.push('\n');
    text += &manager_table(cluster);
    if !cluster.join_tokens.is_empty() {
        text.push('\n');
        text += &join_token_table(cluster);
    }
    text
}

fn manager_table(cluster: &v1::GetClusterResponse) -> String {
    let rows = cluster.managers.iter().map(|manager| {
        let role = match (manager.node_id == cluster.leader_id, manager.votes) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let status = match (manager.up, manager.problem.as_str()) {
            (true, _) => "up",
            (false, "") => "down",
            (false, problem) => problem,
        };
        let v1::Manager { node_id, hostname, address, .. } = manager.clone();
        vec![node_id, hostname, role.to_owned(), address, status.to_owned()]
    });
    output::brief_table(&["ID", "MANAGER", "ROLE", "ADDRESS", "STATUS"], &["ID"], rows)
}

fn join_token_table(cluster: &v1::GetClusterResponse) -> String {
    let rows = cluster.join_tokens.iter().map(|token| {
        let labels: Vec<_> =
            token.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let expires = output::moment(token.expires_unix_ms);
        vec![token.role().to_string(), expires, token.by.clone(), labels.join(", ")]
    });
    output::table(&["JOIN TOKEN", "EXPIRES", "CREATED BY", "LABELS"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{excerpt, sample};

    #[test]
    fn guide_sample_is_current() {
        let cluster = v1::GetClusterResponse {
            feature_level: 1,
            level_held_back_by: vec!["worker-2".into()],
            version: "0.2.0".into(),
            ..Default::default()
        };
        sample("upgrade.md", "<!-- sample: level", &excerpt(&text(&cluster), "level"));
    }

    #[test]
    fn fault_tolerance_accounts_for_managers_that_are_down() {
        let managers = |all: &[(bool, bool)]| -> Vec<v1::Manager> {
            let named = (1..).zip(all).map(|(id, (votes, up))| v1::Manager {
                hostname: format!("m{id}"),
                votes: *votes,
                up: *up,
                ..v1::Manager::default()
            });
            named.collect()
        };
        let (up, down, learner) = ((true, true), (true, false), (false, true));
        let cases: [(&[(bool, bool)], &str); 5] = [
            (&[up, up, up], "3, 3 up; 1 of them can fail"),
            (
                &[up, up, down],
                "3, 2 up; cannot lose another until m3 responds again or is replaced",
            ),
            (&[up, up, up, up, down], "5, 4 up; 1 of them can fail"),
            (&[up, learner], "1, 1 up; no fault tolerance: run at least three managers"),
            (
                &[up, learner, learner],
                "1, 1 up; cannot lose any until the learners have caught up and vote",
            ),
        ];
        for (all, expected) in cases {
            assert_eq!(votes(&managers(all)), expected);
        }
    }
}
