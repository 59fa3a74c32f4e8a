//! Services that take over another's data in a release, as after a rename. The two must never run
//! at once, which would corrupt a database.

use crate::command::Rejection;
use crate::objects::app::{Release, Step};
use crate::objects::service::Service;
use crate::spec::{AppName, Mode, Mount, ServiceName, ServiceSpec};
use crate::state::{Now, State};

impl State {
    /// Refuses a release in which a service starts to write where another one stops to, unless
    /// that's only renamed. Nothing would guard the data against a new image, or stop a service
    /// that stays in the app.
    pub(super) fn check_writers(&self, app: &AppName, release: &Release) -> Result<(), Rejection> {
        for old in self.services_of(app).filter(|old| old.spec.mode != Mode::Job) {
            let name = &old.spec.name;
            let next = release.step(name).map(|(_, step)| &step.member.spec);

            for mount in writable_mounts(&old.spec) {
                if next.is_some_and(|next| writes_to(next, mount)) {
                    continue;
                }
                let Some(new) = self.new_writer(release, mount) else { continue };
                let is_new = !self.has_service_named(&new.name);
                if next.is_none() && is_new && is_same_program(&old.spec, new) {
                    continue;
                }

                let advice = if next.is_none() && is_new {
                    "To rename it, keep its image for this release".to_owned()
                } else {
                    format!("Run `warren service rm {name}` first, which keeps the data")
                };
                return Err(Rejection::NotNow(format!(
                    "{} would write to the data at {} of {name} while that still runs. {advice}",
                    new.name, mount.target
                )));
            }
        }
        Ok(())
    }

    /// Deletes the services that the one of `step` is a new name for. Others are only pruned once a
    /// release has succeeded, but this one can't start before. A failure brings them back.
    pub(super) fn prune_old_names(
        &mut self,
        now: Now,
        app: &AppName,
        release: &Release,
        step: &Step,
    ) -> Result<(), Rejection> {
        for name in &release.removed {
            if let Some(old) = self.own_service(app, name)
                && is_renamed(&old, step)
            {
                self.delete_service(now, old.id, release.by.clone())?;
            }
        }
        Ok(())
    }

    /// The other name of `service`, while a task of that is still running.
    pub(crate) fn running_predecessor<'s>(
        &'s self,
        service: &'s Service,
    ) -> Option<&'s ServiceName> {
        // Another release may have begun while it's being deleted.
        for old in self.services_of(service.app.as_ref()?) {
            let has_left_data = old.deleting
                && old.id != service.id
                && old.spec.template.shares_data_with(&service.spec.template);
            if has_left_data && self.tasks_of(old.id).any(|task| task.is_live()) {
                return Some(&old.spec.name);
            }
        }

        let release = self.last_release_of(service)?;
        for old in release.removed.iter().filter_map(|name| self.service_named(name)) {
            for step in release.steps.iter().filter(|step| is_renamed(old, step)) {
                let Some(new) = self.service_named(&step.member.spec.name) else { continue };

                // After a failure, it's the old one that waits for the new.
                let other = match service.id {
                    id if id == new.id => old,
                    id if id == old.id => new,
                    _ => continue,
                };
                if self.tasks_of(other.id).any(|task| task.is_live()) {
                    return Some(&other.spec.name);
                }
            }
        }
        None
    }

    /// A member of `release` that will write to `mount`, and doesn't yet.
    fn new_writer<'r>(&self, release: &'r Release, mount: &Mount) -> Option<&'r ServiceSpec> {
        release.steps.iter().map(|step| &step.member.spec).find(|spec| {
            let current = self.service_named(&spec.name);
            writes_to(spec, mount) && current.is_none_or(|current| !writes_to(&current.spec, mount))
        })
    }
}

/// Whether `step` creates the service `old`, which its release removes, under another name.
fn is_renamed(old: &Service, step: &Step) -> bool {
    let new = &step.member.spec;
    step.before.is_none()
        && is_same_program(&old.spec, new)
        && old.spec.template.shares_data_with(&new.template)
}

fn is_same_program(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    old.mode != Mode::Job && new.mode != Mode::Job && old.template.has_image_of(&new.template)
}

fn writable_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.template.mounts.iter().filter(|mount| mount.holds_data())
}

fn writes_to(spec: &ServiceSpec, mount: &Mount) -> bool {
    writable_mounts(spec).any(|own| own.kind.is_same(&mount.kind))
}
