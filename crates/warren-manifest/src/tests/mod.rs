//! What manifests mean, and what is refused.

mod analysis_templates;
mod examples;
mod limits;
mod patches;

use super::*;
use warren_core::spec::{
    Analysis, Bound, HealthCheck, Hook, HookPoint, MetricSource, Probe, Quantity, Step,
};
use warren_core::units::{MilliCpu, Weight};

const WHOLE: &str = "
name: web
image: registry.example/web:v1
replicas: 3
command: [\"/web\"]
args: [\"--port\", \"8080\"]
env:
  VERSION: 010
  DEBUG: yes
ports:
  - {container: 8080, name: http, host: 81}
  - {container: 9090, protocol: udp}
publish:
  - {port: 8080, to: http}
  - {port: 9000, to: http, address: 127.0.0.1}
  - {port: 8000-8010, to: 9000-9010}
  - {port: 8443, to: 8080, protocol: http, retry: idempotent, max_body: 10Mi,
     trusted_proxies: [10.0.0.0/8, 192.0.2.1], proxy_protocol: both}
routes:
  - shop.example/api,tls=auto
  - {host: \"*.shop.example\", path: /static, to: 8080, tls: wildcard, protocol: http,
     retry: idempotent, max_body: 1Mi, trusted_proxies: [10.0.0.0/8], proxy_protocol: send}
address: virtual
health:
  http: {port: 8080, path: /health}
  interval: 5s
readiness:
  exec: {command: [\"/web\", \"ready\"]}
  retries: 1
resources: {memory: 64Mi, cpus: 0.5, pids: 100, reserve_memory: 32Mi, reserve_cpus: 250m}
mounts:
  - {target: /etc/web, bind: /srv/web, read_only: true}
  - {target: /data, volume: web-data}
  - {target: /tmp, tmpfs: {size: 16Mi}}
placement: {constraints: [node.labels.disk==ssd], spread: [zone], max_per_node: 2}
restart:
  {condition: on-failure, delay: 2s, delay_max: 30s, attempts: 3, window: 10m,
   on_disconnect: stop-after=30s}
stop: {signal: SIGINT, timeout: 30s}
pull: always
user: \"1000:1000\"
working_dir: /srv
update:
  strategy: canary
  parallelism: 2
  delay: 1s
  order: stop-first
  max_surge: 25%
  max_unavailable: 1
  min_ready: 1s
  healthy_deadline: 1m
  progress_deadline: 2m
  failure_action: pause
  max_failure_ratio: 10%
  on_update: queue
  analysis: observe
  monitor: 1m
  scale_down_delay: 5s
  drain: 3s
  match: {header: {x-employee: true}, cookie: {beta: staff-*}}
  sticky: header:x-user
  mirror: 10
  approve: {roles: [approver], min: 2}
  hooks:
    - {on: pre_rollout, url: https://ci.example/gate, timeout: 5s, key: sesame}
    - {on: event, url: https://chat.example/x, format: slack}
canary:
  steps:
    - {weight: 0, match: {header: {x-tester: 1}}, hold: 2m}
    - {weight: 2.5, hold: 10m, analyze: {error_rate: {critical: {max: 0.1%}}}}
    - 20
    - {scale: 50%, run: https://ci.example/smoke}
    - {ramp: {to: 80, by: 20, every: 5m}, approve: {min: 1}}
    - {weight: 100%, hold: 0s, analyze: true}
  window: 15m
analysis:
  defaults:
    {interval: 30s, window: 2m, min_requests: 100, confidence: proven, failures: 3, on_no_data: continue,
     on_error: rollback, blind_limit: 5m}
  baseline: fresh
  metrics:
    - {name: error_rate, source: proxy, warning: {max: 0.5%}, critical: {max: 1%, delta_max: 0.1pp}}
    - {name: latency_p95, critical: {max: 500ms, ratio_max: 1.2}, window: 5m, min_requests: 20}
    - {name: queue_depth, source: prometheus, query: 'max(queue_depth{track=\"{{track}}\"})', secret: prom,
       critical: {max: 100}, on_error: continue}
  triggers:
    - {when: error_rate > 1%, window: 1m}
    - {when: latency_p95 > 2s, action: gradual}
labels: {team: a}
container_labels: {com.example.x: y}
";

fn read(text: &str) -> Result<Vec<ServiceSpec>, String> {
    let file = ManifestFile::parse("web.yaml", text.as_bytes());
    let file = file.map_err(|error| format!("{}\n  hint: {}", error.message, error.hint))?;
    Ok(file.services.into_iter().map(|(_, spec)| spec).collect())
}

fn print(spec: &ServiceSpec) -> String {
    serde_saphyr::to_string(&export(spec)).unwrap()
}

#[test]
fn every_field_round_trips() {
    let spec = read(WHOLE).unwrap().remove(0);
    let template = &spec.template;
    assert_eq!(template.env["VERSION"], "010", "a text field keeps its text");
    assert_eq!(template.env["DEBUG"], "yes");
    assert_eq!(template.resources.cpus, Some(MilliCpu(500)));
    let printed = print(&spec);
    assert_eq!(read(&printed).unwrap(), [spec], "{printed}");
}

#[test]
fn published_ports_match_their_flags() {
    let spec = read(WHOLE).unwrap().remove(0);
    let published: Vec<_> = spec.publish.iter().map(ToString::to_string).collect();
    let options = "retry=idempotent,max-body=10Mi,trusted-proxy=10.0.0.0/8,trusted-proxy=192.0.2.1/32,\
                   proxy-protocol=both";
    assert_eq!(
        published,
        [
            "8080:http",
            "127.0.0.1:9000:http",
            "8000-8010:9000-9010",
            &format!("8443:8080/http,{options}"),
        ]
    );
    let printed = print(&spec);
    assert!(printed.contains("port: 8443\n"), "a number needs no quotes: {printed}");
}

#[test]
fn routes_match_their_flags() {
    let spec = read(WHOLE).unwrap().remove(0);
    let routes: Vec<_> = spec.routes.iter().map(ToString::to_string).collect();
    let options = "retry=idempotent,max-body=1Mi,trusted-proxy=10.0.0.0/8,proxy-protocol=send";
    assert_eq!(
        routes,
        [
            "shop.example/api,to=http,tls=auto",
            &format!("*.shop.example/static,to=8080,tls=wildcard,app=http,{options}"),
        ]
    );
    let only = "name: web\nimage: x\nports: [{container: 3000}]\nroutes: [a.example]\n";
    let only = read(only).unwrap().remove(0);
    assert_eq!(only.routes[0].to_string(), "a.example,to=3000", "the only port is meant");
}

// req: D14, D15
#[test]
fn match_rules_are_keyed_by_header_and_cookie() {
    let of = |rules: &str| {
        let text = format!("name: web\nimage: x\nupdate: {{match: {rules}}}\n");
        let spec = read(&text).unwrap().remove(0);
        let printed = print(&spec);
        assert_eq!(read(&printed).unwrap(), std::slice::from_ref(&spec), "{printed}");
        spec.update.match_rules.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let both = of("{header: {X-Canary: true, x-team: staff-*}, cookie: {beta: 010}}");
    assert_eq!(both, ["header x-canary=true", "header x-team=staff-*", "cookie beta=010"]);
    let same = of("[{cookie: {beta: ~a|b}}, {header: {x-team: a}}, {header: {x-team: b}}]");
    assert_eq!(same, ["cookie beta=~a|b", "header x-team=a", "header x-team=b"]);
}

#[test]
fn defaults_are_not_printed() {
    let spec = read("name: web\nimage: web:v1\n").unwrap().remove(0);
    assert_eq!(spec, ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap()));
    assert_eq!(print(&spec), "name: web\nimage: web:v1\nreplicas: 1\n");
}

#[test]
fn section_with_one_key_has_the_defaults_of_the_others() {
    let keys = "health: {tcp: {port: 1}}\nreadiness: {tcp: {port: 1}}\nrestart: {delay: 2m}\n\
                secrets: [{name: db}]\nupdate: {hooks: [{on: event, url: 'http://a'}]}\n";
    let spec = read(&format!("name: web\nimage: x\n{keys}")).unwrap().remove(0);
    let probe = Probe::Tcp { port: 1 };
    assert_eq!(spec.template.health, Some(HealthCheck::new(probe.clone())));
    assert_eq!(spec.template.readiness, Some(HealthCheck::readiness(probe)));
    assert_eq!(spec.restart.delay_max, spec.restart.delay);
    assert_eq!(spec.template.files[0].target, "/run/secrets/db");
    assert_eq!(spec.update.hooks, [Hook::new(HookPoint::Event, "http://a".parse().unwrap())]);
}

// req: D41
#[test]
fn canary_steps_parse() {
    let update = read(WHOLE).unwrap().remove(0).update;
    let shares = |steps: &[Step]| -> Vec<_> {
        steps.iter().map(|step| step.weight.map(Weight::per_mille)).collect()
    };
    assert_eq!(shares(&update.steps), [Some(0), Some(25), Some(200), None, None, Some(1000)]);
    let holds: Vec<_> = update.steps.iter().map(|step| step.hold.as_secs() / 60).collect();
    assert_eq!(holds, [2, 10, 15, 0, 0, 0], "a bare share is kept for the window");
    assert_eq!(update.steps[0].match_rules[0].to_string(), "header x-tester=1");
    assert!(update.steps[1].analyze.is_on() && update.steps[1].match_rules.is_empty());
    assert_eq!(update.steps[3].scale, Some(Quantity::Percent(50)));
    let ramp = update.steps[4].ramp.unwrap();
    assert_eq!((ramp.to.per_mille(), ramp.by.per_mille()), (800, 200));
    assert_eq!(ramp.every.as_secs(), 300);
    assert_eq!(update.steps[4].approve.as_ref().unwrap().min, 1);
    assert_eq!(update.approve.unwrap().min, 2);

    let sugar =
        "name: web\nimage: x\nupdate: {strategy: canary}\ncanary: {weight: 5, window: 2m}\n";
    let steps = read(sugar).unwrap().remove(0).update.steps;
    assert_eq!(shares(&steps), [Some(50), Some(250), Some(500), Some(1000)]);
    assert!(steps.iter().all(|step| step.hold.as_secs() == 120));
}

#[test]
fn profile_sets_its_strategy_and_only_overrides_are_printed() {
    let text = "name: web\nimage: x\nupdate: {profile: llm, drain: 0s}\n";
    let spec = read(text).unwrap().remove(0);
    assert_eq!(spec.update.strategy, Strategy::Canary);
    let printed = print(&spec);
    assert!(printed.ends_with("update:\n  profile: llm\n  drain: 0s\n"), "{printed}");
}

/// Some YAML parsers read `on` and `off` as booleans.
#[test]
fn analysis_mode_parses_with_and_without_quotes() {
    for (word, means) in [("on", Analysis::On), ("off", Analysis::Off), ("\"off\"", Analysis::Off)]
    {
        let text = format!("name: web\nimage: x\nupdate: {{analysis: {word}}}\n");
        let spec = read(&text).unwrap().remove(0);
        assert_eq!(spec.update.analysis.mode, means);
        let printed = print(&spec);
        assert_eq!(read(&printed).unwrap(), [spec], "{printed}");
    }
}

#[test]
fn metrics_parse_with_their_thresholds() {
    let spec = read(WHOLE).unwrap().remove(0);
    let metrics = &spec.update.analysis.metrics;
    let [errors, latency, queue] = &metrics.checks[..] else { panic!("{metrics:?}") };
    assert_eq!(errors.query, "error_rate", "Warren knows where it comes from");
    assert_eq!(latency.measuring.over(&metrics.defaults).window.as_secs(), 300);
    assert_eq!(latency.measuring.over(&metrics.defaults).failures, 3);
    assert!(matches!(&queue.source, MetricSource::Prometheus(None)));
    assert_eq!(metrics.triggers[1].when.to_string(), "latency_p95 > 2s");
    let changed = spec.update.steps[1].analyze.limits().next().unwrap();
    assert_eq!(changed.1.critical[&Bound::Max].to_string(), "0.1%");
    let printed = print(&spec);
    assert!(!printed.contains("source: proxy"), "what Warren knows is left out: {printed}");

    for (metric, says) in [
        ("{name: eror_rate}", "analysis.metrics[0].name: Warren has no metric eror_rate"),
        ("{name: error_rate, critical: {max: much}}", "analysis.metrics[0].critical.max: "),
        ("{name: error_rate, window: 1h}", "analysis.metrics[0].window: "),
        ("{name: queue, source: prometheus}", "analysis.metrics[0].query: "),
        ("{name: error_rate}", "analysis.metrics[0]: error_rate is measured in the requests"),
    ] {
        let text = format!("name: web\nimage: x\nanalysis: {{metrics: [{metric}]}}\n");
        let refused = read(&text).expect_err(&text);
        assert!(refused.contains(says), "{metric}: {refused}");
    }
}

#[test]
fn misplaced_key_is_rejected_with_its_location() {
    let step = |step: &str| {
        format!(
            "name: web\nimage: x\nupdate: {{strategy: canary}}\ncanary:\n  steps:\n  - {step}\n"
        )
    };
    for (text, says) in [
        (step("{weight: 5, route: {header: x}}"), "or `match` for requests"),
        (step("{weight: 5, mirror: 10}"), r#""mirror": write it below update"#),
        ("name: web\nimage: x\nmatch: {header: {a: b}}\n".into(), r#""match": write it below"#),
        (step("{weight: 5, analyze: {error_rate: {critical: {max: 1%}}}}"), "list it there first"),
        (step("{weight: 5, analyze: {error_rate: {critical: {top: 1%}}}}"), "line 6 column 51"),
        (step("{weight: 5, analyze: often}"), "true or false, or a map"),
        ("name: web\nimage: x\nanalysis: off\n".into(), "update: {analysis: off}"),
        (step("{weight: 5, colour: red}"), "colour"),
        (step("{weight: 101}"), "0 to 100"),
        (step("120"), "0 to 100"),
        (step("{weight: 0.25}"), "0 to 100"),
        (step("{weight: 5, hold: 10}"), "canary.steps[0].hold"),
        (step("{weight: 5, match: {header: {a: }}}"), "a value is missing"),
        (step("{weight: 5, match: {header: {a: ~(}}}"), "canary.steps[0].match[0].header.a: "),
        (
            "name: web\nimage: x\nupdate: {strategy: canary}\ncanary: {weight: 5, steps: [5]}\n"
                .into(),
            "canary.weight",
        ),
        ("name: web\nimage: x\nupdate: {profile: slow}\n".into(), "bluegreen-5m"),
        ("name: web\nimage: x\nupdate: {colour: red}\n".into(), "colour"),
        ("name: web\nimage: x\nupdate: {max_failure_ratio: 2}\n".into(), "max_failure_ratio"),
    ] {
        let refused = read(&text).expect_err(&text);
        assert!(refused.contains(says), "{text}: {refused}");
    }
}

#[test]
fn settings_unused_by_the_strategy_are_rejected_and_not_printed() {
    let of = |rest: &str| read(&format!("name: web\nimage: x\n{rest}"));
    for (text, says) in [
        (
            "canary: {steps: [5, 100]}\n",
            "canary: only a canary has traffic weights, and update.strategy is rolling",
        ),
        ("update: {strategy: blue-green}\ncanary: {steps: [5]}\n", "update.strategy is blue-green"),
        ("update: {standby: 5m}\n", "update.standby: only blue-green keeps the old version ready"),
        ("update: {strategy: canary}\ncanary: {weight: 0}\n", "canary.weight: 0%"),
        (
            "update: {progress_deadline: 1m}\n",
            "update.progress_deadline and update.healthy_deadline",
        ),
        ("update: {max_surge: 0%}\n", "update.max_surge and update.max_unavailable: both are 0"),
    ] {
        let refused = of(text).expect_err(text);
        assert!(refused.contains(says), "{text}: {refused}");
    }
    let blue =
        of("update: {strategy: blue-green, standby: 2m}\ncanary: {steps: [{approve: {min: 1}}]}\n");
    let mut blue = blue.unwrap().remove(0);
    let printed = print(&blue);
    assert_eq!(read(&printed).unwrap(), [blue.clone()], "{printed}");
    blue.update.strategy = Strategy::Rolling;
    let printed = print(&blue);
    assert!(!printed.contains("standby") && !printed.contains("canary"), "{printed}");
}

#[test]
fn each_document_is_a_service() {
    let specs = read("name: a\nimage: x\n---\nname: b\nimage: y\n").unwrap();
    assert_eq!(specs.iter().map(|spec| spec.name.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    assert!(read("name: a\nimage: x\n---\nname: a\nimage: y\n").unwrap_err().contains("twice"));
}

#[test]
fn errors_include_their_location() {
    for (text, says) in [
        ("", "no service"),
        ("name: web\nimage: x\nreplicaz: 3\n", "replicaz"),
        ("name: web\nimage: x\nreplicas: -1\n", "line 3"),
        ("name: web\nimage: x\nreplicas: 100000\n", "50000"),
        ("name: Web\nimage: x\n", "name"),
        ("name: web\n", "image"),
        ("name: web\nimage: x\nports: [{container: 70000}]\n", "line 3"),
        ("name: web\nimage: x\nports: [{container: 0}]\n", "ports[0].container"),
        ("name: web\nimage: x\nports: [{container: 1}, {container: 1}]\n", "ports[1].container"),
        (
            "name: web\nimage: x\npublish: [{port: 80, to: http}]\n",
            "publish[0].to: the service has no",
        ),
        (
            "name: web\nimage: x\npublish: [{port: 0, to: 80}]\n",
            "publish[0].port: \"0\" is not a port",
        ),
        (
            "name: web\nimage: x\npublish: [{port: 80, to: 80/udp}]\n",
            "publish[0].to: \"80/udp\" is not a port",
        ),
        (
            "name: web\nimage: x\npublish: [{port: 80, to: 80, trusted_proxies: [home]}]\n",
            "publish[0].trusted_proxies[0]: \"home\" is not a network",
        ),
        (
            "name: web\nimage: x\nroutes: [{host: \"https://a.example\"}]\n",
            "routes[0].host: \"https://a.example\" is not a hostname",
        ),
        ("name: web\nimage: x\nroutes: [a.example]\n", "routes[0].to: the service has no"),
        (
            "name: web\nimage: x\nports: [{container: 1}]\nroutes: [a.example, a.example/]\n",
            "routes[1]: a.example is listed twice",
        ),
        ("name: web\nimage: x\nupdate: {match: {header: {a b: c}}}\n", "update.match[0].header: "),
        ("name: web\nimage: x\nupdate: {match: {cookie: {a: ~(}}}\n", "update.match[0].cookie.a: "),
        ("name: web\nimage: x\nupdate: {sticky: always}\n", "update.sticky: \"always\""),
        ("name: web\nimage: x\nupdate: {mirror: 101}\n", "update.mirror: \"101\""),
        ("name: web\nimage: x\nresources: {memory: 64MB}\n", "resources.memory"),
        ("name: web\nimage: x\nhealth: {interval: 5s}\n", "health: write exactly one of http"),
        ("name: web\nimage: x\nhealth: {tcp: {port: 1}, interval: 5}\n", "health.interval"),
        ("name: web\nimage: x\nmode: global\nreplicas: 2\n", "replicas"),
        ("name: web\nimage: x\nupdate: {strategy: magic}\n", "update.strategy"),
        ("name: web\nimage: x\nmounts: [{target: /a}]\n", "mounts[0]: write exactly one of"),
        ("name: web\nname: web\nimage: x\n", "duplicate mapping key: name\n"),
        ("name: web\nimage: x\nreplicas: -1\n", "line 3 column 11: not a whole number"),
        ("name: [\n", "line"),
        ("- web\n", "line 1"),
    ] {
        let refused = read(text).expect_err(text);
        assert!(refused.contains(says), "{text:?}: {refused}");
        assert!(refused.starts_with("web.yaml: "), "{refused}");
    }
}

#[test]
fn wrong_value_type_is_rejected_with_the_expected_form() {
    for (keys, says, form) in [
        ("health: 8080\n", "line 3", "    health:\n      http: {port: 8080, path: /health"),
        ("env: [A=1]\n", "line 3", "    env: {LOG: info}"),
        ("env: {A: }\n", "a value is missing", "    env: {LOG: info}"),
        ("env:\n  A:\nports: []\n", "a value is missing", "    env: {LOG: info}"),
        ("args: --port\n", "not a list", "    args: [\"serve\"]"),
        ("ports: [8080]\n", "line 3", "    ports:\n      - {name: http, container: 8080"),
        ("ports: [{name: http}]\n", "container", "    ports:\n      - {name: http, container"),
        ("publish: [8080]\n", "line 3", "    publish:\n      - {port: 8080, to: http"),
        ("publish: [{port: 80}]\n", "[0].to: is missing", "    publish:\n      - {port: 8080"),
        ("routes: shop.example\n", "not a list", "    routes:\n      - {host: shop.example"),
        ("user: [a, b]\n", "not a single value", "    user: \"1000:1000\""),
        ("mounts:\n- target: /a\n  bind: /b\n  read_only: yes\n", "line 6", "    mounts:\n"),
        ("replicas: three\n", "not a whole number", "    replicas: 4"),
        (
            "update: {hooks: [{on: event}]}\n",
            "update.hooks[0].url: is missing",
            "    update:\n      hooks:\n        - {on: pre_rollout, url: ",
        ),
        (
            "canary:\n  steps:\n  - weight: 5\n    approve: ann\n",
            "not a map",
            "    canary:\n      steps:\n        - {weight: 0",
        ),
    ] {
        let refused = read(&format!("name: web\nimage: x\n{keys}")).expect_err(keys);
        assert!(refused.contains(says) && refused.contains(form), "{keys}: {refused}");
    }
}

#[test]
fn invalid_value_is_reported_with_its_line() {
    let text = "name: a\nimage: x\n---\nname: b\nimage: y\nports:\n  - container: 1\n  - name: http\n    container: 1\n";
    let refused = read(text).unwrap_err();
    assert!(refused.starts_with("web.yaml: line 9: service b: ports[1].container: "), "{refused}");
    let refused = read("name: a\nimage: x\nresources:\n  cpus: 1\n  memroy: 1Gi\n").unwrap_err();
    assert!(refused.contains("line 5") && refused.contains("did you mean memory?"), "{refused}");
}

#[test]
fn yaml_bombs_and_garbage_are_rejected_quickly() {
    let mut bomb = String::from("a: &a [x,x,x,x,x,x,x,x,x]\n");
    for (level, name) in ('b'..='z').enumerate() {
        let below = char::from(b'a' + u8::try_from(level).unwrap());
        let list = vec![format!("*{below}"); 9].join(",");
        bomb.push_str(&format!("{name}: &{name} [{list}]\n"));
    }
    assert!(read(&bomb).is_err());
    let aliases = format!("name: web\nimage: x\nargs: &a [{}]\ncommand: *a\n", "x,".repeat(9));
    assert!(read(&aliases).is_ok(), "a few aliases are fine");
    assert!(read(&"[".repeat(100_000)).is_err());
    let failure = ManifestFile::parse("f", &vec![b' '; MANIFEST_BYTES_MAX + 1]).unwrap_err();
    assert!(failure.hint.contains("split it"), "{failure:?}");
    let many = "---\nname: web\nimage: x\n".repeat(2000);
    let failure = ManifestFile::parse("f", many.as_bytes()).unwrap_err();
    assert!(failure.message.contains("more than 1024 documents: split the file\n"), "{failure:?}");
    let failure = ManifestFile::parse("f", b"name: w\xffb").unwrap_err();
    assert!(failure.message.contains("not UTF-8 from byte 7"), "{failure:?}");
}

/// Whatever `apply` accepts, `inspect --output yaml` must print in a form that means the same.
#[test]
fn fuzz_manifest() {
    warren_fuzz::check("manifest", |input| {
        let Ok(Ok(specs)) = str::from_utf8(input).map(read) else { return false };
        for spec in specs {
            let printed = print(&spec);
            assert_eq!(read(&printed), Ok(vec![spec]), "{printed}");
        }
        true
    });
}
