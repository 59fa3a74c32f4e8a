//! Enforces the `host` permission: who may give services access to their nodes, and who may change
//! such services.
//!
//! Without `host`, a caller can't write a spec with host access, change or delete a service that
//! has it, exec into its tasks, or change the files it reads. They can still scale, restart and
//! roll back such a service, because that only runs what was already allowed.

use super::{Api, dashboard};
use crate::access::{Permission, Principal};
use std::borrow::Cow;
use warren_core::State;
use warren_core::host_access::{self, HostUse};
use warren_core::id::{CopyId, RevisionNumber};
use warren_core::objects::service::Service;
use warren_core::objects::task::Task;
use warren_core::spec::{FileKind, FileName, ServiceSpec, Template, VolumeName};
use warren_wire::status::{ApiError, Code};

/// How a caller gets the permission.
pub(super) const HOST_HINT: &str = "ask an administrator for a token with it: warren token create NAME --role deployer --role host";

/// The `user` of a command that runs as its task does.
pub(super) const DEFAULT_USER: &str = "";

impl Api {
    /// Refuses a spec that needs the permission `host` if the caller does not have it. `current` is
    /// the service that the spec changes.
    pub(super) fn may_write(
        &self,
        principal: &Principal,
        state: &State,
        current: Option<&Service>,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        if let Some(current) = current {
            self.may_change(principal, current)?;
            if current.spec.placement != spec.placement {
                self.may_place(principal, current)?;
            }
        }
        let old_secrets =
            current.map(|current| state.secrets_of(&current.spec)).unwrap_or_default();
        self.may_use_secrets(principal, state, state.secrets_of(spec).difference(&old_secrets))?;

        if principal.may(Permission::Host) {
            return Ok(());
        }
        let uses = host_access::uses(spec, &self.open_paths).into_iter();
        let uses = uses.chain(host_access::protected_mounts(&self.state(), &spec.template));
        let uses = uses.chain(host_access::hostnames(state, spec, &self.open_paths));
        let uses = uses.chain(host_access::shared_network(&self.state(), &spec.name));
        let Some(first_use) = uses.chain(host_access::volumes(state, current, spec)).next() else {
            return Ok(());
        };

        let HostUse { field, does, instead } = first_use;
        let why = format!("needs the permission `host`, because the service {does}");
        let error =
            ApiError::new(Code::PermissionDenied, why).hint(format!("{instead}, or {HOST_HINT}"));
        Err(ApiError { field: Some(format!("spec.{field}")), ..error })
    }

    /// Refuses a change of a service with access to its nodes if the caller does not have the
    /// permission `host`.
    pub(super) fn may_change(
        &self,
        principal: &Principal,
        service: &Service,
    ) -> Result<(), ApiError> {
        let open = &self.open_paths;
        let state = self.state();
        let template = &service.spec.template;

        let mut uses = host_access::uses(&service.spec, open);
        uses.extend(host_access::protected_mounts(&state, template));
        uses.extend(host_access::shared_versions(&state, service, template, open));
        uses.extend(host_access::shared_network(&state, &service.spec.name));
        refuse(principal, "changing it", service, uses)
    }

    /// Refuses to change where a service runs if any kept version has access to its node, unless
    /// the caller has the permission `host`. A rollback would start that version on a node of the
    /// caller's choice.
    pub(super) fn may_place(
        &self,
        principal: &Principal,
        service: &Service,
    ) -> Result<(), ApiError> {
        let state = self.state();
        for version in service.revisions.keys() {
            let uses = host_access::version_uses(&state, service, Some(*version), &self.open_paths);
            let what = format!("changing its placement, while {version} can be rolled back to,");
            refuse(principal, &what, service, uses)?;
        }
        Ok(())
    }

    /// Refuses a command that gives access to the node if the caller does not have the permission
    /// `host`. The access can come from the task or from the user that the command runs as.
    pub(super) fn may_enter(
        &self,
        principal: &Principal,
        state: &State,
        task: &Task,
        user: &str,
    ) -> Result<(), ApiError> {
        let Some(service) = state.service(task.service) else { return Ok(()) };
        // The revision that the task runs, which may be older than the current one of the service.
        let Some(mut template) = service.template_of(task).map(Cow::into_owned) else {
            return Ok(());
        };
        if !user.is_empty() {
            template.user = Some(user.to_owned());
        }
        self.may_run(principal, service, task.revision, &template)
    }

