//! Tests of spec validation.

use super::*;
use crate::id::Slot;
use crate::units::Bytes;
use ipnet::IpNet;
use proptest::prelude::{
    Just, Strategy as Values, any, prop, prop_assert_eq, prop_oneof, proptest,
};
use std::net::IpAddr;
use strum::IntoEnumIterator as _;

/// A small valid service.
pub(crate) fn service(name: &str, replicas: u32) -> ServiceSpec {
    let (name, image) = (name.parse().unwrap(), "web:v1".parse().unwrap());
    ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::new(name, image) }
}

fn port(container: u16, host: Option<u16>) -> Port {
    Port { name: None, container, protocol: Protocol::Tcp, host }
}

#[test]
fn names_allow_only_their_character_set() {
    for good in ["web", "a", "web-2", &"a".repeat(63)] {
        assert!(ServiceName::parse(good).is_ok(), "{good}");
    }
    for bad in ["", "Web", "1web", "web-", "we_b", "web.x", "node", "wéb", &"a".repeat(64)] {
        assert!(ServiceName::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn image_is_a_reference_or_path_and_cannot_inject_into_urls() {
    let digest = format!("web@sha256:{}", "0a".repeat(32));
    for good in [
        "web",
        "web:v1",
        "Registry.example:5000/team/web_app:V1.2-rc",
        "127.0.0.1:5000/web",
        "localhost/a__b/c--d/e.f",
        &digest,
        "team_a/web",
        "sha256:0a",
        "/opt/web/server",
    ] {
        assert!(Image::parse(good).is_ok(), "{good}");
    }
    for bad in [
        "",
        "../containers/x",
        "a/../../containers/x",
        "a//b",
        "web?x",
        "web#x",
        "web%2f..",
        "https://registry.example/web",
        "web:v1/",
        "web:",
        "/opt/../etc/x",
        "we b",
        "Web:v1",
        "team/Web",
        "web-",
        "a..b",
        "registry.example:port/web",
        "web:.v1",
        "web@sha256:0a",
        "web@v1",
        &format!("registry.example/{}", "a".repeat(250)),
    ] {
        assert!(Image::parse(bad).is_err(), "{bad}");
    }
    // A digest that a node reports reaches every engine too.
    for (exact, is_one) in
        [(digest.as_str(), true), ("sha256:0a", true), ("sha256:../../x", false), ("web", false)]
    {
        assert_eq!(PinnedImage::parse(exact).is_some(), is_one, "{exact}");
    }
}

#[test]
fn validation_error_names_the_field() {
    let field = |spec: ServiceSpec| spec.checked().unwrap_err().field;

    assert_eq!(field(service("web", REPLICAS_MAX + 1)), "replicas");

    let mut spec = service("web", 1);
    spec.template.ports = vec![port(80, None), port(80, None)];
    assert_eq!(field(spec), "ports[1].container");

    let mut spec = service("web", 1);
    spec.template.ports = vec![port(80, Some(8080)), port(81, Some(8080))];
    assert_eq!(field(spec), "ports[1].host");

    let mut spec = service("web", 1);
    spec.template.env.insert("BIG".into(), "x".repeat(ENV_BYTES_MAX));
    assert_eq!(field(spec), "env");

    let mut spec = service("web", 1);
    spec.update.max_surge = Quantity::Percent(0);
    assert_eq!(field(spec), "update.max_surge and update.max_unavailable");

    let mut spec = service("web", 1);
    spec.mode = Mode::Global;
    spec.placement.max_per_node = Some(1);
    assert_eq!(field(spec), "placement.max_per_node");
}

#[test]
fn a_metric_that_can_never_be_measured_is_refused() {
    let with = |query: &str, ports| {
        let mut spec = service("web", 1);
        spec.template.ports = ports;
        let source = MetricSource::Scrape(ScrapeTarget::default());
        let check = MetricCheck::new("jobs".parse().unwrap(), source, query.to_owned());
        spec.update.analysis.metrics.checks = vec![check];
        spec.checked().map_err(|error| error.problem)
    };
    let refused = with("rate(jobs_total)", Vec::new()).unwrap_err();
    assert!(refused.contains("no TCP port"), "{refused}");
    let refused = with("rate(jobs_total", vec![port(80, None)]).unwrap_err();
    assert!(refused.contains("the query is incomplete"), "{refused}");
    let mut spec = with("rate(jobs_total)", vec![port(80, None)]).unwrap();
    spec.update.analysis.metrics.defaults.window = METRIC_SPAN_MIN;
    let refused = spec.checked().unwrap_err();
    assert!(refused.problem.contains("jobs needs 20s or more"), "{refused}");
}

#[test]
fn constraints_round_trip() {
    for text in [
        "node.id==n1",
        "node.labels.disk!=hdd",
        "node.self.disk==ssd",
        "node.labels.zone in (a, b)",
        "node.labels.gpu exists",
        "node.labels.rank > 3",
        "node.labels.rank < -3",
    ] {
        assert_eq!(text.parse::<Constraint>().unwrap().to_string(), text);
    }
    for wrong in ["", "node.id", "id==1", "node.labels.==x", "node.id==", "node.labels.a > x"] {
        assert!(wrong.parse::<Constraint>().is_err(), "{wrong}");
    }
}

#[test]
fn a_constraint_names_a_role_that_exists() {
    for right in ["node.role==manager", "node.role != worker", "node.role in (manager, worker)"] {
        assert!(right.parse::<Constraint>().is_ok(), "{right}");
    }
    for wrong in ["node.role==manger", "node.role!=Worker", "node.role in (manager, w)"] {
        let error = wrong.parse::<Constraint>().unwrap_err().to_string();
        assert!(error.contains("a role is manager or worker"), "{error}");
    }
}

#[test]
fn percentages_round_in_the_safe_direction() {
    let quarter: Quantity = "25%".parse().unwrap();
    assert_eq!((quarter.ceil_of(10), quarter.floor_of(10)), (3, 2));
    assert!("101%".parse::<Quantity>().is_err());
    assert!("-1".parse::<Quantity>().is_err());
}

#[test]
fn conflicting_settings_error_names_both() {
    let refused = |change: fn(&mut UpdateSettings)| {
        let mut spec = service("web", 1);
        change(&mut spec.update);
        spec.checked().unwrap_err()
    };
    let none = refused(|update| update.max_surge = Quantity::Percent(0));
    assert_eq!(none.field, "update.max_surge and update.max_unavailable");
    let short = refused(|update| update.progress_deadline = std::time::Duration::from_secs(60));
    assert_eq!(short.field, "update.progress_deadline and update.healthy_deadline");
    assert!(short.problem.contains("60s without progress, and a task has 300s"), "{short}");
}

// req: B55
#[test]
fn defaults_allow_startup_time_and_roll_back_automatically() {
    let (update, health) = (UpdateSettings::default(), HealthCheck::new(Probe::Tcp { port: 80 }));
    assert_eq!(health.start_period, None);
    assert_eq!((UpdateSettings::CANARY_WINDOW.as_secs(), update.standby.as_secs()), (300, 300));
    assert_eq!(update.failure_action, FailureAction::Rollback);
    assert_eq!(update.max_failure_percent, 10);
}

fn mounts(kind: MountKind, read_only: bool) -> Vec<Mount> {
    vec![Mount { read_only, ..Mount::new(kind, "/data") }]
}

#[test]
fn concurrent_versions_cannot_write_to_the_same_volume() {
    let name = VolumeName::parse("data").unwrap();
    let shared = || MountKind::Volume(name.clone());
    let own = || MountKind::VolumePerTask(name.clone());
    for (kind, read_only, replicas, refused) in [
        (shared(), false, 1, true),
        (shared(), true, 1, false),
        // Tasks that share a volume are assumed to support concurrent writers.
        (shared(), false, 3, false),
        (own(), false, 3, true),
        (own(), true, 3, false),
    ] {
        for strategy in Strategy::iter() {
            let mut spec = service("db", replicas);
            spec.update.strategy = strategy;
            spec.template.mounts = mounts(kind.clone(), read_only);
            let beside = matches!(strategy, Strategy::Canary | Strategy::BlueGreen);
            let field = spec.checked().err().map(|error| error.field);
            let expected = (beside && refused).then(|| "update.strategy".to_owned());
            assert_eq!(field, expected, "{strategy} {kind:?} {read_only} {replicas}");
        }
    }
}

#[test]
fn each_slot_has_a_volume_with_a_valid_name() {
    let longest = VolumeName::parse(&"v".repeat(VOLUME_PER_TASK_BYTES_MAX)).unwrap();
    let name = longest.of_slot(Slot(u32::MAX));
    assert_eq!(VolumeName::parse(name.as_str()), Ok(name.clone()));
    assert!(name.is_of_slot(&longest) && !longest.is_of_slot(&name));
    assert!(!VolumeName::parse("data-x").unwrap().is_of_slot(&VolumeName::parse("data").unwrap()));
    let mut spec = service("db", 1);
    let name = VolumeName::parse(&"v".repeat(VOLUME_PER_TASK_BYTES_MAX + 1)).unwrap();
    spec.template.mounts = mounts(MountKind::VolumePerTask(name), false);
    assert_eq!(spec.checked().unwrap_err().field, "mounts[0].volume_per_task");
}

fn published_port() -> impl Values<Value = PublishedPort> {
    let number = (1_u16..=100, 1_u16..=65_435);
    let number = number.prop_map(|(count, to)| (count, TargetPort::Number(to)));
    let name = Just((1_u16, TargetPort::Name(PortName::parse("http").unwrap())));
    let ports = (1_u16..=65_435, prop_oneof![number, name]);
    let app = prop::option::of(prop::sample::select(Vec::from_iter(AppProtocol::iter())));
    let network = any::<IpAddr>().prop_map(IpNet::from);
    let trusted = prop::collection::vec(network, 0..3);
    let words = (
        prop::sample::select(Vec::from_iter(RetryPolicy::iter())),
        prop::sample::select(Vec::from_iter(ProxyProtocol::iter())),
    );
    let address = prop::option::of(any::<IpAddr>().prop_map(|address| address.to_canonical()));
    let max_body = prop::option::of(any::<u64>().prop_map(Bytes));
    (address, ports, app, words, max_body, trusted).prop_map(
        |(
            address,
            (port, (count, to)),
            app,
            (retry, proxy_protocol),
            max_body,
            trusted_proxies,
        )| {
            PublishedPort {
                address,
                port,
                count,
                to,
                app,
                options: ProxyOptions {
                    retry,
                    max_body,
                    trusted_proxies,
                    proxy_protocol,
                    ..ProxyOptions::default()
                },
            }
        },
    )
}

proptest! {
    #[test]
    fn published_port_round_trips(port in published_port()) {
        prop_assert_eq!(port.to_string().parse::<PublishedPort>(), Ok(port));
    }
}

#[test]
fn published_port_uses_docker_compose_syntax() {
    let port: PublishedPort = "8080:http".parse().unwrap();
    let http = PortName::parse("http").unwrap();
    assert_eq!(port, PublishedPort::new(8080, TargetPort::Name(http)));
    let port: PublishedPort = "[::1]:9000-9002:80-82/http,max-body=1Mi".parse().unwrap();
    assert_eq!((port.port, port.last(), port.count), (9000, 9002, 3));
    assert_eq!(
        (port.app, port.options.max_body),
        (Some(AppProtocol::Http), Some(Bytes::from_mib(1)))
    );
    for (wrong, why) in [
        ("", "is not a published port: write [ADDRESS:]PORT:TARGET[/PROTOCOL]"),
        ("8080", "is not a published port"),
        ("here:8080:http", "is not a published port"),
        ("0:http", "\"0\" is not a port: write a number from 1 to 65535"),
        ("+80:http", "is not a port"),
        ("80:65536", "\"65536\" is not a port"),
        ("90-80:90-80", "\"90-80\" ends before it begins"),
        ("80-90:80", "80-90 can't forward to 80: write ranges of equal length"),
        ("80-90:http", "80-90 can't forward to http"),
        ("80:HTTP", "is not a port name"),
        ("80:http/quic", "write tcp or udp or http or http2"),
        ("80:http,retry=always", "write never or idempotent"),
        ("80:http,max-body=much", "is not a size"),
        ("80:http,trusted-proxy=lb", "\"lb\" is not a network: write it as in 10.0.0.0/8"),
        ("80:http,proxy-protocol=on", "write off or send or accept or both"),
        ("80:http,tls=auto", "is not an option of a published port: write timeout="),
    ] {
        let error = wrong.parse::<PublishedPort>().unwrap_err();
        assert!(error.contains(why), "{wrong}: {error}");
    }
}

#[test]
fn published_port_errors_name_the_field() {
    let named = |name: &str, container, protocol| {
        let name = Some(PortName::parse(name).unwrap());
        Port { name, container, protocol, host: None }
    };
    let refused = |ports: &str| {
        let mut spec = service("web", 1);
        spec.template.ports = vec![
            named("http", 80, Protocol::Tcp),
            named("dns", 53, Protocol::Udp),
            port(22, Some(2222)),
        ];
        spec.publish = ports.split(' ').map(|port| port.parse().unwrap()).collect();
        spec.checked().map(drop).map_err(|error| error.to_string())
    };
    let right = "80:http,retry=idempotent 53:dns 5000-5009:90-99 80:53/udp";
    assert_eq!(refused(right), Ok(()));
    let range = format!("1-{0}:1-{0}", PUBLISHED_PORTS_MAX + 1);
    for (ports, why) in [
        ("80:admin", "publish[0].to: the service has no port named admin"),
        ("80:dns/tcp", "publish[0].to: the service has no tcp port named dns"),
        ("0.0.0.0:80:http", "publish[0].address: to listen on all addresses"),
        ("10.211.0.5:80:http", "publish[0].address: 10.211.0.0/16 is for the virtual addresses"),
        ("53:dns,max-body=1Mi", "publish[0].max_body: this port carries udp, not HTTP"),
        ("80:http,proxy-protocol=accept", "publish[0].trusted_proxies: name the load"),
        ("53:dns,proxy-protocol=send", "publish[0].proxy_protocol: the PROXY protocol needs TCP"),
        ("80:http 79-81:1-3", "publish[1].port: port 80/tcp is published twice"),
        ("2222:22", "publish[0].port: port 2222/tcp is published twice"),
        (range.as_str(), "publish: 257 ports are more than 256"),
    ] {
        let error = refused(ports).unwrap_err();
        assert!(error.starts_with(why), "{ports}: {error}");
    }
}

#[test]
fn port_name_implies_the_protocol() {
    let mut template = Template::new("web:v1".parse().unwrap());
    for (name, app) in [
        ("http-admin", AppProtocol::Http),
        ("grpc", AppProtocol::Http2),
        ("h2c", AppProtocol::Http2),
        ("http2", AppProtocol::Http2),
        ("db", AppProtocol::Tcp),
    ] {
        let name = PortName::parse(name).unwrap();
        template.ports = vec![Port { name: Some(name.clone()), ..port(80, None) }];
        assert_eq!(PublishedPort::new(80, TargetPort::Name(name)).app_in(&template), app);
        assert_eq!(PublishedPort::new(80, TargetPort::Number(80)).app_in(&template), app);
    }
    assert_eq!(PublishedPort::new(80, TargetPort::Number(81)).app_in(&template), AppProtocol::Tcp);
}

fn route() -> impl Values<Value = IngressRoute> {
    let place = ("([*]\\.)?[a-z0-9]{1,5}(\\.[a-z]{2,5}){0,2}", "(/[a-zA-Z0-9_.%~-]{1,8}){0,3}/?");
    let tls = prop_oneof![
        Just(RouteTls::Inherit),
        Just(RouteTls::Auto),
        Just(RouteTls::Secret(FileName::parse("shop.pem").unwrap())),
    ];
    (place, published_port(), tls).prop_map(|((host, path), port, tls)| {
        let plain = IngressRoute::new(RouteHost::parse(&host).unwrap(), &path).unwrap();
        // A route has no node ports.
        let port = PublishedPort { address: None, port: HTTP_PORT, count: 1, ..port };
        IngressRoute { port, tls, ..plain }
    })
}

proptest! {
    #[test]
    fn route_round_trips(route in route()) {
        prop_assert_eq!(route.to_string().parse::<IngressRoute>(), Ok(route));
    }

    #[test]
    fn match_rule_value_round_trips(text in "[ -~]{1,12}") {
        if let Ok(value) = text.parse::<RuleValue>() {
            prop_assert_eq!(value.to_string().parse::<RuleValue>(), Ok(value));
        }
    }
}

#[test]
fn route_uses_url_like_syntax() {
    let route: IngressRoute = "Shop.example/api/,tls=auto,max-body=1Mi".parse().unwrap();
    assert_eq!(
        (route.host_and_path(), route.path.as_str()),
        ("shop.example/api".to_owned(), "/api")
    );
    assert_eq!((&route.tls, route.port.to.to_string()), (&RouteTls::Auto, "http".to_owned()));
    for (wrong, why) in [
        ("", "is not a hostname: write it as in shop.example"),
        ("https://shop.example", "without scheme and port"),
        ("shop.example:443", "without scheme and port"),
        ("**", "is not a hostname"),
        ("shop.example/a b", "is not a path: write it as in /api"),
        ("shop.example/?a=1", "without a query"),
        ("shop.example,to=", "write the name or the number of a port"),
        ("shop.example,tls=on/off", "write inherit, off, auto or the name of a secret"),
        ("shop.example,cache=on", "\"cache=on\" is not an option of a route"),
    ] {
        let error = wrong.parse::<IngressRoute>().unwrap_err();
        assert!(error.contains(why), "{wrong}: {error}");
    }
}

#[test]
fn route_target_defaults_to_http_or_the_only_tcp_port() {
    let named = |name: &str, container| Port {
        name: Some(PortName::parse(name).unwrap()),
        ..port(container, None)
    };
    let dns = Port { protocol: Protocol::Udp, ..port(53, None) };
    let leads_to = |ports: &[&Port]| {
        let mut spec = service("web", 1);
        spec.template.ports = ports.iter().copied().cloned().collect();
        spec.routes = vec!["shop.example".parse().unwrap()];
        spec.checked().map(|spec| spec.routes[0].port.to.to_string()).map_err(|error| error.field)
    };
    let to = |port: &str| Ok(port.to_owned());
    assert_eq!(leads_to(&[&named("http", 80), &named("admin", 81)]), to("http"));
    assert_eq!(leads_to(&[&named("web", 80), &dns]), to("web"));
    assert_eq!(leads_to(&[&port(8080, None)]), to("8080"));
    let refused = Err("routes[0].to".to_owned());
    assert_eq!(leads_to(&[&named("web", 80), &named("admin", 81)]), refused);
    assert_eq!(leads_to(&[]), refused);
}

#[test]
fn route_errors_name_the_field() {
    let refused = |routes: &str, publish: &str| {
        let mut spec = service("web", 1);
        let dns = Port { protocol: Protocol::Udp, ..port(53, None) };
        spec.template.ports = vec![port(80, None), dns];
        spec.routes = routes.split(' ').map(|route| route.parse().unwrap()).collect();
        spec.publish = publish.split_whitespace().map(|port| port.parse().unwrap()).collect();
        spec.checked().map(drop).map_err(|error| error.to_string())
    };
    let right =
        "shop.example,to=80,retry=idempotent,proxy-protocol=send *.shop.example,to=80,tls=pem";
    assert_eq!(refused(right, "8080:80 80:53/udp"), Ok(()));
    for (routes, publish, why) in [
        ("a.example/x a.example/x/", "", "routes[1]: a.example/x is listed twice"),
        ("*.example,tls=auto", "", "routes[0].tls: Warren cannot order a certificate"),
        ("a.example,app=tcp", "", "routes[0].protocol: a route needs http or http2"),
        ("a.example,to=53", "", "routes[0].to: a route needs HTTP"),
        ("a.example,proxy-protocol=both", "", "routes[0].proxy_protocol: all services share"),
        ("a.example", "80:80", "publish[0].port: the routes of the service need port 80"),
        (
            "a.example,tls=auto",
            "400-500:400-500",
            "publish[0].port: the routes of the service need",
        ),
    ] {
        let error = refused(routes, publish).unwrap_err();
        assert!(error.starts_with(why), "{routes} {publish}: {error}");
    }
    assert_eq!(refused("a.example", "443:80"), Ok(()), "nobody needs it for HTTPS");
}

#[test]
fn invalid_traffic_rules_are_rejected_with_a_hint() {
    let value = |text: &str| text.parse::<RuleValue>();
    assert_eq!(value("true"), Ok(RuleValue::Exact("true".to_owned())));
    assert_eq!(value("staff-*"), Ok(RuleValue::Prefix("staff-".to_owned())));
    assert_eq!(value("~a|b"), Ok(RuleValue::Regex("a|b".to_owned())));
    for (wrong, why) in [
        ("", "write 1 to 256 characters"),
        ("é", "characters of ASCII"),
        ("~(a", "\"(a\" is not a regular expression: unclosed group"),
        ("~a)|(?:b", "is not a regular expression: unopened group"),
        ("~(\\w{99}){99}", "is not a regular expression"),
    ] {
        let error = value(wrong).unwrap_err();
        assert!(error.contains(why), "{wrong}: {error}");
    }
    assert_eq!("header:X-User".parse(), Ok(Sticky::Header("x-user".to_owned())));
    for wrong in ["", "users", "header", "header:", "header:a b"] {
        assert!(wrong.parse::<Sticky>().is_err(), "{wrong}");
    }
    assert!(RuleSource::header("x canary").unwrap_err().contains("write it as in x-canary"));
}

#[test]
fn international_hostname_becomes_punycode() {
    let host = RouteHost::parse("*.München.example").unwrap();
    assert_eq!(host.as_str(), "*.xn--mnchen-3ya.example");
}
