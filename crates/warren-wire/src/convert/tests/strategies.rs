//! Proptest strategies for specs and reports, covering every valid shape of every field.

use super::rollout_strategies::{span, span_from, with_rollout};
use ipnet::IpNet;
use proptest::collection::{btree_map, vec};
use proptest::option::of;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::sample::select;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use strum::IntoEnumIterator as _;
use warren_core::spec::{
    AddressMode, AppProtocol, CPU_LIMIT_MIN, FILE_MODE_MAX, FailureAction, FileKind, FileName,
    FileRef, FileVersion, HealthCheck, INTERVAL_MIN, Image, IngressRoute, LabelKey,
    MEMORY_LIMIT_MIN, Mode, Mount, MountKind, OnDisconnect, Order, PinnedImage, Placement, Port,
    PortName, Probe, Protocol, ProxyOptions, ProxyProtocol, PublishedPort, PullPolicy, Quantity,
    REPLICAS_MAX, RESTART_DELAY_MIN, Resources, RestartCondition, RestartPolicy, RetryPolicy,
    RouteTls, STOP_AFTER_MIN, ServiceName, ServiceSpec, Signal, Stop, TargetPort, Template,
    UpdateSettings, VolumeName,
};
use warren_core::units::{Bytes, MilliCpu};

const NOT_ZERO: Duration = Duration::from_millis(1);

/// Any valid service spec.
pub(super) fn service_spec() -> impl Strategy<Value = ServiceSpec> {
    let mode = prop_oneof![
        (0..=REPLICAS_MAX).prop_map(|replicas| Mode::Replicated { replicas }),
        Just(Mode::Global)
    ];
    let address = select(Vec::from_iter(AddressMode::iter()));
    let own = (service_name(), mode, labels(), vec(published_port(), 0..3), vec(route(), 0..3));
    (own, address, template().boxed(), placement(), restart(), update().boxed()).prop_filter_map(
        "fields that cannot be together",
        |(own, address, template, placement, restart, update)| {
            let (name, mode, labels, mut publish, routes) = own;
            let named = template.ports.iter().find_map(|port| port.name.clone());
            if let (Some(name), Some(first)) = (named, publish.first_mut()) {
                (first.to, first.count) = (TargetPort::Name(name), 1);
            }
            let spec = ServiceSpec {
                network: Default::default(),
                volume_settings: Vec::new(),
                name,
                mode,
                autoscale: None,
                advance: Default::default(),
                template,
                placement,
                restart,
                update,
                labels,
                publish,
                routes,
                address,
                job: Default::default(),
            };
            spec.checked().ok()
        },
    )
}

/// An arbitrary published port that targets a port by number.
pub(super) fn published_port() -> impl Strategy<Value = PublishedPort> {
    let address = of(any::<IpAddr>().prop_map(|address| address.to_canonical()));
    let first = || 1..=u16::MAX - 9;
    let network = any::<IpAddr>().prop_map(IpNet::from);
    let more =
        (of(any::<u64>()), vec(network, 0..3), select(Vec::from_iter(ProxyProtocol::iter())));
    let app = of(select(Vec::from_iter(AppProtocol::iter())));
    (address, (first(), first(), 1..=10_u16), app, any::<bool>(), more).prop_map(
        |(address, (port, to, count), app, retries, (max_body, trusted_proxies, proxies))| {
            let has_requests = app.is_some_and(AppProtocol::has_requests);
            let trusts = app != Some(AppProtocol::Udp) && !trusted_proxies.is_empty();
            let retries = retries && has_requests;
            PublishedPort {
                address,
                count,
                app,
                options: ProxyOptions {
                    retry: if retries { RetryPolicy::Idempotent } else { RetryPolicy::Never },
                    max_body: max_body.map(Bytes).filter(|_| has_requests),
                    proxy_protocol: if trusts { proxies } else { ProxyProtocol::Off },
                    allow: trusted_proxies.clone(),
                    trusted_proxies,
                    affinity: retries,
                    compress: retries,
                    timeout: retries.then_some(Duration::from_secs(600)),
                    ..ProxyOptions::default()
                },
                ..PublishedPort::new(port, TargetPort::Number(to))
            }
        },
    )
}

