//! Loads and converts small projects. `test/tests/e2e/compose.rs` compares the loader with Docker
//! Compose.

use serde_json::json;
use std::io::ErrorKind;
use std::path::Path;
use warren_compose::{Deployed, Facts, Options, PathKind, Plan, Source, convert, load};
use warren_core::objects::app::Condition;
use warren_core::spec::{MountKind, ServiceSpec};

/// An `.env` that stands for a client with SSH access to the servers.
const OVER_SSH: &str = "OVER_SSH=1";

/// Converts a project in `/srv/My_Shop`, or lists its problems.
fn plan(yaml: &str, env: &str) -> Result<Plan, String> {
    plan_after(&Deployed::default(), yaml, env)
}

fn plan_after(deployed: &Deployed, yaml: &str, env: &str) -> Result<Plan, String> {
    let read = |file: &Path| match file.to_str() {
        Some("/srv/My_Shop/compose.yaml") => Ok(yaml.to_owned()),
        Some("/srv/My_Shop/.env") => Ok(env.to_owned()),
        _ => Err(ErrorKind::NotFound.into()),
    };
    let path = &|path: &Path| match path.file_name().and_then(|name| name.to_str()) {
        Some("nginx.conf") => PathKind::File { is_executable: false, is_tracked: true },
        Some("pgdata") => PathKind::Directory { is_tracked: false },
        Some("uploads") => PathKind::Directory { is_tracked: true },
        _ => PathKind::Missing,
    };
    let check = json!({ "Test": ["CMD", "redis-cli", "ping"], "Interval": 5_000_000_000_u64 });
    let redis = json!({ "Volumes": { "/data": {} }, "Healthcheck": check });
    let image = &|image: &str| if image == "redis" { redis.clone() } else { json!(null) };
    let facts = Facts {
        path,
        image,
        routes: &[],
        ignored: &["oom_score_adj".to_owned()],
        in_place: false,
        seeds_volumes: env == OVER_SSH,
        deployed,
    };
    let options = Options { directory: "/srv/My_Shop".into(), ..Options::default() };
    let plan = load(&options, &read).and_then(|project| convert(&project, &facts));
    plan.map_err(|problems| problems.iter().map(|problem| format!("{problem}\n")).collect())
}

const SHOP: &str = "
services:
  web:
    build: .
    environment: {DEBUG: 0, PASSWORD: $PASSWORD}
    ports: ['8000:8000', '9000-9002:9000-9002/udp']
    healthcheck: {test: 'curl http://localhost:8000/up'}
    volumes: ['./nginx.conf:/etc/nginx.conf']
    mem_limit: 512m
    oom_score_adj: 2
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-warren: {routes: ['shop.example,tls=auto']}
  migrate: {build: ., command: ./manage.py migrate, depends_on: [db_1]}
  db_1: {image: postgres, volumes: ['data:/data', './dumps:/dumps'], restart: always}
  cache: {image: redis, container_name: redis}
volumes: {data: }
";

