//! How nodes join, change their role and are removed.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::id::NodeId;
use crate::objects::credentials::{
    ACCESS_ROLES_MAX, ACCESS_TOKENS_MAX, AccessToken, JOIN_TOKENS_MAX, JoinToken, Trust,
};
use crate::objects::event::NodeChange;
use crate::objects::node::{NodeFacts, Role};
use crate::objects::service::Actor;
use crate::spec::{LabelKey, RoleName};
use crate::time::WallTime;
use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many removed nodes are remembered, to tell them so if they return.
const REMOVED_KEYS_MAX: usize = 256;

impl State {
    /// The CA of the cluster. `None` in a cluster of one process, as in simulations.
    #[must_use]
    pub fn trust(&self) -> Option<&Arc<Trust>> {
        self.stored.trust.as_ref()
    }

    /// The join tokens, including expired ones.
    pub fn join_tokens(&self) -> impl ExactSizeIterator<Item = &JoinToken> {
        self.stored.join_tokens.iter().map(AsRef::as_ref)
    }

    /// The role that a join token grants at `now`. `hash` is the SHA-256 of its secret.
    ///
    /// # Errors
    /// There is no such token, or it has expired.
    pub fn role_of_token(&self, hash: &[u8; 32], now: WallTime) -> Result<Role, Rejection> {
        let refuse = |why: &str| Rejection::NotAdmitted(why.to_owned());
        let token = self.join_tokens().find(|known| known.hash == *hash).ok_or_else(|| {
            refuse("the join token is unknown or was revoked: `warren cluster token` creates a new one")
        })?;
        if token.expires <= now {
            return Err(refuse(
                "the join token has expired: `warren cluster token` creates a new one",
            ));
        }
        Ok(token.role)
    }

    pub(super) fn set_trust(
        &mut self,
        trust: Trust,
        replaces: &[u8],
    ) -> Result<Applied, Rejection> {
        match &self.stored.trust {
            None => {}
            Some(_) if replaces.is_empty() => return Err(Rejection::AlreadyInitialised),
            Some(current) if current.authority != replaces => {
                return Err(Rejection::Stale("the CA was replaced by somebody else".to_owned()));
            }
            // Managers keep only one seal key besides the current one.
            Some(_) if self.left_to_reseal() > 0 => {
                return Err(Rejection::NotNow(
                    "the CA is already being replaced: `warren cluster rotate-ca` shows the progress".to_owned(),
                ));
            }
            // Join tokens pin the old CA.
            Some(_) => self.stored.join_tokens.clear(),
        }

        self.stored.trust = Some(Arc::new(trust));
        Ok(Applied::Done)
    }

    pub(super) fn add_join_token(
        &mut self,
        now: Now,
        token: JoinToken,
    ) -> Result<Applied, Rejection> {
        // If the leader's clock is ahead, valid tokens look expired. So they are only deleted to
        // make room.
        if self.stored.join_tokens.len() >= JOIN_TOKENS_MAX {
            self.stored.join_tokens.retain(|known| known.expires > now.wall);
        }
        let what = "join tokens (revoke some with `warren cluster token --rotate`)";
        Rejection::limit(what, self.stored.join_tokens.len() + 1, JOIN_TOKENS_MAX)?;
        self.stored.join_tokens.push_back(Arc::new(token));
        Ok(Applied::Done)
    }

    /// The access tokens, including expired ones.
    pub fn access_tokens(&self) -> impl ExactSizeIterator<Item = &Arc<AccessToken>> {
        self.stored.access_tokens.values()
    }

