//! Requests relayed from the leader to the node.

use super::manager::{Answer, Input as Typed, Session};
use super::{Machine, task};
use futures::StreamExt;
use futures::stream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::interval;
use warren_wire::internal;
use warren_wire::internal::relay::Request as Ask;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::v1::exec_request::Message as Input;
use warren_wire::v1::exec_response::Message as Output;
use warren_wire::v1::{self, ExecRequest};

async fn two_tasks(machine: &Machine) -> (super::Manager, super::Running, Session) {
    let (manager, agent, mut session) = machine.up().await;
    session.snapshot(1, &[task(1, 5), task(2, 5)], None).await;
    session.until_ready(1).await;
    session.until_ready(2).await;
    (manager, agent, session)
}

fn lines(replies: &[Reply]) -> Vec<String> {
    let line = |reply: &Reply| match reply {
        Reply::Log(log) if log.problem.is_empty() => {
            Some(format!("{} {}", log.task, String::from_utf8_lossy(&log.line)))
        }
        Reply::Log(log) => Some(format!("{}: {}", log.task_id, log.problem)),
        Reply::Live(_) => Some("live".to_owned()),
        _ => None,
    };
    replies.iter().filter_map(line).collect()
}

fn logs(follow: bool, tail: Option<u32>) -> Ask {
    let task_ids = ["t1", "t2", "t9"].map(str::to_owned).to_vec();
    Ask::Logs(internal::RelayLogs { task_ids, follow, tail, ..Default::default() })
}

#[tokio::test(start_paused = true)]
async fn logs_of_several_tasks_come_in_the_order_they_were_written() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    for (task, text) in [(1, "a"), (2, "b"), (2, "c"), (1, "d")] {
        machine.sim.write(task, text);
    }
    let missing = "t9: it has no container on this node";
    for (tail, wanted) in [
        (None, &[missing, "web.1 a", "web.2 b", "web.2 c", "web.1 d"][..]),
        (Some(1), &[missing, "web.2 c", "web.1 d"]),
    ] {
        let mut response = manager.ask(&mut session, logs(false, tail)).await;
        let replies = session.during("all lines", response.all()).await;
        assert_eq!(lines(&replies), wanted);
    }
}

#[tokio::test(start_paused = true)]
async fn followed_logs_replay_in_order_and_survive_a_restart() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    for (task, text) in [(2, "first"), (1, "second"), (2, "third")] {
        machine.sim.write(task, text);
    }
    let mut response = manager.ask(&mut session, logs(true, None)).await;
    let mut next = async |session: &mut Session| {
        let reply = session.during("a line", response.next()).await;
        lines(&[reply.expect("it continues")]).concat()
    };
    let missing = "t9: it has no container on this node";
    for wanted in [missing, "web.2 first", "web.1 second", "web.2 third", "live"] {
        assert_eq!(next(&mut session).await, wanted);
    }
    machine.sim.write(1, "fourth");
    assert_eq!(next(&mut session).await, "web.1 fourth");
    machine.sim.crash(1, 1, true);
    session.until_status(1, "it runs again", |s| s.ready && s.restarts == 1).await;
    machine.sim.write(1, "after");
    assert_eq!(next(&mut session).await, "web.1 after");
}

fn start(task: &str, command: &[&str], interactive: bool) -> Ask {
    Ask::Exec(v1::ExecStart {
        task_id: task.to_owned(),
        command: command.iter().map(ToString::to_string).collect(),
        interactive,
        ..Default::default()
    })
}

fn typed(parts: Vec<Input>) -> Typed {
    let parts = parts.into_iter().map(|part| Ok(ExecRequest { message: Some(part) }));
    stream::iter(parts).chain(stream::pending()).boxed()
}

fn written(replies: &[Reply]) -> Vec<u8> {
    let outputs = replies.iter().filter_map(|reply| match reply {
        Reply::Exec(v1::ExecResponse { message: Some(Output::Stdout(bytes)) }) => Some(&bytes[..]),
        _ => None,
    });
    outputs.collect::<Vec<_>>().concat()
}

fn code(code: i32) -> Reply {
    Reply::Exec(v1::ExecResponse { message: Some(Output::ExitCode(code)) })
}

#[tokio::test(start_paused = true)]
async fn exec_relays_input_output_and_exit_code() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let parts = ["one ", "two"].map(|part| Input::Stdin(part.into()));
    let end = Input::StdinEnd(v1::ExecEnd {});
    let input = typed(parts.into_iter().chain([end]).collect());
    let mut response = manager.ask_with(&mut session, start("t1", &["cat"], true), input).await;
    let replies = session.during("its output", response.all()).await;
    assert_eq!(written(&replies), b"one two");

    let mut response = manager.ask(&mut session, start("t2", &["exit", "7"], false)).await;
    let replies = session.during("its code", response.all()).await;
    assert_eq!(replies, [code(7), Reply::End(internal::RelayEnd {})]);
}

/// The size and number of input chunks: far more in total than may be in flight.
const PIECE: usize = 64 * 1024;
const PIECES: usize = 1024;
/// Maximum input in flight: the flow-control windows of two streams, plus a few chunks.
const IN_FLIGHT_MAX: usize = 8 * 1024 * 1024;

