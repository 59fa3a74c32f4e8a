//! Keeps a source's commits within its app. Whoever can push to one repository mustn't get at the
//! data of all others.
//!
//! Unlike a scoped token, a source may publish ports, set hooks, and claim hostnames and other
//! names that are free.

use super::scoped::{foreign_hostname, has_own_pin, images_of};
use std::collections::BTreeSet;
use std::fmt;
use warren_core::State;
use warren_core::objects::credentials::TokenScope;
use warren_core::spec::{
    AppName, FileKind, FileName, MountKind, NetworkName, ServiceSpec, VolumeName,
};
use warren_wire::status::{ApiError, Code};

/// Something that services share by its name.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    File(FileKind, FileName),
    /// Serving a shared certificate doesn't entitle an app to read its key.
    RouteSecret(FileName),
    Network(NetworkName),
    DefaultNetwork,
    Volume(VolumeName),
    /// A pushed image's repository, or a name that only an engine knows.
    Image(String),
}

/// Checks one service of a commit.
pub(super) fn check(state: &State, app: &AppName, spec: &ServiceSpec) -> Result<(), ApiError> {
    let scope = TokenScope { apps: vec![app.to_string()], hosts: Vec::new() };
    let refuse = |what: String| {
        let message =
            format!("a source without --allow-host is limited to its app, so it can't use {what}");
        Err(ApiError::new(Code::PermissionDenied, message))
    };

    // Allow what the app's versions already use: it's the app's own, or somebody with more
    // permissions granted it.
    let mut granted = BTreeSet::new();
    for service in state.services_of(app) {
        for revision in service.revisions.values() {
            let old_spec =
                ServiceSpec { template: revision.template.clone(), ..service.spec.clone() };
            granted.extend(objects(state, &scope, &old_spec));
        }
    }
    for object in objects(state, &scope, spec).difference(&granted) {
        if !object.is_open_to(state, &scope, app) {
            return refuse(format!("{object}: its own are named {}", object.pattern(app)));
        }
    }

    let has_prefix = |app: &AppName| spec.name.as_str().starts_with(&format!("{app}-"));
    if !has_prefix(app)
        && state.service_named(&spec.name).is_none()
        && state.apps().any(|other| has_prefix(&other.name))
    {
        return refuse("a service name that begins with another app's".to_owned());
    }
    if !has_own_pin(&scope, state, &spec.template) {
        return refuse("an image that's pinned by its ID".to_owned());
    }
    match foreign_hostname(&scope, state, spec) {
        Some(host) => refuse(format!("{host}, which another app serves")),
        None => Ok(()),
    }
}

fn objects(state: &State, scope: &TokenScope, spec: &ServiceSpec) -> BTreeSet<Object> {
    let template = &spec.template;
    let mut all = BTreeSet::new();

    all.extend(template.files.iter().map(|file| Object::File(file.kind, file.name.clone())));
    all.extend(
        spec.routes.iter().flat_map(|route| route.secrets()).cloned().map(Object::RouteSecret),
    );
    for secret in state.secrets_of(&ServiceSpec { routes: Vec::new(), ..spec.clone() }) {
        all.insert(Object::File(FileKind::Secret, secret));
    }

    all.extend(spec.network.named().cloned().map(Object::Network));
    // The process runtime has no other network.
    if spec.network.is_in_default() && state.has_networks() {
        all.insert(Object::DefaultNetwork);
    }
    for mount in &template.mounts {
        if let MountKind::Volume(name) | MountKind::VolumePerTask(name) = &mount.kind {
            all.insert(Object::Volume(name.clone()));
        }
    }
    // Add the existing volumes that match, because a volume per task stands for several names.
    for volume in state.volumes().filter(|volume| template.may_mount(&volume.name)) {
        all.insert(Object::Volume(volume.name.clone()));
    }

    for image in images_of(template) {
        if image.is_engine_name() {
            all.insert(Object::Image(image.to_string()));
        } else if image.is_pushed() && !scope.has_image(image) {
            all.insert(Object::Image(image.repository_and_tag().0.to_owned()));
        }
    }
    all
}

impl Object {
    /// Whether it's the app's own, or free. A name with an underscore is reserved for the app
    /// before that, which may not exist yet.
    fn is_open_to(&self, state: &State, scope: &TokenScope, app: &AppName) -> bool {
        let may_have =
            |name: &str, is_free: bool| scope.has_object(name) || (is_free && !name.contains('_'));
        let may_read = |kind, name: &FileName| {
            may_have(
                name.as_str(),
                state.stored_file(kind, name).is_some_and(|file| file.belongs_to(app)),
            )
        };
        let mut others = state.services().filter(|service| service.app.as_ref() != Some(app));

        match self {
            Self::File(kind, name) => may_read(*kind, name),
            Self::RouteSecret(name) => may_read(FileKind::Secret, name),
            Self::Network(name) => {
                let is_used =
                    others.any(|other| other.spec.network.named().any(|used| used == name));
                may_have(name.as_str(), !is_used)
            }
            Self::Volume(name) => match state.volume(name).map(|volume| volume.app.as_ref()) {
                Some(Some(owner)) => owner == app,
                Some(None) => scope.has_object(name.as_str()),
                None => may_have(
                    name.as_str(),
                    !others.any(|other| other.spec.template.may_mount(name)),
                ),
            },
            Self::DefaultNetwork | Self::Image(_) => false,
        }
    }

    fn pattern(&self, app: &AppName) -> String {
        if matches!(self, Self::Image(_)) {
            format!("warren.internal/{app}/NAME")
        } else {
            format!("{app}_NAME")
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(kind, name) => write!(f, "the {kind} {name}"),
            Self::RouteSecret(name) => write!(f, "the secret {name}"),
            Self::Network(name) => write!(f, "the network {name}"),
            Self::DefaultNetwork => f.write_str("the cluster's default network"),
            Self::Volume(name) => write!(f, "the volume {name}"),
            Self::Image(name) => write!(f, "the image {name}"),
        }
    }
}
