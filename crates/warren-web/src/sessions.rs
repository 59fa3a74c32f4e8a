//! In-memory sessions, and the links that start them.

use crate::api::Api;
use crate::caller::Caller;
use crate::failure::Failure;
use axum::http::StatusCode;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use warren_wire::pki::{TokenSecret, TrustError, hex, random, sha256};

/// How long a session lasts: a long working day.
pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
/// Maximum sessions, about 2 MB in total. Beyond that, the visitor who has the most loses their
/// oldest.
const SESSIONS_MAX: usize = 1_000;

/// A user who may access the dashboard.
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    /// The API with the credentials of the visitor.
    pub(crate) api: Api,
    /// The visitor's identity in the cluster.
    pub(crate) caller: Caller,
    /// When the visitor's access expires.
    pub(crate) until: Instant,
}

/// An open session.
#[derive(Debug)]
pub(crate) struct Session {
    /// Whose session it is.
    pub(crate) visitor: Visitor,
    /// The session's base path, with a leading and a trailing slash.
    pub(crate) base: String,
    /// Cancelled when the session ends early.
    pub(crate) ended: CancellationToken,
    /// The CSRF token embedded in every form of this session. Other sites can't read it, so they
    /// can't forge a form.
    pub(crate) csrf_token: String,
    key: Key,
}

/// A new session, with the secret for the browser's cookie. This process only keeps a hash of it.
pub(crate) struct NewSession {
    pub(crate) session: Arc<Session>,
    pub(crate) secret: TokenSecret,
}

/// All sessions and links.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// Whether all sessions are rooted at `/`. Otherwise each gets a secret base path: cookies
    /// aren't isolated by port, so without one the browser would send ours to other users' servers
    /// on 127.0.0.1.
    has_one_base: bool,
    table: Mutex<Table>,
}

/// The hash of a secret.
type Key = [u8; 32];

#[derive(Debug, Default)]
struct Table {
    sessions: BTreeMap<Key, Arc<Session>>,
    links: BTreeMap<Key, Link>,
}

#[derive(Debug)]
struct Link {
    visitor: Visitor,
    /// The session that the link has started. A link works only once.
    opened: Option<Key>,
}

impl Session {
    /// Whether the session has not ended yet.
    pub(crate) fn is_open(&self, now: Instant) -> bool {
        now < self.visitor.until && !self.ended.is_cancelled()
    }

    /// Checks a form's CSRF token. It compares hashes so that the timing doesn't leak the token.
    pub(crate) fn has_csrf_token(&self, text: &str) -> bool {
        sha256(text.as_bytes()) == sha256(self.csrf_token.as_bytes())
    }
}

impl Sessions {
    /// Creates an empty store. With `has_one_base`, all sessions are rooted at `/`.
    pub(crate) fn new(has_one_base: bool) -> Self {
        Self { has_one_base, table: Mutex::default() }
    }

    /// Begins a session.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub(crate) fn start(&self, visitor: Visitor, now: Instant) -> Result<NewSession, Failure> {
        let started = self.create(visitor)?;
        self.table().add(&started.session, now);
        Ok(started)
    }

    /// Creates a session without registering it.
    fn create(&self, visitor: Visitor) -> Result<NewSession, Failure> {
        let secret = TokenSecret::generate().map_err(rng_failure)?;
        let base = if self.has_one_base {
            "/".to_owned()
        } else {
            format!("/s/{}/", hex(&random::<16>().map_err(rng_failure)?))
        };
        let session = Arc::new(Session {
            base,
            ended: CancellationToken::new(),
            visitor,
            csrf_token: hex(&random::<16>().map_err(rng_failure)?),
            key: secret.hash(),
        });
        Ok(NewSession { session, secret })
    }

    /// The open session with this secret.
    pub(crate) fn find(&self, secret: &TokenSecret, now: Instant) -> Option<Arc<Session>> {
        let table = self.table();
        table.sessions.get(&secret.hash()).filter(|session| session.is_open(now)).cloned()
    }

    /// Ends a session, which invalidates its cookie and closes its event streams.
    pub(crate) fn end(&self, session: &Session) {
        self.table().end(&session.key);
    }

    /// Creates a single-use link for `visitor`. The result is the path of the link.
    ///
    /// # Errors
    /// The OS random number generator failed.
    pub(crate) fn link(&self, visitor: Visitor) -> Result<String, Failure> {
        let code = TokenSecret::generate().map_err(rng_failure)?;
        self.table().links.insert(code.hash(), Link { visitor, opened: None });
        Ok(format!("/open/{}", *code.to_text()))
    }

    /// Starts a session from a link's code. Reusing a link also ends the first session, because one
    /// of the two users is an intruder.
    ///
    /// # Errors
    /// The link is unknown, has expired, or was used before.
    pub(crate) fn open(&self, code: &TokenSecret, now: Instant) -> Result<NewSession, Failure> {
        // Hold the lock throughout, so that concurrent uses of a link are serialized.
        let mut table = self.table();
        let found = table.links.get(&code.hash()).filter(|link| now < link.visitor.until);
        let link = found.ok_or_else(unknown_link)?;
        if let Some(opened) = link.opened {
            table.end(&opened);
            return Err(used_link());
        }

        let started = self.create(link.visitor.clone())?;
        table.add(&started.session, now);
        if let Some(link) = table.links.get_mut(&code.hash()) {
            link.opened = Some(started.session.key);
        }
        Ok(started)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn add(&mut self, session: &Arc<Session>, now: Instant) {
        self.make_room(now);
        self.sessions.insert(session.key, Arc::clone(session));
    }

    fn end(&mut self, key: &Key) {
        if let Some(session) = self.sessions.remove(key) {
            session.ended.cancel();
        }
    }

    /// Drops ended sessions. If the table is still full, evicts the oldest session of the visitor
    /// who has the most.
    fn make_room(&mut self, now: Instant) {
        self.sessions.retain(|_, session| session.is_open(now));
        if self.sessions.len() < SESSIONS_MAX {
            return;
        }
        if let Some(oldest) = oldest_of_busiest(&self.sessions) {
            self.end(&oldest);
        }
    }
}

