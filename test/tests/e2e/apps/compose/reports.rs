//! Cases from the public bug reports of other tools. Each test names its report.

use anyhow::ensure;
use warren_test::{testbed, wait};

use super::{IMAGE, file, project};
use crate::apps::fleet_with;
use crate::apps::project::Project;
use crate::node::SOON;

const ROLLED_BACK: i32 = 6;
/// The exit code of a dry run that would change something.
const HAS_CHANGES: i32 = 8;

/// coollabsio/coolify#11142
#[tokio::test]
async fn hostname_cannot_hide_the_service_of_another_app() {
    const SHOP: &str = "
  web: {<<: *idle, depends_on: [db]}
  db:
    <<: *idle
    command: sh -c 'echo orders >/index.html; exec httpd -f -h /'
";
    let test = concat!(module_path!(), "::hostname_cannot_hide_the_service_of_another_app");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SHOP)?;
        shop.expect(0, "warren deploy").await?;

        // The shop's containers are older than this hostname.
        let blog = |hostname: &str| {
            let services = format!("\n  store: {{<<: *idle, hostname: {hostname}}}");
            file(&services).replace("name: shop", "name: blog")
        };
        shop.write("blog.yaml", &blog("db"))?;
        shop.expect(0, "warren deploy --file blog.yaml").await?;
        shop.says(0, "warren service exec blog-store -- busybox hostname", "db").await?;
        shop.says(0, "warren service exec shop-web -- fetch db 80", "orders").await?;

        // A rollback brings it back.
        shop.write("blog.yaml", &blog("other"))?;
        shop.expect(0, "warren deploy --file blog.yaml").await?;
        shop.expect(0, "warren service rollback blog-store").await?;
        shop.says(0, "warren service exec shop-web -- fetch db 80", "orders").await?;
        shop.says(0, "warren run shop-web -- fetch db 80", "orders").await?;

        // Any deployer can have a service's name as its hostname, so that clash is refused.
        let create = format!(
            "warren service create db --image {IMAGE} --mount type=volume,source=data,target=/data"
        );
        shop.says(1, &create, "the hostname of db is db").await?;

        // The shop's running containers haven't reserved a name that's new to it.
        shop.write("blog.yaml", &blog("cache"))?;
        shop.expect(0, "warren deploy --file blog.yaml").await?;
        shop.write("compose.yaml", &file(&format!("{SHOP}  cache: {{<<: *idle}}")))?;
        shop.says(1, "warren deploy", "the hostname of blog-store is cache").await?;

        let scoped = Project::logged_in(&fleet, "ci", "--role deployer --app blog").await?;
        scoped.write("compose.yaml", &blog("pay.example"))?;
        scoped.says(1, "warren deploy", "needs the role host").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn names_of_other_services_cannot_be_captured() {
    const SHOP: &str = "
  web: {<<: *idle, command: sh -c 'echo orders >/index.html; exec httpd -f -h /'}
  front: {<<: *idle}
";
    const LATER: &str = "
  gate: {<<: *idle}
  cache: {<<: *idle, depends_on: {gate: {condition: service_completed_successfully}}}
";
    let test = concat!(module_path!(), "::names_of_other_services_cannot_be_captured");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SHOP)?;
        shop.expect(0, "warren deploy").await?;

        let deployer = Project::logged_in(&fleet, "eve", "--role deployer").await?;
        let create = |name: &str, flags: &str| {
            let in_network = "--set 'networks=[shop_default]' --stop-timeout 0s --min-ready 0s";
            format!("warren service create {name} --image {IMAGE} {in_network} {flags} -- sleep 1d")
        };
        deployer.expect(0, &create("thief", "--set 'aliases=[shop-web]'")).await?;
        shop.says(0, "warren service exec shop-front -- fetch shop-web 80", "orders").await?;

        let mirror = create("mirror", "--set 'aliases=[packages.example]'");
        deployer.says(1, &mirror, "needs the role host").await?;

        // This release has yet to create the service with the alias `cache`.
        shop.write("compose.yaml", &file(&format!("{SHOP}{LATER}")))?;
        shop.expect(0, "warren deploy --detach").await?;
        let cache = create("cache", "--mount type=volume,source=data,target=/data");
        deployer.says(1, &cache, "the hostname of cache is cache").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// nginx only resolves its backend when it starts. Here it's created first, because the backend
