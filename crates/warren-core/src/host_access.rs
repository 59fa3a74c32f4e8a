//! Finds the settings of a service that give it access to the nodes themselves: their files, their
//! users, their managers. Such access equals root on every node, so it needs the permission `host`.

use crate::State;
use crate::id::RevisionNumber;
use crate::objects::service::Service;
use crate::objects::volume_copy::Storage;
use crate::spec::{
    Constraint, ContainerOptions, HTTP_PORT, HTTPS_PORT, IngressRoute, Mount, MountKind,
    NetworkMode, Placement, ServiceName, ServiceSpec, Subject, Template, VolumeName,
};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Warren's default ports: API, metrics, VXLAN, WireGuard and DNS.
const WARREN_PORTS: [u16; 5] = [7400, 7401, 7402, 7403, 7453];
/// The highest CPU weight that anybody may ask for. At eight times the default, it's still well
/// below the node's own.
const CPU_SHARES_MAX: u32 = 8192;

/// A directory of the nodes that every service may mount. The managers' settings list these
/// directories.
///
/// Services may mount only the directory itself, and nothing below it. A task could replace a
/// subdirectory with a symlink to another place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenPath {
    path: String,
    read_only: bool,
}

impl FromStr for OpenPath {
    type Err = String;

    /// Parses `/PATH` or `/PATH:ro`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (path, read_only) = match text.strip_suffix(":ro") {
            Some(path) => (path, true),
            None => (text, false),
        };
        let plain = |part: &str| !part.is_empty() && part != "." && part != "..";
        match path.strip_prefix('/') {
            Some(below) if below.split('/').all(plain) => {
                Ok(Self { path: path.to_owned(), read_only })
            }
            _ => Err(format!(
                "{text:?} is not a directory that services may mount: write an absolute path below '/', as in \
                 /srv/media or /srv/media:ro"
            )),
        }
    }
}

/// Whether every service may have this mount, although it's a bind mount.
#[must_use]
pub fn is_open(mount: &Mount, open: &[OpenPath]) -> bool {
    mount_use(0, &Mount { as_volume: None, ..mount.clone() }, open).is_none()
}

/// Checks a list of open paths. None may be below one that tasks can write to, because a task could
/// replace it.
///
/// # Errors
/// The two conflicting paths.
pub fn check_open(open: &[OpenPath]) -> Result<(), String> {
    for outer in open.iter().filter(|outer| !outer.read_only) {
        let below = |inner: &&OpenPath| {
            inner.path.strip_prefix(&outer.path).is_some_and(|rest| rest.starts_with('/'))
        };
        if let Some(inner) = open.iter().find(below) {
            return Err(format!(
                "{} is below {}, which tasks can write to: they could replace it with a symlink to any other directory. Add \
                 \":ro\" to {}, or leave one out",
                inner.path, outer.path, outer.path
            ));
        }
    }
    Ok(())
}

/// A field that gives tasks access to their node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostUse {
    /// The field's path in the spec, as in `mounts[0].bind`.
    pub field: String,
    /// What it allows the service to do, as in `mounts /etc from the node`.
    pub does: String,
    /// What to do instead, as in `use a volume`.
    pub instead: &'static str,
}

impl fmt::Display for HostUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.does, self.field)
    }
}

/// Every field of `spec` that needs the permission `host` in any cluster. [`protected_mounts`]
/// finds the rest.
#[must_use]
pub fn uses(spec: &ServiceSpec, open: &[OpenPath]) -> Vec<HostUse> {
    // Every field is named here and below, so that a new one can't be forgotten.
    let ServiceSpec {
        name: _,
        mode: _,
        autoscale: _,
        advance: _,
        template,
        placement,
        restart: _,
        update: _,
        labels: _,
        publish,
        // These route to the tasks. `hostnames` compares them with the routes of other services.
        routes: _,
        address: _,
        job: _,
        network: _,
        volume_settings: _,
    } = spec;
    let Placement { constraints, spread: _, max_per_node: _ } = placement;

    let mut uses = template_uses(template, open);
    for (i, constraint) in constraints.iter().enumerate() {
        if is_for_managers(constraint) {
            uses.push(HostUse {
                field: format!("placement.constraints[{i}]"),
                does: format!("runs only on managers ({constraint})"),
                instead: "remove the constraint",
            });
        }
    }
    for (i, port) in publish.iter().enumerate() {
        uses.extend(reserved_port(format!("publish[{i}].port"), port.port..=port.last()));
    }
    uses
}