/// Picks the session to evict: the soonest to expire of the visitor who has the most.
fn oldest_of_busiest(sessions: &BTreeMap<Key, Arc<Session>>) -> Option<Key> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for session in sessions.values() {
        *counts.entry(session.visitor.caller.name()).or_default() += 1;
    }
    let (busiest, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;

    let of_busiest = sessions.values().filter(|session| session.visitor.caller.name() == busiest);
    of_busiest.min_by_key(|session| session.visitor.until).map(|session| session.key)
}

fn rng_failure(error: TrustError) -> Failure {
    Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

fn unknown_link() -> Failure {
    Failure::new(StatusCode::FORBIDDEN, "this link has expired, or is not complete")
        .hint("run `warren dashboard` for a new one")
}

fn used_link() -> Failure {
    let message = "this link was used before, and it works only once. The dashboard that it opened is closed now";
    Failure::new(StatusCode::FORBIDDEN, message).hint(
        "if it was you, run `warren dashboard` again. If not, another user of this machine has opened it: see \
         `warren audit`",
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::api::Transport;
    use crate::caller::tests::caller;
    use tonic::Status;
    use tonic::body::Body;
    use tonic::codegen::http::{Request, Response};
    use tower::util::BoxCloneSyncService;

    /// A transport that fails every call.
    pub(crate) fn silent_transport() -> Transport {
        let refuse = tower::service_fn(|_: Request<Body>| async {
            Err::<Response<Body>, _>(Status::unavailable("nobody is there"))
        });
        BoxCloneSyncService::new(refuse)
    }

    /// A visitor with these permissions, valid for `life`.
    pub(crate) fn visitor(granted: &[&str], life: Duration) -> Visitor {
        let api = Api::new(silent_transport(), None);
        Visitor { api, caller: caller(granted), until: Instant::now() + life }
    }

    const HOUR: Duration = Duration::from_secs(3_600);

    fn code(path: &str) -> TokenSecret {
        TokenSecret::parse(path.strip_prefix("/open/").unwrap()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn session_ends_on_expiry_or_logout() {
        let sessions = Sessions::new(false);
        let started = sessions.start(visitor(&["view"], HOUR), Instant::now()).unwrap();
        assert!(sessions.find(&started.secret, Instant::now()).is_some());
        assert!(sessions.find(&started.secret, Instant::now() + HOUR).is_none());
        let other = TokenSecret::generate().unwrap();
        assert!(sessions.find(&other, Instant::now()).is_none());
        sessions.end(&started.session);
        assert!(started.session.ended.is_cancelled());
        assert!(sessions.find(&started.secret, Instant::now()).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn reusing_a_single_use_link_ends_the_first_session() {
        let sessions = Sessions::new(false);
        let link = sessions.link(visitor(&["deploy"], HOUR)).unwrap();
        let first = sessions.open(&code(&link), Instant::now()).unwrap();
        assert!(sessions.find(&first.secret, Instant::now()).is_some());
        assert!(sessions.open(&code(&link), Instant::now()).is_err());
        assert!(sessions.find(&first.secret, Instant::now()).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn link_expires_with_the_visitors_access() {
        let sessions = Sessions::new(false);
        let link = sessions.link(visitor(&["view"], HOUR)).unwrap();
        assert!(sessions.open(&code(&link), Instant::now() + HOUR).is_err());

        let started = sessions.open(&code(&link), Instant::now() + HOUR / 2).unwrap();
        assert!(sessions.find(&started.secret, Instant::now() + HOUR).is_none());
    }

    #[test]
    fn concurrent_use_of_a_single_use_link_leaves_no_session() {
        let (sessions, now) = (Sessions::new(false), Instant::now());
        for _ in 0..100 {
            let link = sessions.link(visitor(&["deploy"], HOUR)).unwrap();
            let code = code(&link);
            let enter = || sessions.open(&code, now).ok();
            let started = std::thread::scope(|scope| {
                [scope.spawn(enter), scope.spawn(enter)].map(|thread| thread.join().unwrap())
            });
            let started = started.iter().flatten();
            let open = started.filter(|one| sessions.find(&one.secret, now).is_some());
            assert_eq!(open.count(), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_targets_the_visitor_with_the_most_sessions() {
        let sessions = Sessions::new(true);
        let mut bob = visitor(&["view"], HOUR * 2);
        bob.caller.0.name = "bob".to_owned();
        let bob = sessions.start(bob, Instant::now()).unwrap();
        let ann = sessions.start(visitor(&["view"], HOUR), Instant::now()).unwrap();
        for _ in 0..SESSIONS_MAX - 1 {
            sessions.start(visitor(&["view"], HOUR * 2), Instant::now()).unwrap();
        }
        assert!(sessions.find(&ann.secret, Instant::now()).is_none());
        assert!(sessions.find(&bob.secret, Instant::now()).is_some());
        assert_eq!(sessions.table().sessions.len(), SESSIONS_MAX);
    }
}
