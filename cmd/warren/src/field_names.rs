//! Finds the flag that sets a field, so that an error names what the user typed.

/// The fields whose flags don't follow from their keys. The first match wins.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("name", "NAME"),
    ("args", "ARGS after --"),
    ("working_dir", "--workdir"),
    ("ports", "--port or --publish"),
    ("health.http.headers", "--health-header"),
    ("restart.condition", "--restart"),
    ("update.match", "--match-header or --match-cookie"),
    ("update.max_surge and", "--max-surge and --max-unavailable"),
    ("update.progress_deadline and", "--progress-deadline and --healthy-deadline"),
    ("analysis", "--fail-if"),
    ("roles", "--role"),
    ("reason", "--reason"),
    ("lifetime_ms", "--lifetime"),
    ("data_source", "--from"),
    ("max_pause_ms", "--max-pause"),
    ("max_downtime_ms", "--max-downtime"),
];

/// The flag that sets `field`, a path in the API such as `spec.health.interval`. Without such a
/// flag, the field itself. `exists` says whether there is a flag of this name.
pub fn flag_or(field: &str, exists: impl Fn(&str) -> bool) -> String {
    let field = key_of(field);
    let is_within = |start: &str| {
        let rest = field.strip_prefix(start);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[', ' ']))
    };
    if let Some((_, flag)) = EXCEPTIONS.iter().find(|(start, _)| is_within(start)) {
        return (*flag).to_owned();
    }

    // `stop.timeout` is --stop-timeout, `resources.memory` is --memory, and `mounts[0].target` is
    // --mount.
    let path = field.split('[').next().unwrap_or_default();
    let path = path.replace('_', "-");
    let keys: Vec<&str> = path.split('.').collect();

    let section = keys[0];
    let may_omit_section = ["update", "resources", "placement"].contains(&section);

    // Try longer subpaths first, and each in the singular before the plural.
    let mut candidates = (1..=keys.len())
        .rev()
        .flat_map(|length| keys.windows(length))
        .filter(|subpath| subpath[0] == section || may_omit_section)
        .map(|subpath| format!("--{}", subpath.join("-")))
        .filter(|name| name != "--restart" && name != "--health")
        .flat_map(|name| [name.trim_end_matches('s').to_owned(), name]);
    candidates.find(|name| exists(name)).unwrap_or_else(|| field.to_owned())
}

/// The key in a manifest for a path in the API.
pub fn key_of(field: &str) -> &str {
    field.strip_prefix("spec.").unwrap_or(field)
}

#[cfg(test)]
mod tests {
    #[test]
    fn fields_are_named_by_their_flags() {
        for (field, flag) in [
            ("spec.ports[1].host", "--port or --publish"),
            ("publish[0].to", "--publish"),
            ("mounts[0].target", "--mount"),
            ("spec.env", "--env"),
            ("health.interval", "--health-interval"),
            ("health.http.path", "--health-http"),
            ("readiness.retries", "readiness.retries"),
            ("resources.reserve_memory", "--reserve-memory"),
            ("placement.constraints[2]", "--constraint"),
            ("restart.delay_max", "restart.delay_max"),
            ("stop.timeout", "--stop-timeout"),
            ("update.max_surge", "--max-surge"),
            ("update.approve.min", "--approve-min"),
            ("update.hooks[0].key", "--hook"),
            ("canary.steps[1].weight", "--canary-steps"),
            ("analysis.metrics[2]", "--fail-if"),
            ("node_id", "node_id"),
        ] {
            let error = crate::flags::invalid(warren_core::spec::FieldError::new(field, "wrong"));
            assert_eq!(error.message, format!("{flag}: wrong"));
        }
    }
}
