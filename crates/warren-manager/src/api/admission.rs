//! The one check of who may start which container, whether it's that of a service, a release, a source or a run.
//!
//! A template includes its `pre_start` steps. The image policy is separate, because it needs resolved images.

use super::{Api, scoped, source_scope};
use crate::access::{Permission, Principal};
use warren_core::State;
use warren_core::id::RevisionNumber;
use warren_core::objects::service::Service;
use warren_core::spec::{AppName, Image, ServiceSpec, Template};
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
    /// An app returns to a spec that was admitted before, perhaps for somebody with more permissions.
    Rollback,
    /// A command runs with a revision's settings, and in another image if it names one.
    Run { service: &'a Service, revision: RevisionNumber, image: Option<&'a Image> },
}

impl Api {
    /// Checks that the caller may start the containers of `spec`. `current` is the service that the spec changes.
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
            match origin {
                Origin::Service => {
                    return Err(scoped::denied("change a service outside a release"));
                }
                Origin::Release(app) | Origin::Commit(app) => {
                    scoped::check(&scope, state, app, spec)?;
                }
                Origin::Rollback => scoped::check_hostnames(&scope, state, spec)?,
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

        match origin {
            Origin::Service => {
                let app = current.and_then(|service| service.app.as_ref());
                check_hostname(principal, state, app, spec)?;
            }
            Origin::Release(app) | Origin::Commit(app) => {
                check_hostname(principal, state, Some(app), spec)?
            }
            Origin::Rollback | Origin::Run { .. } => {}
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

/// Refuses a spec if Docker would send the tasks of one app to a container of another.
fn check_hostname(
    principal: &Principal,
    state: &State,
    app: Option<&AppName>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    let Some((other, name)) = state.hostname_clash(app, spec) else { return Ok(()) };

    let own = &spec.name;
    let other = if principal.scope().is_some() { "another app" } else { other.spec.name.as_str() };
    let message = format!(
        "{own} and {other} are both called {name}. That's the hostname of one, so Docker would send the other's \
         clients there"
    );
    let hint = "give that one a `hostname` that nothing else has, or put the two on different nodes. Some apps, such as \
                RabbitMQ, don't find their data under a new hostname";
    Err(ApiError::new(Code::FailedPrecondition, message).hint(hint))
}
