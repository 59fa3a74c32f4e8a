//! Template options beyond the contract: mounts, ports, limits, resolvers and networks.

use super::{Engine, with_engine};
use crate::support::eventually;
use bollard::models::{HostConfig, NetworkCreateRequest, VolumeCreateRequest};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use warren_core::spec::{
    HealthCheck, Mount, MountKind, Port, Probe, Protocol, PullPolicy, VolumeName,
};
use warren_core::units::{Bytes, MilliCpu};
use warren_drivers::runtime::contract::Bench;
use warren_drivers::runtime::{ContainerKey, Dns, NetworkSpec, RuntimeError, label};

fn mount(kind: MountKind, read_only: bool) -> Mount {
    Mount { read_only, ..Mount::new(kind, "/mnt") }
}

async fn host_config(engine: &Engine, id: &ContainerKey) -> HostConfig {
    engine.docker.inspect_container(&id.0, None).await.unwrap().host_config.unwrap()
}

#[tokio::test]
async fn a_bind_mount_must_exist_and_can_be_read_only() {
    with_engine("a_bind_mount_must_exist_and_can_be_read_only", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().to_str().unwrap().to_owned();
        let mut spec = bench.spec(1, &["write", "/mnt/file", "hello"]);
        spec.template.mounts = vec![mount(MountKind::Bind(source.clone()), false)];
        let (_, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(0), "{output}");
        assert_eq!(std::fs::read_to_string(dir.path().join("file")).unwrap(), "hello");

        let mut spec = bench.spec(2, &["write", "/mnt/file", "again"]);
        spec.template.mounts = vec![mount(MountKind::Bind(source), true)];
        let (_, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(1));
        assert!(output.contains("Read-only"), "{output}");

        let mut spec = bench.spec(3, &["sleep"]);
        let source = "/no/such/directory".to_owned();
        spec.template.mounts = vec![mount(MountKind::Bind(source), false)];
        match bench.runtime.create(&spec).await {
            Err(RuntimeError::Refused { why, .. }) => assert!(why.contains("/no/such/directory")),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test]
async fn bad_security_options_are_not_an_engine_outage() {
    with_engine("bad_security_options_are_not_an_engine_outage", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        for (task, option) in [(1, "no-new-privileges:maybe"), (2, "seccomp=profile.json")] {
            let mut spec = bench.spec(task, &["sleep"]);
            spec.template.container.security_opt = vec![option.to_owned()];
            let started = async { bench.runtime.start(&bench.runtime.create(&spec).await?).await };
            let result = started.await;
            assert!(matches!(result, Err(RuntimeError::Refused { .. })), "{option}: {result:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn volume_outlives_its_task_and_tmpfs_does_not() {
    with_engine("volume_outlives_its_task_and_tmpfs_does_not", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let name = VolumeName::parse(&format!("v-{}", engine.scope.cluster)).unwrap();
        let mut spec = bench.spec(1, &["write", "/mnt/file", "kept"]);
        spec.template.mounts = vec![mount(MountKind::Volume(name.clone()), false)];
        let (id, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(0), "{output}");
        bench.runtime.remove(&id).await.unwrap();
        let mut spec = bench.spec(2, &["read", "/mnt/file"]);
        spec.template.mounts = vec![mount(MountKind::Volume(name), true)];
        assert_eq!(bench.output(&spec).await.unwrap().2, "kept");

        let mut spec = bench.spec(3, &["write", "/mnt/file", "gone"]);
        let size = Some(Bytes::from_mib(1));
        spec.template.mounts = vec![mount(MountKind::Tmpfs { size, options: Vec::new() }, false)];
        let (id, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(0), "{output}");
        let mounts = host_config(engine, &id).await.mounts.unwrap();
        let options = mounts[0].tmpfs_options.as_ref().unwrap();
        assert_eq!(options.size_bytes, Some(1 << 20));
    })
    .await;
}

#[tokio::test]
async fn image_volumes_never_become_anonymous_volumes() {
    with_engine("image_volumes_never_become_anonymous_volumes", async |engine| {
        let image = engine.image.replace(":v1", ":data");
        engine.import(&image, "VOLUME /mnt").await;
        let bench = Bench::new(engine).await.unwrap();
        let image = image.parse().unwrap();
        let image = bench.runtime.resolve(&image, PullPolicy::Never).await.unwrap();
        let mut spec = bench.spec(1, &["write", "/mnt/file", "kept"]);
        spec.image = image.clone();
        match bench.runtime.create(&spec).await {
            Err(RuntimeError::Refused { why, .. }) => {
                assert!(why.contains("--mount source=probe-mnt,target=/mnt"), "{why}");
            }
            other => panic!("{other:?}"),
        }
        let name = VolumeName::parse(&format!("v-{}", engine.scope.cluster)).unwrap();
        spec.template.mounts = vec![mount(MountKind::Volume(name), false)];
        let (id, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(0), "{output}");
        bench.runtime.remove(&id).await.unwrap();
        let mut next = bench.spec(2, &["read", "/mnt/file"]);
        (next.image, next.template.mounts) = (image, spec.template.mounts);
        assert_eq!(bench.output(&next).await.unwrap().2, "kept");
    })
    .await;
}

#[tokio::test]
async fn an_image_cannot_set_the_labels_of_warren() {
    with_engine("an_image_cannot_set_the_labels_of_warren", async |engine| {
        let image = engine.image.replace(":v1", ":label");
        let check = HealthCheck::new(Probe::Tcp { port: 1 });
        let check = serde_json::to_string(&check).unwrap();
        let labels = format!("LABEL {}='{check}' {}=x", label::HEALTH, label::TASK);
        engine.import(&image, &labels).await;
        let bench = Bench::new(engine).await.unwrap();
        let image = image.parse().unwrap();
        let mut spec = bench.spec(1, &["sleep"]);
        spec.image = bench.runtime.resolve(&image, PullPolicy::Never).await.unwrap();
        let id = bench.runtime.create(&spec).await.unwrap();
        let container = bench.runtime.inspect(&id).await.unwrap();
        assert_eq!((container.health, container.labels.task), (None, spec.labels.task));
    })
    .await;
}

#[tokio::test]
async fn a_container_has_the_health_check_of_its_image() {
    with_engine("a_container_has_the_health_check_of_its_image", async |engine| {
        let image = engine.image.replace(":v1", ":health");
        engine.import(&image, "HEALTHCHECK --retries=7 CMD [\"/probe\", \"ready\"]").await;
        let bench = Bench::new(engine).await.unwrap();
        let image = image.parse().unwrap();
        let mut spec = bench.spec(1, &["sleep"]);
        spec.image = bench.runtime.resolve(&image, PullPolicy::Never).await.unwrap();
        let id = bench.runtime.create(&spec).await.unwrap();
        let check = bench.runtime.inspect(&id).await.unwrap().health.unwrap();
        let command = ["/probe", "ready"].map(str::to_owned).to_vec();
        assert_eq!((check.probe, check.retries), (Probe::Exec { command }, 7));
    })
    .await;
}

#[tokio::test]
async fn a_volume_is_deleted_with_its_data_unless_a_task_runs_with_it() {
    let test = "a_volume_is_deleted_with_its_data_unless_a_task_runs_with_it";
    with_engine(test, async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let name = VolumeName::parse(&format!("v-{}", engine.scope.cluster)).unwrap();
        let with_volume = |task, args: &[&str]| {
            let mut spec = bench.spec(task, args);
            spec.template.mounts = vec![mount(MountKind::Volume(name.clone()), false)];
            spec
        };
        let written = bench.output(&with_volume(1, &["write", "/mnt/file", "old"])).await.unwrap();
        assert_eq!(written.1.code, Some(0), "{written:?}");
        let running = bench.run(&with_volume(2, &["sleep"])).await.unwrap();
        let refused = bench.runtime.remove_volume(&name.clone().into()).await;
        assert!(matches!(refused, Err(RuntimeError::Conflict { .. })), "{refused:?}");
        bench.runtime.kill(&running).await.unwrap();
        for _ in 0..2 {
            bench.runtime.remove_volume(&name.clone().into()).await.unwrap();
        }
        let (_, exit, output) =
            bench.output(&with_volume(3, &["read", "/mnt/file"])).await.unwrap();
        assert_ne!(exit.code, Some(0), "{output}");

        let mut own = bench.spec(4, &["sleep"]);
        own.template.mounts = vec![mount(MountKind::VolumePerTask(name.clone()), false)];
        let id = bench.runtime.create(&own).await.unwrap();
        let mounts = host_config(engine, &id).await.mounts.unwrap();
        assert_eq!(mounts[0].source, Some(format!("{name}-{}", own.labels.slot)));
    })
    .await;
}

#[tokio::test]
async fn the_data_of_a_volume_is_measured_on_the_disk() {
    with_engine("the_data_of_a_volume_is_measured_on_the_disk", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let name = VolumeName::parse(&format!("v-{}", engine.scope.cluster)).unwrap();
        assert_eq!(
            bench.runtime.measure_volume(&name.clone().into()).await,
            Ok(None),
            "there is no volume yet"
        );
        let mut spec = bench.spec(1, &["write", "/mnt/file", "kept"]);
        spec.template.mounts = vec![mount(MountKind::Volume(name.clone()), false)];
        let (_, exit, output) = bench.output(&spec).await.unwrap();
        assert_eq!(exit.code, Some(0), "{output}");
        let size =
            bench.runtime.measure_volume(&name.clone().into()).await.unwrap().expect("a size");
        assert!(size.bytes > Bytes(0) && !size.is_partial, "{size:?}");
    })
    .await;
}

#[tokio::test]
async fn a_volume_with_data_is_never_created_again() {
    with_engine("a_volume_with_data_is_never_created_again", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let name = VolumeName::parse(&format!("v-{}", engine.scope.cluster)).unwrap();
        let spec = |task, args: &[&str], existing: &[VolumeName]| {
            let mut spec = bench.spec(task, args);
            spec.template.mounts = vec![mount(MountKind::Volume(name.clone()), false)];
            spec.existing = existing.to_vec();
            spec
        };
        let existing = [name.clone()];
        let refused = bench.runtime.create(&spec(1, &["sleep"], &existing)).await;
        assert_eq!(refused, Err(RuntimeError::VolumeMissing { name: name.clone() }));
        assert!(engine.docker.inspect_volume(name.as_str()).await.is_err(), "it was created");

        let written = bench.output(&spec(2, &["write", "/mnt/file", "kept"], &[])).await.unwrap();
        assert_eq!(written.1.code, Some(0), "{written:?}");
        let read = spec(3, &["read", "/mnt/file"], &existing);
        assert_eq!(bench.output(&read).await.unwrap().2, "kept");
    })
    .await;
}

#[tokio::test]
async fn a_volume_that_was_not_made_for_services_is_refused() {
    with_engine("a_volume_that_was_not_made_for_services_is_refused", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let secret = tempfile::tempdir().unwrap();
        std::fs::write(secret.path().join("file"), "of the node").unwrap();
        let device = secret.path().to_str().unwrap().to_owned();
        // Volumes as an administrator would create them, for their own application or for services.
        for (name, labels, read) in [
            ("own", HashMap::new(), None),
            (
                "open",
                HashMap::from([(label::VOLUME.to_owned(), String::new())]),
                Some("of the node"),
            ),
        ] {
            let name = format!("{name}-{}", engine.scope.cluster);
            let options = [("type", "none"), ("o", "bind"), ("device", &device)];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let made = VolumeCreateRequest {
                name: Some(name.clone()),
                driver_opts: Some(options.into()),
                labels: Some(labels),
                ..Default::default()
            };
            engine.docker.create_volume(made).await.unwrap();
            let mut spec = bench.spec(1, &["read", "/mnt/file"]);
            let kind = MountKind::Volume(VolumeName::parse(&name).unwrap());
            spec.template.mounts = vec![mount(kind, true)];
            match (bench.runtime.create(&spec).await, read) {
                (Err(RuntimeError::Refused { what, why }), None) => {
                    assert!(what.contains(&name) && why.contains("--label warren.volume"), "{why}");
                }
                (Ok(_), Some(read)) => assert_eq!(bench.output(&spec).await.unwrap().2, read),
                other => panic!("{other:?}"),
            }
        }
    })
    .await;
}

