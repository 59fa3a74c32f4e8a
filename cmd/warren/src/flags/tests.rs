//! Tests of how flags change a spec.

use super::*;
use crate::cli;
use clap::Parser;
use warren_core::spec::{
    AddressMode, Analysis, Bound, Mode, OnDisconnect, Probe, ProfileName, Quantity, Sticky,
    Strategy, profile,
};
use warren_core::units::Weight;

#[derive(Parser, Debug)]
struct Only {
    #[command(flatten)]
    spec: SpecFlags,
    #[command(flatten)]
    remove: RemoveFlags,
}

fn apply_flags(args: &[&str], spec: &mut ServiceSpec) -> Result<(), String> {
    let words = std::iter::once("test").chain(args.iter().copied());
    let only = Only::try_parse_from(words).map_err(|e| e.to_string())?;
    only.remove.remove_from(spec).map_err(|e| e.to_string())?;
    only.spec.apply_to(spec).map_err(|e| e.to_string())
}

fn made(args: &[&str]) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
    apply_flags(args, &mut spec).map(|()| spec)
}

/// Most flags at once.
#[rustfmt::skip]
const MANY: &[&str] = &[
    "--replicas", "3", "-e", "A=1", "-e", "B=x=y", "--port", "http=8080", "--publish",
    "80:8080", "--health-http", "8080/health", "--health-interval", "5s",
    "--memory", "64Mi", "--cpus", "0.5", "--mount", "type=tmpfs,target=/tmp,size=1Mi",
    "--constraint", "node.labels.disk == ssd", "--max-per-node", "2", "--restart", "on-failure",
    "--set", "placement.spread=[zone]", "--set", "restart.on_disconnect=stop-after=20s",
    "--set", "readiness.http={port: 80, path: /ready}", "--set", "container_labels.x=y",
    "--stop-signal", "INT", "--stop-timeout", "3s", "--strategy", "recreate",
    "--analysis", "observe", "--max-surge", "25%", "--min-ready", "1s", "--label", "team=a",
    "--command", "sh -c 'exit 0'", "--", "--verbose", "-x",
];

#[test]
fn flags_set_spec_fields() {
    let spec = made(MANY).unwrap();
    let template = spec.template;
    assert_eq!(spec.mode, Mode::Replicated { replicas: 3 });
    assert_eq!(template.env["B"], "x=y");
    let port = &template.ports[0];
    assert_eq!(port.name.as_ref().unwrap().as_str(), "http");
    assert_eq!((port.container, port.host), (8080, None));
    assert_eq!(template.ports.len(), 1);
    assert_eq!(spec.publish[0].to_string(), "80:8080");
    assert_eq!(template.health.unwrap().interval, Duration::from_secs(5));
    assert_eq!(template.resources.cpus, Some(MilliCpu(500)));
    assert_eq!(template.command, ["sh", "-c", "exit 0"]);
    assert_eq!(template.args, ["--verbose", "-x"]);
    assert_eq!(template.stop.signal.unwrap().to_string(), "SIGINT");
    assert_eq!(spec.placement.constraints[0].to_string(), "node.labels.disk==ssd");
    assert_eq!(spec.placement.spread[0].as_str(), "zone");
    assert_eq!(spec.restart.condition, RestartCondition::OnFailure);
    let stop = OnDisconnect::StopAfter(Duration::from_secs(20));
    assert_eq!(spec.restart.on_disconnect, stop);
    assert_eq!(spec.update.max_surge, Quantity::Percent(25));
    assert_eq!(spec.update.analysis.mode, Analysis::Observe);
}