#[test]
fn shop_becomes_services_a_job_and_uploads() {
    let plan = plan(SHOP, "PASSWORD=hunter2").unwrap();
    let [cache, db, migrate, web] = &plan.members[..] else { panic!("{plan:?}") };
    let manifest = |member: &warren_compose::Member| warren_manifest::document(&member.spec);
    assert_eq!(manifest(db)["name"], "my-shop-db-1");
    assert_eq!(manifest(db)["mounts"][0]["volume"], "my_shop_data", "as Compose names it");
    assert!(manifest(cache)["mounts"][0]["volume_per_task"].is_string());
    assert_eq!(manifest(cache)["aliases"], json!(["cache", "redis"]));
    assert_eq!(manifest(cache)["networks"], json!(["my-shop_default"]));
    assert_eq!(manifest(cache)["readiness"]["interval"], "5s", "from the image");
    assert_eq!(
        [web, migrate].map(|it| it.spec.template.image.as_str()),
        ["warren.internal/my-shop/web"; 2]
    );
    assert_eq!(
        [cache, db, web].map(|it| manifest(it)["update"]["order"].clone()),
        ["stop-first", "stop-first", "start-first"]
    );
    assert_eq!(manifest(migrate)["mode"], "job");
    assert_eq!(web.after, [("my-shop-migrate".to_owned(), Condition::Completed)]);
    assert_eq!(manifest(web)["env"], json!({ "DEBUG": "0" }));
    assert!(!format!("{plan:?}").contains("hunter2"));
    assert_eq!(
        web.spec.publish.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["8000:8000/http", "9000-9002:9000-9002/udp"]
    );
    assert_eq!(web.spec.routes[0].to_string(), "shop.example,to=http-8000,tls=auto");
    assert_eq!(web.spec.template.resources.memory_reserved().0, 0, "a limit reserves nothing");
    let sources: Vec<_> = plan.uploads.values().map(|upload| &upload.source).collect();
    let variables = Source::Text(r#"{"PASSWORD":"hunter2"}"#.to_owned());
    assert_eq!(sources, [&Source::File("/srv/My_Shop/nginx.conf".into()), &variables]);
    let notes: String = plan.notes.iter().map(|note| format!("{note}\n")).collect();
    for note in [
        "compose.yaml:10:5: services.web.oom_score_adj: is ignored",
        "starts empty",
        "so it's read-only",
        "only one task may write to its volume",
    ] {
        assert!(notes.contains(note), "{notes}");
    }
}

#[test]
fn all_problems_are_reported_together_with_their_positions() {
    let broken = "services:\n  a:\n    imagee: a\n    ports: ['$PORT:80', 'x:y']\n    mem_limit: lots\n    depends_on: [b]\n";
    let refused = "services:\n  a:\n    image: a\n    network_mode: container:b\n    cpu_rt_period: 1\n    volumes: ['./pgdata:/data']\n    stop_signal: HALT\n";
    for (yaml, expected) in [
        (
            broken,
            &[
                "3:5: services.a.imagee: is not a key of Compose: did you mean image?",
                "$PORT is not set",
                "is not a port",
                "5:5",
                "no service b",
            ][..],
        ),
        (
            refused,
            &[
                "4:5: services.a.network_mode",
                "use `cpus`",
                "may be a live database",
                "7:5: services.a.stop_signal",
            ],
        ),
        (
            "services: {a: {image: a, links: ['b:x']}, b: {image: a, links: ['c:x']}, c: {image: a}}",
            &["services.a.links: x is also a name of c"],
        ),
        ("services: {a_b: {image: a}, a.b: {image: a}}", &["gets the same name"]),
        ("services:\n  a: {image: a}\n  a: {image: b}", &["3:3: a: is already in line 2"]),
    ] {
        let problems = plan(yaml, "").unwrap_err();
        assert!(expected.iter().all(|text| problems.contains(text)), "{problems}");
    }
}

#[test]
fn autoscaling_takes_plain_numbers_and_a_cpu_limit() {
    let yaml = "services: {web: {image: web, cpus: 0.5, x-warren: {routes: [shop.example], \
        ports: [{name: http, container: 80}], autoscale: {min: 1, max: 3, cpu: 70%, requests: 50}}}}";
    assert!(plan(yaml, "").unwrap().members[0].spec.autoscale.is_some());
}

#[test]
fn copies_of_a_variable_count_toward_the_size_limit() {
    let services = (0..500).map(|i| format!("  s{i}: {{image: web, environment: [A]}}\n"));
    let yaml = format!("services:\n{}", services.collect::<String>());
    let error = plan(&yaml, &format!("A={}", "a".repeat(900_000))).unwrap_err();
    assert!(error.contains("the project is too large"), "{error:.200}");
}

#[test]
fn long_chain_of_extends_is_not_called_a_cycle() {
    let mut yaml = "services:\n  s0: {image: web}\n".to_owned();
    for index in 1..40 {
        yaml += &format!("  s{index}: {{extends: s{}}}\n", index - 1);
    }
    let problems = plan(&yaml, "").err().unwrap();
    assert!(problems.contains("more than 32 deep") && !problems.contains("cycle"), "{problems}");

    let problems = plan("services: {a: {extends: b}, b: {extends: a}}", "").err().unwrap();
    assert!(problems.contains("forms a cycle"), "{problems}");
}

#[test]
fn small_files_cannot_expand_without_bound() {
    let laughs = (1..30).fold("x-0: &x0 [a, a]\n".to_owned(), |yaml, n| {
        yaml + &format!("x-{n}: &x{n} [*x{0}, *x{0}]\n", n - 1)
    });
    let deep = (1..200).fold("x-0: &x0 []\n".to_owned(), |yaml, n| {
        yaml + &format!("x-{n}: &x{n} [*x{}]\n", n - 1)
    });
    let nested = format!("name: '{}{}'", "${A:-".repeat(10_000), "}".repeat(10_000));
    for (yaml, expected) in
        [(laughs, "too large"), (deep, "levels deep"), (nested, "write ${NAME}")]
    {
        assert!(plan(&yaml, "").unwrap_err().contains(expected), "{expected}");
    }
}

#[test]
fn fuzz_compose() {
    warren_fuzz::check("compose", |input| {
        str::from_utf8(input).is_ok_and(|yaml| plan(yaml, "").is_ok())
    });
}

#[test]
fn ports_that_are_known_to_carry_http_are_published_as_http() {
    let published = |yaml: &str| {
        let ports = &plan(yaml, "").unwrap().members[0].spec.publish;
        ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    for (ports, extension, expected) in [
        ("'81:81'", "", "81:81/tcp"),
        ("'81:81'", "routes: [a.example]", "81:81/http"),
        ("'81:81'", "ports: [{name: grpc, container: 81}]", "81:81/http2"),
        ("'81:81'", "ports: [{name: https, container: 81}]", "81:81/tcp"),
        ("'81:81'", "ports: [{name: dns, container: 81, protocol: udp}]", "81:81/tcp"),
        ("'81:81', '82:82'", "ports: [{name: http, container: 81}]", "81:81/http 82:82/tcp"),
        ("'81:81'", "routes: [a.io], publish: [{port: 81, to: 81, protocol: tcp}]", "81:81/tcp"),
    ] {
        let web = format!("{{image: web, ports: [{ports}], x-warren: {{{extension}}}}}");
        assert_eq!(published(&format!("services: {{web: {web}}}")), expected, "{web}");
    }
}

#[test]
fn route_takes_over_port_80_but_not_a_private_one() {
    let project = |ports: &str| {
        let web = format!("{{image: web, ports: [{ports}], x-warren: {{routes: [a.example]}}}}");
        plan(&format!("services: {{web: {web}}}"), "")
    };

    let plan = project("'80:8080', '2222:22'").unwrap();
    let spec = &plan.members[0].spec;
    let published: Vec<_> = spec.publish.iter().map(ToString::to_string).collect();
    assert_eq!(published, ["2222:22/tcp"]);
    assert_eq!(spec.routes[0].to_string(), "a.example,to=http-8080");
    assert!(plan.notes.iter().any(|note| note.to_string().contains("leaves port 80")));

    assert!(project("'127.0.0.1:80:8080'").is_err());
}

/// The spec of a project's only service, which has these keys besides its image.
fn spec_with(keys: &str) -> ServiceSpec {
    let yaml =
        format!("name: a-project-with-a-very-long-name\nservices: {{web: {{image: web, {keys}}}}}");
    plan(&yaml, "").expect("it converts").members.remove(0).spec
}

#[test]
fn port_keeps_its_address_and_protocol_in_any_notation() {
    for (port, expected) in
        [("mode: host, host_ip: 127.0.0.1", "127.0.0.1:81:80/tcp"), ("protocol: UDP", "81:80/udp")]
    {
        let spec = spec_with(&format!("ports: [{{target: 80, published: 81, {port}}}]"));
        assert_eq!(spec.template.ports, []);
        assert_eq!(spec.publish[0].to_string(), expected);
    }
}

#[test]
fn zero_is_not_mistaken_for_the_default() {
    let spec = spec_with("stop_grace_period: 0s, deploy: {update_config: {max_failure_ratio: 0}}");
    assert!(spec.template.stop.timeout.is_zero());
    assert_eq!(spec.update.max_failure_percent, 0);
}

#[test]
fn equal_steps_all_run() {
    assert_eq!(spec_with("pre_start: [{command: up}, {command: up}]").template.pre_start.len(), 2);
}

#[test]
fn anonymous_volume_fits_a_long_project_name() {
    assert!(spec_with("volumes: [/var/lib/postgresql/data]").template.writes_data());
}

#[test]
fn constraints_of_the_extension_keep_the_platform() {
    let spec =
        spec_with("platform: arm64, x-warren: {placement: {constraints: [node.role==worker]}}");
    assert_eq!(spec.placement.constraints.len(), 2);
}

#[test]
fn only_options_that_reach_the_node_need_the_host_role() {
    let needs_role = |keys| {
        !warren_core::host_access::uses(&spec_with(keys), &["/open".parse().unwrap()]).is_empty()
    };

    for keys in [
        "network_mode: host",
        "ipc: host",
        "uts: host",
        "cgroup: host",
        "userns_mode: host",
        "cpu_shares: 100000",
        "device_cgroup_rules: ['b *:* rmw']",
        "logging: {driver: syslog}",
        "volumes: ['/open:/mnt:rshared']",
    ] {
        assert!(needs_role(keys), "{keys}");
    }
    for keys in [
        "network_mode: none",
        "ipc: private",
        "cpu_shares: 2048",
        "logging: {options: {max-size: 1m}}",
        "volumes: ['/open:/mnt']",
    ] {
        assert!(!needs_role(keys), "{keys}");
    }
}

#[test]
fn traefik_labels_are_accepted() {
    let labels: Vec<_> =
        (0..100).map(|index| format!("'tls.domains[{index}].main=a.example'")).collect();
    assert_eq!(spec_with(&format!("labels: [{}]", labels.join(","))).template.labels.len(), 100);
}

#[test]
fn simple_traefik_rule_becomes_a_suggested_route() {
    let notes = |labels: &str, others: &str| {
        let web = format!("web: {{image: web, expose: [81, 9000], labels: {{{labels}}}}}");
        format!("{:?}", plan(&format!("services: {{{web}, {others}}}"), "").unwrap().notes)
    };
    let rule = "traefik.http.routers.a.rule: 'Host(`shop.example`)'";

    let with_tls = notes(&format!("{rule}, traefik.http.routers.a.tls.certresolver: le"), "");
    assert!(with_tls.contains("--route web=shop.example,to=81,tls=auto`"), "{with_tls}");
    let with_port = format!("{rule}, traefik.http.services.a.loadbalancer.server.port: 9000");
    assert!(notes(&with_port, "").contains("--route web=shop.example,to=9000`"));

    let upper_case = format!("{rule}, traefik.http.routers.a.TLS: true");
    assert!(notes(&upper_case, "").contains("tls=auto"));
    let on = |name: &str| {
        notes(&format!("{upper_case}, traefik.http.routers.a.entrypoints: {name}"), "")
    };
    assert!(on("websecure").contains("--route") && !on("vpn").contains("--route"));

    let guarded = format!("{rule}, traefik.http.routers.a.middlewares: auth");
    let two_hosts = "traefik.http.routers.a.rule: 'Host(`a.example`) || Host(`b.example`)'";
    for (labels, others) in [(&*guarded, ""), (two_hosts, ""), (rule, "p: {image: 'traefik:v3'}")] {
        assert!(!notes(labels, others).contains("--route"), "{labels} {others}");
    }
}

#[test]
fn mounting_the_docker_socket_gets_a_note() {
    let plan =
        plan(&mounting("/var/run/docker.sock:/var/run/docker.sock:ro", "/srv:/srv"), "").unwrap();
    let notes = plan.notes.iter().filter(|note| note.to_string().contains("reaches Docker"));
    assert_eq!(notes.count(), 1, "{:?}", plan.notes);
}

/// A project whose services `a` and `b` have one mount each.
fn mounting(a: &str, b: &str) -> String {
    format!("services: {{a: {{image: a, volumes: ['{a}']}}, b: {{image: b, volumes: ['{b}']}}}}\n")
}

fn source_at(plan: &Plan, member: usize, target: &str) -> MountKind {
    let mounts = &plan.members[member].spec.template.mounts;
    mounts.iter().find(|mount| mount.target == target).expect("it's mounted").kind.clone()
}

/// The cluster after a plan has been released.
fn released(plan: &Plan) -> Deployed {
    let volumes = plan
        .members
        .iter()
        .flat_map(|member| member.spec.template.volumes(warren_core::id::Slot(1)));
    Deployed { volumes: volumes.map(String::from).collect(), ..Deployed::default() }
}

#[test]
fn services_see_the_same_data_at_the_same_path() {
    for (a, b, in_b) in [
        ("./data:/db", "./data:/all:ro", "/all"),
        ("./data/db:/db", "./data:/all", "/all/db"),
        ("./data/db:/db", "./data:/all:ro", "/all/db"),
        ("./data/db:/db:ro", "./data:/all", "/all/db"),
        ("./uploads/x/db:/db", "./uploads:/all", "/all/x/db"),
    ] {
        let first = plan(&mounting(a, b), "").unwrap();
        assert_eq!(source_at(&first, 0, "/db"), source_at(&first, 1, in_b), "{a} and {b}");

        let second = plan_after(&released(&first), &mounting(a, b), "").unwrap();
        assert_eq!(first.members[1].spec, second.members[1].spec, "{a} and {b}");
    }
}

#[test]
fn new_path_cannot_hide_part_of_an_existing_volume() {
    let first = plan(&mounting("./data:/all", "./other:/db"), "").unwrap();
    let error = plan_after(&released(&first), &mounting("./data:/all", "./data/db:/db:ro"), "")
        .unwrap_err();
    assert!(error.contains("./data/db is inside the volume"), "{error}");
}

#[test]
fn path_stays_a_volume_or_in_place() {
    let yaml = mounting("./uploads:/up", "./pgdata:/db");
    let first =
        plan(&format!("{yaml}x-warren: {{paths: {{./uploads: volume, ./pgdata: volume}}}}"), "")
            .unwrap();
    assert_eq!(first.left_behind, ["./pgdata"]);

    let deployed = Deployed { binds: ["/srv/My_Shop/pgdata".into()].into(), ..released(&first) };
    let second = plan_after(&deployed, &yaml, "").unwrap();
    assert_eq!(source_at(&second, 0, "/up"), source_at(&first, 0, "/up"));
    assert_eq!(source_at(&second, 1, "/db"), MountKind::Bind("/srv/My_Shop/pgdata".to_owned()));
    assert!(second.left_behind.is_empty());
}

#[test]
fn tracked_directory_can_seed_a_volume_once() {
    let yaml = mounting("./uploads:/up", "./other:/other");
    let read_only = plan(&yaml, OVER_SSH).unwrap();
    let advice = "x-warren: {paths: {./uploads: seed}}";
    assert!(read_only.notes.iter().any(|note| note.to_string().contains(advice)));

    let yaml = format!("{yaml}{advice}");
    assert!(plan(&yaml, "").unwrap_err().contains("over SSH"));
    let first = plan_after(&released(&read_only), &yaml, OVER_SSH).unwrap();
    assert!(first.seeds.values().eq([Path::new("/srv/My_Shop/uploads")]));

    let second = plan_after(&released(&first), &yaml, "").unwrap();
    assert!(second.seeds.is_empty());
    assert_eq!(source_at(&second, 0, "/up"), source_at(&first, 0, "/up"));
}

#[test]
fn route_from_a_flag_stays_until_the_file_takes_it_over() {
    let routes =
        [("my-shop-web".to_owned(), vec!["shop.example,tls=auto".parse().unwrap()])].into();
    let deployed = Deployed { routes, ..Deployed::default() };

    for (in_file, all, added) in
        [("", 1, 1), ("b.example", 2, 1), ("shop.example", 1, 0), ("{host: shop.example}", 1, 0)]
    {
        let yaml = format!(
            "services: {{web: {{image: a, expose: [80], x-warren: {{routes: [{in_file}]}}}}}}"
        );
        let web = &plan_after(&deployed, &yaml, "").unwrap().members[0];
        assert_eq!((web.spec.routes.len(), web.added_routes.len()), (all, added), "{in_file}");
    }
}

#[test]
fn job_is_retried_only_if_the_file_says_so() {
    for (restart, retries) in
        [("''", None), ("'no'", None), ("on-failure", Some(10)), ("'on-failure:3'", Some(3))]
    {
        let job = spec_with(&format!(
            "restart: {restart}, x-warren: {{schedule: '@daily', timeout: 3h}}"
        ))
        .job;
        assert_eq!(job.retries, retries, "{restart}");
        assert_eq!(job.timeout.unwrap().as_secs(), 3 * 3600);
    }
}

#[test]
fn sidecar_joins_a_single_task_and_needs_the_host_role() {
    let project = |keys: &str, mode: &str| {
        plan(
            &format!(
                "services: {{app: {{image: a, network_mode: '{mode}'}}, vpn: {{image: b, {keys}}}}}"
            ),
            "",
        )
    };

    for mode in ["service:vpn", "container:tunnel"] {
        let app = project("container_name: tunnel", mode).unwrap().members.remove(0);
        assert_eq!(app.spec.template.container.network_owner().unwrap().as_str(), "my-shop-vpn");
        assert_eq!(warren_core::host_access::uses(&app.spec, &[]).len(), 1);
    }
    for keys in ["scale: 2", "deploy: {update_config: {order: start-first}}"] {
        assert!(project(keys, "service:vpn").unwrap_err().contains("shares its network"));
    }
}

#[test]
fn volume_with_options_needs_the_host_role() {
    let yaml = mounting("data:/db", "/tmp")
        + "volumes: {data: {driver_opts: {type: none, o: bind, device: ./db}}}";
    let spec = plan(&yaml, "").unwrap().members.remove(0).spec;
    assert_eq!(spec.template.mounts[0].driver_opts["device"], "/srv/My_Shop/db");
    assert!(spec.template.mounts[0].ties_to_node());
    assert_eq!(warren_core::host_access::uses(&spec, &[]).len(), 1);
}

#[test]
fn volumes_from_shares_the_data_that_a_service_already_has() {
    let alone = "services:\n  a: {image: redis, volumes: ['./db:/db', /own]}\n";
    let both =
        plan(&format!("{alone}  b: {{image: redis, volumes: [/own], volumes_from: ['a:ro']}}"), "")
            .unwrap();

    for (target, is_shared) in [("/data", true), ("/db", true), ("/own", false)] {
        assert_eq!(
            source_at(&both, 0, target) == source_at(&both, 1, target),
            is_shared,
            "{target}"
        );
    }
    assert!(released(&both).volumes.is_superset(&released(&plan(alone, "").unwrap()).volumes));
}

#[test]
fn fixed_address_is_only_dropped_if_nothing_can_use_it() {
    for (keys, others, network, converts) in [
        ("ports: ['80:80']", "", "", true),
        ("", "", "", false),
        ("ports: ['80:80'], command: --bind 10.1.0.2", "", "", false),
        ("ports: ['80:80']", "b: {image: b, networks: [lan]}", "", false),
        ("ports: ['80:80']", "", "external: true", false),
        ("ports: ['80:80']", "", "driver: macvlan", false),
    ] {
        let fixed =
            format!("a: {{image: a, networks: {{lan: {{ipv4_address: 10.1.0.2}}}}, {keys}}}");
        let yaml = format!("services: {{{fixed}, {others}}}\nnetworks: {{lan: {{{network}}}}}");
        assert_eq!(plan(&yaml, "").is_ok(), converts, "{yaml}");
    }
}

#[test]
fn oversized_projects_are_refused_before_they_multiply() {
    let repeated = |item: &str| {
        (0..200).map(|index| item.replace('#', &index.to_string())).collect::<String>()
    };
    let long = format!("volumes: {{data: {{driver_opts: {{o: {}}}}}}}", "a".repeat(5000));

    for (yaml, why) in [
        (format!("services: {{{}}}", repeated("s#: {image: a}, ")), "split the project"),
        (
            format!("services: {{a: {{image: a, volumes: [{}]}}}}", repeated("/d#, ")),
            "more than 64 mounts",
        ),
        (mounting("data:/a", "data:/b") + &long, "of up to 4096 bytes"),
    ] {
        assert!(plan(&yaml, "").unwrap_err().contains(why), "{why}");
    }
}

#[test]
fn secret_and_config_may_have_the_same_key() {
    let yaml = "services: {a: {image: a, secrets: [app], configs: [app]}}\n\
                secrets: {app: {environment: ONE}}\nconfigs: {app: {environment: TWO}}";
    assert_eq!(plan(yaml, "ONE=1\nTWO=2").unwrap().uploads.len(), 2);
}

#[test]
fn swarm_constraints_on_the_platform_are_translated() {
    let spec = spec_with(
        "deploy: {placement: {constraints: [node.platform.os == linux, node.platform.arch != x86_64]}}",
    );
    assert_eq!(spec.placement.constraints, ["node.platform!=linux/amd64".parse().unwrap()]);
}

#[test]
fn misplaced_extension_is_refused() {
    for yaml in [
        "services: {a: {image: a, volumes: [{type: volume, target: /d, x-warren: {}}]}}",
        "services: {a: {image: a}}\nnetworks: {back: {x-warren: {encrypted: true}}}",
        "services: {a: {image: a, deploy: {x-warren: {routes: [a.example]}}}}",
    ] {
        assert!(plan(yaml, "").unwrap_err().contains("has no effect here"), "{yaml}");
    }
}

#[test]
fn mistakes_in_the_settings_of_a_volume_are_reported_there() {
    let with = |settings: &str| {
        let service = "services: {a: {image: a, volumes: ['data:/data']}}";
        plan(&format!("{service}\nvolumes: {{data: {{x-warren: {settings}}}}}"), "")
    };
    for valid in ["{backup: false}", "{backup: {live: true, keep: {last: 9}}, max_pause: 1m}"] {
        with(valid).unwrap();
    }
    for invalid in [
        "off",
        "{backups: false}",
        "{backup: daily}",
        "{backup: {schedule: often}}",
        "{backup: {keep: {daily: 1}}}",
    ] {
        let error = with(invalid).unwrap_err();
        assert!(error.contains("volumes.data.x-warren"), "{invalid}: {error}");
    }
}

#[test]
fn shared_volumes_do_not_waive_other_reasons_to_stop_first() {
    for (setting, order) in
        [("ports: ['80:80']", "start-first"), ("network_mode: host", "stop-first")]
    {
        let yaml = format!(
            "
services:
  web:
    image: shop
    volumes: ['data:/data']
    x-warren: {{update: {{share_volumes: true}}}}
    {setting}
volumes: {{data: }}
"
        );
        let plan = plan(&yaml, "").unwrap();
        assert_eq!(warren_manifest::document(&plan.members[0].spec)["update"]["order"], order);
    }
}

#[test]
fn job_without_replicas_does_not_run() {
    let yaml = "
services:
  nightly: {image: app, scale: 0, x-warren: {schedule: '0 3 * * *'}}
  seed: {image: app, deploy: {replicas: 0}}
  web: {image: app, depends_on: {seed: {condition: service_completed_successfully}}}
";
    for member in plan(yaml, "").unwrap().members {
        let is_idle = !member.runs && member.spec.job.schedule.is_none();
        assert!(is_idle && member.after.is_empty(), "{member:?}");
    }
}

#[test]
fn variables_of_the_shell_choose_the_env_file() {
    let read = |file: &Path| match file.to_str() {
        Some("/shop/compose.yaml") => Ok("services: {web: {image: web}}".to_owned()),
        Some("/shop/.env") => Ok("COMPOSE_PROJECT_NAME=production".to_owned()),
        Some("/shop/.env.staging") => Ok("COMPOSE_PROJECT_NAME=staging".to_owned()),
        _ => Err(ErrorKind::NotFound.into()),
    };

    for (name, value, project) in [
        ("COMPOSE_ENV_FILES", "", "production"),
        ("COMPOSE_ENV_FILES", ".env,.env.staging", "staging"),
        ("COMPOSE_DISABLE_ENV_FILE", "true", "shop"),
    ] {
        let environment = [(name.to_owned(), value.to_owned())].into();
        let options = Options { directory: "/shop".into(), environment, ..Options::default() };
        assert_eq!(load(&options, &read).unwrap().name, project, "{name}={value}");
    }
}

#[test]
fn shell_operator_ends_a_command() {
    for (command, expected) in [
        ("serve 80 > /dev/null", &["serve", "80"][..]),
        ("serve 2>&1", &["serve"]),
        ("serve && true", &["serve"]),
        (r#"sh -c "a && b" c\;d"#, &["sh", "-c", "a && b", "c;d"]),
    ] {
        assert_eq!(spec_with(&format!("command: '{command}'")).template.args, expected);
    }
}

#[test]
fn image_is_built_after_those_that_it_may_be_from() {
    let yaml = "
services:
  app: {build: {context: app, additional_contexts: {base: 'service:base'}}}
  base: {build: base, depends_on: [core]}
  core: {build: core}
";
    let plan = plan(yaml, "").unwrap();
    let builds = plan.builds();

    let images = builds.iter().filter_map(|(image, _)| image.as_str().rsplit('/').next());
    assert_eq!(images.collect::<Vec<_>>(), ["core", "base", "app"]);
    let context = format!("--build-context=base=docker-image://{}", builds[1].0);
    assert!(builds[2].1.arguments.contains(&context));
}

#[test]
fn health_check_does_not_make_its_port_http() {
    let check = "healthcheck: {test: 'curl http://localhost:2379/health'}";
    let spec = spec_with(&format!("{check}, ports: ['2379:2379']"));

    assert_eq!(spec.publish[0].app, Some(warren_core::spec::AppProtocol::Tcp));
    assert_eq!(spec.template.ports[0].name.as_ref().unwrap().as_str(), "tcp-http-2379");
}