/// The same for a service and one of its kept versions, or its queued update. A deployer may roll
/// back, so a version stays protected while it isn't the current one.
#[must_use]
pub fn version_uses(
    state: &State,
    service: &Service,
    version: Option<RevisionNumber>,
    open: &[OpenPath],
) -> Vec<HostUse> {
    let mut found = uses(&service.spec, open);
    found.extend(protected_mounts(state, &service.spec.template));

    if let Some(number) = version {
        if let Some(kept) = service.revisions.get(&number) {
            found.extend(template_uses(&kept.template, open));
            found.extend(protected_mounts(state, &kept.template));
        }
    } else if let Some(queued) = &service.queued {
        found.extend(uses(&queued.spec, open));
        found.extend(protected_mounts(state, &queued.spec.template));
    }
    found
}

/// The mounts of a template whose volume needs the permission `host`, although the template doesn't
/// show that.
#[must_use]
pub fn protected_mounts(state: &State, template: &Template) -> Vec<HostUse> {
    let mut uses = Vec::new();
    for (i, mount) in template.mounts.iter().enumerate() {
        let names = match &mount.kind {
            MountKind::Volume(name) => vec![name],
            // Every slot counts, because scaling doesn't need the permission.
            MountKind::VolumePerTask(_) => {
                let existing = state.volumes().filter(|volume| {
                    volume.is_protected || volume.current == Storage::AdoptedMount
                });
                let names = existing.map(|volume| &volume.name).chain(protected_restores(state));
                names.filter(|name| mount.kind.may_be(name)).collect()
            }
            MountKind::Bind(_) | MountKind::Tmpfs { .. } => continue,
        };

        for name in names {
            let Some(reason) = protection(state, name) else { continue };
            uses.push(HostUse {
                field: format!("mounts[{i}].volume"),
                does: format!("mounts volume {name}, which {reason}"),
                instead: "use another volume",
            });
        }
    }
    uses
}

/// Why a volume needs the permission `host`, whichever service mounts it. The text follows the
/// volume's name.
#[must_use]
pub fn protection(state: &State, name: &VolumeName) -> Option<&'static str> {
    let volume = state.volume(name);

    // One that was adopted with a driver or options may be any path.
    if state.path_of(name).is_some()
        || volume.is_some_and(|volume| volume.current == Storage::AdoptedMount)
    {
        return Some("is a bind or another mount of its node");
    }
    if volume.is_some_and(|volume| volume.is_protected)
        || protected_restores(state).any(|restored| restored == name)
    {
        return Some("was restored from a service with access to its node");
    }
    None
}

/// The protected volumes that transfers are filling. A restore only creates its volume at the end.
fn protected_restores(state: &State) -> impl Iterator<Item = &VolumeName> {
    let items = state.active_transfers().flat_map(|transfer| &transfer.items);
    items.filter(|item| item.owner.is_protected).map(|item| &item.volume)
}

/// Finds a port that belongs to the node. It may be free only for a moment, for example while sshd
/// restarts.
fn reserved_port(field: String, mut ports: RangeInclusive<u16>) -> Option<HostUse> {
    let is_privileged = |port: &u16| *port < 1024 && ![HTTP_PORT, HTTPS_PORT].contains(port);
    let port = ports.find(|port| is_privileged(port) || WARREN_PORTS.contains(port))?;
    let whose = if port < 1024 { "the privileged" } else { "Warren's own" };
    Some(HostUse { field, does: format!("takes {whose} port {port}"), instead: "use another port" })
}

