//! Other proxies, configured to do the work of published ports and a route. They forward to the
//! same tasks with the same weights. nginx and haproxy add the same six headers as Warren, Traefik
//! six of its own, and Caddy three.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use warren_test::cluster::PORT;
use warren_test::pool;

use super::{Proxy, TASK_GRPC_PORT, cores};

/// The command that installs the programs of this benchmark.
pub(super) const INSTALL: &str =
    "apt-get install nginx libnginx-mod-stream haproxy wrk nghttp2-client && test/helpers/setup";
/// A file of each package.
const INSTALLED: [&str; 5] = [
    "/usr/sbin/nginx",
    "/usr/lib/nginx/modules/ngx_stream_module.so",
    "/usr/sbin/haproxy",
    "/usr/bin/wrk",
    "/usr/bin/h2load",
];

/// The nginx config. Uppercase words are placeholders.
const NGINX: &str = "\
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
user www-data;
worker_processes CORES;
pid nginx.pid;
events { worker_connections 32768; }
http {
    access_log off;
    keepalive_requests 1000000000;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    upstream tasks {
        SERVERS
        keepalive 64;
        keepalive_requests 1000000000;
    }
    upstream grpc_tasks {
        CALLEES
        keepalive 64;
        keepalive_requests 1000000000;
    }
    proxy_http_version 1.1;
    proxy_set_header Connection \"\";
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Host $host;
    proxy_set_header X-Forwarded-Port $server_port;
    proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Request-Id $connection-$connection_requests;
    grpc_set_header X-Forwarded-For $remote_addr;
    grpc_set_header X-Forwarded-Proto $scheme;
    grpc_set_header X-Forwarded-Host $host;
    grpc_set_header X-Forwarded-Port $server_port;
    grpc_set_header X-Real-IP $remote_addr;
    grpc_set_header X-Request-Id $connection-$connection_requests;
    server {
        listen HTTP backlog=4096;
        location / { proxy_pass http://tasks; }
    }
    server {
        listen TLS ssl http2 backlog=4096;
        ssl_certificate certificate;
        ssl_certificate_key certificate;
        location / { proxy_pass http://tasks; }
    }
    server {
        listen GRPC http2 backlog=4096;
        location / { grpc_pass grpc://grpc_tasks; }
    }
}
stream {
    upstream tasks {
        SERVERS
    }
    server {
        listen TCP backlog=4096;
        proxy_pass tasks;
    }
}
";

/// The haproxy config. It writes no log by default.
const HAPROXY: &str = "\
global
    no strict-limits
    maxconn 32768
    nbthread CORES
defaults base
    balance roundrobin
    timeout connect 5s
    timeout client 5m
    timeout server 5m
defaults requests from base
    mode http
    http-reuse always
    option forwardfor
    unique-id-format %rt
    unique-id-header x-request-id
frontend http
    bind HTTP backlog 4096
    bind TLS backlog 4096 ssl crt certificate alpn h2,http/1.1
    http-request set-header x-forwarded-proto http
    http-request set-header x-forwarded-host %[req.hdr(host)]
    http-request set-header x-forwarded-port %[dst_port]
    http-request set-header x-real-ip %[src]
    default_backend http-tasks
backend http-tasks
    SERVERS
frontend grpc
    bind GRPC backlog 4096 proto h2
    http-request set-header x-forwarded-proto http
    http-request set-header x-forwarded-host %[req.hdr(host)]
    http-request set-header x-forwarded-port %[dst_port]
    http-request set-header x-real-ip %[src]
    default_backend grpc-tasks
backend grpc-tasks
    default-server proto h2
    CALLEES
frontend tcp from base
    mode tcp
    bind TCP backlog 4096
    default_backend tcp-tasks
backend tcp-tasks from base
    mode tcp
    SERVERS
";

/// Traefik's dynamic configuration. It weights only HTTP servers.
const TRAEFIK: &str = "\
tls: {stores: {default: {defaultCertificate: {certFile: certificate, keyFile: certificate}}}}
http:
  routers:
    http: {entryPoints: [http], rule: PathPrefix(`/`), service: tasks}
    https: {entryPoints: [https], rule: PathPrefix(`/`), service: tasks, tls: {}}
    grpc: {entryPoints: [grpc], rule: PathPrefix(`/`), service: grpc}
  services:
    tasks: {loadBalancer: {servers: [SERVERS]}}
    grpc: {loadBalancer: {servers: [CALLEES]}}
tcp:
  routers: {tcp: {entryPoints: [tcp], rule: HostSNI(`*`), service: tasks}}
  services: {tasks: {loadBalancer: {servers: [STREAMS]}}}
";

/// The Caddyfile. Caddy can't forward plain TCP, so that port is HTTP too, and isn't reported.
const CADDY: &str = "\
{
    admin off
    auto_https off
    persist_config off
    servers {
        protocols h1 h2 h2c
    }
}
(tasks) {
    reverse_proxy SERVERS {
        lb_policy weighted_round_robin WEIGHTS
        transport http {
            keepalive_idle_conns_per_host 200
        }
    }
}
http://:HTTP_PORT http://:TCP_PORT {
    bind ADDRESS
    import tasks
}
https://:TLS_PORT {
    bind ADDRESS
    tls certificate certificate
    import tasks
}
http://:GRPC_PORT {
    bind ADDRESS
    reverse_proxy CALLEES {
        lb_policy weighted_round_robin WEIGHTS
        transport http {
            versions h2c
        }
    }
}
";

pub(super) fn are_installed() -> bool {
    let runs = |program| Command::new(program).arg("version").output().is_ok();
    INSTALLED.iter().all(|path| Path::new(path).exists())
        && ["traefik", "caddy"].into_iter().all(runs)
}

