//! Who gets the new version during a rollout, apart from its traffic weight: requests that match a
//! rule, sticky users, and mirrored requests.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use hyper::{Request, Response};
use serde_json::{Value, json};
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client};
use warren_test::wait;

use super::split::holds;
use super::{PORT, responds};
use crate::node::{SOON, create_web};

/// The number of requests of each kind.
const REQUESTS: u32 = 50;
/// The number of users in the stickiness test. About 20 of them get the new version at 10%.
const USERS: u32 = 200;

/// A node with a service whose canary has no traffic weight yet.
async fn canary(rules: &[&str]) -> anyhow::Result<Node> {
    let node = Node::start(Runtime::Process).await?;
    let publish = format!("--publish={PORT}:http");
    let reached = ["--replicas=2", "--route=shop.test", &publish];
    create_web(&node, Runtime::Process, "web", &reached).await?;
    responds(node.published(PORT)).await?;
    let update = ["service", "update", "web", "--env=VERSION=v2", "--analysis=off", "--detach"];
    let steps = ["--strategy=canary", "--canary-steps=0,10,50,100", "--canary-window=10m"];
    node.ok(&[&update[..], &steps, rules].concat()).await?;
    holds(&node, 0).await?;
    Ok(node)
}

/// Sends a request with a header. Returns the version that responds, and the ID that Warren assigns
/// the client, if any.
pub(super) async fn ask(
    client: &mut Client,
    header: (&str, &str),
) -> anyhow::Result<(String, Option<String>)> {
    let request = Request::get("/health").header(header.0, header.1);
    let response = client.send(request.body(http::no_body())?).await?;
    let cookie = cookie(&response);
    let (status, text) = http::read(response).await?;
    let who: Value = serde_json::from_str(&text).with_context(|| format!("{status}: {text}"))?;
    Ok((who["version"].as_str().unwrap_or_default().to_owned(), cookie))
}

fn cookie<B>(response: &Response<B>) -> Option<String> {
    let cookie = response.headers().get("set-cookie")?.to_str().ok()?;
    Some(cookie.split(';').next()?.to_owned())
}

// req: A30, D7, D14, D15
#[tokio::test]
async fn requests_that_match_a_rule_get_the_new_version() {
    match_rules().await.unwrap();
}

async fn match_rules() -> anyhow::Result<()> {
    let rules = ["--match-header=x-employee=true", "--match-cookie=beta=~[12]"];
    let node = canary(&rules).await?;
    let mut client = Client::new(node.published(PORT));
    for _ in 0..REQUESTS {
        for (header, expected) in [
            (("x-employee", "true"), "v2"),
            (("x-employee", "false"), "v1"),
            (("cookie", "theme=dark; beta=2"), "v2"),
            (("cookie", "beta=12"), "v1"),
        ] {
            let (version, _) = ask(&mut client, header).await?;
            ensure!(version == expected, "{header:?} reaches {version}");
        }
    }
    // The command says the same without a request.
    let of_others = vec!["route", "test", "http://shop.test/cart"];
    let of_employees = [&of_others[..], &["-H", "X-Employee: true"]].concat();
    for (asked, revision, why) in [(of_others, 1, "all traffic"), (of_employees, 2, "x-employee")] {
        let found = node.json(&asked).await?;
        let expected = json!([{ "version": revision, "per_mille": 1000 }]);
        let reason = found["reason"].as_str().unwrap_or_default();
        ensure!(found["versions"] == expected && reason.contains(why), "{found}");
    }
    Ok(())
}

#[tokio::test]
async fn sticky_users_only_change_to_the_new_version_until_a_rollback() {
    sticky().await.unwrap();
}

async fn sticky() -> anyhow::Result<()> {
    let node = canary(&["--sticky=header:x-user"]).await?;
    // Every user sends two requests.
    let on_new = async || {
        let mut client = Client::new(node.published(PORT));
        let mut found = [BTreeSet::new(), BTreeSet::new()];
        for found in &mut found {
            for user in 0..USERS {
                if ask(&mut client, ("x-user", &user.to_string())).await?.0 == "v2" {
                    found.insert(user);
                }
            }
        }
        let [first, second] = found;
        ensure!(first == second, "users change versions: {first:?}, and then {second:?}");
        anyhow::Ok(first)
    };
    ensure!(on_new().await?.is_empty(), "the canary has no share yet");
    let mut before = BTreeSet::new();
    for percent in [10, 50] {
        node.ok(&["rollout", "promote", "web", "--to", &percent.to_string()]).await?;
        holds(&node, percent).await?;
        let now = on_new().await?;
        let expected = USERS * percent / 100;
        warren_test::say(&format!("{percent} %: {} of {USERS} users", now.len()));
        let is_near = expected.abs_diff(u32::try_from(now.len())?) <= expected / 2 + 5;
        ensure!(is_near && now.is_superset(&before), "{before:?}, and then {now:?}");
        before = now;
    }
    recognized_by_cookie(&node).await?;
    node.ok(&["service", "rollback", "web", "--reason", "the test is over"]).await?;
    ensure!(on_new().await?.is_empty(), "a rollback moves everyone back");
    Ok(())
}