/// An arbitrary route that targets a port by number.
pub(super) fn route() -> impl Strategy<Value = IngressRoute> {
    let place = ("[a-z]{1,4}[.](test|example)", "(/[a-z0-9]{1,4}){0,2}");
    let tls = prop_oneof![
        Just(RouteTls::Inherit),
        Just(RouteTls::Auto),
        "[a-z]{4,9}[.]pem".prop_map(|name| RouteTls::Secret(FileName::parse(&name).unwrap())),
    ];
    let app = of(select(&[AppProtocol::Http, AppProtocol::Http2][..]));
    (place, published_port(), app, tls).prop_map(|((host, path), port, app, tls)| {
        let plain = IngressRoute::new(host.parse().unwrap(), &path).unwrap();
        let port = PublishedPort {
            app,
            options: ProxyOptions { proxy_protocol: ProxyProtocol::Off, ..port.options },
            to: port.to,
            ..plain.port
        };
        IngressRoute { port, tls, ..plain }
    })
}

pub(super) fn service_name() -> impl Strategy<Value = ServiceName> {
    "[a-z]([a-z0-9-]{0,20}[a-z0-9])?"
        .prop_filter_map("node is not a service name", |text| ServiceName::parse(&text).ok())
}

fn label_key() -> impl Strategy<Value = LabelKey> {
    "[a-z][a-zA-Z0-9_./-]{0,12}"
        .prop_filter("own labels", |text| !text.starts_with("warren."))
        .prop_map(|text| LabelKey::parse(&text).unwrap())
}

fn labels() -> impl Strategy<Value = BTreeMap<LabelKey, String>> {
    btree_map(label_key(), line("[^\0]{0,12}"), 0..4)
}

/// Text without invisible characters, which nobody may send.
pub(super) fn line(pattern: &'static str) -> impl Strategy<Value = String> {
    pattern.prop_map(|text| warren_core::safe_text::line(&text).into_owned())
}

fn path() -> impl Strategy<Value = String> {
    "(/[a-zA-Z0-9_.-]{1,8} ?){1,3}".prop_filter("no ..", |p| !p.split('/').any(|part| part == ".."))
}

fn command() -> impl Strategy<Value = Vec<String>> {
    vec("[^\0]{1,12}", 0..4)
}

pub(super) fn template() -> impl Strategy<Value = Template> {
    let pull =
        prop_oneof![Just(PullPolicy::Missing), Just(PullPolicy::Always), Just(PullPolicy::Never)];
    let image = "[a-z0-9]{1,8}(/[a-z]{1,2}([._-][0-9]{1,2})?){0,2}(:[a-z0-9][a-z0-9._-]{0,8})?"
        .prop_map(|text| Image::parse(&text).unwrap());
    let pinned = of("sha256:[0-9a-f]{64}".prop_map(PinnedImage));
    let env = btree_map("[A-Za-z_.-]{1,8}", "[^\0]{0,16}", 0..5);
    let stop = (of(1..=64_u8), span()).prop_map(|(n, timeout)| Stop {
        signal: n.map(|n| n.to_string().parse::<Signal>().unwrap()),
        timeout,
    });
    let what = (image, pinned, pull, command(), command(), env);
    let files = vec(file(), 0..4);
    let how = (of("[a-z0-9:]{1,9}"), of(path()), vec(port(), 0..4), vec(mount(), 0..4), files);
    let when = (resources(), of(check()), of(check()), stop, labels());
    (what, how, when).prop_map(|(what, how, when)| {
        let (image, pinned, pull, command, args, env) = what;
        let (user, working_dir, ports, mounts, mut files) = how;
        files.sort_by_key(|file| file.kind);
        let (resources, health, readiness, stop, labels) = when;
        Template {
            image,
            pinned,
            pull,
            command,
            args,
            env,
            user,
            init: working_dir.is_some(),
            working_dir,
            ports,
            mounts,
            files,
            resources,
            health,
            readiness,
            stop,
            labels,
            container: Default::default(),
            pre_start: Vec::new(),
        }
    })
}