/// waits for a job.
#[tokio::test]
async fn backend_with_a_hostname_stays_reachable_through_updates() {
    const SERVICES: &str = "
  front:
    image: nginx:v1
    restart: always
    volumes: ['./nginx.conf:/etc/nginx/conf.d/default.conf:ro']
  web:
    <<: *idle
    hostname: Web
    command: sh -c 'echo page-$$VERSION >/index.html; exec httpd -f -h /'
    environment: [VERSION]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {<<: *idle, command: sleep 3}
";
    let test = concat!(module_path!(), "::backend_with_a_hostname_stays_reachable_through_updates");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE, "nginx:v1"]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.write("nginx.conf", "server { listen 80; location / { proxy_pass http://web; } }")?;

        for version in [1, 2] {
            shop.write(".env", &format!("VERSION={version}"))?;
            shop.expect(0, "warren deploy").await?;
            let fetch = "warren service exec shop-web -- fetch front 80";
            shop.says(0, fetch, &format!("page-{version}")).await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// zitadel/zitadel#7889
#[tokio::test]
async fn port_that_serves_http_also_passes_grpc() {
    const SERVICES: &str = "
  etcd:
    image: etcd:v1
    command: --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://etcd:2379
    expose: [2379]
    healthcheck: {test: [CMD, etcdctl, --endpoints, 'http://localhost:2379', endpoint, health]}
";
    let test = concat!(module_path!(), "::port_that_serves_http_also_passes_grpc");
    let run = async {
        let fleet = fleet_with(1, &["etcd:v1"]).await?;
        let shop = project(&fleet, SERVICES)?;

        for flags in ["", "--route etcd=etcd.example"] {
            shop.expect(0, &format!("warren deploy {flags}")).await?;
            let put = "warren run --entrypoint etcdctl shop-etcd -- --endpoints etcd:2379 put a b";
            shop.says(0, put, "OK").await?;
        }
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn backend_on_an_unusual_port_is_smoke_tested_if_its_health_check_has_a_url() {
    const SERVICES: &str = "
  web:
    image: nginx:v1
    expose: [7311]
    volumes: ['./nginx.conf:/etc/nginx/conf.d/default.conf:ro']
    healthcheck: {test: [CMD, nginx, -v, -g, 'http://localhost:7311/health'], interval: 1s}
";
    let test = concat!(
        module_path!(),
        "::backend_on_an_unusual_port_is_smoke_tested_if_its_health_check_has_a_url"
    );
    let run = async {
        let fleet = fleet_with(1, &["nginx:v1"]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.write("nginx.conf", "server { listen 7311; return 200; }")?;
        shop.expect(0, "warren deploy").await?;

        shop.write("nginx.conf", "server { listen 7311; return 500; }")?;
        shop.says(ROLLED_BACK, "warren deploy", "500").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// coollabsio/coolify#3436
#[tokio::test]
async fn backend_sees_only_the_hop_of_its_own_reverse_proxy() {
    const SERVICES: &str = "
  front: {<<: *idle}
  web:
    image: nginx:v1
    volumes: ['./nginx.conf:/etc/nginx/conf.d/default.conf:ro']
    x-warren: {ports: [{name: http, container: 80}]}
";
    let test = concat!(module_path!(), "::backend_sees_only_the_hop_of_its_own_reverse_proxy");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE, "nginx:v1"]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.write("nginx.conf", "server { listen 80; return 200 '<$http_x_forwarded_for>'; }")?;
        shop.expect(0, "warren deploy").await?;

        // Without a header, the proxy names the caller. So this request does pass through it.
        let get = "warren service exec shop-front -- busybox wget -qO- http://web/";
        shop.says(0, get, "<10.").await?;
        shop.says(0, &format!("{get} --header 'X-Forwarded-For: 192.0.2.7'"), "<192.0.2.7>").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

#[tokio::test]
async fn plan_does_not_recommend_host_ports_for_ipv6() {
    let test = concat!(module_path!(), "::plan_does_not_recommend_host_ports_for_ipv6");
    let run = async {
        let fleet = fleet_with(2, &[IMAGE]).await?;
        let shop = project(&fleet, "\n  mail: {<<: *idle, ports: ['2525:25']}")?;
        shop.says(HAS_CHANGES, "warren deploy --dry-run", "`mode: host` only helps over IPv4").await
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// moby/moby#43737
#[tokio::test]
async fn checks_that_hang_do_not_pile_up() {
    const SERVICES: &str = "
  web:
    <<: *idle
    healthcheck:
      test: 'if [ -e /stall ]; then echo >>/checks; sleep 2d; fi; true'
      interval: 1s
      timeout: 1s
";
    let test = concat!(module_path!(), "::checks_that_hang_do_not_pile_up");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.expect(0, "warren deploy").await?;
        shop.expect(0, "warren service exec shop-web -- busybox touch /stall").await?;

        wait::until("five checks have hung", SOON, async || {
            let checks =
                shop.expect(0, "warren service exec shop-web -- busybox cat /checks").await?;
            ensure!(checks.lines().count() >= 5, "{checks:?}");
            Ok(())
        })
        .await?;
        let processes = shop.expect(0, "warren service exec shop-web -- busybox ps").await?;
        let hung = processes.lines().filter(|line| line.ends_with("sleep 2d"));
        ensure!(hung.count() <= 1, "{processes}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// docker-archive/compose-cli#1870 and docker/compose#12303
#[tokio::test]
async fn run_has_the_entrypoint_and_the_variables_of_its_service() {
    const SERVICES: &str = "
  web:
    <<: *idle
    entrypoint: [busybox, env, FROM_ENTRYPOINT=yes]
    environment: {ZONE: $ZONE}
    volumes: ['empty:/run:ro']
volumes: {empty: }
";
    let test = concat!(module_path!(), "::run_has_the_entrypoint_and_the_variables_of_its_service");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SERVICES)?;
        shop.write(".env", "ZONE=north")?;
        shop.expect(0, "warren deploy").await?;

        let variables = shop.expect(0, "warren run shop-web -- busybox env").await?;
        ensure!(variables.contains("FROM_ENTRYPOINT=yes"), "{variables}");
        ensure!(variables.contains("ZONE=north"), "{variables}");

        // A `command` from elsewhere is the whole program. This one would ignore the arguments, and
        // succeed.
        let program = r#"[sh, -c, 'test "$0" != sh || exec sleep 1d']"#;
        let manifest =
            format!("name: batch\nimage: {IMAGE}\nstop: {{timeout: 0s}}\ncommand: {program}");
        shop.write("tools/batch.yaml", &manifest)?;
        shop.expect(0, "warren deploy --file tools").await?;
        shop.expect(7, "warren run batch -- busybox sh -c 'exit 7'").await?;
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}

/// `assets` has the check as if from a shared anchor, and never passes it.
#[tokio::test]
async fn worker_that_quits_after_an_update_is_rolled_back() {
    const SERVICES: &str = "
  checked:
    <<: *idle
    command: sh -c '$CHECKED'
    healthcheck: &check {test: 'test -e /working', interval: 1s}
  plain: {<<: *idle, command: sh -c '$PLAIN'}
  assets: {<<: *idle, command: 'busybox echo $VERSION', healthcheck: *check}
";
    const WORK: &str = "echo >/working; exec sleep 1d";
    let test = concat!(module_path!(), "::worker_that_quits_after_an_update_is_rolled_back");
    let run = async {
        let fleet = fleet_with(1, &[IMAGE]).await?;
        let shop = project(&fleet, SERVICES)?;
        let working = format!("CHECKED={WORK}\nPLAIN={WORK}");
        for version in [1, 2] {
            shop.write(".env", &format!("{working}\nVERSION={version}"))?;
            shop.says(0, "warren deploy", "exited with 0").await?;
        }

        for worker in ["checked", "plain"] {
            let quits = format!("{}=exit 0", worker.to_uppercase());
            shop.write(".env", &format!("{working}\nVERSION=2\n{quits}"))?;
            shop.says(ROLLED_BACK, "warren deploy", "the old version kept running").await?;
            let look = format!("warren service exec shop-{worker} -- busybox ls /working");
            shop.expect(0, &look).await?;
        }

        // A command that had finished may finish again, but then it isn't live.
        let update = "warren service update shop-assets --env AGAIN=1";
        shop.says(0, update, "exited with 0, so no task is running").await?;
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
