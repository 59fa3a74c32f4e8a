//! Starts the same image with Warren and with `docker run`, and requires a documented reason for
//! every difference.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use warren_test::fleet::Fleet;
use warren_test::{testbed, tree, wait};

use super::{docker, fleet_with};
use crate::node::SOON;

/// What a container sees from the inside, as `NAME=VALUE` lines.
const PROBE: &str = r#"
show() { name=$1; shift; echo "$name=$("$@" 2>&1 | tr '\0\n\t' '   ')"; }
only() { while read -r line; do case $line in $1) echo "$line" ;; esac; done; }
show pid1 cat /proc/1/cmdline
show user id
show directory pwd
show limits cat /proc/1/limits
show umask umask
show capabilities only 'CapBnd*' </proc/1/status
show seccomp only 'Seccomp*' </proc/1/status
show privileges only 'NoNewPrivs*' </proc/1/status
cut -d' ' -f2 /proc/mounts | show mounts sort
show shm stat -f -c %b /dev/shm
show /etc/resolv.conf cat /etc/resolv.conf
cut -f2 /etc/hosts | only '*[g-z]*' | show /etc/hosts sort
env | only '[!WH]*' | show environment sort
"#;

/// These differ between any two containers.
const INCIDENTAL: [&str; 4] =
    ["Config.Hostname", "Config.Image", "Config.AttachStdout", "Config.AttachStderr"];

#[tokio::test]
async fn every_difference_from_docker_run_is_documented() {
    let test = concat!(module_path!(), "::every_difference_from_docker_run_is_documented");
    testbed::or_skip(test, Box::pin(compare()).await);
}

async fn compare() -> anyhow::Result<()> {
    let fleet = fleet_with(1, &["nginx:v1", "postgres:v1"]).await?;
    let node = fleet.node(0);
    docker(&fleet, 0, &["network", "create", "compose"])?;
    let data = ["--env=POSTGRES_PASSWORD=x", "--mount=type=tmpfs,target=/var/lib/postgresql/data"];
    let mut different = BTreeSet::new();
    for (image, options, graceful) in [
        ("nginx:v1", &[][..], "gracefully shutting down"),
        ("postgres:v1", &data[..], "received fast shutdown request"),
    ] {
        let create = ["service", "create", "app", "--min-ready=0s", "--image", image];
        node.ok(&[&create, options, &["--set=resources.shm_size=96Mi"]].concat()).await?;
        let ours = docker(&fleet, 0, &["ps", "--quiet", "--filter=label=warren.service=app"])?;
        let theirs = docker(
            &fleet,
            0,
            &[&["run", "--detach", "--network=compose", "--shm-size=96m"], options, &[image]]
                .concat(),
        )?;
        let [ours, theirs] = [ours.trim(), theirs.trim()];
        let (a, b) = (describe(&fleet, ours).await?, describe(&fleet, theirs).await?);
        for key in a.keys().chain(b.keys()).filter(|key| a.get(*key) != b.get(*key)) {
            if !INCIDENTAL.contains(&&**key) && different.insert(key.clone()) {
                warren_test::say(&format!("{key}: {:?} instead of {:?}", a.get(key), b.get(key)));
            }
        }
        // Both get the image's stop signal. `docker logs --follow` exits with the container.
        let socket = fleet.bed().machine(0).engine.as_ref().context("an engine")?.socket();
        let follow = format!("docker --host=unix://{} logs --follow {ours} 2>&1", socket.display());
        let logs = tokio::process::Command::new("sh").args(["-c", &follow]).output();
        node.ok(&["service", "scale", "app=0"]).await?;
        let logs = String::from_utf8(logs.await?.stdout)?;
        ensure!(logs.contains(graceful), "{image} didn't get its stop signal: {logs}");
        docker(&fleet, 0, &["rm", "--force", theirs])?;
        node.ok(&["service", "rm", "app", "--yes"]).await?;
    }

    let mut documented = documented()?;
    let node_oom_score = std::fs::read_to_string(format!("/proc/{}/oom_score_adj", node.pid()?))?;
    if node_oom_score.starts_with('-') {
        documented.remove("HostConfig.OomScoreAdj");
    }

    compare_options(&fleet).await?;
    ensure!(
        different == documented,
        "found {different:#?}, but the guide explains {documented:#?}"
    );
    Ok(())
}

