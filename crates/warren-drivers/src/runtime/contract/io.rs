//! Checks of logs and exec.

use crate::runtime::contract::{Bench, Broken, Checked, Fixture, ensure, within};
use crate::runtime::{
    ContainerKey, ContainerRuntime, ExecSession, ExecSpec, LOG_LINE_BYTES_MAX, LogLine, LogOptions,
    OutputStream, RuntimeError, TtySize,
};
use futures::{StreamExt, TryStreamExt};
use std::convert::Infallible;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncWriteExt;

/// A container's whole log.
pub(super) async fn all(
    runtime: &dyn ContainerRuntime,
    id: &ContainerKey,
) -> Result<Vec<LogLine>, Broken> {
    some(runtime, id, LogOptions::default()).await
}

async fn some(
    runtime: &dyn ContainerRuntime,
    id: &ContainerKey,
    options: LogOptions,
) -> Result<Vec<LogLine>, Broken> {
    let lines = runtime.logs(id, options).await?;
    Ok(within("the end of the log", lines.try_collect::<Vec<_>>()).await??)
}

fn texts(lines: &[LogLine], from: OutputStream) -> Vec<String> {
    let lines = lines.iter().filter(|line| line.stream == from);
    lines.map(|line| String::from_utf8_lossy(&line.bytes).into_owned()).collect()
}

/// Each log line has its stream and time. A reader can ask for the last lines, and for those since
/// a given time.
pub async fn logs_have_lines_streams_and_timestamps(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let begin = SystemTime::now() - Duration::from_secs(2);
    let id = bench.run(&bench.spec(1, &["lines", "20"])).await?;
    bench.end(&id).await?;
    let lines = all(&*bench.runtime, &id).await?;
    let wanted = |word: &str| (0..20).map(|i| format!("{word} {i}")).collect::<Vec<_>>();
    ensure!(texts(&lines, OutputStream::Stdout) == wanted("out"), "{lines:?}");
    ensure!(texts(&lines, OutputStream::Stderr) == wanted("err"), "{lines:?}");
    let in_time = |line: &LogLine| line.at >= begin && line.at <= SystemTime::now();
    ensure!(lines.iter().all(in_time), "{lines:?}");

    let tail = LogOptions { tail: Some(5), ..LogOptions::default() };
    let last = some(&*bench.runtime, &id, tail).await?;
    ensure!(last == lines[lines.len() - 5..], "{last:?}");
    let since = lines[30].at;
    let recent =
        some(&*bench.runtime, &id, LogOptions { since: Some(since), ..LogOptions::default() });
    let recent = recent.await?;
    let wanted: Vec<_> = lines.iter().filter(|line| line.at >= since).cloned().collect();
    ensure!(recent == wanted, "{recent:?} instead of {wanted:?}");
    let none = LogOptions { tail: Some(0), ..LogOptions::default() };
    ensure!(some(&*bench.runtime, &id, none).await?.is_empty(), "a tail of nothing is not empty");
    bench.runtime.remove(&id).await?;
    let gone = bench.runtime.logs(&id, LogOptions::default()).await.err();
    ensure!(matches!(gone, Some(RuntimeError::NotFound { .. })), "{gone:?}");
    Ok(())
}

/// A reader that follows a log gets the existing lines, the new ones, and the end.
pub async fn logs_follow_until_the_end(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["tick", "5", "100"])).await?;
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let lines = bench.runtime.logs(&id, options).await?;
    let lines: Vec<_> = within("the end of the task", lines.try_collect::<Vec<_>>()).await??;
    let wanted: Vec<_> = (0..5).map(|i| format!("tick {i}")).collect();
    ensure!(texts(&lines, OutputStream::Stdout) == wanted, "{lines:?}");
    let span = lines[4].at.duration_since(lines[0].at)?;
    ensure!(span >= Duration::from_millis(350), "times are not those of the lines: {span:?}");
    let exit = bench.end(&id).await?;
    ensure!(exit.code == Some(0), "{exit:?}");

    // Even if the task never exits, the reader gets its lines immediately and can stop reading.
    let id = bench.run(&bench.spec(2, &["sleep"])).await?;
    let options = LogOptions { follow: true, tail: Some(10), since: None };
    let mut lines = bench.runtime.logs(&id, options).await?;
    let first = within("the first line", lines.next()).await?;
    let first = first.ok_or_else(|| Broken::new("the log of a running task ended"))??;
    ensure!(&first.bytes[..] == b"ready", "{first:?}");
    Ok(())
}

