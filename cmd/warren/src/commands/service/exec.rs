//! `warren service exec`

use crate::client::{Client, ClientArgs, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::flags::parse;
use clap::Args;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::io::{IsTerminal, Read, Write};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use warren_wire::v1;
use warren_wire::v1::exec_request::Message as Sent;
use warren_wire::v1::exec_response::Message as Received;

/// The maximum number of input bytes in one message. The API accepts no more.
pub const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Number of input messages that may wait to be sent. Standard input is read no faster than the
/// command reads it.
pub const INPUT_QUEUE: usize = 4;

/// Run a command in a running task
///
/// The exit code is that of the command.
#[derive(Args, Debug)]
#[command(after_help = examples!(
    "warren service exec web -- env",
    "warren service exec -it web.3 -- sh",
    "warren service exec -i db -- psql < dump.sql"
))]
pub struct Exec {
    /// Task, as in web.3, or service to use any of its tasks
    name: String,
    /// Pass standard input to the command
    #[arg(long, short)]
    interactive: bool,
    /// Allocate a terminal for the command
    #[arg(long, short)]
    tty: bool,
    /// User to run as; with the process runtime this needs the host role
    #[arg(long, short, value_name = "NAME|UID[:GID]")]
    user: Option<String>,
    /// Set an environment variable (repeatable)
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = parse::pair)]
    env: Vec<(String, String)>,
    /// Command to run, with its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

impl Run for Exec {
    async fn run(self, client: &ClientArgs) -> Result {
        check_terminal(self.tty)?;
        let start = v1::ExecStart {
            task_id: self.name,
            command: self.command,
            tty: self.tty,
            interactive: self.interactive,
            user: self.user.unwrap_or_default(),
            env: self.env.into_iter().collect(),
            ..Default::default()
        };
        let client = client.connect().await?;

        // Dying of the signal would leave the terminal in raw mode.
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            code = relay(&client, start) => exit_result(code?),
            _ = terminated.recv() => Err(Error::code(143)),
        }
    }
}

/// Refuses `--tty` without a terminal.
pub fn check_terminal(tty: bool) -> Result {
    if tty && !std::io::stdin().is_terminal() {
        return Err(Error::usage("--tty: standard input is not a terminal")
            .hint("to read from a pipe, use --interactive without --tty"));
    }
    Ok(())
}

/// Starts a command, connects it to this process's streams, and returns its exit code.
pub async fn relay(client: &Client, start: v1::ExecStart) -> Result<i32> {
    let v1::ExecStart { tty, interactive, .. } = start;
    let size = if tty { window_size() } else { None };

    let (requests, queue) = mpsc::channel(INPUT_QUEUE);
    send(&requests, Sent::Start(v1::ExecStart { size, ..start })).await;
    let mut tasks = client.tasks();
    let stream = tasks.exec(ReceiverStream::new(queue)).await.map_err(service_error)?;
    let mut stream = stream.into_inner();

    let _raw = if tty { Some(RawTerminal::enter()?) } else { None };
    if interactive {
        send_input(requests.clone());
    }

    let mut sigwinch = signal(SignalKind::window_change())?;
    let forward_resizes = async {
        loop {
            sigwinch.recv().await;
            if let Some(size) = window_size() {
                send(&requests, Sent::Resize(size)).await;
            }
        }
    };
    tokio::pin!(forward_resizes);

    // The command may block on its output before it reads input, so sending must never block this
    // loop.
    loop {
        tokio::select! {
            response = stream.message() => match response? {
                Some(response) => {
                    if let Some(code) = print(response)? {
                        return Ok(code);
                    }
                }
                None => {
                    let why = "the connection closed before the command exited";
                    return Err(Error::new(Exit::Failed, why));
                }
            },
            () = &mut forward_resizes, if tty => {}
        }
    }
}

async fn send(requests: &mpsc::Sender<v1::ExecRequest>, message: Sent) {
    // If the server no longer accepts input, its response says why.
    let _ = requests.send(v1::ExecRequest { message: Some(message) }).await;
}

fn print(response: v1::ExecResponse) -> Result<Option<i32>> {
    match response.message {
        Some(Received::Stdout(bytes)) => {
            let mut out = std::io::stdout().lock();
            out.write_all(&bytes)?;
            out.flush()?;
        }
        Some(Received::Stderr(bytes)) => std::io::stderr().lock().write_all(&bytes)?,
        Some(Received::ExitCode(code)) => return Ok(Some(code)),
        None => {}
    }
    Ok(None)
}

/// Turns a command's exit code into that of this process.
pub fn exit_result(code: i32) -> Result {
    match u8::try_from(code) {
        Ok(0) => Ok(()),
        Ok(code) => Err(Error::code(code)),
        Err(_) => Err(Error::code(u8::MAX)),
    }
}

/// Sends standard input from a separate thread, because a read cannot be cancelled and must not
/// keep the process alive.
fn send_input(requests: mpsc::Sender<v1::ExecRequest>) {
    std::thread::spawn(move || {
        let send = |message| requests.blocking_send(v1::ExecRequest { message: Some(message) });
        let mut buffer = vec![0; INPUT_BYTES_MAX];
        while let Ok(count @ 1..) = std::io::stdin().lock().read(&mut buffer) {
            if send(Sent::Stdin(buffer[..count].to_vec())).is_err() {
                return;
            }
        }
        // If the server no longer accepts input, its response says why.
        let _ = send(Sent::StdinEnd(v1::ExecEnd {}));
    });
}

fn window_size() -> Option<v1::WindowSize> {
    let (width, height) = terminal_size::terminal_size()?;
    Some(v1::WindowSize { rows: height.0.into(), columns: width.0.into() })
}

/// Puts the terminal into raw mode until this is dropped, so that every key reaches the command.
struct RawTerminal(Termios);

impl RawTerminal {
    fn enter() -> Result<Self> {
        let refuse = |e: nix::Error| Error::new(Exit::Failed, format!("the terminal refused: {e}"));
        let before = tcgetattr(std::io::stdin()).map_err(refuse)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw).map_err(refuse)?;
        Ok(Self(before))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0);
    }
}
