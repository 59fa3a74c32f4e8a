//! Which requests a route's `allow` and `basic-auth` apply to, and which clients its lists of
//! networks include.

use super::{Route, Routes};
use crate::spec::url_path::{is_below, may_be_below};
use std::net::IpAddr;

impl Routes {
    /// Whether a connection from `peer` to the ports of routes must start with a PROXY protocol
    /// header.
    #[must_use]
    pub fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        self.proxies.proxy_protocol && self.insiders.is_listed(&self.proxies.trusted, peer)
    }
}

impl Route {
    /// Whether a client at `address` may connect.
    #[must_use]
    pub fn allows(&self, address: IpAddr) -> bool {
        let allowed = &self.port.options.allow;
        allowed.is_empty() || self.insiders.is_listed(allowed, address)
    }

    /// Whether `address` is a trusted proxy, which may supply the client's address.
    #[must_use]
    pub fn trusts(&self, address: IpAddr) -> bool {
        self.insiders.is_listed(&self.port.options.trusted_proxies, address)
    }

    pub(super) fn is_guarded(&self) -> bool {
        let has_password =
            self.ingress.as_ref().is_some_and(|route| route.rules.basic_auth.is_some());
        has_password || !self.port.options.allow.is_empty()
    }

    pub(super) fn has_path(&self, path: &str) -> bool {
        is_below(path, self.path())
    }

    /// A guard also covers other spellings of its path, such as `/Admin` and `/admin.json`.
    pub(super) fn has_or_guards_path(&self, path: &str) -> bool {
        self.has_path(path) || (self.is_guarded() && may_be_below(path, self.path()))
    }

    /// Whether this route would pass a request on just as `other` does, and skip no guard of that
    /// one.
    pub(super) fn can_stand_in_for(&self, other: &Self) -> bool {
        let strips = |route: &Self| route.ingress.as_ref().is_some_and(|route| route.rules.strip);
        self.service == other.service
            && self.port.to == other.port.to
            && !other.is_guarded()
            && !strips(self)
            && !strips(other)
    }
}
