//! Third-party clients and servers, and malformed requests, which Warren must treat as nginx does.

use std::convert::Infallible;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::stream;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::Request;
use hyper::body::{Bytes, Frame};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use warren_test::cluster::{Node, Runtime};
use warren_test::http::{self, Client, Site};
use warren_test::tls::{Certificate, trusting};
use warren_test::{pool, wait};

use super::{PORT, leads_to, port_80, responds};
use crate::node::{SOON, create_web};

/// An external dependency of these tests: a file and its Debian package.
const CURL: (&str, &str) = ("/usr/bin/curl", "curl");
const NGHTTP: (&str, &str) = ("/usr/bin/nghttp", "nghttp2-client");
const H2LOAD: (&str, &str) = ("/usr/bin/h2load", "nghttp2-client");
const GRPC: (&str, &str) = ("/usr/lib/python3/dist-packages/grpc/__init__.py", "python3-grpcio");
const WEBSOCKETS: (&str, &str) =
    ("/usr/lib/python3/dist-packages/websockets/__init__.py", "python3-websockets");
const GUNICORN: (&str, &str) = ("/usr/bin/gunicorn", "gunicorn");
pub(super) const NGINX: (&str, &str) = ("/usr/sbin/nginx", "nginx");
/// Only Debian's own Python finds those packages.
const PYTHON: &str = "/usr/bin/python3";

/// The timeout for one of these programs. All of them take a few seconds at most.
const RUN_TIME_MAX: Duration = Duration::from_secs(60);
/// The route's hostname.
const HOST: &str = "shop.test";
/// The published gRPC port.
const GRPC_PORT: u16 = 18_081;
/// The size of the body that `curl` sends and gets back, which is the workload's maximum.
const BODY_BYTES: usize = 1 << 20;
/// The number of concurrent `nghttp` requests on one connection.
const AT_ONCE: usize = 20;

/// Reads three messages from an endless gRPC stream.
const CALL: &str = r#"
import grpc, sys
with grpc.insecure_channel(sys.argv[1]) as channel:
    call = channel.unary_stream("/web.Clock/Watch")(b"", timeout=50)
    print([next(call) for _ in range(3)])
    call.cancel()
"#;

/// Pings a WebSocket server and gets a message back.
const SOCKET: &str = r#"
import asyncio, sys, websockets
async def main():
    async with websockets.connect(sys.argv[1], close_timeout=1) as socket:
        await (await socket.ping())
        await socket.send("hello")
        print(await socket.recv())
asyncio.run(main())
"#;

/// A Python web application to run as a task. Its responses have no length, so they're chunked.
const APPLICATION: &str = r#"#!/bin/sh
cat >app.py <<'END'
def app(environ, start_response):
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"got ", body]
END
exec /usr/bin/gunicorn --bind "$WARREN_ADDRESS:8080" --worker-class gthread --threads 4 app:app
"#;

/// The config of an nginx that responds to every request it accepts, and reports its version like
/// the workload.
const SETTINGS: &str = "\
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {
        listen ADDRESS;
        add_header x-version nginx;
        return 200;
    }
}
";

/// Headers for a request with a five-byte body. Most make the framing ambiguous, as in request
/// smuggling.
const HEADERS: [&str; 12] = [
    "content-length: 5",
    "content-length: 5\r\ncontent-length: 4",
    "content-length: +5",
    "content-length:",
    "content-length : 5",
    "transfer-encoding: gzip, chunked",
    "transfer-encoding: chunked, gzip",
    "host: b",
    "x: 1\r\n folded",
    "x: 1\ry: 2",
    "x: 1\0",
    "x 1",
];
/// Other requests that servers might parse differently.
const REQUESTS: [&str; 9] = [
    "GET / HTTP/1.1\r\n\r\n",
    "GET / HTTP/1.0\r\n\r\n",
    "GET / HTTP/2.0\r\nhost: a\r\n\r\n",
    "GET / HTTP/1.1\nhost: a\n\n",
    "GET http://b/ HTTP/1.1\r\nhost: a\r\n\r\n",
    "GET /a b HTTP/1.1\r\nhost: a\r\n\r\n",
    "GET /\x01 HTTP/1.1\r\nhost: a\r\n\r\n",
    "CONNECT a:80 HTTP/1.1\r\nhost: a:80\r\n\r\n",
    "POST / HTTP/1.0\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
];
/// Headers that nginx rejects although the standard defines their meaning (RFC 9112, sections 6.1
/// and 6.3). Warren forwards them as an unambiguous request.
const TOLERATED: [&str; 2] =
    ["content-length: 5\r\ncontent-length: 5", "content-length: 4\r\ntransfer-encoding: chunked"];

/// Whether this machine has a file. If not, reports the test or part of it as skipped.
pub(super) fn has(test: &str, (file, package): (&str, &str)) -> bool {
    let has = Path::new(file).exists();
    if !has {
        warren_test::skip(test, &format!("{file} is missing: apt-get install {package}"));
    }
    has
}

