//! Stores registry logins, and finds the one for an image.

use super::{Now, State};
use crate::command::{Applied, Rejection};
use crate::objects::registry::{LOGINS_MAX, LoginChange, RegistryLogin, RegistryPrefix};
use crate::objects::service::Actor;
use crate::objects::task::Task;
use crate::prefetch::WhichImage;
use crate::spec::Image;

impl State {
    /// All registry logins, by prefix.
    pub fn logins(&self) -> impl Iterator<Item = (&RegistryPrefix, &RegistryLogin)> {
        self.stored.logins.iter()
    }

    /// The login with the longest prefix that covers `image`.
    #[must_use]
    pub fn login_for(&self, image: &Image) -> Option<(&RegistryPrefix, &RegistryLogin)> {
        // All matches are prefixes of each other, so the longest sorts last.
        self.logins().filter(|(prefix, _)| prefix.covers(image)).last()
    }

    /// The login for the image of `task`.
    #[must_use]
    pub fn login_of(
        &self,
        task: &Task,
        which: WhichImage,
    ) -> Option<(&RegistryPrefix, &RegistryLogin)> {
        self.login_for(&self.template_to_fetch(task, which)?.image)
    }

    /// The logins that are sealed with a key other than the current one.
    pub fn logins_to_reseal(&self) -> impl Iterator<Item = (&RegistryPrefix, &RegistryLogin)> {
        self.logins().filter(|(_, login)| !self.has_current_seal(&login.password))
    }

    pub(super) fn change_login(
        &mut self,
        now: Now,
        prefix: RegistryPrefix,
        change: LoginChange,
        by: Actor,
    ) -> Result<Applied, Rejection> {
        match change {
            LoginChange::Set { username, password } => {
                self.check_sealed(&password)?;
                let others = self.logins().filter(|(other, _)| **other != prefix).count();
                Rejection::limit("registry logins", others + 1, LOGINS_MAX)?;

                let login = RegistryLogin { username, password, by, since: now.at, wall: now.wall };
                self.stored.logins.insert(prefix, login);
            }
            LoginChange::Resealed(password) => {
                self.check_sealed(&password)?;

                // Don't overwrite a password that an administrator has set in the meantime.
                if self.logins_to_reseal().any(|(old, _)| *old == prefix) {
                    self.stored.logins[&prefix].password = password;
                }
            }
            LoginChange::Removed => {
                self.stored.logins.remove(&prefix).ok_or(Rejection::NoLogin(prefix))?;
            }
        }
        Ok(Applied::Done)
    }
}