/// The routes that `spec` adds or changes on a hostname of another service with access to its node.
/// They would share that service's cookies and certificate.
#[must_use]
pub fn hostnames(state: &State, spec: &ServiceSpec, open: &[OpenPath]) -> Vec<HostUse> {
    let existing = state.service_named(&spec.name).map_or(&[][..], |service| &service.spec.routes);
    let added = spec.routes.iter().enumerate().filter(|(_, route)| !existing.contains(route));
    let is_protected = |other: &Service| {
        other.revisions.keys().any(|kept| !version_uses(state, other, Some(*kept), open).is_empty())
    };

    let mut uses = Vec::new();
    for (i, IngressRoute { host, .. }) in added {
        let overlaps = |route: &IngressRoute| route.host.covers(host) || host.covers(&route.host);
        let mut others = state.services().filter(|other| other.spec.name != spec.name);
        let owner =
            others.find(|other| other.spec.routes.iter().any(overlaps) && is_protected(other));
        let Some(owner) = owner else { continue };

        uses.push(HostUse {
            field: format!("routes[{i}].host"),
            does: format!("shares {host} with {}, which has access to its node", owner.spec.name),
            instead: "use another hostname",
        });
    }
    uses
}

/// Finds a service that joins the network of the one with this name, now or after a rollback.
/// Whoever controls the owner sees that service's traffic, and reaches its loopback ports.
#[must_use]
pub fn shared_network(state: &State, owner: &ServiceName) -> Option<HostUse> {
    let joining = state.services().find(|service| {
        service
            .revisions
            .values()
            .any(|kept| kept.template.container.network_owner() == Some(owner))
    })?;
    Some(HostUse {
        field: "name".to_owned(),
        does: format!("shares its network with {}", joining.spec.name),
        instead: "use another name",
    })
}

/// Every field of a template that needs the permission `host`.
#[must_use]
pub fn template_uses(template: &Template, open: &[OpenPath]) -> Vec<HostUse> {
    let Template {
        image,
        user,
        mounts,
        ports,
        container,
        pre_start,
        // These fields describe what runs: in a container, or as an unprivileged user, with files
        // from the cluster.
        pinned: _,
        pull: _,
        command: _,
        args: _,
        env: _,
        working_dir: _,
        files: _,
        health: _,
        readiness: _,
        resources: _,
        init: _,
        stop: _,
        labels: _,
    } = template;

    let mut uses = Vec::new();
    if let Some(user) = user
        && image.may_be_executable()
    {
        uses.push(HostUse {
            field: "user".to_owned(),
            does: format!("runs a process of the node as its user {user}"),
            instead: "remove the user: each task then gets one of its own",
        });
    }
    for (i, mount) in mounts.iter().enumerate() {
        uses.extend(mount_use(i, mount, open));
    }
    for (i, port) in ports.iter().enumerate() {
        if let Some(host) = port.host {
            uses.extend(reserved_port(format!("ports[{i}].host"), host..=host));
        }
    }
    uses.extend(container_uses(container));

    // Only report a step's `user`. It inherits the other settings from the template, so they're
    // listed already.
    for (i, step) in pre_start.iter().enumerate() {
        for step_use in template_uses(&step.template(template), open) {
            if step_use.field == "user" {
                uses.push(HostUse { field: format!("pre_start[{i}].user"), ..step_use });
            }
        }
    }
    uses
}

/// How the mount at `index` gives access to the node, if it does.
fn mount_use(index: usize, mount: &Mount, open: &[OpenPath]) -> Option<HostUse> {
    if !mount.driver_opts.is_empty() {
        return Some(HostUse {
            field: format!("mounts[{index}].driver_opts"),
            does: "makes the node mount a file system".to_owned(),
            instead: "use a volume without options",
        });
    }

    let MountKind::Bind(source) = &mount.kind else { return None };
    let allows = |open: &OpenPath| open.path == *source && (mount.read_only || !open.read_only);
    if mount.propagation.is_none() && mount.as_volume.is_none() && open.iter().any(allows) {
        return None;
    }
    Some(HostUse {
        field: format!("mounts[{index}].bind"),
        does: format!("mounts {source} from the node"),
        instead: "use a volume, a config or a secret",
    })
}