/// Only lines over the limit are split, nothing is lost, and lines don't have to be valid UTF-8.
pub async fn logs_cut_long_lines_and_keep_bytes(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["long", "100000"])).await?;
    bench.end(&id).await?;
    let lines = all(&*bench.runtime, &id).await?;
    let longest = lines.iter().map(|line| line.bytes.len()).max();
    ensure!(longest == Some(LOG_LINE_BYTES_MAX), "{longest:?}");
    let begin = lines.iter().position(|line| line.bytes.starts_with(b"xxx"));
    let pieces = lines.iter().skip(begin.unwrap_or_default());
    let pieces = pieces.take_while(|line| line.bytes.starts_with(b"x"));
    let whole: usize = pieces.map(|line| line.bytes.len()).sum();
    ensure!(whole == 100_000, "{whole} bytes of 100000");
    let last = lines.last().map(|line| line.bytes.clone()).unwrap_or_default();
    // Docker's log driver writes JSON, which has the replacement character in place of an invalid
    // byte.
    let kept = &last[..] == b"end \xff." || last[..] == *"end \u{fffd}.".as_bytes();
    ensure!(kept, "{last:?}");
    Ok(())
}

async fn talk(session: ExecSession) -> Result<(String, String, i32), Broken> {
    let mut output = session.output;
    let mut out = Vec::new();
    let mut err = Vec::new();
    while let Some(chunk) = within("the end of the output", output.next()).await? {
        let chunk = chunk?;
        match chunk.stream {
            OutputStream::Stdout => out.extend_from_slice(&chunk.bytes),
            OutputStream::Stderr => err.extend_from_slice(&chunk.bytes),
        }
    }
    let code = within("the exit code", session.control.wait()).await??;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok((text(out), text(err), code))
}

impl Bench<'_> {
    fn command(&self, args: &[&str]) -> ExecSpec {
        let args = args.iter().map(|word| (*word).to_owned());
        let command = std::iter::once(self.fixture.program()).chain(args).collect();
        ExecSpec { command, ..ExecSpec::default() }
    }
}

/// A command has both output streams, an exit code, and the task's environment in addition to its
/// own.
pub async fn exec_returns_output_and_exit_code(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(4, &["sleep"])).await?;
    let session = bench.runtime.exec(&id, bench.command(&["lines", "2", "5"])).await?;
    ensure!(session.stdin.is_none(), "there is input that nobody asked for");
    let (out, err, code) = talk(session).await?;
    ensure!(out == "out 0\nout 1\n" && err == "err 0\nerr 1\n" && code == 5, "{out}{err}{code}");

    let mut spec = bench.command(&["show"]);
    spec.env.insert("EXTRA".into(), "yes".into());
    let (out, _, code) = talk(bench.runtime.exec(&id, spec).await?).await?;
    for wanted in ["env EXTRA=yes", "env WARREN_TASK=t4"] {
        ensure!(out.lines().any(|line| line == wanted) && code == 0, "{wanted:?}: {out}");
    }
    let absent = ExecSpec { command: vec!["/no/such/program".into()], ..ExecSpec::default() };
    let (out, err, code) = talk(bench.runtime.exec(&id, absent).await?).await?;
    ensure!(code == 127, "{code}");
    ensure!(format!("{out}{err}").contains("/no/such/program"), "{out}{err}");
    Ok(())
}

/// A command receives its input, followed by EOF.
pub async fn a_command_reads_its_input(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["sleep"])).await?;
    let spec = ExecSpec { stdin: true, ..bench.command(&["cat"]) };
    let mut session = bench.runtime.exec(&id, spec).await?;
    let mut stdin = session.stdin.take().ok_or_else(|| Broken::new("there is no input"))?;
    stdin.write_all(b"one\ntwo\n").await?;
    stdin.shutdown().await?;
    drop(stdin);
    let (out, err, code) = talk(session).await?;
    ensure!(out == "one\ntwo\n" && err == "end\n" && code == 3, "{out}{err}{code}");
    // Without input, the command sees EOF immediately.
    let (out, err, code) = talk(bench.runtime.exec(&id, bench.command(&["cat"])).await?).await?;
    ensure!(out.is_empty() && err == "end\n" && code == 3, "{out}{err}{code}");
    Ok(())
}

