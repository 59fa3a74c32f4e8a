//! The identity of a caller.

use super::{Permission, Remote};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use tonic::Extensions;
use tonic::transport::server::UdsConnectInfo;
use warren_core::State;
use warren_core::objects::credentials::TokenScope;
use warren_core::objects::node::Role;
use warren_core::objects::service::Actor;
use warren_core::spec::RoleName;
use warren_core::time::WallTime;
use warren_wire::pki::{Fingerprint, TokenSecret};

/// The origin of callers that use this node's unix socket.
pub(super) const SOCKET: &str = "socket";

/// The authenticated sender of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A user of this machine, connected through the unix socket.
    Local {
        /// The user's id.
        uid: u32,
    },
    /// A node of the cluster.
    Node {
        /// The node's id.
        node: String,
        /// Whether the node is a manager in the cluster's state.
        manager: bool,
        /// The fingerprint of its key.
        key: Fingerprint,
    },
    /// The holder of an access token, verified by this manager or by the one that forwarded the
    /// call.
    Person {
        /// The token's name.
        name: String,
        /// Their roles, for permissions and for approvals.
        roles: BTreeSet<String>,
        /// The caller's address, taken from the connection.
        from: String,
        /// The apps to which the roles are limited.
        scope: Option<Arc<TokenScope>>,
    },
    /// A machine with a certificate of this cluster that is no longer a node.
    Removed {
        /// The id in its certificate.
        node: String,
        /// Its public key.
        key: Fingerprint,
    },
    /// An unauthenticated caller.
    Anonymous {
        /// The address of the caller.
        address: Option<IpAddr>,
    },
}

/// The permissions that users can have.
pub(crate) const PERMISSIONS: [Permission; 6] = [
    Permission::View,
    Permission::Deploy,
    Permission::Rollback,
    Permission::Approve,
    Permission::Host,
    Permission::Admin,
];

/// The built-in roles and their permissions.
const ROLES: &[(&str, &[Permission])] = &[
    ("admin", &PERMISSIONS),
    ("approver", &[Permission::View, Permission::Approve]),
    ("deployer", &[Permission::View, Permission::Deploy, Permission::Rollback]),
    ("host", &[Permission::Host]),
    ("operator", &[Permission::View, Permission::Rollback]),
    ("viewer", &[Permission::View]),
];

/// Whether a role alone allows any calls. `host` only adds a permission for deployers. Any other
/// role is a name that approvals can ask for.
pub(crate) fn opens_calls(role: &RoleName) -> bool {
    ROLES.iter().any(|(known, needs)| *known == role.as_str() && needs.contains(&Permission::View))
}

/// The roles that have a permission.
pub(crate) fn roles_with(need: Permission) -> impl Iterator<Item = &'static str> {
    ROLES.iter().filter(move |(_, needs)| needs.contains(&need)).map(|(role, _)| *role)
}

/// Whether the node with `key` is a manager; `None` if no node has that key. `is_pinned` takes
/// precedence, because a stale state may have the leader as a worker, or not at all.
fn is_manager(
    key: &Fingerprint,
    state: &State,
    is_pinned: impl Fn(&Fingerprint) -> bool,
) -> Option<bool> {
    match state.node_with_key(&key.to_string()) {
        Some(node) => Some(node.role == Role::Manager || is_pinned(key)),
        None if is_pinned(key) => Some(true),
        None => state.cluster().is_none().then_some(false),
    }
}

impl Principal {
    /// Identifies the sender of a request from its extensions. `state` has the keys of the nodes.
    /// `is_pinned` accepts the keys of managers that `state` may be too old to know, and must
    /// reject all keys while it's current.
    #[must_use]
    pub fn of(
        extensions: &Extensions,
        state: &State,
        is_pinned: impl Fn(&Fingerprint) -> bool,
    ) -> Self {
        if let Some(local) = extensions.get::<UdsConnectInfo>() {
            return match &local.peer_cred {
                Some(peer) => Self::Local { uid: peer.uid() },
                None => Self::Anonymous { address: None },
            };
        }

        let Some(remote) = extensions.get::<Remote>() else {
            return Self::Anonymous { address: None };
        };
        let address = Some(remote.connection.peer().ip());
        let Some(peer) = remote.peer.clone() else {
            return Self::Anonymous { address };
        };

        let Some(manager) = is_manager(&peer.key, state, is_pinned) else {
            return Self::Removed { node: peer.node, key: peer.key };
        };
        // The node chose the name in its certificate itself, so the state's name takes precedence.
        let node_id = state.node_with_key(&peer.key.to_string()).map(|node| node.id.to_string());
        Self::Node { node: node_id.unwrap_or(peer.node), manager, key: peer.key }
    }

    /// Returns the owner of the access token with this secret, if the token is valid at `now` of
    /// the wall clock.
    #[must_use]
    pub fn with_token(
        secret: &TokenSecret,
        state: &State,
        now: WallTime,
        address: Option<IpAddr>,
    ) -> Option<Self> {
        let hash = secret.hash();
        let token = state.access_tokens().find(|token| token.hash == hash)?;
        let roles = token.roles.iter().map(|role| role.as_str().to_owned()).collect();
        let name = token.name.as_str().to_owned();
        let from = address.map(|address| address.to_string()).unwrap_or_default();
        let scope = token.scope.clone().map(Arc::new);
        (token.expires > now).then_some(Self::Person { name, roles, from, scope })
    }