#[tokio::test]
async fn host_port_maps_to_one_task() {
    with_engine("host_port_maps_to_one_task", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        // A port that was free a moment ago.
        let free = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let host = free.local_addr().unwrap().port();
        drop(free);
        let port = Port { name: None, container: 8080, protocol: Protocol::Tcp, host: Some(host) };
        let mut spec = bench.spec(1, &["serve", "8080"]);
        spec.template.ports = vec![port];
        bench.run(&spec).await.unwrap();
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, host));
        eventually("an answer on the host's port", async || {
            let Ok(mut stream) = TcpStream::connect(target).await else { return false };
            let mut response = String::new();
            stream.read_to_string(&mut response).await.is_ok() && response == "t1\n"
        })
        .await;
        let mut second = bench.spec(2, &["serve", "8080"]);
        second.template.ports = spec.template.ports.clone();
        let id = bench.runtime.create(&second).await.unwrap();
        match bench.runtime.start(&id).await {
            Err(RuntimeError::Conflict { why, .. }) => assert!(why.contains("port"), "{why}"),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test]
async fn limits_log_options_and_resolvers_are_applied() {
    with_engine("limits_log_options_and_resolvers_are_applied", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let mut spec = bench.spec(1, &["sleep"]);
        spec.template.resources.memory = Some(Bytes::from_mib(32));
        spec.template.resources.cpus = Some(MilliCpu(250));
        spec.template.resources.pids = Some(40);
        spec.dns = Dns {
            servers: vec![engine.network.gateway],
            search: vec!["warren".to_owned()],
            ..Dns::default()
        };
        let id = bench.run(&spec).await.unwrap();
        let host = host_config(engine, &id).await;
        assert_eq!((host.memory, host.memory_swap), (Some(32 << 20), Some(32 << 20)));
        assert_eq!((host.nano_cpus, host.pids_limit), (Some(250_000_000), Some(40)));
        assert_eq!(host.dns, Some(vec![engine.network.gateway.to_string()]));
        // The host's own search domains follow.
        assert_eq!(host.dns_search.unwrap()[0], "warren");
        assert_eq!(host.init, Some(true));
        let log = host.log_config.unwrap();
        assert_eq!(log.typ.as_deref(), Some("json-file"));
        let log = log.config.unwrap();
        assert_eq!((log["max-size"].as_str(), log["max-file"].as_str()), ("10485760", "3"));

        let mut spec = bench.spec(2, &["sleep"]);
        spec.template.resources.cpus = Some(MilliCpu(1_000_000));
        match bench.runtime.create(&spec).await {
            Err(RuntimeError::Refused { why, .. }) => assert!(why.contains("CPU"), "{why}"),
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test]
async fn a_network_is_found_by_its_label_and_never_taken() {
    with_engine("a_network_is_found_by_its_label_and_never_taken", async |engine| {
        let runtime = engine.runtime().await;
        runtime.prepare_network(&engine.network).await.unwrap();
        // The same name with a different subnet is a conflict.
        let mut bytes = engine.network.gateway.octets();
        bytes[2] ^= 1;
        let base = Ipv4Addr::new(bytes[0], bytes[1], bytes[2], 0);
        let other = NetworkSpec {
            subnet: ipnet::Ipv4Net::new(base, 24).unwrap(),
            gateway: Ipv4Addr::from(bytes),
            ..engine.network.clone()
        };
        match runtime.prepare_network(&other).await {
            Err(RuntimeError::Conflict { why, .. }) => {
                assert!(why.contains(&engine.network.subnet.to_string()), "{why}");
            }
            other => panic!("{other:?}"),
        }
        // So is the same subnet under a different name.
        let taken = NetworkSpec { name: "wt-taken".into(), ..engine.network.clone() };
        match runtime.prepare_network(&taken).await {
            Err(error @ RuntimeError::Conflict { .. }) => {
                assert!(error.to_string().contains("another subnet"), "{error}");
            }
            other => panic!("{other:?}"),
        }
    })
    .await;
}

#[tokio::test]
async fn a_foreign_network_of_our_name_is_a_conflict() {
    with_engine("a_foreign_network_of_our_name_is_a_conflict", async |engine| {
        let bench = Bench::new(engine).await.unwrap();
        let foreign = |name: &str| NetworkCreateRequest {
            name: name.to_owned(),
            // This label gets it cleaned up with the test. It has no node label, so it isn't ours.
            labels: Some(HashMap::from([(label::CLUSTER.into(), engine.scope.cluster.clone())])),
            internal: Some(true),
            ..Default::default()
        };
        let name = format!("{}x", engine.network.name);
        engine.docker.create_network(foreign(&name)).await.unwrap();
        let wanted = NetworkSpec { name, ..engine.network.clone() };
        match bench.runtime.prepare_network(&wanted).await {
            Err(RuntimeError::Conflict { why, .. }) => assert!(why.contains("not Warren's")),
            other => panic!("{other:?}"),
        }
        // A duplicate created later keeps new tasks from starting. That's a temporary conflict, not
        // the task's fault.
        if let Err(error) = engine.docker.create_network(foreign(&engine.network.name)).await {
            // Newer engines allow no duplicates.
            assert!(error.to_string().contains("already exists"), "{error}");
            return;
        }
        let id = bench.runtime.create(&bench.spec(1, &["sleep"])).await.unwrap();
        match bench.runtime.start(&id).await {
            Err(error @ RuntimeError::Conflict { .. }) => {
                assert!(error.to_string().contains("ambiguous"), "{error}");
            }
            other => panic!("{other:?}"),
        }
    })
    .await;
}