pub(super) fn port() -> impl Strategy<Value = Port> {
    let name = of("[a-z][a-z0-9]{0,9}".prop_map(|text| PortName::parse(&text).unwrap()));
    let protocol = prop_oneof![Just(Protocol::Tcp), Just(Protocol::Udp)];
    (name, 1..=u16::MAX, protocol, of(1..=u16::MAX))
        .prop_map(|(name, container, protocol, host)| Port { name, container, protocol, host })
}

fn mount() -> impl Strategy<Value = Mount> {
    let volume =
        || "[a-z0-9][a-zA-Z0-9_.-]{0,9}".prop_map(|text| VolumeName::parse(&text).unwrap());
    let kind = prop_oneof![
        path().prop_map(MountKind::Bind),
        volume().prop_map(MountKind::Volume),
        volume().prop_map(MountKind::VolumePerTask),
        of((1..=u64::MAX).prop_map(Bytes))
            .prop_map(|size| MountKind::Tmpfs { size, options: Vec::new() }),
    ];
    (kind, path(), any::<bool>())
        .prop_map(|(kind, target, read_only)| Mount { read_only, ..Mount::new(kind, target) })
}

fn file() -> impl Strategy<Value = FileRef> {
    let kind = prop_oneof![Just(FileKind::Secret), Just(FileKind::Config)];
    let name = "[a-z0-9][a-zA-Z0-9_.-]{0,9}".prop_map(|text| FileName::parse(&text).unwrap());
    let version = of((1..=u32::MAX).prop_map(FileVersion));
    let target = path().prop_filter("no .", |p| !p.split('/').any(|part| part == "."));
    let owner = (of(any::<u32>()), of(any::<u32>()));
    (kind, name, version, target, 0..=FILE_MODE_MAX, owner).prop_map(
        |(kind, name, version, target, mode, (uid, gid))| FileRef {
            archive: false,
            env: None,
            kind,
            name,
            version,
            target,
            mode,
            uid,
            gid,
        },
    )
}

fn resources() -> impl Strategy<Value = Resources> {
    let memory = (of(MEMORY_LIMIT_MIN.0..=u64::MAX), of(0..=u64::MAX));
    let cpu = (of(CPU_LIMIT_MIN.0..=u32::MAX), of(0..=u32::MAX));
    (memory, cpu, of(1..=u32::MAX)).prop_map(|((limit, kept), (cpu, cpu_kept), pids)| Resources {
        swap: limit.map(Bytes),
        shm_size: kept.map(Bytes),
        memory: limit.map(Bytes),
        cpus: cpu.map(MilliCpu),
        pids,
        reserve_memory: kept.map(|kept| Bytes(kept.min(limit.unwrap_or(kept)))),
        reserve_cpus: cpu_kept.map(|kept| MilliCpu(kept.min(cpu.unwrap_or(kept)))),
    })
}

fn check() -> impl Strategy<Value = HealthCheck> {
    let probe = prop_oneof![
        (1..=u16::MAX, "/[a-z0-9/?=&.-]{0,12}", btree_map("[a-z-]{1,9}", "[ -~]{0,9}", 0..3))
            .prop_map(|(port, path, headers)| Probe::Http { port, path, headers }),
        (1..=u16::MAX).prop_map(|port| Probe::Tcp { port }),
        vec("[^\0]{1,9}", 1..4).prop_map(|command| Probe::Exec { command }),
        (1..=u16::MAX, "[a-z.]{0,12}").prop_map(|(port, service)| Probe::Grpc { port, service }),
        Just(Probe::None),
    ];
    let times = (span_from(INTERVAL_MIN), span_from(NOT_ZERO), span());
    (probe, times, 1..=u32::MAX, 1..=u32::MAX).prop_map(|(probe, times, retries, successes)| {
        let (interval, timeout, start_period) = times;
        let start_period = (retries % 2 == 0).then_some(start_period);
        HealthCheck { probe, interval, timeout, start_period, retries, successes }
    })
}

