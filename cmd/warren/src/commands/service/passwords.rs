//! Keeps the passwords that people write into their compose files out of plans.

use std::collections::BTreeMap;
use warren_core::spec::{REDACTED, ServiceSpec};

/// A variable counts as a password if its name contains one of these.
const SECRET_WORDS: [&str; 6] = ["PASS", "PWD", "SECRET", "TOKEN", "SALT", "CREDENTIAL"];

type Variables = BTreeMap<String, String>;

/// Redacts the variables of `spec` that look like passwords. Those that differ from `old` are
/// marked, or a diff would miss them.
pub(super) fn redact_passwords(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> ServiceSpec {
    let mut spec = spec.clone();
    let old = old.map(|old| &old.template);

    redact_variables(&mut spec.template.env, old.map(|old| &old.env));
    for (index, step) in spec.template.pre_start.iter_mut().enumerate() {
        let old_step = old.and_then(|old| old.pre_start.get(index));
        redact_variables(&mut step.env, old_step.map(|step| &step.env));
    }
    spec
}

fn redact_variables(variables: &mut Variables, old: Option<&Variables>) {
    for (name, value) in variables {
        if value.is_empty() || !(is_secret_name(name) || has_login(value)) {
            continue;
        }

        let old_value = old.and_then(|old| old.get(name));
        let has_changed = old_value.is_some_and(|old_value| old_value != value);
        *value = if has_changed { format!("{REDACTED} (changed)") } else { REDACTED.to_owned() };
    }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    // As a substring, `KEY` would match all of Keycloak's settings.
    let is_key = name.split('_').any(|word| word.ends_with("KEY"));
    let is_path = name.ends_with("_FILE");
    (is_key || SECRET_WORDS.iter().any(|word| name.contains(word))) && !is_path
}

/// Whether a value looks like a connection string with a password: `postgres://shop:secret@db`,
/// `shop:secret@tcp(db)`, `https://token@host` or `Server=db;Password=secret`.
fn has_login(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    if value.contains("password=") || value.contains("pwd=") {
        return true;
    }

    let Some((before_at, _)) = value.split_once('@') else { return false };
    match before_at.split_once("://") {
        Some((_, userinfo)) => userinfo.contains(':') || !userinfo.contains('/'),
        None => before_at.contains(':'),
    }
}

#[cfg(test)]
mod tests {
    use super::super::diff::{changes, text};
    use super::*;

    fn spec(variables: &[(&str, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
        for (name, value) in variables {
            spec.template.env.insert((*name).to_owned(), (*value).to_owned());
        }
        spec
    }

    #[test]
    fn passwords_are_told_from_other_settings() {
        assert!(["APP_KEY", "ApiKey", "MYSQL_PWD"].into_iter().all(is_secret_name));
        assert!(!["KEYCLOAK_URL", "DB_PASSWORD_FILE"].into_iter().any(is_secret_name));

        let logins = ["a:b@tcp(db)/x", "https://token@host", "jdbc:mysql://db/x?password=b"];
        assert!(logins.into_iter().all(has_login));
        assert!(!["https://host/@scope/name", "ann@shop.example"].into_iter().any(has_login));
    }

    #[test]
    fn plan_shows_that_a_password_has_changed_but_not_its_value() {
        let url = ("DATABASE_URL", "postgres://shop:hunter@/2@db/shop");
        let old = spec(&[("db_password", "hunter2"), ("DEBUG", "off"), url]);
        let new = spec(&[("db_password", "hunter3"), ("DEBUG", "off"), url]);
        assert_eq!(changes(Some(&old), &old).unwrap(), []);

        let created = text(&changes(None, &new).unwrap());
        let updated = text(&changes(Some(&old), &new).unwrap());
        for plan in [&created, &updated] {
            assert!(!plan.contains("hunter"), "{plan}");
            assert!(plan.contains("DATABASE_URL") && plan.contains("off"), "{plan}");
        }
        assert_eq!(updated.matches("(changed)").count(), 1, "{updated}");
    }
}
