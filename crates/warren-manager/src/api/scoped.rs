//! What a token that's limited to some apps may put in a release. It must reach nothing that others
//! share.

use super::images::is_valid_resolution;
use std::collections::BTreeSet;
use std::mem::discriminant;
use warren_core::State;
use warren_core::host_access::{self, OpenPath};
use warren_core::objects::credentials::TokenScope;
use warren_core::objects::volume_copy::DataOwner;
use warren_core::spec::{
    AppName, FileName, Image, MetricSource, MountKind, PAUSE_DEFAULT, RoleName, RouteHost,
    ServiceSpec, Template, VolumeName,
};
use warren_wire::convert::text;
use warren_wire::status::{ApiError, Code};
use warren_wire::v1;

/// The maximum number of a token's apps, and separately of its hostnames. They travel in a header
/// between managers.
const PATTERNS_MAX: usize = 16;

/// Reads the scope of a new token.
pub(super) fn parse(
    request: &v1::CreateAccessTokenRequest,
    roles: &BTreeSet<RoleName>,
) -> Result<Option<TokenScope>, ApiError> {
    let v1::CreateAccessTokenRequest { apps, routes, .. } = request;
    if apps.is_empty() {
        let problem = "only limits a token for some apps: name those too";
        return if routes.is_empty() { Ok(None) } else { Err(ApiError::field("routes", problem)) };
    }

    if let Some(role) = roles.iter().find(|role| ["admin", "host"].contains(&role.as_str())) {
        return Err(ApiError::field(
            "roles",
            format!("{role} can't be limited to apps: leave it out"),
        ));
    }
    if apps.len().max(routes.len()) > PATTERNS_MAX {
        return Err(ApiError::field(
            "apps",
            format!("write at most {PATTERNS_MAX}, and as many routes"),
        ));
    }

    for app in apps {
        // A pattern is valid if the names that it matches are.
        let example = match app.strip_suffix('*') {
            Some(prefix) => format!("{prefix}x"),
            None => app.clone(),
        };
        text::<AppName>("apps", &example)?;
    }
    let hosts = routes.iter().map(|host| text("routes", host)).collect::<Result<_, _>>()?;
    Ok(Some(TokenScope { apps: apps.clone(), hosts }))
}

/// Refuses `what` unless it's allowed.
pub(super) fn require(is_allowed: bool, what: impl std::fmt::Display) -> Result<(), ApiError> {
    if is_allowed { Ok(()) } else { Err(denied(what)) }
}

/// The error for a scoped token that tries to do `what`.
pub(super) fn denied(what: impl std::fmt::Display) -> ApiError {
    let message = format!("this token is limited to some apps, so it can't {what}");
    ApiError::new(Code::PermissionDenied, message)
}

/// Refuses a pushed image of another app, also by the names that a node's engine has for it.
pub(super) fn check_image(scope: &TokenScope, image: &Image) -> Result<(), ApiError> {
    let is_local = image.is_engine_name() || image.as_str().starts_with('/');
    require(!is_local, format_args!("use {image}: write a repository and a tag"))?;
    if image.is_pushed() && !scope.has_image(image) {
        return Err(
            denied(format_args!("use {image}, which is another app's")).hint(name_hint(scope))
        );
    }
    Ok(())
}

/// Refuses an app outside the scope.
pub(super) fn check_app(scope: &TokenScope, app: &AppName) -> Result<(), ApiError> {
    if scope.has_app(app.as_str()) {
        return Ok(());
    }
    Err(denied(format_args!("deploy {app}")).hint(name_hint(scope)))
}

/// A CI runner often checks a project out under another name than its developer's.
fn name_hint(scope: &TokenScope) -> String {
    format!(
        "the token is for {}. Without `name:` in its compose file, a project is named after its directory",
        scope.apps.join(", ")
    )
}

/// Checks all images that a template would start, whether it's that of a service or of a run.
pub(super) fn check_images(
    scope: &TokenScope,
    state: &State,
    template: &Template,
) -> Result<(), ApiError> {
    for image in images_of(template) {
        check_image(scope, image)?;
    }
    require(has_own_pin(scope, state, template), "pin an image by its ID")
}

pub(super) fn images_of(template: &Template) -> impl Iterator<Item = &Image> {
    let steps = template.pre_start.iter().filter_map(|step| step.image.as_ref());
    steps.chain([&template.image])
}

