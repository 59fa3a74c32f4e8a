//! The passphrase of a backup: from a file, from the environment, or typed. Never from a flag,
//! which every user of the machine can see.

use crate::error::{Error, Result};
use clap::Args;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use std::io::{BufRead, IsTerminal, Read, Stdin, Write};
use std::path::{Path, PathBuf};
use warren_wire::backup::{PASSPHRASE_BYTES_MAX, check_passphrase};
use zeroize::Zeroizing;

/// The environment variable with the passphrase, if no file is given.
const VARIABLE: &str = "WARREN_BACKUP_PASSPHRASE";

/// What a passphrase is needed for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A new backup. A typo would make it unreadable, so the user types the passphrase twice.
    Encrypt,
    /// An existing backup.
    Decrypt,
}

/// The flag for the passphrase.
#[derive(Args, Debug)]
pub struct PassphraseArgs {
    /// File with the passphrase in its first line [default: WARREN_BACKUP_PASSPHRASE, or ask]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// Reads a secret that's piped in, without its line ending.
///
/// # Errors
/// Standard input can't be read, or isn't UTF-8.
pub fn read_stdin() -> Result<String> {
    let mut text = String::new();
    std::io::stdin().take(1 << 20).read_to_string(&mut text)?;
    text.truncate(text.trim_end_matches(['\r', '\n']).len());
    Ok(text)
}

impl PassphraseArgs {
    /// Reads the passphrase.
    ///
    /// # Errors
    /// There is no passphrase, or it is not valid.
    pub fn read(&self, purpose: Purpose) -> Result<Zeroizing<String>> {
        let given = match (&self.passphrase_file, std::env::var(VARIABLE)) {
            (Some(path), _) => from_file(path)?,
            (None, Ok(text)) => Zeroizing::new(text),
            (None, Err(_)) => from_terminal(purpose)?,
        };
        match check_passphrase(given.as_bytes()) {
            Ok(()) => Ok(given),
            Err(error) => Err(Error::usage(error)),
        }
    }
}

fn from_file(path: &Path) -> Result<Zeroizing<String>> {
    let refuse = |why: String| Error::usage(format!("--passphrase-file: {why}"));
    let shown = path.display();
    let file = std::fs::File::open(path).map_err(|e| refuse(format!("{shown}: {e}")))?;
    let mut text = Zeroizing::new(String::new());
    // Reads more than the limit, to notice a passphrase that is too long.
    let read = file.take(PASSPHRASE_BYTES_MAX as u64 + 2).read_to_string(&mut text);
    read.map_err(|e| refuse(format!("{shown}: {e}")))?;
    Ok(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
}

fn from_terminal(purpose: Purpose) -> Result<Zeroizing<String>> {
    if !std::io::stdin().is_terminal() {
        return Err(Error::usage(
            "the passphrase is missing, and there is no terminal to ask for it",
        )
        .hint(format!("pass a file with --passphrase-file, or set {VARIABLE}")));
    }

    let first = prompt_hidden("Passphrase: ")?;
    if purpose == Purpose::Encrypt && *prompt_hidden("Repeat the passphrase: ")? != *first {
        return Err(Error::usage("the passphrases do not match: nothing was changed"));
    }
    Ok(first)
}

/// Reads a line from the terminal without echoing it.
///
/// # Errors
/// There is no terminal.
pub fn prompt_hidden(prompt: &str) -> Result<Zeroizing<String>> {
    let stdin = std::io::stdin();
    // Before the prompt, because this discards earlier input, and a program may answer the prompt
    // at once.
    let quiet = EchoGuard::begin(&stdin)?;
    write!(std::io::stderr(), "{prompt}")?;
    let mut line = Zeroizing::new(String::new());
    stdin.lock().take(PASSPHRASE_BYTES_MAX as u64 + 2).read_line(&mut line)?;
    drop(quiet);
    writeln!(std::io::stderr())?;
    Ok(Zeroizing::new(line.trim_end_matches(['\n', '\r']).to_owned()))
}

/// Disables terminal echo until it is dropped.
struct EchoGuard<'a> {
    stdin: &'a Stdin,
    before: Termios,
}

impl<'a> EchoGuard<'a> {
    fn begin(stdin: &'a Stdin) -> Result<Self> {
        let failed = |error: nix::Error| Error::from(std::io::Error::from(error));
        let before = tcgetattr(stdin).map_err(failed)?;
        let mut quiet = before.clone();
        quiet.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(stdin, SetArg::TCSAFLUSH, &quiet).map_err(failed)?;
        Ok(Self { stdin, before })
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        let _ = tcsetattr(self.stdin, SetArg::TCSAFLUSH, &self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &str) -> Result<Zeroizing<String>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        PassphraseArgs { passphrase_file: Some(file.path().to_owned()) }.read(Purpose::Encrypt)
    }

    #[test]
    fn passphrase_is_the_first_line_of_the_file() {
        assert_eq!(*read("correct horse\n").unwrap(), "correct horse");
        assert_eq!(*read(" spaces count \r\nmore\n").unwrap(), " spaces count ");
        for wrong in ["", "\n", "short\n", &"x".repeat(2_000)] {
            assert_eq!(read(wrong).unwrap_err().exit, 2, "{wrong:?}");
        }
        let missing = PassphraseArgs { passphrase_file: Some("/does/not/exist".into()) };
        assert!(missing.read(Purpose::Decrypt).unwrap_err().message.contains("/does/not/exist"));
    }
}
