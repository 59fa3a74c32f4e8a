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
use warren_wire::v1;

/// How often the leader is told that the client is still there.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Run a command once in a new task of a service
///
/// The task has the image, variables, secrets and volumes of the service's stable version, and gets no traffic. As with
/// `docker compose run`, the command is passed to the image's entrypoint. The exit code is that of the command.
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
    /// Executable to use instead of the image's entrypoint; "" clears it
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
        let (spec, attach) = (Some(render(&spec)), (!self.detach).then_some(streams));
        // Under `nohup`, standard error isn't a terminal, and the signal has to stay ignored.
        let mut hung_up =
            std::io::stderr().is_terminal().then(|| signal(SignalKind::hangup())).transpose()?;
        let mut terminated = signal(SignalKind::terminate())?;
        let run = runs::start(&client, v1::StartRunRequest { service_id: self.name, spec, attach })
            .await?;
        if self.detach {
            return runs::detach(&run);
        }
        let interrupted = tokio::select! {
            result = attached(&client, run.clone(), streams) => return result,
            _ = tokio::signal::ctrl_c() => 130,
            _ = terminated.recv() => 143,
            Some(()) = async { hung_up.as_mut()?.recv().await } => 129,
        };
        runs::stop(&client, &run).await?;
        output::say(format_args!("stopping run {} of {}", run.number, run.service));
        Err(Error::code(interrupted))
    }
}

/// Waits for the run's container, starts it, and relays its streams.
async fn attached(client: &Client, run: v1::Run, streams: v1::Attach) -> Result {
    let run = runs::until(client, run, |run| run.status == "starting").await?;
    if runs::has_ended(&run) {
        return runs::result(&run);
    }
    let (task_id, tty, interactive) = (run.task_id.clone(), streams.tty, streams.stdin);
    let start = v1::ExecStart { task_id, attach: true, tty, interactive, ..Default::default() };
    // A run that has started ends with its stream, which may still have output.
    let never_started = async {
        loop {
            tokio::time::sleep(KEEP_ALIVE).await;
            match runs::get(client, &run.service, run.number).await {
                Ok(run) if runs::has_ended(&run) && run.exit_code.is_none() => {
                    return runs::result(&run);
                }
                Ok(_) | Err(_) => {}
            }
        }
    };
    let relayed = tokio::select! {
        relayed = exec::relay(client, start) => relayed,
        result = never_started => return result,
    };
    match relayed {
        // SIGKILL or SIGTERM, which may have come from Warren.
        Ok(code @ (137 | 143)) => {
            if let Ok(Ok(run)) =
                tokio::time::timeout(KEEP_ALIVE, runs::until(client, run, |_| false)).await
            {
                output::say(runs::ending(&run));
            }
            exec::ended(code)
        }
        Ok(code) => exec::ended(code),
        Err(error) => {
            // Nobody can attach again. If this call fails too, the leader stops the run on its own.
            let _ = runs::stop(client, &run).await;
            // As in a shell.
            let is_missing = ["executable file not found", "no such file or directory"]
                .iter()
                .any(|it| error.message.contains(it));
            let error = if is_missing { Error { exit: 127, ..error } } else { error };
            Err(error.hint(format!(
                "`warren job runs {}` shows how run {} ended",
                run.service, run.number
            )))
        }
    }
}
