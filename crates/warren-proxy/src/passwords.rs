//! HTTP basic authentication (RFC 7617) against bcrypt hashes.
//!
//! bcrypt is slow on purpose, so wrong passwords are a cheap way to burn a node's CPU. Hashes are
//! therefore computed one at a time, off the proxy threads, and clients take turns. A password that
//! was right once is recognized by its SHA-256 digest, so a flood doesn't affect users who are
//! logged in.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a password may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The users of one secret.
#[derive(Default)]
pub(crate) struct Users(HashMap<String, User>);

struct User {
    hash: String,
    /// The digest of the password that last matched.
    verified: Mutex<Option<[u8; 32]>>,
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl Users {
    /// Creates the users. Those of `before` who have the same hash stay verified.
    pub(crate) fn new(hashes: &BTreeMap<String, String>, before: Option<&Self>) -> Self {
        let users = hashes.iter().map(|(name, hash)| {
            let known =
                before.and_then(|before| before.0.get(name)).filter(|known| known.hash == *hash);
            let verified = Mutex::new(known.and_then(|known| *lock(&known.verified)));
            (name.clone(), User { hash: hash.clone(), verified })
        });
        Self(users.collect())
    }
}

/// The queue of passwords that are waiting to be hashed, for the whole process.
pub(crate) struct Verifier {
    turn: Arc<Semaphore>,
    /// Each client's own queue. Only its head is in the shared one, so clients take turns.
    clients: Mutex<HashMap<IpAddr, Arc<Semaphore>>>,
}

impl Default for Verifier {
    fn default() -> Self {
        Self { turn: Arc::new(Semaphore::new(1)), clients: Mutex::default() }
    }
}

/// The result of checking a password.
pub(crate) enum Verification {
    Accepted,
    Rejected,
    /// The password wasn't checked, because its turn didn't come in time.
    Busy,
}

impl Verifier {
    /// Checks whether the value of an `Authorization` header names a user and their password.
    pub(crate) async fn verify(
        &self,
        users: &Users,
        header: &[u8],
        client: IpAddr,
    ) -> Verification {
        let Some((name, password)) = credentials(header) else { return Verification::Rejected };
        let user = users.0.get(&name);
        // An unknown user costs as much as a known one, so that timing doesn't reveal names.
        let Some(user_or_decoy) = user.or_else(|| users.0.values().next()) else {
            return Verification::Rejected;
        };
        let hash = user_or_decoy.hash.clone();

        let digest: [u8; 32] =
            Sha256::new().chain_update(&hash).chain_update(&password).finalize().into();
        let is_verified = || user.is_some_and(|user| *lock(&user.verified) == Some(digest));
        if is_verified() {
            return Verification::Accepted;
        }

        let acquire = async {
            let client_permit = self.queue_of(client).acquire_owned().await.ok()?;
            let shared_permit = Arc::clone(&self.turn).acquire_owned().await.ok()?;
            Some((client_permit, shared_permit))
        };
        let Ok(Some(permits)) = timeout(QUEUE_TIMEOUT, acquire).await else {
            return Verification::Busy;
        };
        // Check again after the wait, because a browser sends many requests with the same password
        // at once.
        if is_verified() {
            return Verification::Accepted;
        }

        // The permits are held until the work is done, even if the client hangs up before that.
        let hashed =
            tokio::task::spawn_blocking(move || (bcrypt::verify(password, &hash), permits));
        let Ok((matches, _permits)) = hashed.await else { return Verification::Busy };
        match (user, matches) {
            (Some(user), Ok(true)) => {
                *lock(&user.verified) = Some(digest);
                Verification::Accepted
            }
            _ => Verification::Rejected,
        }
    }

    fn queue_of(&self, client: IpAddr) -> Arc<Semaphore> {
        // One subscriber has a whole IPv6 /64.
        let client = match client {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64).into(),
            IpAddr::V4(_) => client,
        };

        let mut clients = lock(&self.clients);
        if clients.len() == clients.capacity() {
            clients.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        Arc::clone(clients.entry(client).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

fn credentials(header: &[u8]) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.split_at_checked("Basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }

    let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let name = String::from_utf8(decoded[..colon].to_vec()).ok()?;
    let password = decoded[colon + 1..].to_vec();
    Some((name, password))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
