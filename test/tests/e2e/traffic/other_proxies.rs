//! Sends unusual requests and responses through Warren, nginx and Traefik. Warren must do what one
//! of them does, or the case must say why not.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_test::cluster::{Node, Runtime};
use warren_test::pool;
use warren_test::program::Program;

use super::clients::{NGINX, create_script, has};
use super::{PORT, responds};
use crate::node::{SOON, resolve};

/// Request lines and headers. The upstream reports the request line and every header that's named
/// here.
const CASES: [(&str, &str); 36] = [
    ("GET /a%2Fb%20c%zz", ""),
    ("GET //a/./b/../c", ""),
    ("GET /a;b=c?d=e;f&&g", ""),
    ("GET /?", ""),
    ("GET /a|b^c[d]?e=[f]|{g}`", ""),
    ("GET /q?query=up{job=\"x\"}", ""),
    ("GET /ä?ö=ü", ""),
    ("GET /a#b", ""),
    ("GET /../a", ""),
    ("GET http://a/absolute", ""),
    ("OPTIONS *", ""),
    ("PROPFIND /", "depth: 1\r\n"),
    ("get /", ""),
    ("POST /", ""),
    ("DELETE /", "content-length: 0\r\n"),
    ("GET /", "x_underscore: 1\r\n"),
    ("GET /", "x-empty:\r\n"),
    ("GET /", "x-twice: 1\r\nx-twice: 2\r\n"),
    ("GET /", "cookie: a=1\r\ncookie: b=2\r\n"),
    ("GET /", "x-utf-8: ä\r\n"),
    ("GET /", "connection: x-hop\r\nx-hop: 1\r\n"),
    ("GET /", "keep-alive: 5\r\nte: trailers\r\n"),
    ("GET /", "proxy-authorization: Basic eA==\r\n"),
    ("GET /", "x-forwarded-proto: https\r\nx-forwarded-host: evil\r\n"),
    ("GET /many-headers", ""),
    ("GET /large-header", ""),
    ("GET /folded", ""),
    ("GET /space-before-colon", ""),
    ("GET /latin-1", ""),
    ("GET /no-reason", ""),
    ("GET /bare-lf", ""),
    ("GET /until-close", ""),
    ("GET /status-999", ""),
    ("GET /no-content", ""),
    ("GET /two-lengths", ""),
    ("GET /garbage", ""),
];

/// Where Warren differs from both.
const EXPLAINED: [(&str, &str); 7] = [
    ("GET /two-lengths", "an invalid response is a 502 (RFC 9112, section 6.3)"),
    ("GET /garbage", "the same"),
    (
        "GET /q?query=up{job=\"x\"}",
        "the `http` crate can't represent it; the response says to percent-encode it",
    ),
    (
        "GET /a%2Fb%20c%zz",
        "Warren never decodes the path that it forwards, so the application decides",
    ),
    ("GET /../a", "paths are forwarded as they are, unless they could belong to another route"),
    (
        "GET /a#b",
        "a fragment isn't part of a request target (RFC 9112, section 3.2), so it's removed",
    ),
    ("OPTIONS *", "it asks about the origin server (RFC 9110, section 9.3.7)"),
];

#[tokio::test]
async fn warren_agrees_with_nginx_or_traefik() {
    let test = concat!(module_path!(), "::warren_agrees_with_nginx_or_traefik");
    if has(test, NGINX) {
        compare(test).await.unwrap();
    }
}

async fn compare(test: &str) -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_script(&node, include_str!("echo.py"), "http").await?;
    let upstream = resolve(&node, "web.warren.", 1).await?[0];
    let (directory, nginx, traefik) = (tempfile::tempdir()?, pool::lasting(), pool::lasting());
    let _nginx = start_nginx(directory.path(), nginx, upstream)?;
    let Some(_traefik) = start_traefik(directory.path(), traefik, upstream)? else {
        warren_test::skip(test, "`traefik` is not installed");
        return Ok(());
    };
    let proxies = [node.published(PORT), nginx, traefik];
    for proxy in proxies {
        responds(proxy).await?;
    }
    let mut unexpected = Vec::new();
    for (line, headers) in CASES {
        let mut seen = Vec::new();
        for proxy in proxies {
            seen.push(
                outcome(proxy, line, headers).await.with_context(|| format!("{proxy}: {line}"))?,
            );
        }
        warren_test::say(&format!("{line} {headers:?}: {seen:?}"));
        if seen[1..].contains(&seen[0]) == EXPLAINED.iter().any(|(case, _)| *case == line) {
            unexpected.push(format!("{line} {headers:?}: Warren, nginx, Traefik: {seen:?}"));
        }
    }
    ensure!(unexpected.is_empty(), "{unexpected:#?}");
    Ok(())
}

/// The response's status and, if the upstream echoed the request, what it received.
async fn outcome(proxy: SocketAddr, line: &str, headers: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(proxy).await?;
    let request = format!("{line} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    timeout(SOON, stream.read_to_end(&mut response)).await??;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    let mut facts = vec![head.split_whitespace().nth(1).unwrap_or("no status").to_owned()];
    if let Some((request_line, rest)) = body.split_once(" HTTP/1.1\r\n") {
        let is_named = |name: &str| name != "connection" && headers.contains(&format!("{name}:"));
        let received = rest.lines().filter_map(|header| header.split_once(':'));
        let received = received.map(|(name, value)| (name.to_lowercase(), value.trim()));
        facts.extend(
            received
                .filter(|(name, _)| is_named(name))
                .map(|(name, value)| format!("{name}={value}")),
        );
        facts.sort();
        facts.push(request_line.to_owned());
    }
    Ok(facts.join(" "))
}

fn start_nginx(
    directory: &Path,
    listen: SocketAddr,
    upstream: SocketAddr,
) -> anyhow::Result<Program> {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"));
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {}
         server {{ listen {listen}; location / {{ proxy_pass http://{upstream}; proxy_http_version 1.1; }} }} }}",
        temporary.concat()
    );
    std::fs::write(directory.join("nginx.conf"), config)?;
    let mut nginx = Command::new(NGINX.0);
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
    Ok(Program::start(&mut nginx, &directory.join("nginx.log"))?)
}

fn start_traefik(
    directory: &Path,
    listen: SocketAddr,
    upstream: SocketAddr,
) -> anyhow::Result<Option<Program>> {
    let config = json!({ "http": {
        "routers": { "all": { "rule": "PathRegexp(`.*`)", "service": "echo" } },
        "services": { "echo": { "loadBalancer": { "servers": [{ "url": format!("http://{upstream}") }] } } },
    } });
    let file = directory.join("traefik.yaml");
    std::fs::write(&file, config.to_string())?;
    let mut traefik = Command::new("traefik");
    traefik.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    traefik
        .args(["--global.checkNewVersion=false", &format!("--entrypoints.web.address={listen}")]);
    traefik.arg(format!("--providers.file.filename={}", file.display()));
    Ok(Program::start_if_installed(&mut traefik, &directory.join("traefik.log"))?)
}
