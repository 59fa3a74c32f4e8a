//! Verdicts on real processes, with default settings and real timings. The simulator has many more
//! cases, in `crates/warren-sim/tests/sim/verdicts.rs`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::ensure;
use futures::stream::{FuturesUnordered, StreamExt as _};
use warren_test::cluster::{Node, REAL_WAITS, Runtime, Said};
use warren_test::http;

use super::PORT;

const PYTHON: &str = include_str!("../../../data/apps/verdicts/shop.py");
/// The exit codes of a rollback, and of a command that stopped waiting.
const ROLLED_BACK: Option<i32> = Some(6);
const UNFINISHED: Option<i32> = Some(4);

/// A service with three tasks and 20 requests per second.
struct Shop(Node);

impl Shop {
    async fn start(program: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let node = Node::start_with(Runtime::Process, &[REAL_WAITS]).await?;
        let path = node.scratch("shop");
        std::fs::write(&path, program)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        let (image, port) =
            (format!("--image={}", path.display()), format!("--publish={PORT}:8080/http"));
        let create =
            ["service", "create", "web", &image, "--replicas=3", "--health-tcp=8080", &port];
        node.ok(&[&create, flags].concat()).await?;
        Ok(Self(node))
    }

    /// Requests `path(n)` at a fixed interval, however long responses take. Never returns.
    async fn load(&self, every: Duration, path: impl Fn(u64) -> String) -> anyhow::Result<Said> {
        let (mut ticks, mut open) = (tokio::time::interval(every), FuturesUnordered::new());
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut sent = 0;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let path = path(sent);
                    sent += 1;
                    open.push(async move { http::get(self.0.published(PORT), &path).await });
                }
                Some(_) = open.next() => {}
            }
        }
    }

    /// Runs `work` while clients use the service. One request in 16 is a checkout.
    async fn used(&self, work: impl Future<Output = anyhow::Result<Said>>) -> anyhow::Result<Said> {
        let path = |n: u64| {
            if n.is_multiple_of(16) {
                format!("/checkout?card={n}")
            } else {
                format!("/products/{n}")
            }
        };
        tokio::select! {
            said = work => said,
            never = self.load(Duration::from_millis(50), path) => never,
        }
    }

    /// Updates the service, and returns what the command says about the verdict.
    async fn update(&self, flags: &[&str]) -> anyhow::Result<Said> {
        let wait = "--wait-timeout=200s";
        let mut said =
            self.0.command(&[&["service", "update", "web", wait], flags].concat()).await?;
        while said.code == UNFINISHED {
            said = self.0.command(&["rollout", "watch", "web", "--timeout=200s"]).await?;
        }
        warren_test::say(&said.talk);
        Ok(said)
    }
}

#[tokio::test]
async fn a_version_that_only_returns_404_is_rolled_back() -> anyhow::Result<()> {
    let shop = Shop::start(PYTHON, &[]).await?;
    let said = shop.used(shop.update(&["--env=STATUS=404"])).await?;
    ensure!(said.code == ROLLED_BACK && said.talk.contains("got a 4xx"), "{said:?}");
    Ok(())
}

#[tokio::test]
async fn a_rollback_names_the_failing_endpoint_and_shows_the_exception() -> anyhow::Result<()> {
    let shop = Shop::start(PYTHON, &[]).await?;
    let said = shop.used(shop.update(&["--env=CHECKOUT=broken"])).await?;
    ensure!(said.code == ROLLED_BACK && !said.talk.contains("card="), "{said:?}");
    for part in
        ["GET /checkout is failing", " (500)", "Last output of web.", "no attribute 'total'"]
    {
        ensure!(said.talk.contains(part), "{part}: {said:?}");
    }
    Ok(())
}

/// These take minutes each, so only `make nightly` runs them.
mod nightly {
    use super::*;
    use warren_test::wait;

    #[tokio::test]
    async fn the_fix_for_an_outage_is_accepted() -> anyhow::Result<()> {
        let shop = Shop::start(PYTHON, &["--env=STATUS=500"]).await?;
        let said = shop.used(shop.update(&["--env-rm=STATUS"])).await?;
        ensure!(said.code == Some(0) && said.talk.contains("errors 100.0% → 0.0%"), "{said:?}");
        Ok(())
    }

    #[tokio::test]
    async fn a_jvm_with_a_cold_jit_is_accepted() -> anyhow::Result<()> {
        let program = include_str!("../../../data/apps/verdicts/shop.jsh");
        let options = "--env=JAVA_TOOL_OPTIONS=-Xmx128m -XX:-TieredCompilation -XX:-UseOnStackReplacement \
                       -XX:CompileCommand=quiet -XX:CompileCommand=CompileThresholdScaling,Shop::round,500.0";
        let shop = Shop::start(program, &[options]).await?;
        let warm = async {
            // The old version has had traffic for long enough.
            tokio::time::sleep(Duration::from_secs(60)).await;
            shop.update(&["--env=VERSION=2"]).await
        };
        let said = shop.used(warm).await?;
        ensure!(
            said.code == Some(0) && said.talk.contains("slower while it warmed up"),
            "{said:?}"
        );
        Ok(())
    }

    #[tokio::test]
    async fn a_fault_late_in_the_monitoring_switches_back() -> anyhow::Result<()> {
        let shop = Shop::start(PYTHON, &[]).await?;
        let flags = ["--strategy=blue-green", "--env=STATUS=500", "--env=AFTER=90"];
        let said = shop.used(shop.update(&flags)).await?;
        ensure!(
            said.code == ROLLED_BACK && said.talk.contains("cause may be elsewhere"),
            "{said:?}"
        );
        Ok(())
    }

    #[tokio::test]
    async fn a_threshold_gets_a_result_before_the_rollout_ends() -> anyhow::Result<()> {
        let shop = Shop::start(PYTHON, &[]).await?;
        let said =
            shop.used(shop.update(&["--env=VERSION=2", "--fail-if=latency_p50 > 5ms"])).await?;
        ensure!(said.code == ROLLED_BACK && said.talk.contains("latency_p50 failed"), "{said:?}");
        Ok(())
    }

    #[tokio::test]
    async fn a_client_that_sends_failing_requests_gets_nothing_rolled_back() -> anyhow::Result<()> {
        let shop = Shop::start(PYTHON, &[]).await?;
        let attack = async {
            wait::until("the old tasks are gone", Duration::from_secs(600), async || {
                let status = shop.0.ok(&["rollout", "status", "web"]).await?;
                ensure!(status.contains("v1 → v2") && status.contains("monitoring"));
                Ok(())
            })
            .await?;
            shop.load(Duration::from_millis(250), |_| "/boom".to_owned()).await
        };
        let said = tokio::select! {
            said = shop.used(shop.update(&["--env=VERSION=2"])) => said?,
            never = attack => never?,
        };
        ensure!(said.code == Some(0), "{said:?}");

        // The judge has seen the attack, but one client's failures on a new URL only count once.
        ensure!(said.talk.contains("errors 0.0% → "), "{said:?}");
        ensure!(!said.talk.contains("→ 0.0%"), "{said:?}");
        Ok(())
    }
}