/// The size and number of writes.
const PIECE: usize = 64 * 1024;
const PIECES: usize = 1024;
/// How much input a runtime may buffer while the command isn't reading.
const BUFFERED_MAX: usize = 16 * 1024 * 1024;
/// A write that takes longer than this is considered blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// Both input and output have backpressure, and nothing is lost.
pub async fn exec_input_has_backpressure(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["sleep"])).await?;
    let spec = ExecSpec { stdin: true, ..bench.command(&["copy"]) };
    let mut session = bench.runtime.exec(&id, spec).await?;
    let mut stdin = session.stdin.take().ok_or_else(|| Broken::new("there is no input"))?;
    let piece = vec![b'x'; PIECE];
    let mut taken = 0;
    // Nobody reads the command's output, so it stops reading its input.
    while let Ok(written) = tokio::time::timeout(BLOCKED_AFTER, stdin.write(&piece)).await {
        taken += written?;
        ensure!(taken < BUFFERED_MAX, "{taken} bytes were taken, and the command reads nothing");
    }
    let write = async {
        for _ in 0..PIECES {
            stdin.write_all(&piece).await?;
        }
        stdin.shutdown().await?;
        drop(stdin);
        Ok::<_, Broken>(())
    };
    let (written, talked) = futures::future::join(write, talk(session)).await;
    let ((), (out, _, code)) = (written?, talked?);
    let wanted = taken + PIECE * PIECES;
    ensure!(out.len() == wanted && code == 0, "{} bytes of {wanted}, {code}", out.len());
    Ok(())
}

/// It isn't a failure if a command exits before consuming all of its input.
pub async fn a_command_may_stop_reading(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["sleep"])).await?;
    let spec = ExecSpec { stdin: true, ..bench.command(&["head"]) };
    let mut session = bench.runtime.exec(&id, spec).await?;
    let mut stdin = session.stdin.take().ok_or_else(|| Broken::new("there is no input"))?;
    let write = async {
        while stdin.write_all(&[b'x'; PIECE]).await.is_ok() {}
        std::future::pending::<Infallible>().await
    };
    let (out, err, code) = tokio::select! {
        talked = talk(session) => talked?,
        never = write => match never {},
    };
    ensure!(out == "x" && err.is_empty() && code == 0, "{out:?} {err:?} {code}");
    Ok(())
}

/// A command with a terminal detects it, echoes its input, and can be resized.
pub async fn a_command_on_a_terminal(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["sleep"])).await?;
    let size = TtySize { rows: 30, columns: 100 };
    let spec = ExecSpec { stdin: true, tty: Some(size), ..bench.command(&["terminal"]) };
    let mut session = bench.runtime.exec(&id, spec).await?;
    session.control.resize(TtySize { rows: 40, columns: 120 }).await?;
    let mut stdin = session.stdin.take().ok_or_else(|| Broken::new("there is no input"))?;
    stdin.write_all(b"typed\n").await?;
    let (out, err, code) = talk(session).await?;
    ensure!(out.contains("terminal true true true"), "{out:?}");
    ensure!(out.contains("read typed"), "{out:?}");
    ensure!(err.is_empty() && code == 0, "{err:?} {code}");
    let plain = bench.runtime.exec(&id, bench.command(&["cat"])).await?;
    let refused = plain.control.resize(size).await;
    ensure!(matches!(refused, Err(RuntimeError::Refused { .. })), "{refused:?}");
    drop(stdin);
    Ok(())
}

/// A command fails if the task is not running.
pub async fn a_command_needs_a_running_task(fixture: &dyn Fixture) -> Checked {
    let bench = Bench::new(fixture).await?;
    let id = bench.run(&bench.spec(1, &["exit", "0"])).await?;
    bench.end(&id).await?;
    let refused = bench.runtime.exec(&id, bench.command(&["show"])).await.err();
    ensure!(matches!(refused, Some(RuntimeError::Conflict { .. })), "{refused:?}");
    bench.runtime.remove(&id).await?;
    let gone = bench.runtime.exec(&id, bench.command(&["show"])).await.err();
    ensure!(matches!(gone, Some(RuntimeError::NotFound { .. })), "{gone:?}");
    Ok(())
}
