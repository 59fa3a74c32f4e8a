//! The caller's identity and permissions.

use crate::access::{PERMISSIONS, Principal, roles_with};
use warren_wire::v1;

/// Describes a caller.
pub(super) fn describe(caller: &Principal) -> v1::GetCallerResponse {
    let roles = match caller {
        Principal::Person { roles, .. } => roles.iter().cloned().collect(),
        Principal::Local { .. }
        | Principal::Node { .. }
        | Principal::Removed { .. }
        | Principal::Anonymous { .. } => Vec::new(),
    };
    let permissions = PERMISSIONS.map(|need| v1::Permission {
        name: need.label().to_owned(),
        granted: caller.may(need),
        roles: roles_with(need).map(str::to_owned).collect(),
    });
    let name = caller.actor().name;
    let permissions = permissions.into();
    v1::GetCallerResponse { name, roles, permissions, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(caller: &Principal) -> Vec<String> {
        let all = describe(caller).permissions.into_iter();
        all.filter(|one| one.granted).map(|one| one.name).collect()
    }

    #[test]
    fn callers_see_their_permissions_and_the_roles_for_the_others() {
        let roles = ["operator".to_owned(), "qa".to_owned()].into();
        let ann =
            Principal::Person { name: "ann".to_owned(), roles, from: String::new(), scope: None };
        let shown = describe(&ann);
        assert_eq!(shown.name, "ann");
        assert_eq!(shown.roles, ["operator", "qa"]);
        assert_eq!(granted(&ann), ["view", "rollback"]);
        let approve = shown.permissions.iter().find(|one| one.name == "approve").unwrap();
        assert_eq!(approve.roles, ["admin", "approver"]);
        assert_eq!(granted(&Principal::Local { uid: 0 }).len(), PERMISSIONS.len());
    }
}