/// Runs a program that must succeed. Returns its output.
async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(program);
    // Variables such as `http_proxy` would send its requests elsewhere.
    command.args(arguments).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(RUN_TIME_MAX, command.output()).await;
    let output = output.with_context(|| format!("{program} does not end"))??;
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments:?}: {}: {out}{said}", output.status);
    Ok(out)
}

#[tokio::test]
async fn third_party_clients_use_a_route() {
    let test = "third_party_clients_use_a_route";
    match port_80() {
        Ok(()) => use_route(test).await.unwrap(),
        Err(why) => warren_test::skip(test, &why),
    }
}

async fn use_route(test: &str) -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let certificate = Certificate::create(&[HOST], 2999)?;
    let create = ["secret", "create", "shop-pem"];
    let said = node.command_with_input(&create, &certificate.secret()).await?;
    ensure!(said.code == Some(0), "{said:?}");
    let (route, port) = (format!("--route={HOST},tls=shop-pem"), format!("--publish={PORT}:http"));
    create_web(&node, Runtime::Process, "web", &[&route, &port]).await?;
    let tls = trusting(&certificate.chain)?;
    leads_to(&Site::https(node.published(443), HOST, &tls), "/", "v1").await?;
    if has(test, CURL) {
        curl(&node, &certificate.chain).await?;
    }
    if has(test, NGHTTP) {
        let url = format!("https://{}/echo", node.published(443));
        let (count, host) = (AT_ONCE.to_string(), format!(":authority: {HOST}"));
        let said = run(NGHTTP.0, &["-y", "-m", &count, "-H", &host, &url]).await?;
        ensure!(said.matches("GET /echo HTTP/1.1").count() == AT_ONCE, "{said}");
    }
    Ok(())
}

async fn curl(node: &Node, authority: &str) -> anyhow::Result<()> {
    let [trusted, body] = ["authority.pem", "body"].map(|name| node.scratch(name));
    let text = "0123456789abcdef".repeat(BODY_BYTES / 16);
    std::fs::write(&trusted, authority)?;
    std::fs::write(&body, &text)?;
    let (trusted, body) = (trusted.display().to_string(), format!("@{}", body.display()));
    let resolve = format!("{HOST}:443:{}", node.entry());
    let secure = format!("https://{HOST}/echo");
    let plain = format!("http://{}/echo", node.published(PORT));
    for (protocol, url, version) in [
        ("--http1.1", &secure, "1.1"),
        ("--http2", &secure, "2"),
        // Without TLS, curl only offers an upgrade to HTTP/2, which Warren declines.
        ("--http2", &plain, "1.1"),
    ] {
        let quiet = ["--silent", "--show-error", "--fail", protocol];
        let ask = [&quiet[..], &["--cacert", &trusted, "--resolve", &resolve, url]].concat();
        let said = run(CURL.0, &[&ask[..], &["--write-out", "%{http_version}"]].concat()).await?;
        let is_whole = said.starts_with("GET /echo") && said.ends_with(&format!("\n{version}"));
        ensure!(is_whole, "{protocol} {url}: {said}");
        for expect in ["Expect:", "Expect: 100-continue"] {
            let upload = ["--header", expect, "--data-binary", &body];
            let said = run(CURL.0, &[&ask[..], &upload].concat()).await?;
            ensure!(said == text, "{protocol} {url} {expect}: {} bytes come back", said.len());
        }
    }
    Ok(())
}

#[tokio::test]
async fn python_clients_use_published_ports() {
    let test = "python_clients_use_published_ports";
    let (has_grpc, has_websockets) = (has(test, GRPC), has(test, WEBSOCKETS));
    if has_grpc || has_websockets {
        python(has_grpc, has_websockets).await.unwrap();
    }
}

async fn python(has_grpc: bool, has_websockets: bool) -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let ports = [format!("--publish={PORT}:http"), format!("--publish={GRPC_PORT}:8080/http2")];
    create_web(&node, Runtime::Process, "web", &ports.each_ref().map(String::as_str)).await?;
    responds(node.published(PORT)).await?;
    if has_grpc {
        let server = node.published(GRPC_PORT).to_string();
        let said = run(PYTHON, &["-c", CALL, &server]).await?;
        ensure!(said.trim() == "[b'tick', b'tick', b'tick']", "{said}");
    }
    if has_websockets {
        let server = format!("ws://{}/socket", node.published(PORT));
        let said = run(PYTHON, &["-c", SOCKET, &server]).await?;
        ensure!(said.trim() == "hello", "{said}");
    }
    Ok(())
}

#[tokio::test]
async fn python_application_runs_as_a_task() {
    if has("python_application_runs_as_a_task", GUNICORN) {
        application().await.unwrap();
    }
}

async fn application() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    create_script(&node, APPLICATION, "http").await?;
    responds(node.published(PORT)).await?;
    let mut client = Client::new(node.published(PORT));
    for part in ["", "a", "few", "words"] {
        let bytes = Bytes::from_static(part.as_bytes());
        let chunk = Ok::<_, Infallible>(Frame::data(bytes.clone()));
        let with_length = Full::new(bytes).boxed_unsync();
        let in_chunks = StreamBody::new(stream::iter([chunk])).boxed_unsync();
        for body in [with_length, in_chunks] {
            let response = client.send(Request::post("/").body(body)?).await?;
            let (status, text) = http::read(response).await?;
            ensure!(status == 200 && text == format!("got {part}"), "{part}: {status}: {text}");
        }
    }
    Ok(())
}