/// The rules of a rollout can change while it is in progress.
async fn recognized_by_cookie(node: &Node) -> anyhow::Result<()> {
    node.ok(&["service", "update", "web", "--sticky=cookie", "--detach"]).await?;
    let mut client = Client::new(node.published(PORT));
    let nothing = ("accept", "*/*");
    wait::until("Warren sets a cookie", SOON, async || {
        ask(&mut client, nothing).await?.1.context("there is none")
    })
    .await?;
    let mut versions = BTreeSet::new();
    for _ in 0..REQUESTS {
        let (version, user) = ask(&mut client, nothing).await?;
        let user = user.context("no cookie for a new user")?;
        let (again, other) = ask(&mut client, ("cookie", &user)).await?;
        ensure!(again == version && other.is_none(), "{user} changes from {version} to {again}");
        versions.insert(version);
    }
    ensure!(versions.len() == 2, "of {REQUESTS} users, all reach {versions:?}");
    Ok(())
}

// req: A30, A43
#[tokio::test]
async fn new_version_receives_mirrored_requests() {
    mirror().await.unwrap();
}

async fn mirror() -> anyhow::Result<()> {
    let node = canary(&["--mirror=100"]).await?;
    let address = node.published(PORT);
    let copied = async |expected: u32| {
        wait::until(&format!("{expected} requests are copied"), SOON, async || {
            let labels = ["service=\"web\"", "outcome=\"completed\""];
            let copies = node.metric("warren_mirrored_requests_total", &labels).await?;
            ensure!((copies - f64::from(expected)).abs() < 0.1, "{copies}");
            Ok(())
        })
        .await
    };
    let mut client = Client::new(address);
    for _ in 0..REQUESTS {
        let (version, _) = ask(&mut client, ("accept", "*/*")).await?;
        ensure!(version == "v1", "{version}");
    }
    copied(REQUESTS).await?;
    // Mirroring other requests could apply a change twice.
    for _ in 0..REQUESTS {
        ensure!(http::post(address, "/items", "").await?.0 == 201);
    }
    ask(&mut client, ("accept", "*/*")).await?;
    copied(REQUESTS + 1).await?;
    let counted = node.metric("warren_requests_total", &["version=\"v2\""]).await;
    ensure!(counted.unwrap_or_default() < 1.0, "copies are in no other count");
    Ok(())
}

#[tokio::test]
async fn matching_requests_that_fail_keep_the_gate_shut() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_web(&node, Runtime::Process, "web", &[&format!("--publish={PORT}:http")]).await?;
    responds(node.published(PORT)).await?;
    let steps = "--set=canary.steps=[{weight: 0, hold: 10m, analyze: true, match: {header: {x-employee: 'true'}}}, 100]";
    let update =
        ["service", "update", "web", "--strategy=canary", "--set=update.smoke=off", "--detach"];
    node.ok(&[&update[..], &[steps, "--env=FAULT_ERROR_RATE=1"]].concat()).await?;
    holds(&node, 0).await?;

    let mut client = Client::new(node.published(PORT));
    let rollout = wait::until("it pauses", SOON, async || {
        for _ in 0..10 {
            let request = Request::get("/").header("x-employee", "true");
            http::read(client.send(request.body(http::no_body())?).await?).await?;
        }
        let rollout = node.json(&["rollout", "status", "web"]).await?;
        ensure!(rollout["action_needed"] == "resume", "{rollout}");
        Ok(rollout)
    })
    .await?;
    ensure!(rollout["analysis"]["new_errors"].as_u64() > Some(0), "{rollout}");

    let said = node.command(&["rollout", "resume", "web"]).await?;
    ensure!(said.talk.contains("--accept skips-check:web"), "{said:#?}");
    Ok(())
}