// req: B17, B18, B19, B20
#[test]
fn documented_strategies_parse_as_written() {
    let of = |args: &[&str]| made(args).unwrap().update;
    assert_eq!(of(&["--strategy", "blue-green"]).strategy, Strategy::BlueGreen);
    assert_eq!(of(&["--strategy", "canary"]).strategy, Strategy::Canary);
    #[rustfmt::skip]
    let canary =
        ["--strategy", "canary", "--canary-steps", "5,10,50,100", "--canary-window", "300"];
    let steps = of(&canary).steps;
    let shares: Vec<_> = steps.iter().map(|step| step.weight.unwrap().to_string()).collect();
    assert_eq!(shares, ["5%", "10%", "50%", "100%"]);
    assert!(steps.iter().all(|step| step.hold == Duration::from_secs(300)));
    #[rustfmt::skip]
    let rolling = [
        "--strategy", "rolling", "--parallelism", "2", "--max-surge", "1", "--max-unavailable",
        "0", "--delay", "10s",
    ];
    let settings = of(&rolling);
    assert_eq!(settings.strategy, Strategy::Rolling);
    assert_eq!((settings.parallelism, settings.delay), (2, Duration::from_secs(10)));
    assert_eq!(settings.max_surge, Quantity::Count(1));
    assert_eq!(settings.max_unavailable, Quantity::Count(0));
}

#[test]
fn flag_that_does_not_apply_to_the_strategy_is_rejected() {
    for (args, says) in [
        (
            &["--canary-steps", "10,100"][..],
            "--canary-steps: only canary rollouts have this, and the strategy is rolling",
        ),
        (&["--strategy", "blue-green", "--canary-weight", "5"], "the strategy is blue-green"),
        (&["--standby", "5m"], "--standby: only blue-green"),
        (&["--approve-switch"], "--approve-switch: only blue-green"),
        (&["--strategy", "canary", "--canary-weight", "0"], "--canary-weight: 0%"),
        (&["--max-surge", "0%"], "--max-surge and --max-unavailable: both are 0"),
        (
            &["--progress-deadline", "1m"],
            "--progress-deadline and --healthy-deadline: a rollout fails after 60s",
        ),
        (&["--set", "update.progress_deadline=1m"], "--set update.progress_deadline"),
        (&["--approve-min", "2"], "--approve-min needs the roles"),
        (&["--approve-min", "0"], "--approve-min 0: this rollout needs no approval anyway"),
    ] {
        let refused = made(args).unwrap_err();
        assert!(refused.contains(says), "{args:?}: {refused}");
    }
}

#[test]
fn blue_green_switch_can_require_approval() {
    let gates = |spec: &ServiceSpec| {
        assert_eq!(spec.update.approve, None, "the start needs none");
        let steps = warren_core::rollout::steps_of(&spec.update).into_iter();
        let gates = steps.map(|step| (step.weight.unwrap().per_mille(), step.approve.is_some()));
        gates.collect::<Vec<_>>()
    };
    let mut spec = made(&["--strategy", "blue-green", "--approve-switch"]).unwrap();
    assert_eq!(gates(&spec), [(0, true), (1000, false)]);
    apply_flags(&["--approve-switch=false"], &mut spec).unwrap();
    assert_eq!(gates(&spec), [(0, false), (1000, false)]);
}

#[test]
fn profile_replaces_settings_but_keeps_hooks() {
    let hook = ["--hook", "event=https://chat.example/x", "--drain", "3s"];
    let mut spec = made(&hook).unwrap();
    apply_flags(&["--set", "update.profile=llm", "--monitor", "1m"], &mut spec).unwrap();
    assert_eq!(spec.update.strategy, Strategy::Canary);
    assert_eq!(spec.update.profile, Some(ProfileName::Llm));
    assert_eq!(spec.update.drain, profile(ProfileName::Llm).drain);
    assert_eq!(spec.update.monitor, Some(Duration::from_secs(60)));
    assert_eq!(spec.update.hooks.len(), 1);
    apply_flags(&["--strategy", "rolling"], &mut spec).unwrap();
    assert_eq!(spec.update.strategy, Strategy::Rolling);
    assert_eq!(spec.update.profile, Some(ProfileName::Llm));
    apply_flags(&["--hook-rm", "https://chat.example/x"], &mut spec).unwrap();
    assert_eq!(spec.update.hooks, []);
}

