//! The limits that a new spec must respect. They're checked once, when a manager admits the spec,
//! and never when it's read from storage, so a later release can tighten them.

use super::require::{Checked, at_least, at_most, require};
use super::{
    COMMAND_BYTES_MAX, CONSTRAINTS_MAX, CONTAINER_LABELS_MAX, CPU_LIMIT_MIN, ENV_NAME_BYTES_MAX,
    FieldError, FileKind, HealthCheck, INTERVAL_MIN, LABEL_VALUE_BYTES_MAX, LABELS_MAX, LabelKey,
    MEMORY_LIMIT_MIN, MountKind, PATH_BYTES_MAX, PROBE_HEADERS_MAX, Probe, RESTART_DELAY_MIN,
    Resources, RestartPolicy, SPAN_MAX, STOP_AFTER_MIN, ServiceSpec, Template, USER_BYTES_MAX,
};
use crate::safe_text::{self, is_hidden};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;
use strum::IntoEnumIterator as _;

/// The key prefix of Warren's own labels.
pub const OWN_LABEL_PREFIX: &str = "warren.";

const NOT_ZERO: Duration = Duration::from_millis(1);

impl ServiceSpec {
    /// Checks the limits of each field, and then how the fields fit together. As in Docker, a
    /// resource limit of 0 and an empty user or working directory mean that there is none.
    ///
    /// # Errors
    /// The first invalid field, by its path in the manifest.
    pub fn admitted(mut self) -> Result<Self, FieldError> {
        fn clear<T: Default + PartialEq>(value: &mut Option<T>) {
            value.take_if(|value| *value == T::default());
        }

        let template = &mut self.template;
        clear(&mut template.resources.memory);
        clear(&mut template.resources.cpus);
        clear(&mut template.resources.pids);
        clear(&mut template.user);
        clear(&mut template.working_dir);
        clear(&mut self.placement.max_per_node);
        clear(&mut self.job.retries);

        self.template.check_process()?;
        self.check_runs()?;
        self.network.check()?;
        self.check_network_mode()?;
        self.check_volume_settings()?;
        self.template.container.check()?;
        check_resources(&self.template.resources).map_err(|error| error.within("resources"))?;
        if let Some(check) = &self.template.health {
            check_health(check).map_err(|error| error.within("health"))?;
        }
        if let Some(check) = &self.template.readiness {
            check_health(check).map_err(|error| error.within("readiness"))?;
        }

        check_restart(&self.restart).map_err(|error| error.within("restart"))?;
        at_least("update.healthy_deadline", self.update.healthy_deadline, NOT_ZERO)?;
        at_most("placement.constraints", self.placement.constraints.len(), CONSTRAINTS_MAX)?;
        at_most("placement.spread", self.placement.spread.len(), LABELS_MAX)?;
        check_labels("labels", &self.labels)?;
        check_container_labels(&self.template.labels)?;

        self.checked()
    }

    /// Refuses the settings that conflict with `network_mode`. A task outside the cluster's network
    /// has no address at which Warren could reach or confine it.
    fn check_network_mode(&self) -> Checked {
        let template = &self.template;
        let Some(mode) = &template.container.network_mode else { return Ok(()) };
        let owner = template.container.network_owner();
        require("network_mode", owner != Some(&self.name), || "name another service")?;

        let needs_address =
            |check: &HealthCheck| !matches!(check.probe, Probe::Exec { .. } | Probe::None);

        for (field, is_set) in [
            ("routes", !self.routes.is_empty()),
            ("publish", !self.publish.is_empty()),
            ("ports", !template.ports.is_empty()),
            // Docker takes these from the owner.
            ("hostname", owner.is_some() && template.container.hostname.is_some()),
            ("dns", owner.is_some() && !template.container.dns.is_empty()),
            ("extra_hosts", owner.is_some() && !template.container.extra_hosts.is_empty()),
            ("internal", self.network.internal),
            ("health", template.health.as_ref().is_some_and(needs_address)),
            ("readiness", template.readiness.as_ref().is_some_and(needs_address)),
        ] {
            require(field, !is_set, || {
                format!("doesn't work with `network_mode: {mode}`: remove one of them")
            })?;
        }
        Ok(())
    }
}