/// A running proxy. Dropping it stops its processes.
pub(super) struct Peer {
    pub(super) proxy: Proxy,
    child: Child,
}

impl Peer {
    /// Starts nginx with its files in `dir`.
    pub(super) async fn nginx(
        dir: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let servers = servers.iter().map(|(at, weight)| format!("server {at} weight={weight};"));
        let mut nginx = Command::new("/usr/sbin/nginx");
        nginx.args(["-e", "stderr", "-c", "settings", "-p"]).arg(dir);
        Self::start("nginx", nginx, dir, (NGINX, servers.collect(), certificate)).await
    }

    /// Starts haproxy with its files in `dir`.
    pub(super) async fn haproxy(
        dir: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let servers = (1..).zip(servers);
        let servers = servers.map(|(i, (at, weight))| format!("server t{i} {at} weight {weight}"));
        let mut haproxy = Command::new("/usr/sbin/haproxy");
        haproxy.args(["-db", "-f"]).arg(dir.join("settings"));
        Self::start("haproxy", haproxy, dir, (HAPROXY, servers.collect(), certificate)).await
    }

    /// Starts Traefik with its files in `dir`.
    pub(super) async fn traefik(
        dir: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let list = |entry: &dyn Fn(&str, usize) -> String| {
            servers.iter().map(|(at, weight)| entry(at, *weight)).collect::<Vec<_>>().join(", ")
        };
        let settings = TRAEFIK
            .replace(
                "SERVERS",
                &list(&|at, weight| format!("{{url: 'http://{at}', weight: {weight}}}")),
            )
            .replace(
                "CALLEES",
                &list(&|at, weight| format!("{{url: 'h2c://{}', weight: {weight}}}", callee(at))),
            )
            .replace("STREAMS", &list(&|at, _| format!("{{address: '{at}'}}")));
        let addresses = [(); 4].map(|()| pool::lasting());
        let entries = ["http", "tcp", "grpc", "https"].iter().zip(addresses);
        let mut traefik = Command::new("traefik");
        traefik
            .args(entries.map(|(name, address)| format!("--entrypoints.{name}.address={address}")));
        traefik.args(["--providers.file.filename=settings.yaml", "--global.checknewversion=false"]);
        Self::launch(
            "Traefik",
            traefik,
            dir,
            [("settings.yaml", &settings), ("certificate", certificate)],
            addresses,
        )
        .await
    }

    /// Starts Caddy with its files in `dir`.
    pub(super) async fn caddy(
        dir: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let list = |entry: &dyn Fn(&(String, usize)) -> String| {
            servers.iter().map(entry).collect::<Vec<_>>().join(" ")
        };
        let mut settings = CADDY
            .replace("SERVERS", &list(&|server| server.0.clone()))
            .replace("CALLEES", &list(&|server| callee(&server.0)))
            .replace("WEIGHTS", &list(&|server| server.1.to_string()));
        let addresses = [(); 4].map(|()| pool::lasting());
        for (name, address) in
            ["HTTP_PORT", "TCP_PORT", "GRPC_PORT", "TLS_PORT"].iter().zip(addresses)
        {
            settings = settings.replace(name, &address.port().to_string());
        }
        let mut caddy = Command::new("caddy");
        caddy.args(["run", "--config=Caddyfile"]).env("HOME", dir).stderr(Stdio::null());
        let mut ips: Vec<_> = addresses.iter().map(|address| address.ip().to_string()).collect();
        ips.dedup();
        let settings = settings.replace("ADDRESS", &ips.join(" "));
        Self::launch(
            "Caddy",
            caddy,
            dir,
            [("Caddyfile", &settings), ("certificate", certificate)],
            addresses,
        )
        .await
    }

    async fn start(
        name: &'static str,
        command: Command,
        dir: &Path,
        (settings, servers, certificate): (&str, Vec<String>, &str),
    ) -> anyhow::Result<Self> {
        let addresses @ [http, tcp, grpc, https] = [(); 4].map(|()| pool::lasting());
        let servers = servers.join("\n        ");
        // A space follows the address of each task.
        let callees = servers.replace(&format!(":{PORT} "), &format!(":{TASK_GRPC_PORT} "));
        let settings = settings
            .replace("CORES", &cores().to_string())
            .replace("HTTP", &http.to_string())
            .replace("TCP", &tcp.to_string())
            .replace("GRPC", &grpc.to_string())
            .replace("TLS", &https.to_string())
            .replace("SERVERS", &servers)
            .replace("CALLEES", &callees);
        Self::launch(
            name,
            command,
            dir,
            [("settings", &settings), ("certificate", certificate)],
            addresses,
        )
        .await
    }

    async fn launch(
        name: &'static str,
        mut command: Command,
        dir: &Path,
        files: [(&str, &str); 2],
        [http, tcp, grpc, https]: [SocketAddr; 4],
    ) -> anyhow::Result<Self> {
        std::fs::create_dir(dir)?;
        files.iter().try_for_each(|(name, content)| std::fs::write(dir.join(name), content))?;
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn()?;
        let pid = child.id().to_string();
        let peer = Self { proxy: Proxy { name, http, tcp, grpc, https, pid }, child };
        peer.proxy.responds().await?;
        Ok(peer)
    }
}

/// The gRPC address of the task that serves HTTP at `address`.
fn callee(address: &str) -> String {
    address.replace(&format!(":{PORT}"), &format!(":{TASK_GRPC_PORT}"))
}

impl Drop for Peer {
    fn drop(&mut self) {
        // nginx only stops its workers if it is asked to stop.
        let _ = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM);
        let _ = self.child.wait();
    }
}