#[test]
fn metric_thresholds_are_added_and_removed() {
    let mut spec = made(&["--publish", "8080:80", "--fail-if", "error_rate > 1%"]).unwrap();
    apply_flags(&["--fail-if", "error_rate > 2%", "--fail-if", "memory > 90%"], &mut spec).unwrap();
    let limits = |spec: &ServiceSpec| {
        let checks = spec.update.analysis.metrics.checks.iter();
        let limits = checks.map(|check| (check.name.to_string(), check.limits.critical.clone()));
        limits.map(|(name, limits)| format!("{name} {}", limits[&Bound::Max])).collect::<Vec<_>>()
    };
    assert_eq!(limits(&spec), ["error_rate 2%", "memory 90%"]);
    apply_flags(&["--metric-rm", "error_rate"], &mut spec).unwrap();
    assert_eq!(limits(&spec), ["memory 90%"]);
    for (args, says) in [
        (&["--metric-rm", "error_rate"][..], "--metric-rm: the service has no metric error_rate"),
        (&["--fail-if", "eror_rate > 1%"], "--fail-if: Warren has no metric eror_rate"),
        (&["--fail-if", "error_rate"], "write it as in"),
    ] {
        let refused = apply_flags(args, &mut spec).unwrap_err();
        assert!(refused.contains(says), "{args:?}: {refused}");
    }
}

#[test]
fn an_update_changes_only_what_is_given() {
    let before = made(&["-e", "A=1", "-p", "8080", "--memory", "64Mi", "--health-tcp", "8080"]);
    let before = before.unwrap();
    let mut after = before.clone();
    apply_flags(&["-e", "B=2", "--health-retries", "5", "--set", "resources.pids=9"], &mut after)
        .unwrap();
    let mut expected = before;
    let template = &mut expected.template;
    template.env.insert("B".into(), "2".into());
    template.health.as_mut().unwrap().retries = 5;
    template.resources.pids = Some(9);
    assert_eq!(after, expected);

    let mut without = after;
    apply_flags(&["--env-rm", "A", "--port-rm", "8080", "--health", "default"], &mut without)
        .unwrap();
    let template = without.template;
    assert_eq!(template.env.keys().collect::<Vec<_>>(), ["B"]);
    assert!(template.ports.is_empty() && template.health.is_none());
}

#[test]
fn route_replaces_the_one_with_the_same_host_and_path() {
    let args = ["--port", "http=80", "--route", "a.example", "--route", "a.example/x,tls=auto"];
    let mut spec = made(&args).unwrap();
    let routes = |spec: &ServiceSpec| -> Vec<String> {
        spec.routes.iter().map(ToString::to_string).collect()
    };
    assert_eq!(routes(&spec), ["a.example,to=http", "a.example/x,to=http,tls=auto"]);
    apply_flags(&["--route", "a.example/x,retry=idempotent"], &mut spec).unwrap();
    assert_eq!(routes(&spec)[1], "a.example/x,to=http,tls=auto,retry=idempotent");
    apply_flags(&["--route", "A.example/x/,tls=off", "--address", "virtual"], &mut spec).unwrap();
    assert_eq!(routes(&spec), ["a.example,to=http", "a.example/x,to=http,tls=off"]);
    assert_eq!(spec.address, AddressMode::Virtual);
    apply_flags(&["--route-rm", "a.example", "--address", "tasks"], &mut spec).unwrap();
    assert_eq!(routes(&spec), ["a.example/x,to=http,tls=off"]);
    assert_eq!(spec.address, AddressMode::Tasks);
}

