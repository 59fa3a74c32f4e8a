//! Passphrase prompts: read from a terminal, asked twice for a new passphrase, and never echoed.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::pty::openpty;
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;
use warren_test::binary;
use warren_test::cluster::{Node, Runtime};

use super::SOON;

const PHRASE: &str = "correct horse battery";

/// A command with a terminal to prompt on.
struct Asking {
    child: Child,
    talk: BufReader<ChildStderr>,
    terminal: OwnedFd,
    said: String,
}

impl Asking {
    fn start(node: &Node, arguments: &[&str]) -> anyhow::Result<Self> {
        let pty = openpty(None, None)?;
        let mut child = Command::new(binary::warren()?)
            .args(arguments)
            .env("WARREN_DATA_DIR", node.data_dir())
            .stdin(Stdio::from(pty.slave))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let talk = BufReader::new(child.stderr.take().context("it talks")?);
        Ok(Self { child, talk, terminal: pty.master, said: String::new() })
    }

    /// Waits for a prompt and types a reply.
    async fn answer(&mut self, question: &str, text: &str) -> anyhow::Result<()> {
        let asked = async {
            while !self.said.ends_with(question) {
                self.said.push(char::from(self.talk.read_u8().await?));
            }
            anyhow::Ok(())
        };
        timeout(SOON, asked).await.with_context(|| format!("it does not ask {question:?}"))??;
        self.said.clear();
        let mut terminal = File::from(self.terminal.try_clone()?);
        Ok(writeln!(terminal, "{text}")?)
    }

    /// Returns the exit code, the final output, and whatever input the terminal echoed.
    async fn end(mut self) -> anyhow::Result<(Option<i32>, String, String)> {
        timeout(SOON, self.talk.read_to_string(&mut self.said)).await??;
        let code = timeout(SOON, self.child.wait()).await??.code();
        fcntl(&self.terminal, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let mut shown = [0; 1024];
        // If there's nothing to read, nothing was echoed.
        let length = nix::unistd::read(&self.terminal, &mut shown).unwrap_or_default();
        Ok((code, self.said, String::from_utf8_lossy(&shown[..length]).into_owned()))
    }
}

#[tokio::test]
async fn passphrase_is_prompted_twice_without_echo() {
    let whole = timeout(Duration::from_secs(300), typed());
    whole.await.expect("it does not end").unwrap();
}

async fn typed() -> anyhow::Result<()> {
    let node = Node::start(Runtime::Process).await?;
    let file = node.scratch("backup").display().to_string();
    let mut asking = Asking::start(&node, &["cluster", "backup", &file])?;
    asking.answer("Passphrase: ", PHRASE).await?;
    asking.answer("Repeat the passphrase: ", "another horse battery").await?;
    let (code, said, _) = asking.end().await?;
    ensure!(code == Some(2) && said.contains("the passphrases do not match"), "{said}");
    ensure!(!std::path::Path::new(&file).exists(), "nothing was made");
    let mut asking = Asking::start(&node, &["cluster", "backup", &file])?;
    asking.answer("Passphrase: ", PHRASE).await?;
    asking.answer("Repeat the passphrase: ", PHRASE).await?;
    let (code, said, shown) = asking.end().await?;
    ensure!(code == Some(0), "{said}");
    ensure!(!shown.contains("horse") && !said.contains("horse"), "{shown:?} {said:?}");
    let verify = ["cluster", "backup", "--verify", &file];
    for (phrase, expected) in [(PHRASE, 0), ("correct horse batterie", 1)] {
        let mut asking = Asking::start(&node, &verify)?;
        asking.answer("Passphrase: ", phrase).await?;
        let (code, said, _) = asking.end().await?;
        ensure!(code == Some(expected), "{said}");
    }
    Ok(())
}
