//! A Git repository, served over HTTPS by nginx and `git http-backend`, and over SSH by `sshd`.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tempfile::TempDir;

use crate::program::Program;
use crate::testbed::{HUB, tool};
use crate::tls::Certificate;
use crate::wait;

/// The password of the user `ci`, for HTTPS.
pub const PASSWORD: &str = "battery-staple";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const NGINX: &str = r"daemon off; master_process off; pid DIR/nginx.pid; error_log stderr; user root; events {}
http { access_log DIR/access.log; server {
  listen 443 ssl; ssl_certificate DIR/ca.pem; ssl_certificate_key DIR/key.pem;
  auth_basic git; auth_basic_user_file DIR/htpasswd;
  location / {
    include /etc/nginx/fastcgi_params; fastcgi_pass unix:DIR/cgi;
    fastcgi_param SCRIPT_FILENAME /usr/lib/git-core/git-http-backend; fastcgi_param PATH_INFO $uri;
    fastcgi_param GIT_PROJECT_ROOT DIR; fastcgi_param GIT_HTTP_EXPORT_ALL 1;
  }
} }";

/// A repository with the branch `main`. Its servers run in the hub of a testbed, which the calling
/// thread must have entered.
pub struct Repository {
    servers: Vec<Program>,
    directory: TempDir,
}

impl Repository {
    /// Creates an empty repository that nothing serves yet.
    ///
    /// # Errors
    /// [`NotHere`](crate::testbed::NotHere) if Git isn't installed.
    pub fn create() -> anyhow::Result<Self> {
        tool::find("git")?;
        let repository = Self { servers: Vec::new(), directory: tempfile::tempdir()? };
        std::fs::create_dir(repository.path("shop"))?;
        repository.git(&["init", "--initial-branch=main"], "")?;
        Ok(repository)
    }

    /// A path beside the work tree, which is `shop`. The HTTPS server's certificate is `ca.pem`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Serves the repository over HTTPS, and returns its URL.
    ///
    /// # Errors
    /// A server isn't installed, or doesn't start.
    pub async fn serve_https(&mut self) -> anyhow::Result<String> {
        ["nginx", "fcgiwrap"].into_iter().try_for_each(tool::find)?;
        let Certificate { chain, key } = Certificate::create(&[&HUB.to_string()], 2100)?;
        let config = NGINX.replace("DIR", &self.directory.path().to_string_lossy());
        let login = format!("ci:{{PLAIN}}{PASSWORD}");
        for (name, text) in
            [("ca.pem", chain), ("key.pem", key), ("nginx.conf", config), ("htpasswd", login)]
        {
            std::fs::write(self.path(name), text)?;
        }
        let socket = format!("unix:{}", self.path("cgi").display());
        self.servers.push(Program::start(
            Command::new("fcgiwrap").args(["-s", &socket]),
            &self.path("cgi.log"),
        )?);
        self.serve(Command::new("nginx").arg("-c").arg(self.path("nginx.conf")), 443).await?;
        Ok(format!("https://{HUB}/shop"))
    }

    /// Serves the repository over SSH with the host key of this name, which is created if
    /// necessary, and returns its URL. Any previous server stops.
    ///
    /// # Errors
    /// `sshd` isn't installed, or doesn't start.
    pub async fn serve_ssh(&mut self, host_key: &str) -> anyhow::Result<String> {
        tool::find("sshd")?;
        self.stop();
        let key = self.path(host_key).display().to_string();
        if !self.path(host_key).exists() {
            tool::run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key], "")?;
        }
        // sshd insists on this directory, which its service would create.
        std::fs::create_dir_all("/run/sshd")?;
        let keys = format!("-oAuthorizedKeysFile={}", self.path("authorized_keys").display());
        let mut sshd = Command::new("/usr/sbin/sshd");
        sshd.args([
            "-De",
            "-f/dev/null",
            "-oStrictModes=no",
            "-oPidFile=none",
            "-oUsePAM=yes",
            &keys,
            "-h",
            &key,
        ]);
        self.serve(&mut sshd, 22).await?;
        Ok(format!("root@{HUB}:shop.git"))
    }

    /// Lets a public SSH key fetch, and nothing else.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn authorize(&self, key: &str) -> anyhow::Result<()> {
        let line =
            format!("restrict,command=\"git-upload-pack {}\" {key}\n", self.path("shop").display());
        Ok(std::fs::write(self.path("authorized_keys"), line)?)
    }

    /// Stops all servers.
    pub fn stop(&mut self) {
        self.servers.clear();
    }

    async fn serve(&mut self, command: &mut Command, port: u16) -> anyhow::Result<()> {
        let log = self.path(&format!("{port}.log"));
        self.servers.push(Program::start(command, &log)?);
        wait::until("the Git server listens", START_TIMEOUT, async || {
            let connected = TcpStream::connect(SocketAddr::from((HUB, port)));
            connected.map(drop).with_context(|| std::fs::read_to_string(&log).unwrap_or_default())
        })
        .await
    }

    /// Writes files, commits the whole work tree, and returns the commit's ID.
    ///
    /// # Errors
    /// Git fails.
    pub fn commit(&self, files: &[(&str, &str)]) -> anyhow::Result<String> {
        for (name, content) in files {
            let path = self.path("shop").join(name);
            std::fs::create_dir_all(path.parent().context("a directory")?)?;
            std::fs::write(path, content)?;
        }
        self.git(&["add", "--all"], "")?;
        self.git(&["commit", "--allow-empty", "--message=change"], "")?;
        self.git(&["rev-parse", "HEAD"], "")
    }

    /// Runs Git in the work tree, and returns its trimmed output.
    ///
    /// # Errors
    /// Git fails.
    pub fn git(&self, arguments: &[&str], input: &str) -> anyhow::Result<String> {
        let tree = self.path("shop").display().to_string();
        let alone = ["GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1", "git", "-C", &tree];
        let author = ["-c", "user.name=Test", "-c", "user.email=test@example.com"];
        Ok(tool::run("env", &[&alone[..], &author, arguments].concat(), input)?.trim().to_owned())
    }
}
