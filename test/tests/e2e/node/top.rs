//! `warren top` on a real terminal: it shows pages, handles resizes, and restores the terminal on
//! exit.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::pty::{Winsize, openpty};
use nix::sys::signal::{Signal, kill};
use nix::sys::termios::{Termios, tcgetattr};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use warren_test::cluster::{Node, Runtime};
use warren_test::{binary, wait};

use super::SOON;

/// The escape sequences that restore the screen and show the cursor again.
const RESTORED: [&str; 2] = ["\x1b[?1049l", "\x1b[?25h"];

/// `warren top` on a terminal with 80 columns and 24 lines.
struct Top {
    child: Child,
    /// The user's side of the pty.
    person: File,
    /// The program's side of the pty.
    program: OwnedFd,
    /// The settings of the terminal before the program started.
    before: Termios,
    /// The program's output since the last check.
    sent: String,
}

impl Top {
    fn start(node: &Node, no_color: &str) -> anyhow::Result<Self> {
        let size = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
        let pty = openpty(Some(&size), None)?;
        fcntl(&pty.master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let before = tcgetattr(&pty.slave)?;
        let program = || pty.slave.try_clone().map(Stdio::from);
        // Without its own session, the program would read the size of the test runner's terminal.
        let child = Command::new("setsid")
            .args(["--ctty", "--wait"])
            .arg(binary::warren()?)
            .arg("top")
            .env("WARREN_DATA_DIR", node.data_dir())
            .envs([("NO_COLOR", no_color), ("TERM", "xterm-256color")])
            .stdin(program()?)
            .stdout(program()?)
            .stderr(program()?)
            .kill_on_drop(true)
            .spawn()?;
        let (person, program) = (File::from(pty.master), pty.slave);
        Ok(Self { child, person, program, before, sent: String::new() })
    }

    /// Waits until the program shows this text, and returns all of its output up to that point.
    async fn shows(&mut self, text: &str) -> anyhow::Result<String> {
        wait::until(text, SOON, async || {
            let mut bytes = [0; 4096];
            // An error means that there is nothing to read at the moment.
            while let Ok(count @ 1..) = self.person.read(&mut bytes) {
                self.sent.push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
            ensure!(words(&self.sent).contains(text), "{:?}", self.sent);
            Ok(())
        })
        .await?;
        Ok(std::mem::take(&mut self.sent))
    }

    fn types(&mut self, keys: &str) -> anyhow::Result<()> {
        Ok(self.person.write_all(keys.as_bytes())?)
    }

    /// Waits for the program to exit, and checks that it restored the terminal.
    async fn ends(mut self) -> anyhow::Result<()> {
        let status = timeout(SOON, self.child.wait()).await.context("it does not end")??;
        ensure!(status.success(), "{status}");
        let sent = self.shows("").await?;
        ensure!(RESTORED.iter().all(|part| sent.contains(part)), "{sent:?}");
        ensure!(tcgetattr(&self.program)? == self.before, "the terminal has other settings");
        Ok(())
    }
}

/// The words in the output of a program. It may move the cursor instead of sending a space.
fn words(sent: &str) -> String {
    let mut parts = sent.split("\x1b[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // An escape sequence ends at its first letter.
        let end = part.find(|c: char| c.is_ascii_alphabetic()).map_or(part.len(), |at| at + 1);
        let (command, shown) = part.split_at(end);
        if command.ends_with('H') {
            text.push(' ');
        }
        text.push_str(shown);
    }
    text
}

#[tokio::test]
async fn top_shows_pages_and_restores_the_terminal() {
    look_around().await.unwrap();
}

async fn look_around() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let mut top = Top::start(&node, "")?;
    let sent = top.shows("No problems.").await?;
    ensure!(sent.contains("\x1b[38;5;"), "it has colours: {sent:?}");
    top.types("gr")?;
    top.shows("No rollout is in progress.").await?;
    let mut resize = Command::new("stty");
    resize.args(["cols", "60"]).stdin(top.program.try_clone()?);
    ensure!(resize.status().await?.success());
    top.shows("No rollout is in progress.").await?;
    // Ctrl-C is a key like any other while the program has the terminal.
    top.types("\x03")?;
    top.ends().await?;

    let mut top = Top::start(&node, "1")?;
    let sent = top.shows("No problems.").await?;
    ensure!(!sent.contains("38;5;") && !sent.contains("48;5;"), "it has no colours: {sent:?}");
    kill(Pid::from_raw(top.child.id().context("it runs")?.try_into()?), Signal::SIGTERM)?;
    top.ends().await?;

    let said = node.command(&["top"]).await?;
    ensure!(said.code == Some(2) && said.talk.contains("`warren status`"), "{said:?}");
    Ok(())
}