fn placement() -> impl Strategy<Value = Placement> {
    let subject = prop_oneof![
        Just("node.id".to_owned()),
        Just("node.hostname".to_owned()),
        Just("node.platform".to_owned()),
        label_key().prop_map(|key| format!("node.labels.{key}")),
    ];
    let operator = prop_oneof![
        "==[a-z0-9/.]{1,9}",
        "!=[a-z0-9/.]{1,9}",
        Just(" in (a, b, c)".to_owned()),
        Just(" exists".to_owned()),
        any::<i64>().prop_map(|number| format!(" > {number}")),
        any::<i64>().prop_map(|number| format!(" < {number}")),
    ];
    let constraint = prop_oneof![
        (subject, operator).prop_map(|(subject, operator)| format!("{subject}{operator}")),
        "node\\.role(==|!=)(manager|worker)",
    ];
    let constraint = constraint.prop_map(|text| text.parse().unwrap());
    (vec(constraint, 0..5), vec(label_key(), 0..3), of(1..=u32::MAX)).prop_map(
        |(constraints, spread, max_per_node)| Placement { constraints, spread, max_per_node },
    )
}

pub(super) fn restart() -> impl Strategy<Value = RestartPolicy> {
    let condition = prop_oneof![
        Just(RestartCondition::Any),
        Just(RestartCondition::OnFailure),
        Just(RestartCondition::Never)
    ];
    let delays = (span_from(RESTART_DELAY_MIN), span_from(RESTART_DELAY_MIN));
    let alone = of(span_from(STOP_AFTER_MIN));
    let on_disconnect =
        alone.prop_map(|span| span.map_or(OnDisconnect::Keep, OnDisconnect::StopAfter));
    (condition, delays, any::<u32>(), span_from(NOT_ZERO), on_disconnect).prop_map(
        |(condition, (one, other), attempts, window, on_disconnect)| RestartPolicy {
            condition,
            delay: one.min(other),
            delay_max: one.max(other),
            attempts,
            window,
            on_disconnect,
        },
    )
}

pub(super) fn update() -> impl Strategy<Value = UpdateSettings> {
    with_rollout(numbers_of_update())
}

fn numbers_of_update() -> impl Strategy<Value = UpdateSettings> {
    use warren_core::spec::Strategy as RolloutStrategy;
    let strategy = prop_oneof![
        Just(RolloutStrategy::Rolling),
        Just(RolloutStrategy::BlueGreen),
        Just(RolloutStrategy::Canary),
        Just(RolloutStrategy::Recreate)
    ];
    let order = prop_oneof![Just(Order::StartFirst), Just(Order::StopFirst)];
    let quantity = || {
        prop_oneof![
            any::<u32>().prop_map(Quantity::Count),
            (0..=100_u8).prop_map(Quantity::Percent)
        ]
    };
    let action = prop_oneof![
        Just(FailureAction::Rollback),
        Just(FailureAction::Pause),
        Just(FailureAction::Continue)
    ];
    let deadlines = (span_from(NOT_ZERO), span_from(NOT_ZERO));
    let words = (strategy, order, action);
    let numbers = (any::<u32>(), quantity(), quantity(), 0..=100_u8);
    (words, numbers, span(), span(), deadlines).prop_map(
        |((strategy, order, failure_action), numbers, delay, min_ready, deadlines)| {
            let (parallelism, max_surge, max_unavailable, max_failure_percent) = numbers;
            let (one, other): (Duration, Duration) = deadlines;
            let (healthy_deadline, progress_deadline) = (one.min(other), one.max(other));
            UpdateSettings {
                strategy,
                parallelism,
                delay,
                order,
                max_surge,
                max_unavailable,
                min_ready,
                healthy_deadline,
                progress_deadline,
                failure_action,
                max_failure_percent,
                ..UpdateSettings::default()
            }
        },
    )
}
