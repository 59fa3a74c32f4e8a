//! Language models: new versions are judged by token metrics, and no response is cut off. The
//! example server stands in for the models, so nothing has to be downloaded.

use std::convert::Infallible;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use serde_json::{Value, json};
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client, Site};
use warren_test::rollout::Web;
use warren_test::{tree, wait};
use warren_wire::v1::{RollbackCause, Rollout, RolloutOutcome};

use super::{PORT, leads_to};
use crate::node::SOON;

/// The names of bad versions, each with what is wrong with it, and with the metric that fails.
const BAD: [(&str, (&str, &str), &str); 5] = [
    ("hesitant", ("FAULT_FIRST_TOKEN_MS", "3000"), "ttft_p95"),
    ("slow", ("FAULT_TOKEN_MS", "100"), "tpot_p50"),
    ("slower", ("FAULT_TOKEN_MS", "10"), "tokens_per_second"),
    // Of 256 MiB.
    ("large", ("FAULT_MEMORY_MIB", "236"), "memory"),
    // Its cache has almost no room for responses.
    ("cramped", ("FAULT_CACHE_USED", "0.98"), "kv_cache"),
];
/// The number of tokens in a one-second response.
const SHORT: u32 = 50;
/// The number of tokens in a six-second response. Without a drain time, its task would stop first.
const LONG: u32 = 300;
/// A machine with one GPU, which all processes use.
const NVIDIA_SMI: &str = r#"#!/bin/sh
case "$1" in
--query-gpu=*) echo "GPU-1, 50, 4096, 81920" ;;
*) cd /proc && for pid in [0-9]*; do echo "GPU-1, $pid"; done ;;
esac
"#;

// req: A5, A13, A14, A16
#[tokio::test]
async fn models_are_judged_by_tokens_and_finish_their_responses() {
    judge().await.unwrap();
}

async fn judge() -> anyhow::Result<()> {
    let mut node = Node::stopped(Runtime::Process, &[])?;
    node.replace_tool("nvidia-smi", NVIDIA_SMI)?;
    node.resume().await?;
    let nodes = node.json(&["node", "ls"]).await?;
    let id = nodes[0]["id"].as_str().context("an id")?;
    node.ok(&["node", "label", id, "gpu=true"]).await?;
    let node = &node;
    let good = async {
        let (change, responses) = (("FAULT_SLOW_START_S", "1"), [SHORT, SHORT, SHORT, SHORT, LONG]);
        let (web, ended) = roll_out(node, "good", PORT, change, &responses).await?;
        ensure!(ended.outcome() == RolloutOutcome::Completed, "{ended:#?}");
        web.runs_only(2).await
    };
    let bad = BAD.iter().zip(PORT + 1..).map(|((name, fault, metric), port)| async move {
        let (web, ended) = roll_out(node, name, port, *fault, &[SHORT; 6]).await?;
        let is_found = ended.trigger() == RollbackCause::Analysis && ended.reason.contains(metric);
        ensure!(ended.outcome() == RolloutOutcome::RolledBack && is_found, "{name}: {ended:#?}");
        web.runs_only(1).await
    });
    tokio::try_join!(good, try_join_all(bad))?;
    Ok(())
}

/// Creates a model and updates it under load, with each client requesting a different response
/// length. Returns the service and its finished rollout.
async fn roll_out(
    node: &Node,
    name: &str,
    port: u16,
    (variable, value): (&str, &str),
    responses: &[u32],
) -> anyhow::Result<(Web, Rollout)> {
    let image = Runtime::Process.web_image("v1").await?;
    let mut model = model(name, &image, port)?;
    apply(node, &model).await?;
    let web = Web::of(node, name, image);
    web.end().await?;
    let site = Site::from(node.published(port));
    leads_to(&site, "/", "v1").await?;
    model["env"] = json!({ variable: value });
    let asking = try_join_all(responses.iter().map(|tokens| ask(&site, *tokens)));
    let ended = tokio::select! {
        ended = update(node, &web, &model) => ended?,
        Err(cut) = asking => return Err(cut.context(format!("a response from {name}"))),
    };
    Ok((web, ended))
}

/// Updates a model whose new task needs a different GPU from the old one. Returns the finished
/// rollout.
async fn update(node: &Node, web: &Web, manifest: &Value) -> anyhow::Result<Rollout> {
    apply(node, manifest).await?;
    let name = web.name.as_str();
    wait::until(&format!("{name} waits for another GPU"), SOON, async || {
        let why = node.ok(&["why", name]).await?;
        ensure!(why.contains("full (max_per_node)"), "{why}");
        Ok(())
    })
    .await?;
    node.ok(&["service", "update", name, "--max-per-node", "2", "--detach"]).await?;
    web.end().await
}

/// The example from the documentation, with short times and little memory.
fn model(name: &str, image: &str, port: u16) -> anyhow::Result<Value> {
    let example = std::fs::read_to_string(tree::root().join("docs/examples/profile-llm.yaml"))?;
    let mut model: Value = serde_saphyr::from_str(&example)?;
    let changes = json!({
        "name": name,
        "image": image,
        "publish": [{ "port": port, "to": "http" }],
        "resources": { "memory": "256Mi" },
        "update": { "profile": "llm", "min_ready": "0s", "scale_down_delay": "0s" },
        "canary": { "steps": [
            { "weight": 50, "hold": "1s", "analyze": true },
            { "weight": 100, "hold": "0s" },
        ] },
    });
    let changes = changes.as_object().context("an object")?.clone();
    model.as_object_mut().context("the example is a manifest")?.extend(changes);
    for check in ["health", "readiness"] {
        model[check]["interval"] = json!("1s");
    }
    // Nodes scrape their tasks every 10s, and a rate needs two samples. A step without data must
    // not pass.
    model["analysis"]["defaults"] = json!({
        "interval": "10s",
        "window": "25s",
        // A slow version gets few requests between two scrapes.
        "min_requests": 5,
        "on_no_data": "pause",
        "on_error": "pause",
    });
    Ok(model)
}

async fn apply(node: &Node, manifest: &Value) -> anyhow::Result<()> {
    // JSON is also YAML.
    let text = serde_json::to_string_pretty(manifest)?;
    let said = node.command_with_input(&["apply", "-f", "-", "--detach"], &text).await?;
    ensure!(said.code == Some(0), "{said:#?}");
    Ok(())
}

/// Requests responses of this length in a loop. Only returns if one is cut off.
async fn ask(site: &Site, tokens: u32) -> anyhow::Result<Infallible> {
    loop {
        let question = Full::new(Bytes::from(json!({ "max_tokens": tokens }).to_string()));
        let request = Request::post("/v1/chat/completions").body(question.boxed_unsync())?;
        let (status, response) = http::read(Client::new(site.clone()).send(request).await?).await?;
        let is_whole = status == 200 && response.ends_with("data: [DONE]\n\n");
        ensure!(is_whole, "{status}: {} of {tokens} tokens", response.matches("data: ").count());
    }
}