    /// Like [`Self::may_enter`], for a command that runs with `template`, which is derived from
    /// `revision`.
    pub(super) fn may_run(
        &self,
        principal: &Principal,
        service: &Service,
        revision: RevisionNumber,
        template: &Template,
    ) -> Result<(), ApiError> {
        let open = &self.open_paths;
        let state = self.state();

        // The command gets the service's secrets, so it's protected like them, even if it has no
        // such access itself.
        let mut uses = host_access::version_uses(&state, service, Some(revision), open);
        uses.extend(host_access::template_uses(template, open));
        uses.extend(host_access::shared_versions(&state, service, template, open));
        uses.extend(host_access::shared_network(&state, &service.spec.name));
        refuse(principal, "running a command in it", service, uses)
    }

    /// Refuses to replace a volume that gives access to its node, or one of a service with such
    /// access, which may run what is in the volume. Callers with the permission `host` may do it.
    pub(super) fn may_change_volume(
        &self,
        principal: &Principal,
        state: &State,
        name: &VolumeName,
    ) -> Result<(), ApiError> {
        if principal.may(Permission::Host) {
            return Ok(());
        }

        let reason = if let Some(protection) = host_access::protection(state, name) {
            format!("volume {name} {protection}")
        } else if host_access::has_protected_remains(state, name) {
            format!("volume {name} has copies from a service with access to its node")
        } else if let Some(owner) = host_access::owner(state, name) {
            format!("service {} mounts volume {name} and has access to its node", owner.spec.name)
        } else {
            return Ok(());
        };
        let message = format!("{reason}, so changing the volume needs the permission `host`");
        Err(ApiError::new(Code::PermissionDenied, message).hint(HOST_HINT))
    }

    /// The same for restoring or removing a copy. The service that its data is from may be gone.
    pub(super) fn may_use_copy(
        &self,
        principal: &Principal,
        visible: &State,
        volume: &VolumeName,
        id: CopyId,
    ) -> Result<(), ApiError> {
        if visible.owner_of_copy(volume, id)?.has_host_access && !principal.may(Permission::Host) {
            let message = format!(
                "{volume}@{id} is from a service with access to its node, so it needs the permission `host`"
            );
            return Err(ApiError::new(Code::PermissionDenied, message).hint(HOST_HINT));
        }
        self.may_change_volume(principal, &self.state(), volume)
    }

    /// Refuses a new version of a file if a service with access to its nodes reads it. The next
    /// update of that service would use the new version. Callers with the permission `host` may do
    /// it; the dashboard's files need `admin`.
    pub(super) fn may_change_file(
        &self,
        principal: &Principal,
        state: &State,
        kind: FileKind,
        name: &FileName,
    ) -> Result<(), ApiError> {
        self.may_touch_file(principal, state, kind, name, "changing")
    }

    /// Refuses secrets of protected services to callers who may not change those services. Whoever
    /// can mount a secret, or send it to a metrics server, can read it.
    pub(super) fn may_use_secrets<'n>(
        &self,
        principal: &Principal,
        state: &State,
        names: impl IntoIterator<Item = &'n FileName>,
    ) -> Result<(), ApiError> {
        for name in names {
            self.may_touch_file(principal, state, FileKind::Secret, name, "using")?;
        }
        Ok(())
    }

    fn may_touch_file(
        &self,
        principal: &Principal,
        state: &State,
        kind: FileKind,
        name: &FileName,
        verb: &str,
    ) -> Result<(), ApiError> {
        for usage in state.uses(kind, name) {
            if usage.service.is_dashboard() {
                dashboard::refuse(principal, &format!("{verb} its {kind} {name}"))?;
            }
            if let Some(service) = state.service_named(&usage.service) {
                let uses = host_access::version_uses(
                    &self.state(),
                    service,
                    usage.revision,
                    &self.open_paths,
                );
                refuse(principal, &format!("{verb} its {kind} {name}"), service, uses)?;
            }
        }
        Ok(())
    }
}

fn refuse(
    principal: &Principal,
    what: &str,
    service: &Service,
    uses: Vec<HostUse>,
) -> Result<(), ApiError> {
    match uses.first() {
        Some(first) if !principal.may(Permission::Host) => {
            let name = &service.spec.name;
            let message = format!(
                "service {name} has access to its nodes: it {first}. So {what} needs the permission `host`"
            );
            Err(ApiError::new(Code::PermissionDenied, message).hint(HOST_HINT))
        }
        Some(_) | None => Ok(()),
    }
}
