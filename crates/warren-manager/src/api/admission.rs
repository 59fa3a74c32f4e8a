//! The one check of who may start which container, whether it's that of a service, a release, a
//! source or a run.
//!
//! A template includes its `pre_start` steps. The image policy is separate, because it needs
//! resolved images.

use super::{Api, scoped, source_scope};
use crate::access::{Permission, Principal};
use warren_core::id::RevisionNumber;
use warren_core::objects::service::Service;
use warren_core::spec::{AppName, Image, ServiceSpec, Template};
use warren_core::{HostnameClash, State};
use warren_wire::status::{ApiError, Code};

/// How a spec reaches the cluster.
#[derive(Clone, Copy)]
pub(super) enum Origin<'a> {
    /// Somebody creates or updates a single service.
    Service,
    /// Somebody deploys this app.
    Release(&'a AppName),
    /// This app's source has a new commit.
    Commit(&'a AppName),
    /// An app returns to a spec that was admitted before, perhaps for somebody with more
    /// permissions.
    Rollback,
    /// A command runs with a revision's settings, and in another image if it names one.
    Run { service: &'a Service, revision: RevisionNumber, image: Option<&'a Image> },
}

impl Api {
    /// Checks that the caller may start the containers of `spec`. `current` is the service that the
    /// spec changes.
    ///
    /// # Errors
    /// The spec reaches beyond the caller's apps, or into a node without the permission `host`.
    pub(super) fn admit(
        &self,
        principal: &Principal,
        state: &State,
        origin: Origin<'_>,
        current: Option<&Service>,
        spec: &ServiceSpec,
    ) -> Result<(), ApiError> {
        // Keep a scoped token within its apps.
        if let Some(scope) = principal.scope() {
            let current = current.filter(|service| !service.deleting).map(|service| &service.spec);
            match origin {
                Origin::Service => {
                    return Err(scoped::denied("change a service outside a release"));
                }
                Origin::Release(app) | Origin::Commit(app) => {
                    scoped::check(&scope, state, app, current, spec)?;
                }
                // An administrator may have closed a port since, on purpose.
                Origin::Rollback => scoped::check_exposure(&scope, state, current, spec)?,
                Origin::Run { image: Some(image), .. } => {
                    scoped::check_images(&scope, state, &Template::new(image.clone()))?;
                }
                Origin::Run { image: None, .. } => {}
            }
        }

        // Keep a source within its app, unless it was added with --allow-host.
        if let Origin::Commit(app) = origin
            && !principal.may(Permission::Host)
        {
            source_scope::check(state, app, spec)?;
        }

        // A hostname affects every task on its node.
        let current_app = current.and_then(|service| service.app.as_ref());
        match origin {
            Origin::Service => {
                may_set_hostname(principal, current, spec)?;
                may_add_domain(principal, current, spec)?;
                check_hostname(principal, state, current_app, spec)?;
            }
            Origin::Release(app) | Origin::Commit(app) => {
                may_set_hostname(principal, current, spec)?;
                check_hostname(principal, state, Some(app), spec)?;
            }
            Origin::Rollback => check_hostname(principal, state, current_app, spec)?,
            Origin::Run { .. } => {}
        }

        // For every caller, access to a node needs the permission `host`.
        match origin {
            Origin::Run { service, revision, .. } => {
                self.may_run(principal, service, revision, &spec.template)
            }
            Origin::Service | Origin::Release(_) | Origin::Commit(_) | Origin::Rollback => {
                self.may_write(principal, state, current, spec)
            }
        }
    }
}

/// Refuses a new hostname without the permission `host`, unless it's the service's own name. Docker
/// resolves it for every container that hasn't reserved that name, so the service could capture a
/// privileged task's downloads.
fn may_set_hostname(
    principal: &Principal,
    current: Option<&Service>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    let Some(hostname) = &spec.template.container.hostname else { return Ok(()) };
    let before = current.and_then(|service| service.spec.template.container.hostname.as_ref());
    if principal.may(Permission::Host) || before == Some(hostname) || hostname == spec.name.as_str()
    {
        return Ok(());
    }

    let message = format!(
        "`hostname: {hostname}` needs the role host, because other tasks on its node would resolve it"
    );
    let hint = "leave it out, or have an administrator deploy it once";
    Err(ApiError::new(Code::PermissionDenied, message).hint(hint))
}

/// Refuses a new alias with a dot without the permission `host`, unless the service is in an app,
/// which confines it. Otherwise it applies to all of its neighbours without an app, and could
/// capture a privileged task's downloads.
fn may_add_domain(
    principal: &Principal,
    current: Option<&Service>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    if principal.may(Permission::Host) || current.is_some_and(|service| service.app.is_some()) {
        return Ok(());
    }

    // In another network, an old alias would reach new callers, so it counts as new.
    let before = current.map(|service| &service.spec.network);
    let admitted = before.filter(|before| spec.network.networks.is_subset(&before.networks));

    for alias in &spec.network.aliases {
        let is_known = admitted.is_some_and(|admitted| admitted.aliases.contains(alias));
        if alias.as_str().contains('.') && !is_known {
            let message = format!(
                "the alias {alias} needs the role host, because other services would resolve it instead of that domain"
            );
            let hint = "use an alias without a dot, or have an administrator add it";
            return Err(ApiError::new(Code::PermissionDenied, message).hint(hint));
        }
    }
    Ok(())
}

/// Refuses a spec if Docker could send the tasks of one app to a container of another.
fn check_hostname(
    principal: &Principal,
    state: &State,
    app: Option<&AppName>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    // An administrator's apps may all have `hostname: db`, as long as their containers reserve that
    // name. Those that are running haven't reserved one that's new to their app.
    let is_reserved = |name: &String| {
        app.is_some_and(|app| state.app(app).is_err() || state.names_in_release(app).contains(name))
    };
    let is_refused = |clash: &&HostnameClash<'_>| {
        let is_exposed = *clash.hidden == spec.name && !is_reserved(&clash.name);
        is_exposed || clash.is_own_name() || !principal.may(Permission::Host)
    };
    let clashes = state.hostname_clashes(app, spec);
    let Some(clash) = clashes.iter().find(is_refused) else { return Ok(()) };

    let [holder, hidden] = [clash.holder, clash.hidden].map(|service| {
        let may_see = *service == spec.name || principal.scope().is_none();
        if may_see { service.as_str() } else { "a service of another app" }
    });
    let name = &clash.name;
    let message = format!(
        "the hostname of {holder} is {name}, so Docker could send it the clients of {hidden}, which has that name too"
    );
    let hint = format!(
        "give {holder} a `hostname` that nothing else has. If it files its data under that, as RabbitMQ does, rename \
         {hidden} instead"
    );
    Err(ApiError::new(Code::FailedPrecondition, message).hint(hint))
}
