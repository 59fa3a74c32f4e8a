//! Translates a task's mounts, secrets and configs to the engine's API.

use crate::runtime::docker::client::{Client, READ_TIMEOUT};
use crate::runtime::{ContainerSpec, RuntimeError, label};
use bollard::models::{
    HostConfig, Mount, MountBindOptions, MountTmpfsOptions, MountType, MountVolumeOptions,
    MountVolumeOptionsDriverConfig,
};
use std::collections::{BTreeMap, HashMap};
use warren_core::spec::{self, MountKind};

/// Adds the mounts to `host`. The older `Binds` and `Tmpfs` are for what `Mounts` can only do in
/// recent engines.
pub(super) fn apply(spec: &ContainerSpec, host: &mut HostConfig) {
    let mut mounts = Vec::new();
    for mount in &spec.template.mounts {
        let target = &mount.target;
        let access = if mount.read_only { "ro" } else { "rw" };

        match &mount.kind {
            MountKind::Bind(source) if mount.create => {
                let propagation =
                    mount.propagation.map(|kind| format!(",{kind}")).unwrap_or_default();
                host.binds
                    .get_or_insert_default()
                    .push(format!("{source}:{target}:{access}{propagation}"));
            }
            MountKind::Tmpfs { size, options } if !options.is_empty() => {
                let size = size.map(|size| format!(",size={}", size.0)).unwrap_or_default();
                let options = format!("{access},{}{size}", options.join(","));
                host.tmpfs.get_or_insert_default().insert(target.clone(), options);
            }
            _ => mounts.push(translate(mount, spec)),
        }
    }

    // Bind-mount each of the task's files. The engine creates their parent directories in the
    // container.
    if let Some(files) = &spec.files {
        for target in &files.targets {
            let source = MountKind::Bind(files.source(target).display().to_string());
            let mount = spec::Mount { read_only: true, ..spec::Mount::new(source, target) };
            mounts.push(translate(&mount, spec));
        }
    }
    host.mounts = Some(mounts);
}

fn translate(mount: &spec::Mount, spec: &ContainerSpec) -> Mount {
    let common = Mount {
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        ..Default::default()
    };

    match &mount.kind {
        MountKind::Bind(source) => Mount {
            typ: Some(MountType::BIND),
            source: Some(source.clone()),
            bind_options: mount.propagation.map(|kind| MountBindOptions {
                propagation: kind.to_string().parse().ok(),
                ..Default::default()
            }),
            ..common
        },
        MountKind::Volume(_) | MountKind::VolumePerTask(_) => Mount {
            typ: Some(MountType::VOLUME),
            source: mount
                .kind
                .volume(spec.labels.slot)
                .map(|name| spec.location_of(name).to_string()),
            volume_options: Some(volume_options(mount)),
            ..common
        },
        MountKind::Tmpfs { size, .. } => Mount {
            typ: Some(MountType::TMPFS),
            tmpfs_options: size.map(|size| MountTmpfsOptions {
                size_bytes: Some(i64::try_from(size.0).unwrap_or(i64::MAX)),
                ..Default::default()
            }),
            ..common
        },
    }
}

/// How Docker creates the volume if it's missing.
fn volume_options(mount: &spec::Mount) -> MountVolumeOptions {
    let mut options = MountVolumeOptions::default();
    let mut labels = HashMap::from([(label::VOLUME.to_owned(), String::new())]);

    if !mount.driver_opts.is_empty() {
        labels.insert(label::DRIVER_OPTS.to_owned(), String::new());
        options.driver_config = Some(MountVolumeOptionsDriverConfig {
            name: Some("local".to_owned()),
            options: Some(mount.driver_opts.clone().into_iter().collect()),
        });
    }
    MountVolumeOptions { labels: Some(labels), ..options }
}

/// Refuses an existing volume whose options aren't those of its mount. Docker would ignore the new
/// ones. And leaving them out must not give a deployer without the role `host` the directory that
/// they point to.
pub(super) async fn check_driver_opts(
    client: &Client,
    spec: &ContainerSpec,
) -> Result<(), RuntimeError> {
    for mount in &spec.template.mounts {
        let Some(name) = mount.kind.volume(spec.labels.slot) else { continue };
        let what = format!("volume {name}");
        let name = spec.location_of(name).to_string();
        let found = match client
            .call(&what, READ_TIMEOUT, client.docker.inspect_volume(name.as_str()))
            .await
        {
            Err(RuntimeError::NotFound { .. }) => continue,
            found => found?,
        };

        let must_match =
            !mount.driver_opts.is_empty() || found.labels.contains_key(label::DRIVER_OPTS);
        if must_match && mount.driver_opts != found.options.into_iter().collect::<BTreeMap<_, _>>()
        {
            let why = "it was created with other driver_opts, and Docker can't change them: write the same ones, or \
                       choose another name";
            return Err(RuntimeError::Refused { what, why: why.to_owned() });
        }
    }
    Ok(())
}