    /// The apps to which the caller is limited.
    pub(crate) fn scope(&self) -> Option<Arc<TokenScope>> {
        if let Self::Person { scope, .. } = self { scope.clone() } else { None }
    }

    /// Whether the caller has the permission for a call.
    #[must_use]
    pub(crate) fn may(&self, need: Permission) -> bool {
        match (self, need) {
            (_, Permission::Nothing)
            // Anyone who can open the socket could also write to the state directly.
            | (Self::Local { .. }, _)
            | (Self::Node { .. }, Permission::Node)
            | (Self::Node { manager: true, .. }, Permission::Manager) => true,
            (Self::Person { roles, .. }, need) => {
                let granted = ROLES.iter().filter(|(role, _)| roles.contains(*role));
                granted.flat_map(|(_, needs)| *needs).any(|granted| *granted == need)
            }
            (Self::Node { .. } | Self::Removed { .. } | Self::Anonymous { .. }, _) => false,
        }
    }

    /// Returns which of the roles `wanted` the caller has. Root on a manager could write the state
    /// itself, so it has all of them.
    #[must_use]
    pub fn roles(&self, wanted: &[RoleName]) -> Vec<RoleName> {
        match self {
            Self::Local { uid: 0 } => wanted.to_vec(),
            Self::Person { roles, .. } if roles.contains("admin") => wanted.to_vec(),
            Self::Person { roles, .. } => {
                wanted.iter().filter(|role| roles.contains(role.as_str())).cloned().collect()
            }
            Self::Local { .. }
            | Self::Node { .. }
            | Self::Removed { .. }
            | Self::Anonymous { .. } => Vec::new(),
        }
    }

    /// The caller's name for events and the history.
    #[must_use]
    pub fn actor(&self) -> Actor {
        let name = match self {
            Self::Local { uid: 0 } => "root".to_owned(),
            Self::Local { uid } => format!("uid {uid}"),
            Self::Node { node, .. } | Self::Removed { node, .. } => Actor::node(node).name,
            Self::Person { name, .. } => name.clone(),
            Self::Anonymous { address: Some(address) } => address.to_string(),
            Self::Anonymous { address: None } => "unknown".to_owned(),
        };
        Actor { name, from: self.from() }
    }

    /// Where the call came from, according to the connection.
    fn from(&self) -> String {
        match self {
            Self::Local { .. } => SOCKET.to_owned(),
            Self::Person { from, .. } => from.clone(),
            Self::Anonymous { address } => {
                address.map(|address| address.to_string()).unwrap_or_default()
            }
            Self::Node { .. } | Self::Removed { .. } => String::new(),
        }
    }

    /// The name and roles of the caller, for a manager that trusts this one.
    #[must_use]
    pub(super) fn vouch(&self) -> Option<(Actor, String)> {
        let roles = match self {
            Self::Local { .. } => "admin".to_owned(),
            Self::Person { roles, .. } => {
                roles.iter().map(String::as_str).collect::<Vec<_>>().join(",")
            }
            Self::Node { .. } | Self::Removed { .. } | Self::Anonymous { .. } => return None,
        };
        Some((self.actor(), roles))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Connection;
    use crate::tests::{cluster_of, hello};
    use std::time::{Instant, SystemTime};
    use warren_wire::internal::Hello;
    use warren_wire::pki::{
        Authority, CERTIFICATE_LIFETIME, CertificateRequest, NodeKey, Subject, from_pem,
    };

    #[test]
    fn node_is_identified_by_key_not_certificate_name() {
        let (manager, worker) = (NodeKey::generate().unwrap(), NodeKey::generate().unwrap());
        let state = cluster_of([
            Hello { manager: true, ..hello("m1", manager.fingerprint().to_string()) },
            hello("w1", worker.fingerprint().to_string()),
        ]);
        // An attacker with a stolen CA key can issue a manager certificate to a worker.
        let ca = Authority::generate("7", SystemTime::now()).unwrap();
        let request = CertificateRequest::parse(&worker.request().unwrap()).unwrap();
        let subject = Subject { node: "n1".to_owned(), manager: true };
        let forged = ca.sign(&request, &subject, SystemTime::now(), CERTIFICATE_LIFETIME).unwrap();
        let peer = Some(warren_wire::pki::peer_of(&from_pem(&forged).unwrap()).unwrap());
        let connection = Connection::new(([127, 0, 0, 1], 7400).into(), Instant::now());
        let mut extensions = Extensions::new();
        extensions.insert(Remote { connection, peer });
        let known = Principal::of(&extensions, &state, |_| false);
        let (node, key) = ("n2".to_owned(), worker.fingerprint());
        assert_eq!(known, Principal::Node { node, manager: false, key });
        assert!(!known.may(Permission::Manager));
    }

    #[test]
    fn manager_without_a_log_trusts_only_the_managers_it_joined() {
        let (current, former) = (Fingerprint([1; 32]), Fingerprint([2; 32]));
        let is_pinned = |key: &Fingerprint| *key == current;
        assert_eq!(is_manager(&current, &State::default(), is_pinned), Some(true));
        assert_eq!(is_manager(&former, &State::default(), is_pinned), Some(false));
    }
}