/// Each container option, as Warren's `--set` and as a flag of `docker run`. GPUs need hardware.
const OPTIONS: [(&str, &str); 18] = [
    // The same as the service's name, which Warren would otherwise add to `/etc/hosts` too.
    ("hostname=plain", "--hostname=plain"),
    ("domainname=shop.test", "--domainname=shop.test"),
    ("extra_hosts=['legacy:192.0.2.1']", "--add-host=legacy:192.0.2.1"),
    ("dns=[192.0.2.53]", "--dns=192.0.2.53"),
    ("dns_search=[corp.test]", "--dns-search=corp.test"),
    ("dns_opt=[rotate]", "--dns-option=rotate"),
    ("tty=true", "--tty"),
    ("stdin_open=true", "--interactive"),
    ("read_only=true", "--read-only"),
    ("ulimits.nofile=512:1024", "--ulimit=nofile=512:1024"),
    ("sysctls={net.core.somaxconn: '77'}", "--sysctl=net.core.somaxconn=77"),
    ("cap_drop=[CHOWN]", "--cap-drop=CHOWN"),
    ("cap_add=[NET_ADMIN]", "--cap-add=NET_ADMIN"),
    ("group_add=['44']", "--group-add=44"),
    ("security_opt=[no-new-privileges]", "--security-opt=no-new-privileges"),
    ("devices=['/dev/zero:/dev/blank:r']", "--device=/dev/zero:/dev/blank:r"),
    ("runtime=runc", "--runtime=runc"),
    ("resources.pids=99", "--pids-limit=99"),
];
/// This would mask the effects of the others. `--privileged` isn't compared: an engine that lacks
/// any capability, as one in a container may, can't start such a container.
const HOST_OPTIONS: [(&str, &str); 1] = [("pid=host", "--pid=host")];
/// Prints the effect of each option. A task also has Warren's own name server, search domain and
/// hostnames.
const EFFECTS: &str = r#"
cat /proc/sys/kernel/hostname /proc/sys/kernel/domainname /proc/sys/net/core/somaxconn
id; ulimit -Sn; ulimit -Hn; [ -t 0 ] && echo tty
[ $$ = 1 ] && echo first; touch /x 2>&1; head -c1 /dev/blank 2>&1 | od; ls /dev/kmsg 2>&1
for word in $(cat /etc/hosts /etc/resolv.conf); do
    case $word in 192.0.2.1|legacy|corp.test|rotate|plain|plain.*) echo $word ;; esac
done
while read -r line; do case $line in Cap*|NoNew*|Seccomp:*) echo "$line" ;; esac; done </proc/self/status
"#;

async fn compare_options(fleet: &Fleet) -> anyhow::Result<()> {
    for (name, options) in [("plain", &OPTIONS[..]), ("host", &HOST_OPTIONS)] {
        let sets: Vec<_> = options.iter().map(|(set, _)| format!("--set={set}")).collect();
        let create =
            ["service", "create", name, "--image=nginx:v1", "--restart=never", "--command="];
        let create = create.into_iter().chain(sets.iter().map(String::as_str));
        fleet.node(0).ok(&create.chain(["--", "sh", "-c", EFFECTS]).collect::<Vec<_>>()).await?;
        let ours = fleet.node(0).ok(&["service", "logs", name, "--raw"]).await?;
        let run = ["run", "--detach", "--network=compose", "--cap-drop=NET_RAW", "--entrypoint="]
            .into_iter()
            .chain(options.iter().map(|it| it.1));
        let id =
            docker(fleet, 0, &run.chain(["nginx:v1", "sh", "-c", EFFECTS]).collect::<Vec<_>>())?;
        docker(fleet, 0, &["wait", id.trim()])?;
        let theirs = docker(fleet, 0, &["logs", id.trim()])?;
        // Without the option, every container has its own hostname.
        let skipped = usize::from(name == "host");
        let [a, b] = [&ours, &theirs]
            .map(|text| text.lines().map(str::trim).skip(skipped).collect::<Vec<_>>());
        ensure!(a == b && ours.contains("CapBnd"), "{ours}\ninstead of\n{theirs}");
    }
    Ok(())
}

/// A container's settings in `docker inspect` that aren't empty, and the view from inside once its
/// server is PID 1.
async fn describe(fleet: &Fleet, container: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let inside = wait::until("the entrypoint has finished", SOON, async || {
        let inside = docker(fleet, 0, &["exec", container, "sh", "-c", PROBE])?;
        ensure!(
            inside.starts_with("pid1=nginx: master") || inside.starts_with("pid1=postgres"),
            "{inside}"
        );
        ensure!(
            !inside.contains("not found") && !inside.contains("=\n"),
            "a probe doesn't work: {inside}"
        );
        Ok(inside)
    })
    .await?;
    let inside = inside.lines().filter_map(|line| line.split_once('='));
    let mut facts: BTreeMap<_, _> =
        inside.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut inspected: Value = serde_json::from_str(&docker(fleet, 0, &["inspect", container])?)?;
    inspected.sort_all_objects();
    for part in ["Config", "HostConfig"] {
        for (name, value) in inspected[0][part].as_object().context(part)? {
            let value = value.to_string();
            if ![
                "null",
                "false",
                "0",
                "[]",
                "{}",
                r#""""#,
                "[0,0]",
                r#"{"MaximumRetryCount":0,"Name":"no"}"#,
                r#"{"MaximumRetryCount":0,"Name":""}"#,
            ]
            .contains(&&*value)
            {
                facts.insert(format!("{part}.{name}"), value);
            }
        }
    }
    Ok(facts)
}

/// The names in the first column of the guide's table.
fn documented() -> anyhow::Result<BTreeSet<String>> {
    let guide = std::fs::read_to_string(tree::root().join("docs/guides/runtimes.md"))?;
    let (_, section) =
        guide.split_once("## Differences from `docker run`").context("the section")?;
    let rows = section.lines().take_while(|line| !line.starts_with("## "));
    let cells = rows.filter_map(|row| row.strip_prefix("| ")?.split(" | ").next());
    Ok(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect())
}
