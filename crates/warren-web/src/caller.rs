//! A visitor's identity and permissions in the cluster.

use warren_wire::v1;

/// A permission that some action needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Permission {
    /// To change services and to control their rollouts.
    Deploy,
    /// To return to an earlier version.
    Rollback,
    /// To approve a step of a rollout.
    Approve,
    /// To change the cluster itself.
    Admin,
}

impl Permission {
    /// Its name in the API.
    const fn name(self) -> &'static str {
        match self {
            Self::Deploy => "deploy",
            Self::Rollback => "rollback",
            Self::Approve => "approve",
            Self::Admin => "admin",
        }
    }
}

/// The visitor's identity, as reported by the cluster.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Caller(pub(crate) v1::GetCallerResponse);

impl Caller {
    /// The name, as events and the history show it.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Whether the visitor has this permission.
    pub(crate) fn may(&self, permission: Permission) -> bool {
        self.find(permission).is_some_and(|entry| entry.granted)
    }

    /// The roles with this permission, as in `operator or deployer`. An administrator has all
    /// permissions, so `admin` only appears if no other role is enough.
    pub(crate) fn roles_for(&self, permission: Permission) -> String {
        let roles: &[String] = self.find(permission).map_or(&[], |entry| entry.roles.as_slice());
        let others: Vec<&str> =
            roles.iter().map(String::as_str).filter(|role| *role != "admin").collect();
        if others.is_empty() { "admin".to_owned() } else { others.join(" or ") }
    }

    fn find(&self, permission: Permission) -> Option<&v1::Permission> {
        self.0.permissions.iter().find(|entry| entry.name == permission.name())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A caller with these permissions.
    pub(crate) fn caller(granted: &[&str]) -> Caller {
        let all: [(&str, &[&str]); 5] = [
            ("view", &["admin", "viewer"]),
            ("deploy", &["admin", "deployer"]),
            ("rollback", &["admin", "deployer", "operator"]),
            ("approve", &["admin", "approver"]),
            ("admin", &["admin"]),
        ];
        let permissions = all.map(|(name, roles)| v1::Permission {
            name: name.to_owned(),
            granted: granted.contains(&name),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        });
        let name = "ann".to_owned();
        let (permissions, cluster) = (permissions.into(), "production".to_owned());
        Caller(v1::GetCallerResponse { name, roles: Vec::new(), permissions, cluster })
    }

    #[test]
    fn a_missing_permission_names_the_roles_that_have_it() {
        let viewer = caller(&["view"]);
        assert!(!viewer.may(Permission::Deploy));
        assert_eq!(viewer.roles_for(Permission::Deploy), "deployer");
        assert!(caller(&["deploy"]).may(Permission::Deploy));
    }
}
