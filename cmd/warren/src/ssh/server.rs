//! Runs commands as root on a server. Secrets only travel on standard input, since anyone there can
//! read command lines.

use super::{Output, Report, Ssh};
use crate::error::{Error, Exit, Result};
use crate::passphrase::prompt_hidden;
use std::io::IsTerminal as _;
use zeroize::Zeroizing;

/// Where `warren install` and the packages put the binary.
const INSTALLED: [&str; 2] = ["/usr/local/bin/warren", "/usr/bin/warren"];
/// sudo's default path lacks some of these on some distributions.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Shell startup files may print greetings. The real output follows this line.
const MARKER: &str = "--warren--";
/// How many of a failed command's last lines are shown.
const ERROR_LINES: usize = 15;
/// How often the password is asked for, as by sudo itself.
const PASSWORD_TRIES: usize = 3;

/// A server on which the user has root.
pub struct Server {
    ssh: Ssh,
    privilege: Privilege,
}

/// How the user becomes root.
enum Privilege {
    Root,
    Sudo,
    SudoWithPassword(Zeroizing<String>),
}

impl Server {
    /// Logs in, and asks for the password if sudo wants one.
    ///
    /// # Errors
    /// The user can't log in, or can't become root.
    pub async fn connect(destination: &str) -> Result<Self> {
        let ssh = Ssh::connect(destination).await?;
        let mut server = Self { ssh, privilege: Privilege::Root };
        if server.run("id -u", &[]).await? == "0" {
            return Ok(server);
        }

        let has_sudo = server.try_run("command -v sudo", &[]).await?.is_success;
        server.privilege = Privilege::Sudo;
        let mut attempt = server.try_run("true", &[]).await?;
        let may_ask = has_sudo && std::io::stdin().is_terminal();
        for _ in 0..PASSWORD_TRIES {
            if attempt.is_success || !may_ask {
                break;
            }
            let password = prompt_hidden(&format!("Password for sudo on {destination}: "))?;
            server.privilege = Privilege::SudoWithPassword(password);
            attempt = server.try_run("true", &[]).await?;
        }

        if !attempt.is_success {
            let why = format!("cannot become root on {destination}: {}", attempt.stderr);
            let hint = if may_ask {
                "check the password, or log in as root"
            } else {
                "log in as root, or as a user who may use sudo; a password for it needs a terminal"
            };
            return Err(Error::new(Exit::Failed, why).hint(hint));
        }
        Ok(server)
    }

    /// The server, as `ssh` takes it.
    pub fn destination(&self) -> &str {
        &self.ssh.destination
    }

    /// Runs a shell script, whether or not it succeeds. It must be one line, which every login
    /// shell can quote.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn try_run(&self, script: &str, input: &[u8]) -> Result<Output> {
        let script = format!("echo {MARKER}; cd /; export PATH={PATH}; {script}");
        let shell = quote(&["sh", "-c", &script])?;

        let mut output = match &self.privilege {
            Privilege::Root => self.ssh.run(&shell, input).await?,
            Privilege::Sudo => self.ssh.run(&format!("sudo -n {shell}"), input).await?,
            Privilege::SudoWithPassword(password) => {
                // With -k, sudo always reads the first line, so the script never gets the password.
                let input = Zeroizing::new([password.as_bytes(), b"\n", input].concat());
                self.ssh.run(&format!("sudo -k -S -p '' {shell}"), &input).await?
            }
        };

        if let Some((_, own)) = output.stdout.split_once(MARKER) {
            output.stdout = own.trim().to_owned();
        }
        Ok(output)
    }

    /// Runs a shell script, and returns its standard output.
    ///
    /// # Errors
    /// The connection or the script fails.
    pub async fn run(&self, script: &str, input: &[u8]) -> Result<String> {
        let output = self.try_run(script, input).await?;
        if output.is_success {
            return Ok(output.stdout);
        }

        let lines: Vec<_> = output.stderr.trim_start_matches("error: ").lines().collect();
        let why = lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n");
        let why = if why.is_empty() { "a command failed without saying why" } else { &why };
        Err(Error::new(Exit::Failed, format!("on {}: {why}", self.destination())))
    }

    /// Runs the Warren at `binary`, and returns its standard output.
    ///
    /// # Errors
    /// The connection or the command fails.
    pub async fn warren(&self, binary: &str, arguments: &[&str], input: &str) -> Result<String> {
        self.run(&quote(&[&[binary], arguments].concat())?, input.as_bytes()).await
    }

    /// The path of the installed Warren, if there is one.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn installed_binary(&self) -> Result<Option<String>> {
        let paths = INSTALLED.join(" ");
        let script =
            format!("for path in {paths}; do if [ -x $path ]; then echo $path; break; fi; done");
        let found = self.run(&script, &[]).await?;
        Ok(INSTALLED.contains(&found.as_str()).then_some(found))
    }

    /// Asks the Warren at `binary` about the server. `arguments` are those of `warren __machine`.
    ///
    /// # Errors
    /// The binary doesn't run there, or a setting is invalid.
    pub async fn report(&self, binary: &str, arguments: &[&str]) -> Result<Report> {
        let json = self.warren(binary, &[&["__machine"], arguments].concat(), "").await?;
        serde_json::from_str(&json).map_err(|error| {
            let why = format!("cannot understand {binary} on {}: {error}", self.destination());
            Error::new(Exit::Failed, why).hint("use the same version of Warren here and there")
        })
    }
}

/// Joins words to a command line for a POSIX shell.
///
/// # Errors
/// A word has a NUL byte.
pub fn quote(words: &[&str]) -> Result<String> {
    shlex::try_join(words.iter().copied()).map_err(Error::usage)
}