    pub(super) fn add_access_token(
        &mut self,
        now: Now,
        token: AccessToken,
    ) -> Result<Applied, Rejection> {
        if !Actor::named(token.name.as_str()).is_person() {
            return Err(Rejection::NotNow(
                "Warren itself acts as `warren`: choose another name".into(),
            ));
        }

        // Delete expired tokens only to free room or the name: if the leader's clock is ahead,
        // valid ones look expired.
        let is_full = self.stored.access_tokens.len() >= ACCESS_TOKENS_MAX;
        let expired_names: Vec<RoleName> = self
            .access_tokens()
            .filter(|existing| existing.expires <= now.wall)
            .filter(|existing| is_full || existing.name == token.name)
            .map(|existing| existing.name.clone())
            .collect();
        for name in expired_names {
            self.stored.access_tokens.remove(&name);
        }

        if self.stored.access_tokens.contains_key(&token.name) {
            return Err(Rejection::AccessNameTaken(token.name));
        }
        let count = self.stored.access_tokens.len() + 1;
        Rejection::limit("access tokens", count, ACCESS_TOKENS_MAX)?;
        Rejection::limit("roles of a token", token.roles.len(), ACCESS_ROLES_MAX)?;

        self.stored.access_tokens.insert(token.name.clone(), Arc::new(token));
        Ok(Applied::Done)
    }

    pub(super) fn revoke_access_token(&mut self, name: &RoleName) -> Result<Applied, Rejection> {
        match self.stored.access_tokens.remove(name) {
            Some(_) => Ok(Applied::Done),
            None => Err(Rejection::NoAccessToken(name.clone())),
        }
    }

    pub(super) fn revoke_join_tokens(&mut self, role: Role) -> Applied {
        let before = self.stored.join_tokens.len();
        self.stored.join_tokens.retain(|token| token.role != role);
        let revoked = before - self.stored.join_tokens.len();
        Applied::Revoked(u32::try_from(revoked).unwrap_or(u32::MAX))
    }

    /// Lets a machine join with a token. If a machine with the same key has joined before, it gets
    /// the same node again. That makes joining idempotent, so it can retry if the response was
    /// lost.
    pub(super) fn join_node(
        &mut self,
        now: Now,
        token_hash: &[u8; 32],
        key: String,
        facts: NodeFacts,
        subnet: Option<Ipv4Net>,
        labels: BTreeMap<LabelKey, String>,
    ) -> Result<Applied, Rejection> {
        let refuse = |why: &str| Rejection::NotAdmitted(why.to_owned());
        let join_token = self.join_tokens().find(|existing| existing.hash == *token_hash);
        let token_labels = join_token.map(|token| token.labels.clone()).unwrap_or_default();
        let role = self.role_of_token(token_hash, now.wall)?;

        let is_new = self.node_with_key(&key).is_none();
        if self.node_with_key(&key).is_some_and(|existing| existing.role != role) {
            return Err(refuse(
                "this machine is already a node of the cluster, in another role: `warren node promote` and \
                 `warren node demote` change that",
            ));
        }

        let hostname = &facts.hostname;
        let namesake =
            self.nodes().find(|node| node.facts.hostname == *hostname && node.key != key);
        if let Some(other) = namesake {
            return Err(refuse(&format!(
                "{} is already called {hostname}: choose another name with --hostname, or remove that node",
                other.id
            )));
        }

        let admitted = self.admit_node(now, key, role, facts, subnet, labels)?;
        if is_new && let Applied::Node { id } = &admitted {
            self.node_mut(*id)?.labels = token_labels;
        }
        Ok(admitted)
    }

    pub(super) fn set_role(
        &mut self,
        now: Now,
        id: NodeId,
        role: Role,
    ) -> Result<Applied, Rejection> {
        let node = self.node(id).ok_or(Rejection::NoNode(id))?;
        if node.role == role {
            return Ok(Applied::Node { id });
        }

        // Don't promote a node until its demotion is complete: it deletes its log then, so the
        // other managers must not rely on that log. Only managers report a port.
        let runs_as_manager = node.facts.port != 0;
        if role == Role::Manager && runs_as_manager {
            let hostname = &node.facts.hostname;
            return Err(Rejection::NotNow(format!(
                "{hostname} was a manager and has not become a worker yet: start it if it is down, and try again"
            )));
        }

        let manager_count = self.nodes().filter(|node| node.role == Role::Manager).count();
        if role == Role::Worker && manager_count <= 1 {
            let hostname = &node.facts.hostname;
            return Err(Rejection::NotNow(format!(
                "{hostname} is the only manager: promote another node first"
            )));
        }

        self.node_mut(id)?.role = role;
        self.record_node(now, id, NodeChange::Role(role));
        Ok(Applied::Node { id })
    }