fn container_uses(options: &ContainerOptions) -> impl Iterator<Item = HostUse> {
    let ContainerOptions {
        ulimits,
        sysctls,
        cap_add,
        security_opt,
        privileged,
        devices,
        gpus,
        runtime,
        pid,
        ipc,
        uts,
        cgroup,
        userns_mode,
        network_mode,
        cpu_shares,
        device_cgroup_rules,
        logging,
        // These stay within the container's namespaces.
        hostname: _,
        domainname: _,
        extra_hosts: _,
        dns: _,
        dns_search: _,
        dns_opt: _,
        tty: _,
        stdin_open: _,
        read_only: _,
        cap_drop: _,
        group_add: _,
        cpuset: _,
        wait_for_network: _,
    } = options;
    let has_priority = ulimits.contains_key("rtprio") || ulimits.contains_key("nice");
    let is_unconfined = security_opt.iter().any(|option| !option.starts_with("no-new-privileges"));
    let logs_elsewhere = logging.as_ref().is_some_and(|logging| !logging.is_local());

    let uses = [
        ("ulimits", has_priority, "can starve the node's other processes"),
        (
            "sysctls",
            !sysctls.keys().all(|name| is_safe_sysctl(name)),
            "changes how its network routes packets",
        ),
        ("cap_add", cap_add.iter().any(|cap| !cap.is_default()), "has additional capabilities"),
        ("security_opt", is_unconfined, "changes its confinement"),
        ("privileged", *privileged, "is privileged"),
        ("devices", !devices.is_empty(), "uses devices of the node"),
        ("gpus", gpus.is_some(), "uses GPUs of the node"),
        ("runtime", runtime.is_some(), "chooses its OCI runtime"),
        ("pid", pid.is_some(), "sees the node's processes"),
        ("ipc", ipc.is_some(), "uses the node's shared memory"),
        ("uts", uts.is_some(), "shares the node's hostname"),
        ("cgroup", cgroup.is_some(), "sees the node's cgroups"),
        ("userns_mode", userns_mode.is_some(), "has the node's users"),
        ("network_mode", *network_mode == Some(NetworkMode::Host), "is in the node's network"),
        ("network_mode", options.network_owner().is_some(), "is in another service's network"),
        ("cpu_shares", *cpu_shares > Some(CPU_SHARES_MAX), "can starve the node's other processes"),
        ("device_cgroup_rules", !device_cgroup_rules.is_empty(), "uses devices of the node"),
        ("logging", logs_elsewhere, "makes the node send its logs elsewhere"),
    ];
    uses.into_iter().filter(|(_, is_used, _)| *is_used).map(|(field, _, does)| HostUse {
        field: field.to_owned(),
        does: does.to_owned(),
        instead: "remove the option",
    })
}

/// Whether a sysctl only affects the container's own sockets or IPC. Others can make it answer ARP
/// for its neighbours.
fn is_safe_sysctl(name: &str) -> bool {
    const SAFE: [&str; 9] = [
        "net.core.somaxconn",
        "net.ipv4.ip_local_port_range",
        "net.ipv4.ip_local_reserved_ports",
        "net.ipv4.ip_unprivileged_port_start",
        "net.ipv4.ping_group_range",
        "net.ipv6.conf.all.disable_ipv6",
        "net.ipv6.conf.default.disable_ipv6",
        "net.ipv6.conf.lo.disable_ipv6",
        "net.unix.max_dgram_qlen",
    ];
    // runc reads slashes as separators too.
    !name.contains('/')
        && (!name.starts_with("net.") || name.starts_with("net.ipv4.tcp_") || SAFE.contains(&name))
}

