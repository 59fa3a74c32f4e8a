//! `warren run`

use crate::client::{Client, ClientArgs};
use crate::commands::Run;
use crate::commands::service::exec;
use crate::error::{Error, Result};
use crate::flags::parse;
use crate::{output, runs};
use clap::Args;
use std::io::IsTerminal as _;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use warren_core::spec::RunSpec;
use warren_wire::convert::spec::render;
use warren_wire::v1::{self, RunStatus};

/// How often the leader is told that the client is still there.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Run a command once in a new task of a service
///
/// The task has the image, variables, secrets and volumes of the service's stable version, or of a
/// newer one that has changed its data, and gets no traffic. As with `docker compose run`, the
/// command is passed to the entrypoint that its compose file sets, or else to the image's. The exit
/// code is that of the command.
///
/// The command is stopped on Ctrl-C, or 30 seconds after this client is gone.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren run web -- python manage.py migrate",
    "warren run -it db -- psql -h db -U postgres",
    "warren run --detach --timeout 6h web -- python manage.py reindex"
))]
pub struct RunCommand {
    /// Service or job
    name: String,
    /// Pass standard input to the command
    #[arg(long, short)]
    interactive: bool,
    /// Allocate a terminal for the command
    #[arg(long, short)]
    tty: bool,
    /// Print the run's number, and let the command continue in the background
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    detach: bool,
    /// Stop the command after this time [default: 1h with --detach, otherwise no limit]
    #[arg(long, value_name = "TIME", value_parser = parse::duration)]
    timeout: Option<Duration>,
    /// Executable to use instead of the entrypoint; "" clears it
    #[arg(long, value_name = "PATH")]
    entrypoint: Option<String>,
    /// User to run as
    #[arg(long, short, value_name = "NAME|UID[:GID]")]
    user: Option<String>,
    /// Working directory
    #[arg(long, short, value_name = "PATH")]
    workdir: Option<String>,
    /// Set an environment variable (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse::pair)]
    env: Vec<(String, String)>,
    /// Command to run, with its arguments [default: the service's]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

impl Run for RunCommand {
    async fn run(self, client: &ClientArgs) -> Result {
        exec::check_terminal(self.tty)?;
        let client = client.connect().await?;

        let spec = RunSpec {
            image: None,
            pinned: None,
            command: self.entrypoint.into_iter().collect(),
            args: self.command,
            env: self.env.into_iter().collect(),
            user: self.user,
            working_dir: self.workdir,
            timeout: self.timeout,
        };
        let streams = v1::Attach { tty: self.tty, stdin: self.interactive };
        let message = v1::StartRunRequest {
            service_id: self.name,
            spec: Some(render(&spec)),
            attach: (!self.detach).then_some(streams),
        };

        // Only handle SIGHUP on a terminal. Otherwise a handler would undo `nohup`, which ignores
        // the signal and redirects standard error.
        let mut sighup = if std::io::stderr().is_terminal() {
            Some(signal(SignalKind::hangup())?)
        } else {
            None
        };
        let mut sigterm = signal(SignalKind::terminate())?;

        let run = runs::start(&client, message).await?;
        if self.detach {
            return runs::detach(&run);
        }

        // As in a shell, the exit code is 128 plus the signal's number.
        let exit_code = tokio::select! {
            result = attach(&client, run.clone(), streams) => return result,
            _ = tokio::signal::ctrl_c() => 130,
            _ = sigterm.recv() => 143,
            Some(()) = async { sighup.as_mut()?.recv().await } => 129,
        };
        runs::stop(&client, &run).await?;
        output::say(format_args!("stopping run {} of {}", run.number, run.service));
        Err(Error::code(exit_code))
    }
}

/// Waits for the run's container, starts it, and relays its streams.
async fn attach(client: &Client, run: v1::Run, streams: v1::Attach) -> Result {
    let run = runs::until(client, run, |run| run.status() == RunStatus::Starting).await?;
    if runs::has_ended(&run) {
        return runs::result(&run);
    }

    let start = v1::ExecStart {
        task_id: run.task_id.clone(),
        attach: true,
        tty: streams.tty,
        interactive: streams.stdin,
        ..Default::default()
    };
    let relayed = tokio::select! {
        relayed = exec::relay(client, start) => relayed,
        result = keep_alive(client, &run) => return result,
    };

    match relayed {
        // SIGKILL or SIGTERM may have come from Warren, so wait briefly for the run to end, and say
        // why it did.
        Ok(code @ (137 | 143)) => {
            if let Ok(Ok(run)) =
                tokio::time::timeout(KEEP_ALIVE, runs::until(client, run, |_| false)).await
            {
                output::say(runs::ending(&run));
            }
            exec::exit_result(code)
        }
        Ok(code) => exec::exit_result(code),
        Err(error) => {
            // Stop the run, because nobody can attach again. If this call fails too, the leader
            // stops it on its own.
            let _ = runs::stop(client, &run).await;
            Err(attach_error(error, &run))
        }
    }
}

/// Keeps a run alive by polling it. Only returns if the run ends without having started: otherwise
/// it ends with its stream, which may still have output.
async fn keep_alive(client: &Client, run: &v1::Run) -> Result {
    loop {
        tokio::time::sleep(KEEP_ALIVE).await;
        if let Ok(run) = runs::get(client, &run.service, run.number).await
            && runs::has_ended(&run)
            && run.exit_code.is_none()
        {
            return runs::result(&run);
        }
    }
}

fn attach_error(mut error: Error, run: &v1::Run) -> Error {
    // A missing command has the same exit code as in a shell.
    let not_found = ["executable file not found", "no such file or directory"];
    if not_found.iter().any(|phrase| error.message.contains(phrase)) {
        error.exit = 127;
    }
    error.hint(format!("`warren job runs {}` shows how run {} ended", run.service, run.number))
}