    /// Removes a node. Its certificate is useless from then on. With `force`, tasks that it may
    /// still be running are marked as lost.
    pub(super) fn remove_node(
        &mut self,
        now: Now,
        id: NodeId,
        force: bool,
    ) -> Result<Applied, Rejection> {
        let node = self.node(id).ok_or(Rejection::NoNode(id))?;
        let hostname = node.facts.hostname.clone();
        let key = node.key.clone();
        let is_up = node.up;
        if node.role == Role::Manager {
            // One that runs has to hear of its demotion, so that it deletes its log and the
            // cluster's keys.
            if is_up || !force {
                return Err(Rejection::NotNow(format!(
                    "{hostname} is a manager: run `warren node demote {hostname}` first"
                )));
            }
            self.set_role(now, id, Role::Worker)?;
        }

        let task_count = self.tasks_on(id).filter(|task| task.is_live()).count();
        if !force && (is_up || task_count > 0) {
            let why = match task_count {
                0 => "it is up".to_owned(),
                1 => "it runs a task".to_owned(),
                count => format!("it runs {count} tasks"),
            };
            return Err(Rejection::NotNow(format!(
                "{hostname} cannot be removed, {why}: drain it and stop Warren there first, or give its tasks up \
                 with --force"
            )));
        }
        if !force {
            self.check_without_volumes(id)?;
        }

        self.stored.removed_keys.push_back(key);
        if self.stored.removed_keys.len() > REMOVED_KEYS_MAX {
            self.stored.removed_keys.pop_front();
        }

        self.drop_node(now, id);
        self.settle_all_moves();
        Ok(Applied::Done)
    }