impl Template {
    pub(super) fn check_process(&self) -> Checked {
        check_command(self)?;
        check_paths(self)
    }
}

/// Checks labels that a user sets.
///
/// # Errors
/// There are too many, a key has Warren's prefix, or a value is too long or has an invisible
/// character.
pub fn check_labels(field: &str, labels: &BTreeMap<LabelKey, String>) -> Checked {
    at_most(field, labels.len(), LABELS_MAX)?;
    check_label_texts(field, labels)
}

/// A container may have more labels than a service, but they get no more space in total.
fn check_container_labels(labels: &BTreeMap<LabelKey, String>) -> Checked {
    let field = "container_labels";
    at_most(field, labels.len(), CONTAINER_LABELS_MAX)?;
    at_most(field, labels.values().map(String::len).sum(), LABELS_MAX * LABEL_VALUE_BYTES_MAX)?;

    // Long rules and scripts are written as YAML blocks.
    let on_one_line =
        labels.iter().map(|(key, value)| (key.clone(), value.replace(['\n', '\t'], " ")));
    check_label_texts(field, &on_one_line.collect())
}

fn check_label_texts(field: &str, labels: &BTreeMap<LabelKey, String>) -> Checked {
    for (key, value) in labels {
        let problem = if key.as_str().starts_with(OWN_LABEL_PREFIX) {
            format!("{key:?}: keys that begin with {OWN_LABEL_PREFIX:?} are reserved")
        } else if value.len() > LABEL_VALUE_BYTES_MAX {
            format!("{key}: the value is longer than {LABEL_VALUE_BYTES_MAX} bytes")
        } else if let Err(hidden) = safe_text::check(value) {
            format!("{key}: the value {hidden}")
        } else {
            continue;
        };
        return Err(FieldError::new(field, problem));
    }
    Ok(())
}

/// Checks the user that a task or a command runs as.
///
/// # Errors
/// It's neither a name, a uid nor `uid:gid`.
pub fn check_user(user: &str) -> Checked {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:$".contains(&byte);
    require("user", user.len() <= USER_BYTES_MAX && user.bytes().all(is_legal), || {
        format!("{user:.80?} is not a user: write a name, a uid or uid:gid")
    })
}

fn check_command(template: &Template) -> Checked {
    check_no_nul("command", &template.command)?;
    check_no_nul("args", &template.args)?;

    let mut names: BTreeSet<_> = template.env.keys().collect();
    for file in &template.files {
        let Some(name) = &file.env else { continue };
        let field = format!("{}s", file.kind);
        check_variable(&field, name)?;
        require(&field, names.insert(name), || format!("{name} is set twice: remove one"))?;
    }
    for (name, value) in &template.env {
        check_variable("env", name)?;
        require("env", !value.contains('\0'), || format!("{name}: the value contains a NUL byte"))?;
    }

    if let Some(user) = &template.user {
        check_user(user)?;
    }
    Ok(())
}

