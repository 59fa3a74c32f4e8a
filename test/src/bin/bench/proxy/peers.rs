//! nginx and haproxy with the work of published ports and a route. They forward to the same tasks, with the same
//! weights, and add the same four headers to each request.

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
    "apt-get install nginx libnginx-mod-stream haproxy wrk nghttp2-client";
/// A file of each package.
const INSTALLED: [&str; 5] = [
    "/usr/sbin/nginx",
    "/usr/lib/nginx/modules/ngx_stream_module.so",
    "/usr/sbin/haproxy",
    "/usr/bin/wrk",
    "/usr/bin/h2load",
];

/// The settings of nginx. The words in capitals are replaced.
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
    proxy_set_header X-Request-Id $connection-$connection_requests;
    grpc_set_header X-Forwarded-For $remote_addr;
    grpc_set_header X-Forwarded-Proto $scheme;
    grpc_set_header X-Forwarded-Host $host;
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

/// The settings of haproxy. It writes no log by default.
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
    default_backend http-tasks
backend http-tasks
    SERVERS
frontend grpc
    bind GRPC backlog 4096 proto h2
    http-request set-header x-forwarded-proto http
    http-request set-header x-forwarded-host %[req.hdr(host)]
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

pub(super) fn are_installed() -> bool {
    INSTALLED.iter().all(|path| Path::new(path).exists())
}

/// A running proxy. Dropping it stops its processes.
pub(super) struct Peer {
    pub(super) proxy: Proxy,
    child: Child,
}

impl Peer {
    /// Starts nginx with its files in `folder`.
    pub(super) async fn nginx(
        folder: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let servers = servers.iter().map(|(at, weight)| format!("server {at} weight={weight};"));
        let mut nginx = Command::new("/usr/sbin/nginx");
        nginx.args(["-e", "stderr", "-c", "settings", "-p"]).arg(folder);
        Self::start("nginx", nginx, folder, (NGINX, servers.collect(), certificate)).await
    }

    /// Starts haproxy with its files in `folder`.
    pub(super) async fn haproxy(
        folder: &Path,
        servers: &[(String, usize)],
        certificate: &str,
    ) -> anyhow::Result<Self> {
        let servers = (1..).zip(servers);
        let servers = servers.map(|(i, (at, weight))| format!("server t{i} {at} weight {weight}"));
        let mut haproxy = Command::new("/usr/sbin/haproxy");
        haproxy.args(["-db", "-f"]).arg(folder.join("settings"));
        Self::start("haproxy", haproxy, folder, (HAPROXY, servers.collect(), certificate)).await
    }

    async fn start(
        name: &'static str,
        mut command: Command,
        folder: &Path,
        (settings, servers, certificate): (&str, Vec<String>, &str),
    ) -> anyhow::Result<Self> {
        let http: SocketAddr = pool::lasting();
        let (tcp, grpc, https) = (pool::lasting(), pool::lasting(), pool::lasting());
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
        std::fs::create_dir(folder)?;
        std::fs::write(folder.join("settings"), settings)?;
        std::fs::write(folder.join("certificate"), certificate)?;
        command.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn()?;
        let pid = child.id().to_string();
        let peer = Self { proxy: Proxy { name, http, tcp, grpc, https, pid }, child };
        peer.proxy.answers().await?;
        Ok(peer)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // nginx only stops its workers if it is asked to stop.
        let _ = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM);
        let _ = self.child.wait();
    }
}
