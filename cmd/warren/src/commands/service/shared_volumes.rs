//! The warning for a service whose tasks write to the same volume.

use warren_wire::v1;

/// Warns if several tasks of `new` write to the same volume. If they already did so in `old`, the
/// user knows.
pub fn warning(old: Option<&v1::Service>, new: Option<&v1::Service>) -> Option<String> {
    let spec = new?.spec.as_ref()?;
    let volume = shared_volume(spec)?;
    let is_known = old.and_then(|old| shared_volume(old.spec.as_ref()?)).is_some();
    (!is_known).then(|| {
        format!(
            "warning: all tasks of {} write to volume {volume}. This destroys the files of a database. To give each task \
             a volume of its own, add per-task to --mount (volume_per_task in a manifest)",
            spec.name
        )
    })
}

/// A volume to which several tasks write.
fn shared_volume(spec: &v1::ServiceSpec) -> Option<&str> {
    if spec.replicas() <= 1 {
        return None;
    }
    let mut written = spec.mounts.iter().filter(|mount| !mount.read_only);
    written.find(|mount| !mount.volume.is_empty()).map(|mount| mount.volume.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(replicas: u32, key: &str, read_only: bool) -> v1::Service {
        let mounts =
            serde_json::json!([{ "target": "/data", key: "data", "read_only": read_only }]);
        let spec = serde_json::json!({ "name": "db", "replicas": replicas, "mounts": mounts });
        let spec = warren_wire::convert::spec::render(&spec);
        v1::Service { spec: Some(spec), ..Default::default() }
    }

    #[test]
    fn shared_writable_volume_warns_once() {
        let shared = |replicas| service(replicas, "volume", false);
        for old in [None, Some(&shared(1))] {
            let warning = warning(old, Some(&shared(2))).unwrap();
            assert!(warning.contains("db write to volume data"), "{warning}");
            assert!(warning.contains("per-task"), "{warning}");
        }
        assert_eq!(warning(Some(&shared(2)), Some(&shared(3))), None);
        for new in [shared(1), service(2, "volume", true), service(2, "volume_per_task", false)] {
            assert_eq!(warning(None, Some(&new)), None);
        }
    }
}