fn check_variable(field: &str, name: &str) -> Checked {
    let is_illegal = |c: char| c == '=' || c.is_whitespace() || is_hidden(c);
    let is_valid = (1..=ENV_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(is_illegal);
    require(field, is_valid, || {
        let name: String = name.chars().take(80).collect();
        format!(
            "{name:?} is not the name of a variable: write 1 to {ENV_NAME_BYTES_MAX} characters without '=', \
             blanks and control characters"
        )
    })
}

fn check_paths(template: &Template) -> Checked {
    if let Some(path) = &template.working_dir {
        check_absolute("working_dir", path)?;
    }

    for (i, mount) in template.mounts.iter().enumerate() {
        let target = format!("mounts[{i}].target");
        check_absolute(&target, &mount.target)?;
        let is_root = mount.target.bytes().all(|byte| byte == b'/');
        require(&target, !is_root, || "'/' is the image itself: mount below it")?;

        mount.check_settings().map_err(|error| error.within(&format!("mounts[{i}]")))?;
        if let MountKind::Bind(source) = &mount.kind {
            check_absolute(&format!("mounts[{i}].bind"), source)?;
        }
    }

    // A manifest lists secrets and configs separately, so each kind has its own indexes.
    for kind in FileKind::iter() {
        for (i, file) in template.files.iter().filter(|file| file.kind == kind).enumerate() {
            let field = format!("{kind}s[{i}].target");
            let path = &file.target;
            require(&field, !path.is_empty(), || "is missing: write the path of the file")?;
            check_absolute(&field, path)?;
            let is_clean = path.split('/').skip(1).all(|part| !part.is_empty() && part != ".");
            require(&field, is_clean, || {
                format!(
                    "{path:?} is not the path of a file: write it without '//', '/./' and a trailing '/'"
                )
            })?;
        }
    }
    Ok(())
}

fn check_resources(resources: &Resources) -> Checked {
    fn check<T: PartialOrd + Display>(
        key: &str,
        limit: Option<T>,
        min: T,
        reserved: Option<T>,
    ) -> Checked {
        let Some(limit) = limit else { return Ok(()) };
        require(key, limit >= min, || format!("{limit} is too low: write {min} or more"))?;

        let Some(reserved) = reserved else { return Ok(()) };
        require(&format!("reserve_{key}"), reserved <= limit, || {
            format!("{reserved} is more than the limit of {limit}: reserve less")
        })
    }

    check("memory", resources.memory, MEMORY_LIMIT_MIN, resources.reserve_memory)?;
    check("cpus", resources.cpus, CPU_LIMIT_MIN, resources.reserve_cpus)
}

fn check_health(check: &HealthCheck) -> Checked {
    at_least("interval", check.interval, INTERVAL_MIN)?;
    at_least("timeout", check.timeout, NOT_ZERO)?;

    // Only allow printable text in what goes into the request, because a line break would start
    // another header.
    let check_printable = |field: &str, text: &str| {
        let fits = text.len() <= PATH_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
        require(field, fits, || {
            format!("write at most {PATH_BYTES_MAX} printable characters without spaces")
        })
    };

    match &check.probe {
        Probe::Http { path, headers, .. } => {
            require("http.path", path.starts_with('/'), || {
                format!("{path:?} does not begin with '/': write it as in /health")
            })?;
            check_printable("http.path", path)?;

            at_most("http.headers", headers.len(), PROBE_HEADERS_MAX)?;
            for (name, value) in headers {
                let is_printable = value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
                require("http.headers", is_printable && value.len() <= PATH_BYTES_MAX, || {
                    format!("{name}: write at most {PATH_BYTES_MAX} printable characters")
                })?;
            }
            Ok(())
        }
        Probe::Exec { command } => {
            let has_program = command.first().is_some_and(|program| !program.is_empty());
            require(
                "exec.command",
                has_program,
                || "is empty: write an executable and its arguments",
            )?;

            // Each argument ends with a NUL byte.
            let bytes = command.iter().map(|arg| arg.len() + 1).sum();
            at_most("exec.command", bytes, COMMAND_BYTES_MAX)?;
            check_no_nul("exec.command", command)
        }
        Probe::Grpc { service, .. } => check_printable("grpc.service", service),
        Probe::Tcp { .. } | Probe::None => Ok(()),
    }
}

fn check_restart(policy: &RestartPolicy) -> Checked {
    at_least("delay", policy.delay, RESTART_DELAY_MIN)?;
    at_least("delay_max", policy.delay_max, policy.delay)?;
    at_least("window", policy.window, NOT_ZERO)?;

    let Some(after) = policy.on_disconnect.stop_after() else { return Ok(()) };
    require("on_disconnect", after <= SPAN_MAX, || "longer than a year")?;
    at_least("on_disconnect", after, STOP_AFTER_MIN)
}

/// Refuses relative paths, and `..`, which could escape a directory that services are allowed to
/// mount.
fn check_absolute(field: &str, path: &str) -> Checked {
    safe_text::check(path).map_err(|hidden| FieldError::new(field, hidden))?;
    at_most(field, path.len(), PATH_BYTES_MAX)?;
    require(field, path.starts_with('/'), || {
        format!("{path:?} is not absolute: write a path that begins with '/'")
    })?;
    let has_parent = path.split('/').any(|part| part == "..");
    require(field, !has_parent, || format!("{path:?} contains '..': write the final path"))
}

fn check_no_nul(field: &str, args: &[String]) -> Checked {
    match args.iter().position(|arg| arg.contains('\0')) {
        Some(i) => Err(FieldError::new(format!("{field}[{i}]"), "contains a NUL byte")),
        None => Ok(()),
    }
}
