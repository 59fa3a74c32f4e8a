//! `warren up`

use crate::block_on::block_on;
use crate::boot::{Boot, installed_data_dir};
use crate::client::{ClientArgs, data_dir_flag};
use crate::config::{NodeFlags, Setting, Settings, Source, node_config, setting_changes, settings};
use crate::error::{Error, Exit, Result};
use crate::output;
use clap::Args;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_node::config::NodeConfig;

/// How long a node in the background may take to become ready. It opens its state and its runtime,
/// and pulls no images.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How often to poll the node in the meantime.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long the kernel may take to clean up after a killed node.
const LINGER: Duration = Duration::from_millis(200);

/// The name of the log file in the data directory.
const LOG: &str = "warren.log";

/// How many lines of the log are shown if the node does not become ready.
const LOG_LINES: usize = 10;

/// The flag and the variable with the join token.
const TOKEN_FLAG: &str = "--token";
const TOKEN_VARIABLE: &str = "WARREN_TOKEN";

/// Start Warren on this machine, and create a cluster if there is none
///
/// The node keeps the settings that you pass here for its next start. It doesn't start again when
/// the machine boots, so use `warren install` on a server.
///
/// Ctrl-C and SIGTERM stop only the node. Its tasks keep running, and the node manages them again
/// after the next start. To stop the tasks too, use `warren down`.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren up --detach",
    "warren up --join 10.0.0.1:7400 --token - < join-token"
))]
pub struct Up {
    #[command(flatten)]
    node: NodeFlags,
    /// Run in the background and return once the node is ready; the log is warren.log in the data
    /// directory
    #[arg(long, short)]
    detach: bool,
    /// Start a new session; used by `--detach`
    #[arg(long, hide = true)]
    own_session: bool,
    /// Fail if there is a cluster already; used by `warren cluster init`
    #[arg(skip)]
    first: bool,
}

impl Up {
    /// Creates a cluster and runs its first node.
    ///
    /// # Errors
    /// There is a cluster already, or one of the errors of [`Self::run`].
    pub fn init(self, client: &ClientArgs) -> Result {
        Self { first: true, ..self }.run(client)
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The node could not start, or a part of it failed.
    pub fn run(self, client: &ClientArgs) -> Result {
        let settings = settings(&self.node, client, |name| std::env::var(name).ok())?;
        let config = node_config(&settings)?;
        // The node checks this too, but by then `--detach` has opened its log in the data
        // directory.
        warren_node::check_format(&config.data_dir)?;
        if self.first {
            check_first(&config)?;
        }
        hide_token(&settings)?;

        // For a detached node, the parent process has already done this.
        if !self.own_session {
            for line in setting_changes(&settings)? {
                output::say(line);
            }
            block_on(super::doctor::preflight(&config))?;
        }
        if self.detach {
            return block_on(detach(&config.data_dir, &settings));
        }

        if self.own_session {
            // This fails if the process already leads a session, which is fine.
            let _ = nix::unistd::setsid();
        }
        warren_node::start_logging(&config)?;
        warren_node::raise_priority();

        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(Error::from)?;
        let outcome = runtime.block_on(warren_node::run(config));
        // Blocking calls that still run have been told to stop. Do not wait for them.
        runtime.shutdown_background();
        outcome.map_err(Error::from)
    }
}

/// Refuses a data directory that already belongs to a cluster.
fn check_first(config: &NodeConfig) -> Result {
    if config.join.is_some() {
        return Err(Error::usage("--join: `warren cluster init` creates a new cluster")
            .hint("to join an existing one, use `warren up --join HOST:PORT --token TOKEN`"));
    }
    let shown = config.data_dir.display();
    if warren_node::has_cluster(&config.data_dir) {
        return Err(Error::new(Exit::Failed, format!("{shown} already belongs to a cluster"))
            .hint(
                "to start its node, run `warren up`; for a new cluster, choose another --data-dir",
            ));
    }
    Ok(())
}

/// Re-executes this binary if its arguments or its environment contain the join token. As long as
/// the node runs, `ps` would show the token to every user of the machine.
fn hide_token(settings: &Settings) -> Result {
    let (args, had_token) = without_token(std::env::args_os().skip(1));
    if !had_token && std::env::var_os(TOKEN_VARIABLE).is_none() {
        return Ok(());
    }
    Err(reexec_command(args, settings)?.exec().into())
}

/// The words of a command line without the join token, and whether they had one.
fn without_token(mut args: impl Iterator<Item = OsString>) -> (Vec<OsString>, bool) {
    let mut others = Vec::new();
    let mut had_token = false;
    while let Some(arg) = args.next() {
        let flag = arg.to_str().and_then(|arg| arg.strip_prefix(TOKEN_FLAG));
        let token = match flag {
            Some("") => args.next(),
            Some(rest) => rest.strip_prefix('=').map(OsString::from),
            None => None,
        };
        match token {
            Some(token) => had_token |= token != "-",
            None => others.push(arg),
        }
    }
    (others, had_token)
}

/// A command that runs this binary with `args`. The join token goes through standard input, unless
/// it is in a file.
fn reexec_command(args: Vec<OsString>, settings: &Settings) -> std::io::Result<Command> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("warren").args(args).env_remove(TOKEN_VARIABLE).stdin(Stdio::null());
    if let Some(Setting { value, source: Source::Flag(_) | Source::Env(_) }) = settings.get("token")
    {
        let (reader, mut writer) = std::io::pipe()?;
        writeln!(writer, "{value}")?;
        command.args([TOKEN_FLAG, "-"]).stdin(reader);
    }
    Ok(command)
}

