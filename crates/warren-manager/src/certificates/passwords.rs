//! The password hashes of routes with basic authentication. Like private keys, they only go to
//! entry points.

use crate::secrets::Secrets;
use std::collections::BTreeMap;
use warren_core::State;
use warren_core::objects::secret::StoredContent;
use warren_core::spec::{FileKind, FileName, FileVersion, htpasswd};
use warren_wire::internal;
use warren_wire::status::{ApiError, Code};

/// The content of each secret that routes use, and the message with its users. Routes with an
/// unusable secret let nobody pass.
#[derive(Default)]
pub(super) struct Passwords {
    sources: BTreeMap<FileName, StoredContent>,
    pub(super) messages: Vec<internal::Passwords>,
}

impl Passwords {
    /// Reads the secrets again if any has changed, and returns whether it has.
    pub(super) fn follow(&mut self, state: &State, secrets: &Secrets) -> bool {
        let sources: BTreeMap<_, _> =
            in_use(state).filter_map(|name| Some((name, newest(state, name)?.1))).collect();
        if sources.iter().map(|(name, body)| (*name, *body)).eq(&self.sources) {
            return false;
        }
        let messages = sources.keys().filter_map(|name| {
            Some(internal::Passwords {
                secret: name.to_string(),
                hashes: open(state, secrets, name).ok()?,
            })
        });
        self.messages = messages.collect();
        self.sources =
            sources.into_iter().map(|(name, body)| (name.clone(), body.clone())).collect();
        true
    }
}

/// The secrets that routes take their users from.
pub(crate) fn in_use(state: &State) -> impl Iterator<Item = &FileName> {
    state
        .services()
        .flat_map(|service| &service.spec.routes)
        .filter_map(|route| route.rules.basic_auth.as_ref())
}

fn newest<'s>(state: &'s State, name: &FileName) -> Option<(FileVersion, &'s StoredContent)> {
    let secret = state.stored_file(FileKind::Secret, name)?;
    Some((secret.newest, &secret.versions.get(&secret.newest)?.body))
}

/// Decrypts the hash of each user in a secret.
///
/// # Errors
/// There is no such secret, this manager can't decrypt it, or it has another format.
pub(crate) fn open(
    state: &State,
    secrets: &Secrets,
    name: &FileName,
) -> Result<BTreeMap<String, String>, ApiError> {
    let refuse = |why: String| ApiError::new(Code::FailedPrecondition, why);
    let (version, body) = newest(state, name).ok_or_else(|| {
        refuse(format!("there is no secret {name}: `htpasswd -nB USER | warren secret create {name} -` creates it"))
    })?;
    let text = secrets.unseal_file(FileKind::Secret, name, version, body)?;
    htpasswd::parse(&text).map_err(|why| refuse(format!("secret {name}: {why}")))
}