/// Nodes run what `pinned` says, so it mustn't be the ID of just any image that they have.
pub(super) fn has_own_pin(scope: &TokenScope, state: &State, template: &Template) -> bool {
    let Some(pinned) = &template.pinned else { return true };
    if pinned.0.contains('@') {
        return is_valid_resolution(template.image.as_str(), &pinned.0, false);
    }

    let own = state.restricted(scope);
    let mut kept = own.services().flat_map(|service| service.revisions.values());
    kept.any(|revision| revision.template.pinned == template.pinned)
        || own.images().any(|image| image.pinned() == *pinned)
}

/// Checks one service of `app`. `current` is its spec so far, whose ports and routes the token may
/// keep.
pub(super) fn check(
    scope: &TokenScope,
    state: &State,
    app: &AppName,
    current: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    // Every field is named, so that a new one needs a decision. The permission `host` covers the
    // rest of the template.
    let ServiceSpec {
        name,
        template,
        update,
        publish: _,
        routes,
        network,
        volume_settings,
        autoscale: _,
        advance: _,
        mode: _,
        placement: _,
        restart: _,
        labels: _,
        address: _,
        job: _,
    } = spec;

    // A pause delays the tasks of other apps on that node.
    require(
        volume_settings.iter().all(|settings| settings.max_pause <= Some(PAUSE_DEFAULT)),
        "raise `max_pause`",
    )?;

    require(
        name.as_str().starts_with(&format!("{app}-")),
        format_args!("name a service other than {app}-NAME"),
    )?;

    check_exposure(scope, state, current, spec)?;

    require(!network.is_in_default(), "join the default network: name one of the app's own")?;
    let files = template.files.iter().map(|file| &file.name);
    let files = files.chain(routes.iter().flat_map(|route| route.secrets())).map(FileName::as_str);
    for name in files.chain(network.named().map(|name| name.as_str())) {
        require(scope.has_object(name), format_args!("use {name}, only APP_NAME"))?;
    }

    let metrics = &update.analysis.metrics;
    let calls_out =
        |source: &_| matches!(source, MetricSource::Prometheus(_) | MetricSource::Webhook(_));
    let autoscale_check = spec.scale_check();
    let mut checks = metrics.checks.iter().chain(&autoscale_check);
    let has_server = checks.any(|check| calls_out(&check.source) || check.secret.is_some());
    require(
        !has_server && metrics.templates.is_empty(),
        "use metric servers or analysis templates",
    )?;
    require(
        update.hooks.is_empty() && update.steps.iter().all(|step| step.run.is_none()),
        "set hooks",
    )?;

    check_images(scope, state, template)?;
    for mount in &template.mounts {
        check_volume(state, app, &mount.kind)?;
    }
    Ok(())
}

/// Checks the ports and routes through which clients would reach a service.
pub(super) fn check_exposure(
    scope: &TokenScope,
    state: &State,
    current: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    check_ports(current, spec)?;
    check_routes(scope, current, spec)?;
    check_hostnames(scope, state, spec)
}

/// Refuses any access to a node that `current` doesn't have.
pub(super) fn check_host_access(
    current: &ServiceSpec,
    spec: &ServiceSpec,
    open: &[OpenPath],
) -> Result<(), ApiError> {
    let kept = host_access::uses(current, open);
    for access in host_access::uses(spec, open) {
        let is_kept = kept.iter().any(|old| old.does == access.does);
        require(is_kept, format_args!("return to a version that {}", access.does))?;
    }
    Ok(())
}

/// Refuses a port unless somebody with more permissions has given it to the service exactly like
/// this. Any change could open it to more clients, or take another port from the nodes.
fn check_ports(current: Option<&ServiceSpec>, spec: &ServiceSpec) -> Result<(), ApiError> {
    let hint = "use a route, or have an administrator make this change once";
    for port in &spec.publish {
        // Unless the entry says, the tasks' ports decide between TCP and UDP.
        let transport = |spec: &ServiceSpec| port.app_in(&spec.template).transport();
        let is_kept = |current: &ServiceSpec| {
            current.publish.contains(port) && transport(current) == transport(spec)
        };
        if !current.is_some_and(is_kept) {
            return Err(denied(format_args!(
                "publish ports or change them, such as {}",
                port.port
            ))
            .hint(hint));
        }
    }

    // A host port goes wherever its tasks do. The token may scale them anyway.
    let in_place = current.filter(|current| {
        discriminant(&current.mode) == discriminant(&spec.mode)
            && current.placement == spec.placement
    });
    for port in &spec.template.ports {
        if let Some(host) = port.host
            && !in_place.is_some_and(|current| current.template.ports.contains(port))
        {
            return Err(
                denied(format_args!("publish ports or move them, such as {host}")).hint(hint)
            );
        }
    }
    Ok(())
}