    /// Whether a user has removed the node with this key. A node that's merely unknown may have
    /// joined after the backup from which the cluster was restored.
    #[must_use]
    pub fn was_removed(&self, key: &str) -> bool {
        self.node_with_key(key).is_none() && self.stored.removed_keys.iter().any(|old| old == key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::objects::credentials::SEAL_ID_BYTES;
    use crate::objects::secret::{NewVersion, Resealed, StoredContent};
    use crate::objects::service::Actor;
    use crate::spec::{FileKind, FileName, FileVersion};
    use crate::state::tests::{Feed, facts};
    use std::collections::BTreeSet;

    fn token(role: Role, expires: u64) -> Command {
        let hash = [role as u8; 32];
        let (expires, by) = (WallTime(expires), Actor::named("root".to_owned()));
        let labels = BTreeMap::from([(LabelKey::parse("gpu").unwrap(), "true".to_owned())]);
        Command::AddJoinToken { token: JoinToken { hash, role, labels, expires, by } }
    }

    fn join(feed: &mut Feed, role: Role, key: &str) -> Result<Applied, Rejection> {
        let facts = Box::new(facts(key));
        let (key, labels) = (key.to_owned(), BTreeMap::new());
        let (token, by) = ([role as u8; 32], Actor::named("a join token"));
        feed.apply(Command::JoinNode { token, key, facts, subnet: None, labels, by })
    }

    /// A CA whose certificate is `number`, with a seal key of the same number.
    fn set_trust(feed: &mut Feed, number: u8, replaces: &[u8]) -> Result<Applied, Rejection> {
        let sealed_key = vec![number; SEAL_ID_BYTES + 1];
        let trust = Trust { authority: vec![number], sealed_key, seal_key: Vec::new() };
        let (trust, replaces) = (Box::new(trust), replaces.to_vec());
        feed.apply(Command::SetTrust { trust, replaces, by: Actor::named("root".to_owned()) })
    }

    #[test]
    fn ca_rotation_waits_until_all_secrets_are_resealed() {
        let mut feed = trusted();
        feed.apply(token(Role::Worker, u64::MAX)).unwrap();
        let name = FileName::parse("db").unwrap();
        let secret = |seal: u8| StoredContent(vec![seal; SEAL_ID_BYTES + 5]);
        let by = Actor::named("root".to_owned());
        let (kind, body) = (FileKind::Secret, secret(1));
        let file = NewVersion { kind, name: name.clone(), body, bytes: 5, by };
        feed.apply(Command::CreateFile { file, labels: BTreeMap::new() }).unwrap();
        assert_eq!(feed.state.secrets_to_reseal().count(), 0);
        assert!(matches!(set_trust(&mut feed, 2, &[]), Err(Rejection::AlreadyInitialised)));
        assert!(matches!(set_trust(&mut feed, 2, &[7]), Err(Rejection::Stale(_))));
        set_trust(&mut feed, 2, &[1]).unwrap();
        assert_eq!(feed.state.join_tokens().len(), 0, "they pin the old CA");
        let left: Vec<_> = feed.state.secrets_to_reseal().collect();
        assert_eq!(left, [(&name, FileVersion(1), &secret(1))]);
        assert!(matches!(set_trust(&mut feed, 3, &[2]), Err(Rejection::NotNow(_))));
        let reseal = |seal| Command::ResealSecrets {
            secrets: vec![Resealed {
                name: name.clone(),
                version: FileVersion(1),
                body: secret(seal),
            }],
        };
        feed.apply(reseal(1)).unwrap();
        assert_eq!(feed.state.secrets_to_reseal().count(), 1, "that is the old key");
        feed.apply(reseal(2)).unwrap();
        assert_eq!(feed.state.secrets_to_reseal().count(), 0);
        // Meanwhile, the secret was deleted and another one created with the same name.
        let (version, body) = (FileVersion(1), StoredContent(vec![2; SEAL_ID_BYTES + 9]));
        let late = Resealed { name: name.clone(), version, body };
        feed.apply(Command::ResealSecrets { secrets: vec![late] }).unwrap();
        assert_eq!(feed.state.stored_file(kind, &name).unwrap().versions[&version].body, secret(2));
        set_trust(&mut feed, 3, &[2]).unwrap();
    }

    fn trusted() -> Feed {
        let mut feed = Feed::cluster();
        set_trust(&mut feed, 1, &[]).unwrap();
        feed.node("first");
        feed
    }

    #[test]
    fn with_a_ca_machines_need_a_token_and_get_its_role() {
        let mut feed = trusted();
        let refused = feed.register("stranger", None).unwrap_err();
        assert!(refused.to_string().contains("join"), "{refused}");
        assert!(join(&mut feed, Role::Worker, "second").is_err(), "no token yet");
        feed.apply(token(Role::Worker, u64::MAX)).unwrap();
        let Ok(Applied::Node { id }) = join(&mut feed, Role::Worker, "second") else { panic!() };
        assert_eq!(feed.state.node(id).unwrap().role, Role::Worker);
        let again = join(&mut feed, Role::Worker, "second");
        assert_eq!(again, Ok(Applied::Node { id }), "a retried join is idempotent");
        assert_eq!(feed.register("second", None), Ok(Applied::Node { id }));
        assert_eq!(
            feed.state.node(id).unwrap().role,
            Role::Worker,
            "a node cannot choose its role"
        );
    }

    #[test]
    fn labels_come_from_the_token_and_self_labels_stay_separate() {
        let mut feed = trusted();
        feed.apply(token(Role::Worker, u64::MAX)).unwrap();
        let key = |name: &str| LabelKey::parse(name).unwrap();
        let claims = |value: &str| BTreeMap::from([(key("pci"), value.to_owned())]);
        let hello = |value: &str| {
            let (token, facts) = ([Role::Worker as u8; 32], Box::new(facts("w")));
            Command::JoinNode {
                token,
                key: "w".to_owned(),
                facts,
                subnet: None,
                labels: claims(value),
                by: Actor::named("a join token"),
            }
        };
        let Ok(Applied::Node { id }) = feed.apply(hello("true")) else { panic!() };
        let labels = |feed: &Feed| feed.state.node(id).unwrap().labels.clone();
        let given = BTreeMap::from([(key("gpu"), "true".to_owned())]);
        assert_eq!(labels(&feed), given);
        assert_eq!(feed.state.node(id).unwrap().own_labels, claims("true"));
        let (role, facts) = (Role::Worker, Box::new(facts("w")));
        let own = claims("maybe");
        let again = Command::RegisterNode {
            key: "w".to_owned(),
            role,
            facts,
            subnet: None,
            labels: own.clone(),
        };
        feed.apply(again).unwrap();
        assert_eq!(labels(&feed), given, "even after it reconnects");
        assert_eq!(
            feed.state.node(id).unwrap().own_labels,
            own,
            "they replace its previous labels"
        );
    }

    #[test]
    fn expired_and_revoked_tokens_are_rejected() {
        let mut feed = trusted();
        feed.apply(token(Role::Worker, 0)).unwrap();
        let refused = join(&mut feed, Role::Worker, "a").unwrap_err();
        assert!(refused.to_string().contains("expired"), "{refused}");
        feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        assert_eq!(
            feed.state.join_tokens().len(),
            2,
            "expired ones stay until their room is needed"
        );
        let by = Actor::named("root".to_owned());
        feed.apply(Command::RevokeJoinTokens { role: Role::Manager, by }).unwrap();
        let refused = join(&mut feed, Role::Manager, "b").unwrap_err();
        assert!(refused.to_string().contains("revoked"), "{refused}");
        for _ in 0..JOIN_TOKENS_MAX {
            feed.apply(token(Role::Worker, u64::MAX)).unwrap();
        }
        assert!(feed.apply(token(Role::Worker, u64::MAX)).is_err(), "there is a limit");
    }

    #[test]
    fn access_token_name_is_unique_until_it_expires() {
        let mut feed = trusted();
        let by = || Actor::named("root".to_owned());
        let add = |name: &str, expires: u64, roles: usize| {
            let roles = (0..roles).map(|role| RoleName::parse(&format!("role-{role}")).unwrap());
            let (name, roles) = (RoleName::parse(name).unwrap(), roles.collect());
            let expires = WallTime(expires);
            let token = AccessToken { scope: None, name, hash: [1; 32], roles, expires, by: by() };
            Command::AddAccessToken { token }
        };
        feed.apply(add("ci", u64::MAX, 1)).unwrap();
        assert!(matches!(feed.apply(add("ci", u64::MAX, 1)), Err(Rejection::AccessNameTaken(_))));
        assert!(matches!(feed.apply(add("all", u64::MAX, 17)), Err(Rejection::TooMany { .. })));
        let name = RoleName::parse("ci").unwrap();
        let revoke = Command::RevokeAccessToken { name, by: by() };
        feed.apply(revoke.clone()).unwrap();
        assert!(matches!(feed.apply(revoke), Err(Rejection::NoAccessToken(_))));
        feed.apply(add("short", 0, 1)).unwrap();
        feed.apply(add("short", u64::MAX, 1)).expect("an expired one makes room");
    }

    #[test]
    fn a_leader_whose_clock_is_ahead_deletes_no_tokens() {
        let mut feed = trusted();
        feed.apply(token(Role::Worker, 0)).unwrap();
        for _ in 1..JOIN_TOKENS_MAX {
            feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        }
        let is_known = |feed: &Feed| feed.state.join_tokens().any(|one| one.role == Role::Worker);
        assert!(is_known(&feed), "it is valid again when the clock is right");
        feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        assert!(!is_known(&feed), "it made room");

        let add = |number: usize, expires: u64| {
            let name = RoleName::parse(&format!("ci-{number}")).unwrap();
            let (hash, roles) = ([1; 32], BTreeSet::new());
            let (expires, by) = (WallTime(expires), Actor::named("root".to_owned()));
            Command::AddAccessToken {
                token: AccessToken { scope: None, name, hash, roles, expires, by },
            }
        };
        for number in 0..ACCESS_TOKENS_MAX {
            feed.apply(add(number, if number == 0 { 0 } else { u64::MAX })).unwrap();
        }
        assert_eq!(feed.state.access_tokens().len(), ACCESS_TOKENS_MAX);
        feed.apply(add(ACCESS_TOKENS_MAX, u64::MAX)).unwrap();
        assert!(feed.apply(add(ACCESS_TOKENS_MAX + 1, u64::MAX)).is_err(), "there is a limit");
    }

    #[test]
    fn a_demoted_manager_becomes_a_worker_before_it_is_promoted_again() {
        let mut feed = trusted();
        feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        for name in ["second", "third"] {
            join(&mut feed, Role::Manager, name).unwrap();
        }
        let third = feed.state.nodes().last().unwrap().id;
        let serves_at = |feed: &mut Feed, port| {
            let facts = Box::new(NodeFacts { port, ..facts("third") });
            let (key, role, labels) = ("third".to_owned(), Role::Manager, BTreeMap::new());
            feed.apply(Command::RegisterNode { key, role, facts, subnet: None, labels }).unwrap();
        };
        let set = |feed: &mut Feed, role| {
            let by = Actor::named("root".to_owned());
            feed.apply(Command::SetRole { node: third, role, by })
        };
        serves_at(&mut feed, 7400);
        set(&mut feed, Role::Worker).unwrap();
        let refused = set(&mut feed, Role::Manager).unwrap_err().to_string();
        assert!(refused.contains("has not become a worker yet"), "{refused}");
        serves_at(&mut feed, 0);
        set(&mut feed, Role::Manager).unwrap();
    }

    #[test]
    fn last_manager_cannot_be_demoted_and_removal_has_preconditions() {
        let mut feed = trusted();
        feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        let by = || Actor::named("root".to_owned());
        let first = feed.state.nodes().next().unwrap().id;
        feed.apply(Command::SetRole { node: first, role: Role::Manager, by: by() }).unwrap();
        let demote = Command::SetRole { node: first, role: Role::Worker, by: by() };
        let refused = feed.apply(demote.clone()).unwrap_err();
        assert!(refused.to_string().contains("only manager"), "{refused}");
        let Ok(Applied::Node { id }) = join(&mut feed, Role::Manager, "second") else { panic!() };
        feed.apply(demote).unwrap();
        let remove = |node, force| Command::RemoveNode { node, force, by: by() };
        assert!(feed.apply(remove(id, true)).is_err(), "a manager is demoted first");
        assert!(feed.apply(remove(first, false)).is_err(), "it is up");
        feed.apply(Command::SetNodeUp { node: first, up: false }).unwrap();
        feed.apply(remove(first, false)).unwrap();
        assert!(feed.state.node(first).is_none());
        assert!(feed.state.node_with_key("first").is_none(), "its key is no longer accepted");
        assert_eq!(feed.state.node_with_key("second").map(|node| node.id), Some(id));
        assert_eq!(feed.apply(remove(first, false)), Err(Rejection::NoNode(first)));
    }

    #[test]
    fn dead_manager_is_removed_in_one_step() {
        let mut feed = trusted();
        feed.apply(token(Role::Manager, u64::MAX)).unwrap();
        let by = || Actor::named("root".to_owned());
        let first = feed.state.nodes().next().unwrap().id;
        feed.apply(Command::SetRole { node: first, role: Role::Manager, by: by() }).unwrap();
        join(&mut feed, Role::Manager, "second").unwrap();

        let remove = |force| Command::RemoveNode { node: first, force, by: by() };
        assert!(feed.apply(remove(true)).is_err(), "it's up");
        feed.apply(Command::SetNodeUp { node: first, up: false }).unwrap();
        assert!(feed.apply(remove(false)).is_err(), "it may return");
        feed.apply(remove(true)).unwrap();
        assert!(feed.state.node(first).is_none());
    }
}