/// Input that counts how many bytes have been consumed.
fn counted(taken: &Arc<AtomicUsize>) -> Typed {
    let taken = Arc::clone(taken);
    let pieces = (0..PIECES).map(move |_| {
        taken.fetch_add(PIECE, Ordering::SeqCst);
        Ok(ExecRequest { message: Some(Input::Stdin(vec![b'x'; PIECE])) })
    });
    let end = ExecRequest { message: Some(Input::StdinEnd(v1::ExecEnd {})) };
    stream::iter(pieces).chain(stream::iter([Ok(end)])).chain(stream::pending()).boxed()
}

/// The number of bytes consumed, once it stops growing.
async fn at_rest(taken: &AtomicUsize) -> usize {
    let mut ticks = interval(Duration::from_millis(10));
    let (mut last, mut same) = (0, 0);
    while same < 20 {
        ticks.tick().await;
        let now = taken.load(Ordering::SeqCst);
        same = if now == last && now > 0 { same + 1 } else { 0 };
        last = now;
    }
    last
}

#[tokio::test(start_paused = true)]
async fn slow_reader_applies_backpressure_without_data_loss() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let taken = Arc::default();
    let ask = start("t1", &["cat"], true);
    let mut response: Answer = manager.ask_with(&mut session, ask, counted(&taken)).await;
    // Nobody reads the output of `cat`, so it stops reading its input.
    let waiting = session.during("the input waits", at_rest(&taken)).await;
    assert!(waiting < IN_FLIGHT_MAX, "{waiting} bytes were taken that nobody has read");
    let read = async {
        let mut read = 0;
        loop {
            let reply = response.next().await.unwrap();
            if reply == code(0) {
                return read;
            }
            read += written(&[reply]).len();
            let in_flight = taken.load(Ordering::SeqCst) - read;
            assert!(in_flight < IN_FLIGHT_MAX, "{in_flight} bytes are in flight");
        }
    };
    assert_eq!(session.during("all of it", read).await, PIECE * PIECES);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_stops_reading_ends_its_input_quietly() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let taken = Arc::default();
    let ask = start("t1", &["head"], true);
    let mut response = manager.ask_with(&mut session, ask, counted(&taken)).await;
    let replies = session.during("its end", response.all()).await;
    assert_eq!(written(&replies), b"x");
    assert_eq!(replies[replies.len() - 2..], [code(0), Reply::End(internal::RelayEnd {})]);
}

#[tokio::test(start_paused = true)]
async fn stuck_command_is_killed_when_its_caller_disconnects() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let taken = Arc::default();
    let ask = start("t1", &["stuck"], true);
    let response = manager.ask_with(&mut session, ask, counted(&taken)).await;
    session.during("the input waits", at_rest(&taken)).await;
    assert_eq!(machine.sim.world().commands, 1);
    drop(response);
    let ended = machine.sim.until("it is killed", |world| world.commands == 0);
    session.during("it is killed", ended).await;
}

#[tokio::test(start_paused = true)]
async fn refusals_carry_a_code_and_a_reason() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let resolve = |image: &str| {
        Ask::Resolve(internal::ResolveImage {
            image: image.to_owned(),
            pull: "missing".into(),
            login: None,
        })
    };
    let asks = [
        (start("t9", &["exit", "0"], false), 9, "t9 does not run on this node now"),
        (start("t1", &[], false), 3, "there is no command to run: name an executable"),
        (start("t1", &["nonsense"], false), 9, "nonsense: not found"),
        (resolve("missing"), 5, "image missing is missing: nobody has it: check the name"),
    ];
    for (ask, code, message) in asks {
        let mut response = manager.ask(&mut session, ask).await;
        let error = internal::RelayError { code, message: message.to_owned() };
        let replies = session.during("a refusal", response.all()).await;
        assert_eq!(replies, [Reply::Error(error)]);
    }
    let mut response = manager.ask(&mut session, resolve("web:v2")).await;
    let replies = session.during("an answer", response.all()).await;
    assert_eq!(replies[0], Reply::Pinned("sha256:web:v2".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_measured_by_the_runtime_and_deleted_from_it() {
    let machine = Machine::new();
    let (mut manager, _agent, mut session) = two_tasks(&machine).await;
    let data = warren_core::spec::VolumeName::parse("data").unwrap();
    let data = warren_wire::convert::volume::render(&data.into());
    let measure = Ask::MeasureVolume(internal::MeasureVolume { volume: data.clone() });
    let mut response = manager.ask(&mut session, measure).await;
    let replies = session.during("it is measured", response.all()).await;
    let size = internal::VolumeSize { bytes: 7 << 20, partial: false };
    assert_eq!(replies, [Reply::VolumeSize(size), Reply::End(internal::RelayEnd {})]);
    let remove = |volume| Ask::RemoveVolume(internal::RemoveVolume { volume });
    let mut response = manager.ask(&mut session, remove(data.clone())).await;
    let replies = session.during("it is deleted", response.all()).await;
    assert_eq!(replies, [Reply::End(internal::RelayEnd {})]);
    let removed = machine.sim.world().volumes_removed.clone();
    assert_eq!(removed.iter().map(ToString::to_string).collect::<Vec<_>>(), ["data"]);
    let mut traversal = data;
    let at = traversal.windows(4).position(|window| window == b"data").unwrap();
    traversal[at..at + 4].copy_from_slice(b"../d");
    let mut response = manager.ask(&mut session, remove(traversal)).await;
    let refused = session.during("a refusal", response.all()).await;
    assert!(matches!(&refused[..], [Reply::Error(error)] if error.code == 3), "{refused:?}");
}