async fn detach(data_dir: &Path, settings: &Settings) -> Result {
    // Check twice, because a node that was just killed takes a moment to disappear.
    if warren_node::running_process(data_dir)?.is_some() {
        sleep(LINGER).await;
    }
    if let Some((pid, _)) = warren_node::running_process(data_dir)? {
        let why = format!("Warren already runs on {} as process {pid}", data_dir.display());
        return Err(Error::new(Exit::Failed, why)
            .hint("stop it with `warren down`, or choose another directory with --data-dir"));
    }

    let dir_error = |what: &str, error: std::io::Error| {
        Error::new(Exit::Failed, format!("cannot {what} {}: {error}", data_dir.display()))
            .hint("run this as root, or choose a writable directory with --data-dir")
    };
    if !data_dir.exists() {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir);
        created.map_err(|error| dir_error("create the data directory", error))?;
    }
    let log_path = data_dir.join(LOG);
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&log_path);
    let log = log.map_err(|error| dir_error("write to the data directory", error))?;
    let start_offset = log.metadata()?.len();

    let (mut args, _) = without_token(std::env::args_os().skip(1));
    args.retain(|arg| arg != "--detach" && arg != "-d");
    let mut child = reexec_command(args, settings)?
        .arg("--own-session")
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;

    match wait_ready(&mut child, data_dir).await {
        Ok(text) => {
            output::say(text);
            // A node in any other directory is more likely an experiment than a server.
            if data_dir == installed_data_dir() && Boot::of(data_dir) == Boot::NotEnabled {
                output::say("It won't start at boot until you run `warren install`.");
            }
            Ok(())
        }
        Err(failure) => Err(failure.hint(log_tail(&log_path, start_offset))),
    }
}

async fn wait_ready(child: &mut Child, data_dir: &Path) -> Result<String> {
    let started_at = Instant::now();
    while started_at.elapsed() < READY_TIMEOUT {
        if let Some(status) = child.try_wait()? {
            return Err(Error::new(Exit::Failed, format!("the node did not start: {status}")));
        }
        if let Some((pid, Some(run))) = warren_node::running_process(data_dir)?
            && pid == child.id()
        {
            let shown = data_dir.display();
            return Ok(format!(
                "Warren is running as a {} (PID {pid}), and logs to {shown}/{LOG}. Stop it with `warren down{}`.",
                run.role,
                data_dir_flag(data_dir)
            ));
        }
        sleep(POLL_INTERVAL).await;
    }

    let pid = child.id();
    let time = output::duration(READY_TIMEOUT);
    Err(Error::new(Exit::Unfinished, format!("process {pid} runs, but is not ready after {time}")))
}

/// The end of the node's log since its start.
fn log_tail(path: &Path, start_offset: u64) -> String {
    let log = std::fs::read(path).unwrap_or_default();
    let new = log.get(usize::try_from(start_offset).unwrap_or(usize::MAX)..).unwrap_or_default();
    let text = String::from_utf8_lossy(new);
    let lines: Vec<&str> = text.lines().collect();
    let end = lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default();
    format!("the end of its log, {}:\n  {}", path.display(), end.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_is_stripped_from_arguments() {
        let without = |words: &str| {
            let (others, had_token) = without_token(words.split(' ').map(OsString::from));
            let others = others.into_iter().map(|word| word.into_string().unwrap());
            (others.collect::<Vec<_>>().join(" "), had_token)
        };
        for (words, others, had_token) in [
            ("up --join m1:7400 --token WRN-1-x --detach", "up --join m1:7400 --detach", true),
            ("up --token=WRN-1-x", "up", true),
            ("up --token - -d", "up -d", false),
            ("up --hostname token", "up --hostname token", false),
        ] {
            assert_eq!(without(words), (others.to_owned(), had_token), "{words}");
        }
    }
}
