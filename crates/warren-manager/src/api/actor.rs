//! The caller of a request.

use crate::access::Principal;
use tonic::Request;
use warren_core::objects::service::Actor;
use warren_wire::channel::peer_uid;

/// Returns the caller identified by the auth middleware. Without the middleware, that's the
/// socket's peer.
pub(super) fn principal<T>(request: &Request<T>) -> Principal {
    let known = request.extensions().get::<Principal>().cloned();
    known.unwrap_or_else(|| match peer_uid(request) {
        Some(uid) => Principal::Local { uid },
        None => Principal::Anonymous { address: request.remote_addr().map(|address| address.ip()) },
    })
}

/// Returns the caller as events and the history name it.
pub(super) fn actor<T>(request: &Request<T>) -> Actor {
    principal(request).actor()
}