/// Refuses a route unless the token has its hostname, or the service already has that very route.
fn check_routes(
    scope: &TokenScope,
    current: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), ApiError> {
    for route in &spec.routes {
        let is_own = scope.hosts.iter().any(|own| own.covers(&route.host));
        let is_kept = current.is_some_and(|current| current.routes.contains(route));
        require(is_own || is_kept, format_args!("route {}", route.host))?;
    }
    Ok(())
}

/// Refuses a route on a hostname that belongs to an app outside the scope, whose cookies it would
/// get.
fn check_hostnames(scope: &TokenScope, state: &State, spec: &ServiceSpec) -> Result<(), ApiError> {
    match foreign_hostname(scope, state, spec) {
        Some(host) => Err(denied(format_args!("route {host}, which another app serves"))),
        None => Ok(()),
    }
}

/// The first hostname in `spec` that a service outside the scope serves.
pub(super) fn foreign_hostname<'s>(
    scope: &TokenScope,
    state: &State,
    spec: &'s ServiceSpec,
) -> Option<&'s RouteHost> {
    let mut own = Vec::new();
    let mut foreign = Vec::new();
    for service in state.services().filter(|service| !service.deleting) {
        let is_own = service.app.as_ref().is_some_and(|app| scope.has_app(app.as_str()));
        let hosts = if is_own { &mut own } else { &mut foreign };
        let queued = service.queued.iter().flat_map(|queued| &queued.spec.routes);
        hosts.extend(service.spec.routes.iter().chain(queued).map(|route| &route.host));
    }

    // An administrator shares a hostname by naming it in the token, or by deploying the route.
    own.extend(scope.hosts.iter().filter(|host| !host.as_str().starts_with('*')));
    let mut wanted = spec.routes.iter().map(|route| &route.host);
    wanted.find(|host| !own.contains(host) && foreign.iter().any(|held| held.covers(host)))
}

fn check_volume(state: &State, app: &AppName, kind: &MountKind) -> Result<(), ApiError> {
    let (MountKind::Volume(name) | MountKind::VolumePerTask(name)) = kind else {
        return require(matches!(kind, MountKind::Tmpfs { .. }), "mount directories of the node");
    };

    let mut existing = state.volumes().filter(|volume| kind.may_be(&volume.name));
    let may_use_all = existing.all(|volume| match &volume.app {
        Some(owner) => owner == app,
        // Somebody with more permissions has given the app an adopted or external volume.
        None => state.services_of(app).any(|service| service.spec.template.may_mount(&volume.name)),
    });

    // Somebody may restore a deleted volume, whose data would then be this app's.
    let is_foreign = |name: &VolumeName, owner: &DataOwner| {
        kind.may_be(name) && state.volume(name).is_none() && owner.app.as_ref() != Some(app)
    };
    let has_foreign_data = state.backups().any(|(name, backup)| is_foreign(name, &backup.owner))
        || state.copies().any(|copy| is_foreign(&copy.location.volume, &copy.owner));

    require(
        app.may_name(name) && may_use_all && !has_foreign_data,
        format_args!("use the volume {name}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_core::spec::{Mode, Port, Protocol, PublishedPort, TargetPort};

    #[test]
    fn port_may_only_be_kept_exactly() {
        let mut given = ServiceSpec::new("shop-web".parse().unwrap(), Image::parse("web").unwrap());
        let port = |container, host| Port { name: None, container, protocol: Protocol::Tcp, host };
        given.template.ports = vec![port(80, None), port(81, Some(8081))];
        given.publish = vec![PublishedPort::new(8080, TargetPort::Number(80))];
        given.publish[0].address = Some([127, 0, 0, 1].into());
        assert!(check_ports(None, &given).is_err());

        let allows = |change: fn(&mut ServiceSpec)| {
            let mut spec = given.clone();
            change(&mut spec);
            check_ports(Some(&given), &spec).is_ok()
        };
        assert!(allows(|spec| spec.mode = Mode::Replicated { replicas: 2 }));
        assert!(allows(|spec| spec.publish.clear()));
        assert!(!allows(|spec| spec.publish[0].address = None));
        assert!(!allows(|spec| spec.publish[0].count = 2));
        assert!(!allows(|spec| spec.template.ports[0].protocol = Protocol::Udp));
        assert!(!allows(|spec| spec.template.ports[1].host = Some(8082)));
        assert!(!allows(|spec| spec.mode = Mode::Global));
    }
}
