//! Asks for a password on routes with `basic_auth`.

use super::exchange::Exchange;
use crate::passwords::Verification;
use crate::threads::reason::Reason;
use hyper::header::{self, HeaderMap};
use warren_core::spec::FileName;

/// Checks the request's password against the users in `secret`.
pub(super) async fn authenticate(
    exchange: &Exchange,
    headers: &HeaderMap,
    secret: FileName,
) -> Result<(), Reason> {
    let shared = &exchange.client.worker.shared;
    let users = shared.certificates.users(secret.as_str()).ok_or(Reason::NoUsers)?;
    let mut given = headers.get_all(header::AUTHORIZATION).iter();
    // A task that reads the username from a second header would trust one that nobody has checked.
    let (Some(header), None) = (given.next(), given.next()) else {
        return Err(Reason::Unauthorized);
    };

    match shared.verifier.verify(&users, header.as_bytes(), exchange.address).await {
        Verification::Accepted => Ok(()),
        Verification::Rejected => Err(Reason::Unauthorized),
        Verification::Busy => Err(Reason::TooManyLogins),
    }
}