fn is_for_managers(constraint: &Constraint) -> bool {
    constraint.subject == Subject::Role && !constraint.operator.admits(Some("worker"))
}

/// The volumes that `spec` adds to those of `now`, although a service with access to nodes uses
/// them. That service may run what is in the volume.
#[must_use]
pub fn volumes(state: &State, now: Option<&Service>, spec: &ServiceSpec) -> Vec<HostUse> {
    let existing = now.map(|now| now.spec.template.mounts.as_slice()).unwrap_or_default();
    let mounts = spec.template.mounts.iter().enumerate();

    // Writing to a volume needs more permission than reading it.
    let allows = |existing: &Mount, mount: &Mount| {
        existing.kind == mount.kind && (mount.read_only || !existing.read_only)
    };
    let added =
        mounts.filter(|(_, mount)| !existing.iter().any(|existing| allows(existing, mount)));

    let uses = added.filter_map(|(i, mount)| {
        let name = volume_name(&mount.kind)?;
        if let Some(name) = name_with_protected_remains(state, &mount.kind) {
            return Some(HostUse {
                field: format!("mounts[{i}].volume"),
                does: format!("takes the name of volume {name}, whose copies are from a service with access to its node"),
                instead: "use another volume",
            });
        }

        // This includes the service itself: a rollback runs an earlier version with the current
        // content of its volumes.
        let owner = &owner(state, name)?.spec.name;
        Some(HostUse {
            field: format!("mounts[{i}].volume"),
            does: format!("shares volume {name} with {owner}, which has access to its node"),
            instead: "use another volume",
        })
    });
    uses.collect()
}

/// Whether a volume is gone, but has left copies or backups that need the permission `host`.
/// Whoever takes its name would get their data in a restore, and could slip their own backups in
/// among them.
#[must_use]
pub fn has_protected_remains(state: &State, name: &VolumeName) -> bool {
    let copies = state.copies_of(name).iter().map(|copy| &copy.owner);
    let mut owners = copies.chain(state.backups_of(name).iter().map(|backup| &backup.owner));
    state.volume(name).is_none() && owners.any(|owner| owner.has_host_access)
}

/// Such a name among those that a mount stands for. A volume per task has one for every slot.
fn name_with_protected_remains<'s>(state: &'s State, kind: &MountKind) -> Option<&'s VolumeName> {
    let mut names = BTreeSet::new();
    names.extend(state.copies().map(|copy| &copy.location.volume));
    names.extend(state.backups().map(|(name, _)| name));
    names.into_iter().find(|name| kind.may_be(name) && has_protected_remains(state, name))
}

/// A service with access to its node that mounts `volume`, in any kept version.
#[must_use]
pub fn owner<'a>(state: &'a State, volume: &VolumeName) -> Option<&'a Service> {
    let mut services = state.services();
    services.find(|service| version_with(state, service, volume, &[]).is_some()).map(AsRef::as_ref)
}

/// The volumes of `template` that another version of `service` uses, too, if that version has
/// access to its node. After a rollback, that version may run what is in them.
#[must_use]
pub fn shared_versions(
    state: &State,
    service: &Service,
    template: &Template,
    open: &[OpenPath],
) -> Vec<HostUse> {
    let shared = volume_names(template).into_iter().filter_map(|volume| {
        let version = version_with(state, service, volume, open)?;
        Some(HostUse {
            field: "mounts".to_owned(),
            does: format!(
                "shares volume {volume} with its version {version}, which has access to its node"
            ),
            instead: "use another volume",
        })
    });
    shared.collect()
}