// req: D7, D14, D15
#[test]
fn match_rules_are_replaced_by_header_and_cookie() {
    #[rustfmt::skip]
    let args = [
        "--match-header", "X-Team=a", "--match-header", "x-team=staff-*", "--match-cookie",
        "beta=~a|b", "--sticky", "cookie", "--mirror", "10", "--strategy", "canary",
        "--canary-steps", "0,50,100",
    ];
    let mut spec = made(&args).unwrap();
    let rules = |spec: &ServiceSpec| -> Vec<String> {
        spec.update.match_rules.iter().map(ToString::to_string).collect()
    };
    assert_eq!(rules(&spec), ["header x-team=a", "header x-team=staff-*", "cookie beta=~a|b"]);
    assert_eq!((&spec.update.sticky, spec.update.mirror), (&Sticky::Cookie, 10));
    assert_eq!(spec.update.steps[0].weight, Some(Weight::ZERO), "at first, nobody else gets it");
    apply_flags(&["--match-header", "x-team=b", "--set", "update.profile=llm"], &mut spec).unwrap();
    assert_eq!(rules(&spec), ["cookie beta=~a|b", "header x-team=b"], "no profile sets them");
    apply_flags(&["--match-rm", "X-Team", "--match-rm", "beta", "--sticky", "off"], &mut spec)
        .unwrap();
    assert_eq!((rules(&spec), &spec.update.sticky), (vec![], &Sticky::Off));
}

#[test]
fn request_flag_on_an_unproxied_service_gets_a_note() {
    let note = |args: &[&str]| {
        let words = std::iter::once("test").chain(args.iter().copied());
        let only = Only::try_parse_from(words).unwrap();
        only.spec.note(&made(args).unwrap())
    };
    let rule = ["--match-header", "x-canary=true", "--port", "http=80"];
    assert_eq!(note(&rule), None, "other services' requests pass through the proxy");
    let rule = [&rule[..], &["--address", "tasks"]].concat();
    assert!(note(&rule).unwrap().starts_with("--match-header has no effect yet"));
    for way in [["--route", "a.example"], ["--publish", "80:http"]] {
        assert_eq!(note(&[&rule[..], &way].concat()), None, "{way:?}");
    }
    assert_eq!(note(&["--sticky", "off", "--mirror", "0"]), None);
}

#[test]
fn a_health_check_may_send_headers_and_can_be_disabled() {
    let args = ["--health-http", "80/up", "--health-header", "Host=shop.example"];
    let mut spec = made(&args).unwrap();
    let probe = |spec: &ServiceSpec| spec.template.health.clone().map(|check| check.probe);
    let Some(Probe::Http { headers, .. }) = probe(&spec) else { panic!("{spec:?}") };
    assert_eq!(headers["Host"], "shop.example");
    apply_flags(&["--health", "none"], &mut spec).unwrap();
    assert_eq!(probe(&spec), Some(Probe::None));
    apply_flags(&["--health", "default"], &mut spec).unwrap();
    assert_eq!(probe(&spec), None);
}

