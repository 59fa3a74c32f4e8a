//! Keeps a browser on one version during a rollout, because a page's forms may only work on the
//! build that served it.
//!
//! Its first page comes from the traffic split like any request, so the split stays exact for
//! clients without cookies. The response carries a ticket: a random number that's below the new
//! revision's weight if that served the page. The browser moves at its first navigation after the
//! weight has passed the ticket, and so only once.

use super::{Backend, Caller, Route, less_busy};
use crate::id::RevisionNumber;

/// Tickets and weights are in thousandths.
const TICKETS: u64 = 1000;

/// The content of the cookie. It needs no signature, because it only selects among revisions with
/// public traffic.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ticket {
    number: u64,
    /// The revision that served the browser's page.
    page: RevisionNumber,
}

impl Route {
    /// A task of the revision that the caller's cookie asks for. `None` without a cookie of this
    /// rollout, or if that revision has no traffic or no usable task. The other arguments are those
    /// of [`Self::choose`].
    #[must_use]
    pub fn choose_for_browser(
        &self,
        caller: &Caller<'_>,
        random: u64,
        is_usable: impl Fn(&Backend) -> bool,
        load: impl Fn(&Backend) -> u32,
    ) -> Option<&Backend> {
        let new = self.incoming_for(caller)?;
        let ticket = self.ticket(caller, new)?;
        let gets_new = if is_navigation(caller) {
            ticket.number < self.weight_of(new)
        } else {
            ticket.page == new
        };

        let backends = || {
            let weighted = self.groups.iter().filter(|group| group.weight > 0);
            let backends = weighted.flat_map(|group| &group.backends);
            backends.filter(|backend| (backend.revision == new) == gets_new && is_usable(backend))
        };
        less_busy(backends(), backends().count(), random, load)
    }

    /// The cookie to set, as `NAME=VALUE`, if `chosen` serves a page to a browser whose cookie says
    /// otherwise.
    #[must_use]
    pub fn browser_cookie(&self, caller: &Caller<'_>, chosen: &Backend) -> Option<String> {
        let new = self.incoming_for(caller)?;
        if !is_navigation(caller)
            || self.ticket(caller, new).is_some_and(|ticket| ticket.page == chosen.revision)
        {
            return None;
        }

        let weight = self.weight_of(new);
        let numbers = if chosen.revision == new { 0..weight } else { weight..TICKETS };
        let number = numbers.start + caller.new_id?.checked_rem(numbers.end - numbers.start)?;
        Some(format!("{}={}.{number}.{}", self.browser_cookie_name(), new.0, chosen.revision.0))
    }

    /// The new revision, unless there's none or the user's own settings decide who gets it.
    fn incoming_for(&self, caller: &Caller<'_>) -> Option<RevisionNumber> {
        let new = self.incoming?;
        (!self.port.options.affinity && self.bound_group(caller).is_none()).then_some(new)
    }

    fn browser_cookie_name(&self) -> String {
        format!("warren_version_{}", self.service)
    }

    fn ticket(&self, caller: &Caller<'_>, new: RevisionNumber) -> Option<Ticket> {
        let name = self.browser_cookie_name();
        let cookie = caller.cookies(&name).next()?;
        let (incoming, rest) = cookie.split_once('.')?;
        let (number, page) = rest.split_once('.')?;

        if incoming.parse() != Ok(new.0) {
            return None;
        }
        let number: u32 = number.parse().ok()?;
        Some(Ticket { number: number.into(), page: RevisionNumber(page.parse().ok()?) })
    }

    /// A revision's part of the traffic, in thousandths.
    fn weight_of(&self, revision: RevisionNumber) -> u64 {
        let mut sum = 0;
        for group in &self.groups {
            let tasks =
                group.backends.iter().filter(|backend| backend.revision == revision).count();
            sum += TICKETS * group.weight * tasks as u64 / group.backends.len() as u64;
        }
        sum / self.total.max(1)
    }
}

/// Whether a browser is loading a page, rather than submitting a form or fetching something for
/// one.
fn is_navigation(caller: &Caller<'_>) -> bool {
    // Browsers only send `Sec-Fetch-*` over HTTPS.
    let wants_page = match (caller.headers)("sec-fetch-dest").first() {
        Some(destination) => *destination == "document",
        None => (caller.headers)("accept").iter().any(|accept| accept.starts_with("text/html")),
    };
    wants_page && (caller.headers)("content-length").is_empty()
}