/// A version of `service` that mounts `volume` and has access to its node.
fn version_with(
    state: &State,
    service: &Service,
    volume: &VolumeName,
    open: &[OpenPath],
) -> Option<RevisionNumber> {
    let found = service.revisions.values().find(|revision| {
        let template = &revision.template;
        // The volume of a single task, as `data-1`, may also be named in full.
        let may_share = |other: &VolumeName| {
            other == volume || other.is_of_slot(volume) || volume.is_of_slot(other)
        };
        let has_access = || {
            !template_uses(template, open).is_empty()
                || !protected_mounts(state, template).is_empty()
        };
        volume_names(template).into_iter().any(may_share) && has_access()
    });
    found.map(|revision| revision.number)
}

fn volume_names(template: &Template) -> BTreeSet<&VolumeName> {
    template.mounts.iter().filter_map(|mount| volume_name(&mount.kind)).collect()
}

fn volume_name(kind: &MountKind) -> Option<&VolumeName> {
    match kind {
        MountKind::Volume(name) | MountKind::VolumePerTask(name) => Some(name),
        MountKind::Bind(_) | MountKind::Tmpfs { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Entry};
    use crate::id::LogIndex;
    use crate::objects::service::Actor;
    use crate::spec::tests::service;
    use crate::spec::{Image, Port, Protocol, PublishedPort, TargetPort};
    use crate::time::{ClusterTime, WallTime};

    fn mount(kind: MountKind, read_only: bool) -> Mount {
        Mount { read_only, ..Mount::new(kind, "/mnt") }
    }

    fn bind(source: &str, read_only: bool) -> Mount {
        mount(MountKind::Bind(source.to_owned()), read_only)
    }

    fn volume(name: &str) -> Mount {
        mount(MountKind::Volume(VolumeName::parse(name).unwrap()), false)
    }

    fn fields(spec: &ServiceSpec, open: &[OpenPath]) -> Vec<String> {
        uses(spec, open).into_iter().map(|one| one.field).collect()
    }

    #[test]
    fn only_sysctls_of_sockets_and_ipc_are_for_everyone() {
        for (name, uses) in [
            ("net.core.somaxconn", 0),
            ("net.ipv4.tcp_keepalive_time", 0),
            ("kernel.shmmax", 0),
            ("net.ipv4.ip_forward", 1),
            ("net.ipv4.conf.eth0.proxy_arp_pvlan", 1),
            ("net.ipv4.tcp_x/../ip_forward", 1),
        ] {
            let sysctls = [(name.to_owned(), "1".to_owned())].into();
            let options = ContainerOptions { sysctls, ..ContainerOptions::default() };
            assert_eq!(container_uses(&options).count(), uses, "{name}");
        }
    }

    #[test]
    fn host_access_is_reported_by_field() {
        let mut spec = service("web", 1);
        spec.template.user = Some("root".to_owned());
        spec.template.mounts = vec![volume("data"), bind("/etc", true)];
        assert_eq!(fields(&spec, &[]), ["mounts[1].bind"], "root of a container is not");
        for program in ["/usr/bin/id".to_owned(), format!("sha256:{}", "0".repeat(64))] {
            spec.template.image = Image::parse(&program).unwrap();
            assert_eq!(fields(&spec, &[]), ["user", "mounts[1].bind"]);
        }
    }

    #[test]
    fn only_constraints_that_exclude_workers_target_managers() {
        for (constraint, chooses) in [
            ("node.role==manager", true),
            ("node.role!=worker", true),
            ("node.role in (manager)", true),
            ("node.role==worker", false),
            ("node.role in (manager, worker)", false),
            ("node.labels.disk==ssd", false),
        ] {
            let mut spec = service("web", 1);
            spec.placement.constraints = vec![constraint.parse().unwrap()];
            assert_eq!(!fields(&spec, &[]).is_empty(), chooses, "{constraint}");
        }
    }

    #[test]
    fn open_path_excludes_its_parents_and_children() {
        let open: Vec<OpenPath> =
            ["/srv/media:ro", "/srv/shared"].map(|path| path.parse().unwrap()).into();
        for (mount, is_open) in [
            (bind("/srv/media", true), true),
            (bind("/srv/media", false), false),
            (bind("/srv/shared", false), true),
            (bind("/srv/shared/link", false), false),
            (bind("/srv/shared/", false), false),
            (bind("/srv", true), false),
        ] {
            let mut spec = service("web", 1);
            spec.template.mounts = vec![mount.clone()];
            assert_eq!(fields(&spec, &open).is_empty(), is_open, "{mount:?}");
        }
        for wrong in ["/", "srv", "/srv/", "/srv/../etc", "/srv//x", "", ":ro"] {
            assert!(wrong.parse::<OpenPath>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn open_path_cannot_be_below_a_writable_one() {
        let check = |paths: &[&str]| {
            check_open(&paths.iter().map(|path| path.parse().unwrap()).collect::<Vec<_>>())
        };
        assert!(check(&["/srv:ro", "/srv/a", "/srv/ab"]).is_ok());
        assert!(check(&["/srv/a/b:ro", "/srv/a"]).unwrap_err().starts_with("/srv/a/b is below"));
    }

    #[test]
    fn volume_of_a_service_with_host_access_is_protected() {
        let mut state = State::default();
        let mut agent = service("agent", 1);
        agent.template.mounts =
            vec![bind("/", false), Mount { target: "/v".into(), ..volume("v") }];
        let mut web = service("web", 1);
        web.template.mounts = vec![volume("own")];
        for (index, spec) in (1..).zip([agent, web.clone()]) {
            let command = Command::CreateService { spec: Box::new(spec), by: Actor::named("root") };
            let at = ClusterTime::from_ms(index);
            let entry = Entry { index: LogIndex(index), at, wall: WallTime(0), command };
            state.apply(entry).unwrap();
        }
        let now = state.service_named(&web.name).unwrap();
        assert_eq!(volumes(&state, Some(now), &web), []);
        web.template.mounts = vec![volume("v")];
        let found = volumes(&state, Some(now), &web);
        assert_eq!(found[0].field, "mounts[0].volume");
        assert!(found[0].does.contains("agent"), "{found:?}");
        // It's also the name of the first task's volume.
        let kind = MountKind::VolumePerTask(VolumeName::parse("v").unwrap());
        web.template.mounts = vec![mount(kind, false)];
        assert_eq!(volumes(&state, Some(now), &web).len(), 1);
        web.template.mounts = vec![volume("v-1")];
        assert_eq!(volumes(&state, Some(now), &web).len(), 1);
        web.template.mounts = vec![volume("v")];
        // The service's own versions count too: a rollback would run them again.
        let agent = Service::clone(state.services().next().unwrap());
        let harmless = &now.spec.template;
        assert_eq!(shared_versions(&state, &agent, harmless, &[]), []);
        assert_eq!(shared_versions(&state, &agent, &web.template, &[]).len(), 1);
        // Once someone with the permission has mounted it, the service can be changed without the
        // permission.
        let mut shared = Service::clone(now);
        shared.spec = web.clone();
        assert_eq!(volumes(&state, Some(&shared), &web), []);
        // Read access doesn't imply write access.
        shared.spec.template.mounts[0].read_only = true;
        assert_eq!(volumes(&state, Some(&shared), &web).len(), 1);
    }

    #[test]
    fn privileged_ports_and_warrens_own_belong_to_the_node() {
        for (port, count, is_reserved) in [
            (22, 1, true),
            (80, 1, false),
            (443, 1, false),
            (443, 2, true),
            (1024, 9, false),
            (7399, 2, true),
        ] {
            let mut spec = service("web", 1);
            let published = PublishedPort::new(port, TargetPort::Number(80));
            spec.publish = vec![PublishedPort { count, ..published }];
            assert_eq!(!fields(&spec, &[]).is_empty(), is_reserved, "{count} from {port}");
        }
        let mut spec = service("web", 1);
        spec.template.ports =
            vec![Port { name: None, container: 80, protocol: Protocol::Udp, host: Some(53) }];
        assert_eq!(fields(&spec, &[]), ["ports[0].host"]);
    }
}