#[test]
fn invalid_flag_is_named_with_a_hint() {
    for (args, says) in [
        (&["--replicas", "-1"][..], "write 0 to 50000"),
        (&["--replicas", "100000"], "write 0 to 50000"),
        (&["--port", "99999"], "1 to 65535"),
        (&["--memory", "64 MB"], "256Mi"),
        (&["--cpus", "lots"], "0.5"),
        (&["-e", "NOVALUE"], "KEY=VALUE"),
        (&["--health-interval", "5s"], "--health-http"),
        (&["--health", "none", "--health-interval", "5s"], "--health-http"),
        (&["--health-tcp", "80", "--health-header", "Host=a"], "--health-http"),
        (&["--health-http", "8080", "--health-tcp", "8080"], "cannot be used with"),
        (&["--constraint", "disk=ssd"], "node.labels"),
        (&["--strategy", "big-bang"], "blue-green"),
        (&["--set", "update.profile=slow"], "bluegreen-5m"),
        (&["--canary-steps", "5,101"], "0 to 100"),
        (&["--canary-window", "soon"], "10s"),
        (&["--hook", "sometimes=https://a"], "pre_rollout"),
        (&["--hook-rm", "https://a"], "--hook-rm"),
        (&["--approve-roles", "Big Boss"], "--approve-roles"),
        (&["--publish", "80:1", "--publish", "80:2"], "--publish: port 80/tcp is published twice"),
        (&["--publish", "80:web"], "--publish: the service has no port named web"),
        (&["--publish", "80:1/tcp,retry=idempotent"], "--publish: this port carries tcp"),
        (&["--publish-rm", "80"], "--publish-rm: the service has no published port 80"),
        (&["--route", "https://a.example"], "without scheme and port"),
        (&["--route", "a.example/api/*"], "without the *"),
        (&["--route", "a.example,tls=true"], "write inherit, off, auto or"),
        (&["--route", "a.example,port=80"], "write to=PORT"),
        (&["--route", "a.example"], "--route: the service has no port named http"),
        (&["--route", "*.example,to=80,tls=auto"], "--route: Warren cannot order a certificate"),
        (&["--route-rm", "a.example/x"], "--route-rm: the service has no route a.example/x"),
        (&["--address", "10.0.0.1"], "tasks, virtual"),
        (&["--match-header", "x-canary"], "as in x-canary=true"),
        (&["--match-cookie", "a b=1"], "not the name of a header or a cookie"),
        (&["--match-rm", "x-canary"], "--match-rm: the service has no match rule"),
        (&["--sticky", "users"], "write off, cookie, address or header:NAME"),
        (&["--mirror", "101"], "0 to 100"),
        (&["--max-surge", "0"], "--max-surge"),
        (&["--mode", "global", "--replicas", "2"], "--replicas"),
        (&["--env-rm", "X"], "--env-rm"),
        (&["--command", "'x"], "quote"),
    ] {
        let refused = made(args).expect_err(&args.join(" "));
        assert!(refused.contains(says), "{args:?}: {refused}");
    }
}

#[test]
fn create_and_update_have_the_same_flags() {
    let tree = cli::tree();
    let service = tree.find_subcommand("service").unwrap();
    let flags = |name: &str| -> Vec<String> {
        let command = service.find_subcommand(name).unwrap();
        command.get_arguments().filter_map(|a| a.get_long()).map(str::to_owned).collect()
    };
    let update = flags("update");
    for flag in flags("create") {
        assert!(update.contains(&flag), "update has no --{flag}");
    }
}

#[test]
fn a_port_given_twice_is_refused() {
    let refused = made(&["--port", "80", "--port", "http=80"]).unwrap_err();
    assert!(refused.contains("--port: port 80 is named twice"), "{refused}");
}

#[test]
fn port_is_unpublished_with_or_without_its_task_port() {
    #[rustfmt::skip]
    let before = made(&[
        "--port", "http=80", "--port", "dns=53/udp", "--publish", "8080:http", "--publish", "81:80",
        "--publish", "53:dns", "--publish", "54:53/tcp", "--publish", "82:80,mode=host",
    ]);
    let before = before.unwrap();
    let without = |flags: &[&str]| {
        let mut spec = before.clone();
        apply_flags(flags, &mut spec).unwrap();
        let open = spec.publish.iter().map(|port| port.port);
        open.chain(spec.template.ports.iter().filter_map(|port| port.host)).collect::<Vec<_>>()
    };
    assert_eq!(without(&[]), [8080, 81, 53, 54, 82]);
    assert_eq!(without(&["--publish-rm", "81", "--publish-rm", "82"]), [8080, 53, 54]);
    assert_eq!(without(&["--port-rm", "80"]), [53, 54]);
    assert_eq!(without(&["--port-rm", "53/udp"]), [8080, 81, 54, 82]);
}

#[test]
fn repeating_a_flag_changes_nothing() {
    let flags = [
        "--mount=type=tmpfs,target=/z",
        "--mount=type=tmpfs,target=/a",
        "--secret=key@1",
        "--config=nginx@1:/etc/nginx.conf",
        "--port=9090",
        "--port=8080",
    ];
    let spec = made(&flags).unwrap();
    for flag in flags {
        let mut again = spec.clone();
        apply_flags(&[flag], &mut again).unwrap();
        assert_eq!(again, spec, "{flag}");
    }
}
