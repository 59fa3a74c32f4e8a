//! Which requests a route's `allow` and `basic-auth` apply to.

use super::Route;
use crate::spec::url_path::{is_below, may_be_below};

impl Route {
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

    /// Whether this route would pass a request on just as `other` does, and skip no guard of that one.
    pub(super) fn can_stand_in_for(&self, other: &Self) -> bool {
        let strips = |route: &Self| route.ingress.as_ref().is_some_and(|route| route.rules.strip);
        self.service == other.service
            && self.port.to == other.port.to
            && !other.is_guarded()
            && !strips(self)
            && !strips(other)
    }
}