/// Creates a service whose task is a shell script, and publishes its port 8080 with this protocol.
pub(super) async fn create_script(node: &Node, script: &str, protocol: &str) -> anyhow::Result<()> {
    let program = node.scratch("application");
    std::fs::write(&program, script)?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let image = program.to_str().context("the path is not UTF-8")?;
    let port = format!("--publish={PORT}:8080/{protocol}");
    let create = ["service", "create", "web", "--image", image, "--health-tcp", "8080", &port];
    node.ok(&[&create[..], &["--min-ready", "0s", "--wait-timeout", "60s"]].concat()).await?;
    Ok(())
}

#[tokio::test]
async fn no_request_is_lost_when_nginx_closes_http2_connections() {
    let test = "no_request_is_lost_when_nginx_closes_http2_connections";
    if has(test, NGINX) && has(test, H2LOAD) {
        short_connections().await.unwrap();
    }
}

async fn short_connections() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    // By default, nginx serves 1,000 requests per connection.
    let listen = "$WARREN_ADDRESS:8080 http2; keepalive_requests 50";
    let settings = SETTINGS.replace("ADDRESS", listen);
    let start = format!("exec {} -p \"$PWD\" -c settings -e stderr", NGINX.0);
    let script = format!("#!/bin/sh\necho \"{settings}\" >settings\n{start}\n");
    create_script(&node, &script, "http2").await?;
    let (url, body) = (format!("http://{}/", node.published(PORT)), node.scratch("body"));
    std::fs::write(&body, "order")?;
    let data = format!("--data={}", body.display());
    let all_succeed = async |count: u32| {
        let requests = format!("--requests={count}");
        let said = run(H2LOAD.0, &[&requests, "--max-concurrent-streams=20", &data, &url]).await?;
        ensure!(said.contains(&format!("status codes: {count} 2xx")), "{said}");
        Ok(())
    };
    wait::until("the port leads to nginx", SOON, async || all_succeed(1).await).await?;
    all_succeed(2_000).await
}

#[tokio::test]
async fn malformed_requests_are_refused_as_by_nginx() {
    if has("malformed_requests_are_refused_as_by_nginx", NGINX) {
        compare().await.unwrap();
    }
}

async fn compare() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let port = format!("--publish={PORT}:http");
    create_web(&node, Runtime::Process, "web", &[&port]).await?;
    let warren = node.published(PORT);
    responds(warren).await?;
    let (_running, nginx) = start_nginx(&node.scratch("nginx")).await?;
    let post = |headers: &str| format!("POST / HTTP/1.1\r\nhost: a\r\n{headers}\r\n\r\n0\r\n\r\n");
    for request in HEADERS.map(post).into_iter().chain(REQUESTS.map(str::to_owned)) {
        let (ours, theirs) = (ask(warren, &request).await?, ask(nginx, &request).await?);
        let is_same = is_accepted(&ours) == is_accepted(&theirs);
        ensure!(is_same, "{request:?}\nWarren: {ours}\nnginx: {theirs}");
    }
    for request in TOLERATED.map(post) {
        let (ours, theirs) = (ask(warren, &request).await?, ask(nginx, &request).await?);
        let is_known = is_accepted(&ours) && !is_accepted(&theirs);
        ensure!(is_known, "{request:?}\nWarren: {ours}\nnginx: {theirs}");
    }
    Ok(())
}

/// Starts an nginx with its files in `dir`. It runs until the process is dropped.
async fn start_nginx(dir: &Path) -> anyhow::Result<(Child, SocketAddr)> {
    let address = pool::lasting();
    std::fs::create_dir(dir)?;
    std::fs::write(dir.join("settings"), SETTINGS.replace("ADDRESS", &address.to_string()))?;
    let mut nginx = Command::new(NGINX.0);
    nginx.args(["-e", "stderr", "-c", "settings", "-p"]).arg(dir);
    let child = nginx.stdin(Stdio::null()).kill_on_drop(true).spawn().context("nginx starts")?;
    wait::until("nginx is up", SOON, async || http::get(address, "/").await).await?;
    Ok((child, address))
}

/// Sends a raw request. Returns the response head, which is empty if the server just closes the
/// connection.
async fn ask(server: SocketAddr, request: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let mut head = String::new();
    let read = async {
        // A server that has not read the whole request resets the connection.
        while let Ok(Some(line)) = lines.next_line().await
            && !line.is_empty()
        {
            head.push_str(&line.to_ascii_lowercase());
            head.push('\n');
        }
    };
    timeout(SOON, read).await.with_context(|| format!("no response to {request:?}"))?;
    Ok(head)
}

/// Whether a response comes from the workload, or from an nginx that accepted the request.
fn is_accepted(head: &str) -> bool {
    head.contains("\nx-version: ")
}
