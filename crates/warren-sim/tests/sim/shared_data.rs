//! Services that would write to the same directory of a node.

use crate::history::by;
use crate::releases::{accepting, deploy, finish, member, refused_hazards};
use serde_json::{Value, json};
use warren_core::command::Command;
use warren_core::objects::app::{AppChange, Outcome};
use warren_sim::Cluster;

fn service(name: &str, path: &str, node: &str) -> Value {
    json!({
        "name": name,
        "image": "pg",
        "mounts": [{ "bind": path, "target": "/data" }, { "bind": "/etc/localtime", "target": "/etc/localtime" }],
        "placement": { "constraints": [format!("node.hostname=={node}")] },
    })
}

/// The app `shop`, both of whose services write to `/srv/data` on the first node.
fn cluster_with_shop() -> Cluster {
    let mut cluster = Cluster::new(2, 1);
    let members = ["db", "tool"].map(|name| member(service(name, "/srv/data", "node-1"), 1, &[]));
    cluster.request(deploy(members.into())).unwrap();
    assert_eq!(finish(&mut cluster), Outcome::Succeeded);
    cluster
}

fn staging(manifest: Value, tag: u32) -> Command {
    let change = AppChange::Release {
        git_remote: String::new(),
        expect: None,
        members: vec![member(manifest, tag, &[])],
        node: None,
        prune: false,
        reason: String::new(),
    };
    Command::ChangeApp { name: "staging".parse().unwrap(), change, by: by() }
}

fn create(manifest: Value) -> Command {
    Command::CreateService { spec: Box::new(member(manifest, 1, &[]).spec), by: by() }
}

#[test]
fn only_writing_to_the_same_directory_of_the_same_node_is_a_hazard() {
    let mut reader = service("copy", "/srv/data", "node-1");
    reader["mounts"][0]["read_only"] = true.into();

    let cases = [
        (service("copy", "/srv/data", "node-1"), "shares-data:copy"),
        (service("copy", "/srv//data/", "node-1"), "shares-data:copy"),
        (service("copy", "/srv/data", "node-2"), ""),
        (service("copy", "/srv/data2", "node-1"), ""),
        (reader, ""),
    ];
    for (manifest, expected) in cases {
        for command in [staging(manifest.clone(), 1), create(manifest.clone())] {
            assert_eq!(refused_hazards(&mut cluster_with_shop(), command), expected, "{manifest}");
        }
    }
}

#[test]
fn sharing_on_purpose_is_accepted_once() {
    let mut cluster = cluster_with_shop();
    let copy = service("copy", "/srv/data", "node-1");
    cluster.request(accepting("shares-data:copy", staging(copy.clone(), 1))).unwrap();
    cluster.advance(crate::history::secs(600));

    assert_eq!(refused_hazards(&mut cluster, staging(copy, 2)), "");
}
