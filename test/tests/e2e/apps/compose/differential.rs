//! Runs one project with `docker-compose up` and with `warren deploy`, and compares the containers.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::Value;
use warren_test::fleet::Fleet;
use warren_test::testbed;

use super::IMAGE;
use crate::apps::project::Project;
use crate::apps::{docker, fleet_with};

const SERVICES: [&str; 3] = ["process", "mounts", "host"];

/// Prints what a container sees from the inside.
const PROBE: &str = r#"
set -e
busybox id; pwd; busybox ls /sys/class/net | busybox grep -E '^(lo|eth)'
cat /proc/1/limits /proc/sys/kernel/hostname /proc/sys/kernel/domainname /proc/sys/net/core/somaxconn
busybox grep -E '^(Cap|NoNew|Seccomp:)' /proc/1/status
busybox env | busybox grep -v ^WARREN_
busybox awk '$2 ~ "^/mnt|^/dev/shm" { print $2, $3, $4 }' /proc/mounts
for path in /mnt/*; do [ ! -e $path ] || busybox stat -c '%n %F %a %u' $path; done
"#;

/// The settings in `docker inspect` that must be equal. Those that are only spelled differently show in [`PROBE`].
const CONFIG: &str = "Cmd Entrypoint OpenStdin StopTimeout Tty User WorkingDir";
const HOST_CONFIG: &str = "CgroupnsMode CpuShares DeviceCgroupRules Devices Init IpcMode LogConfig Memory \
    NanoCpus PidsLimit ReadonlyRootfs ShmSize UTSMode UsernsMode";

#[tokio::test]
async fn containers_are_the_same_as_under_compose() {
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let files = [
            ("compose.yaml", include_str!("options.yaml")),
            (".env", "PRIVATE=secret"),
            ("app.db", "rows"),
        ];

        // Each gets a directory of its own, so that Compose doesn't create the missing paths for Warren.
        let reference = Project::new(&fleet, &files)?;
        reference.expect(0, "docker-compose up --detach").await?;
        let expected = describe(&fleet, "com.docker.compose.service=")?;
        reference.expect(0, "docker-compose down --volumes").await?;

        let project = Project::new(&fleet, &files)?;
        for command in ["warren deploy --in-place", "warren deploy", "warren app restart"] {
            project.expect(0, command).await?;

            let found = describe(&fleet, "warren.service=options-")?;
            let missing = &expected - &found;
            let extra = &found - &expected;
            ensure!(found == expected, "after `{command}`: {extra:#?} instead of {missing:#?}");
        }

        project.expect(0, "warren app rm options --volumes --yes").await?;
        ensure!(docker(&fleet, 0, &["volume", "ls", "--quiet"])?.trim().is_empty());
        ensure!(project.path("app.db").exists() && project.path("relative").exists());
        Ok(())
    };
    testbed::or_skip(
        concat!(module_path!(), "::containers_are_the_same_as_under_compose"),
        Box::pin(run).await,
    );
}

/// One line for each fact about each service. A container has the label `prefix`, followed by its service's name.
fn describe(fleet: &Fleet, prefix: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut facts = BTreeSet::new();
    for service in SERVICES {
        let id =
            docker(fleet, 0, &["ps", "--quiet", &format!("--filter=label={prefix}{service}")])?;
        let inside = docker(fleet, 0, &["exec", id.trim(), "sh", "-c", PROBE])?;
        facts.extend(inside.lines().map(|line| format!("{service}: {line}")));

        let inspected: Value = serde_json::from_str(&docker(fleet, 0, &["inspect", id.trim()])?)?;
        for (section, keys) in [("Config", CONFIG), ("HostConfig", HOST_CONFIG)] {
            for key in keys.split(' ') {
                let value = inspected[0][section][key].to_string();
                if !["null", "[]", "false"].contains(&value.as_str()) {
                    facts.insert(format!("{service}: {key} is {value}"));
                }
            }
        }
    }
    Ok(facts)
}
