//! Requests to nodes.

use super::agent::{Agent, Attached};
use super::site::{Home, OPTIONS, service, with_node};
use super::soon;
use crate::{Input, NodeAccess};
use futures::stream::{self, StreamExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::interval;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use warren_core::analysis::checks::{Scrape, Series, SourceProblems, TaskMetrics};
use warren_core::command::Command;
use warren_core::id::{NodeId, TaskId};
use warren_core::objects::service::Actor;
use warren_core::objects::volume::VolumeSize;
use warren_core::spec::{Image, Mount, MountKind, PinnedImage, PullPolicy, VolumeName};
use warren_core::units::Bytes;
use warren_wire::convert::task_metrics;
use warren_wire::internal;
use warren_wire::internal::manager_message::Message as ToAgent;
use warren_wire::internal::relay::Request;
use warren_wire::internal::relay_reply::Reply;
use warren_wire::v1;
use warren_wire::v1::exec_request::Message;

/// The message size and count, which add up to far more than may be in flight.
const PIECE: usize = 64 * 1024;
const PIECES: usize = 1024;
/// Maximum bytes in flight: a stream's flow control windows, plus a few messages.
const IN_FLIGHT_MAX: usize = 8 * 1024 * 1024;

/// A node's response stream.
struct Answer {
    say: mpsc::Sender<internal::RelayReply>,
    ended: Streaming<internal::RelayEnd>,
}

impl Answer {
    async fn begin(node: &Attached, id: &[u8]) -> Result<Self, Status> {
        let (say, said) = mpsc::channel(1);
        let response = Reply::Id(id.to_vec());
        say.send(internal::RelayReply { reply: Some(response) }).await.unwrap();
        let answered = node.leader.clone().reply_to_relay(ReceiverStream::new(said)).await?;
        Ok(Self { say, ended: answered.into_inner() })
    }

    async fn reply(&self, reply: Reply) {
        self.say.send(internal::RelayReply { reply: Some(reply) }).await.unwrap();
    }

    /// Waits until the caller is done with the response.
    async fn ends(&mut self) {
        let ended = soon("the answer ends", self.ended.message()).await;
        assert!(!matches!(ended, Ok(Some(_))), "the leader only ends the stream");
    }
}

/// The next request that an agent receives.
async fn request(node: &mut Attached) -> (Vec<u8>, Request) {
    loop {
        if let Some(ToAgent::Relay(relay)) = node.message().await {
            return (relay.id, relay.request.unwrap());
        }
    }
}

async fn input_of(node: &Attached, id: &[u8]) -> Result<Streaming<v1::ExecRequest>, Status> {
    let request = internal::FetchInputRequest { id: id.to_vec() };
    Ok(node.leader.clone().fetch_input(request).await?.into_inner())
}

fn typed(bytes: Vec<u8>) -> v1::ExecRequest {
    v1::ExecRequest { message: Some(Message::Stdin(bytes)) }
}

/// The number of bytes consumed, once it stops growing.
async fn at_rest(taken: &AtomicUsize) -> usize {
    let mut looks = interval(Duration::from_millis(10));
    let (mut last, mut same) = (0, 0);
    while same < 20 {
        looks.tick().await;
        let now = taken.load(Ordering::SeqCst);
        same = if now == last && now > 0 { same + 1 } else { 0 };
        last = now;
    }
    last
}

fn image() -> Image {
    Image::parse("web:v1").unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_image_is_resolved_by_the_first_node_that_can() {
    let home = Home::new();
    let site = home.start(OPTIONS).await;
    let relay = site.handle.relay();
    let nobody = relay.resolve(&image(), PullPolicy::Missing).await.unwrap_err();
    assert!(nobody.message.contains("no node is up"), "{nobody}");

    let mut first = Agent::new("a").attach(&site).await;
    let mut second = Agent::new("b").attach(&site).await;
    let (wanted, exact) = (image(), format!("web@sha256:{}", "0a".repeat(32)));
    let resolve = relay.resolve(&wanted, PullPolicy::Missing);
    let response = async {
        let (id, asked) = request(&mut first).await;
        let Request::Resolve(asked) = asked else { panic!("{asked:?}") };
        assert_eq!((asked.image.as_str(), asked.pull.as_str()), ("web:v1", "missing"));
        let missing = internal::RelayError { code: 5, message: "no such image".to_owned() };
        Answer::begin(&first, &id).await.unwrap().reply(Reply::Error(missing)).await;
        let (id, _) = request(&mut second).await;
        let mut response = Answer::begin(&second, &id).await.unwrap();
        response.reply(Reply::Pinned(exact.clone())).await;
        response.ends().await;
    };
    let (pinned, ()) = soon("an answer", async { tokio::join!(resolve, response) }).await;
    assert_eq!(pinned, Ok(PinnedImage(exact)));
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_reader_applies_backpressure_without_losing_replies() {
    let (_home, site, mut node) = with_node("a").await;
    let id = node.welcome.node_id.parse().unwrap();
    let relay = site.handle.relay();
    let sent = AtomicUsize::new(0);
    let write = async {
        let (id, _) = request(&mut node).await;
        let mut response = Answer::begin(&node, &id).await.unwrap();
        for at_unix_ns in 0..PIECES as u64 {
            let line =
                v1::LogsResponse { at_unix_ns, line: vec![b'x'; PIECE], ..Default::default() };
            response.reply(Reply::Log(line)).await;
            sent.fetch_add(PIECE, Ordering::SeqCst);
        }
        response.reply(Reply::End(internal::RelayEnd {})).await;
        response.ends().await;
    };
    let read = async {
        let mut replies = relay.logs(id, internal::RelayLogs::default(), "ann").await.unwrap();
        let waiting = at_rest(&sent).await;
        assert!(waiting < IN_FLIGHT_MAX, "{waiting} bytes were taken that nobody has read");
        let mut count = 0;
        while let Some(line) = replies.next().await {
            let Reply::Log(line) = line.unwrap() else { panic!("no line") };
            assert_eq!(line.at_unix_ns, count, "in order");
            count += 1;
        }
        count
    };
    let (count, ()) = soon("all lines", async { tokio::join!(read, write) }).await;
    assert_eq!(count, PIECES as u64);
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_command_applies_backpressure_without_delaying_heartbeats() {
    let (_home, site, mut node) = with_node("a").await;
    let id = node.welcome.node_id.parse().unwrap();
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&taken);
    let pieces = (0..PIECES).map(move |_| {
        counted.fetch_add(PIECE, Ordering::SeqCst);
        Ok(typed(vec![b'x'; PIECE]))
    });
    let input: Input = stream::iter(pieces).boxed();
    let relay = site.handle.relay();
    let exec = relay.exec(id, v1::ExecStart::default(), input);
    let begin = async {
        let (id, _) = request(&mut node).await;
        (Answer::begin(&node, &id).await.unwrap(), id)
    };
    let (replies, (response, id)) = soon("it begins", async { tokio::join!(exec, begin) }).await;
    let mut input = input_of(&node, &id).await.unwrap();
    let waiting = soon("the input waits", at_rest(&taken)).await;
    assert!(waiting < IN_FLIGHT_MAX, "{waiting} bytes were taken that nobody has read");
    node.beat().await;
    while !matches!(node.message().await, Some(ToAgent::HeartbeatAck(_))) {}
    let mut read = 0;
    while let Some(request) = soon("more input", input.message()).await.unwrap() {
        let Some(Message::Stdin(bytes)) = request.message else { panic!("no input") };
        read += bytes.len();
    }
    assert_eq!(read, PIECE * PIECES);
    drop((replies, response));
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_can_respond_only_once_and_only_to_an_open_request() {
    let (_home, site, mut node) = with_node("a").await;
    let id: NodeId = node.welcome.node_id.parse().unwrap();
    let relay = site.handle.relay();
    let refused = async |node: &Attached, id: &[u8]| {
        let (response, input) = (Answer::begin(node, id).await, input_of(node, id).await);
        response.err().map(|status| status.code()) == Some(Code::NotFound)
            && input.err().map(|status| status.code()) == Some(Code::NotFound)
    };
    assert!(refused(&node, &[7; 16]).await, "unknown id");
    assert!(refused(&node, b"short").await, "malformed id");
    let begin = async {
        let (id, asked) = request(&mut node).await;
        assert!(matches!(asked, Request::Exec(_)), "{asked:?}");
        let response = Answer::begin(&node, &id).await.unwrap();
        input_of(&node, &id).await.unwrap();
        assert!(refused(&node, &id).await, "it has already responded");
        (response, id)
    };
    let exec = relay.exec(id, v1::ExecStart::default(), stream::pending().boxed());
    let (replies, (mut response, id)) =
        soon("it begins", async { tokio::join!(exec, begin) }).await;
    let mut replies = replies.unwrap();
    let long = vec![0; PIECE + 1];
    let long = v1::ExecResponse { message: Some(v1::exec_response::Message::Stdout(long)) };
    response.reply(Reply::Exec(long)).await;
    let told = soon("a refusal", replies.next()).await.unwrap().unwrap_err().to_string();
    assert!(told.contains("65537 bytes of output"), "{told}");
    response.ends().await;
    assert!(refused(&node, &id).await, "nobody waits any more");
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn streams_end_when_the_caller_node_or_leader_goes_away() {
    let (_home, site, mut node) = with_node("a").await;
    let id: NodeId = node.welcome.node_id.parse().unwrap();
    let relay = site.handle.relay();
    let open = async |node: &mut Attached| {
        let begin = async {
            let (id, _) = request(node).await;
            Answer::begin(node, &id).await.unwrap()
        };
        let logs = relay.logs(id, internal::RelayLogs::default(), "ann");
        let (replies, response) = soon("it begins", async { tokio::join!(logs, begin) }).await;
        (replies.unwrap(), response)
    };
    let (replies, mut response) = open(&mut node).await;
    drop(replies);
    response.ends().await;

    let (mut replies, _answer) = open(&mut node).await;
    let agent = node.cut();
    let lost = soon("the loss is noticed", replies.next()).await.unwrap().unwrap_err();
    assert!(lost.message.contains("the connection to n1 was lost"), "{lost}");
    assert!(replies.next().await.is_none(), "the stream stays closed");
    let gone = site.published("it is gone", |now| {
        now.observed.nodes.get(&id).is_some_and(|node| !node.connected)
    });
    gone.await;
    let refused = relay.logs(id, internal::RelayLogs::default(), "ann").await.err().unwrap();
    assert!(refused.message.starts_with("a is not connected"), "{refused}");

    let mut node = agent.attach(&site).await;
    let (mut replies, mut response) = open(&mut node).await;
    let ((), lost) = soon("all ends", async { tokio::join!(site.stop(), replies.next()) }).await;
    assert!(lost.unwrap().is_err(), "another leader may answer");
    response.ends().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_reads_the_metrics_of_a_task_once() {
    let (_home, site, mut node) = with_node("a").await;
    let id: NodeId = node.welcome.node_id.parse().unwrap();
    let relay = site.handle.relay();
    let names = ["jobs_total".to_owned()].into();
    let scrapes = [Scrape { target: "9100/metrics".parse().unwrap(), names }];
    let read = relay.read_metrics(id, TaskId(7), &scrapes);
    let values = vec![(Series { name: "jobs_total".to_owned(), ..Series::default() }, 3.0)];
    let wanted = TaskMetrics { task: TaskId(7), values, problems: SourceProblems::default() };
    let response = async {
        let (id, asked) = request(&mut node).await;
        let Request::ReadMetrics(asked) = asked else { panic!("{asked:?}") };
        assert_eq!((asked.task_id.as_str(), asked.scrapes.len()), ("t7", 1));
        let mut response = Answer::begin(&node, &id).await.unwrap();
        response.reply(Reply::TaskMetrics(task_metrics::render(&wanted))).await;
        response.ends().await;
    };
    let (read, ()) = soon("an answer", async { tokio::join!(read, response) }).await;
    assert_eq!(read, Ok(wanted));
    site.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_asks_for_the_size_of_a_volume_and_records_it() {
    let (_home, site, mut node) = with_node("a").await;
    let data = VolumeName::parse("data").unwrap();
    let mut spec = service("db", 1);
    let kind = MountKind::Volume(data.clone());
    spec.template.mounts = vec![Mount::new(kind, "/data")];
    let by = Actor::named("test");
    site.apply(Command::CreateService { spec: Box::new(spec), by }).await.unwrap();
    node.until("it is asked", |agent| !agent.relayed.is_empty()).await;
    let internal::Relay { id, request } = node.agent.relayed.remove(0);
    let volume = warren_wire::convert::volume::render(&data.clone().into());
    let wanted = Request::MeasureVolume(internal::MeasureVolume { volume });
    assert_eq!(request, Some(wanted));

    let mut response = Answer::begin(&node, &id).await.unwrap();
    response.reply(Reply::VolumeSize(internal::VolumeSize { bytes: 7 << 20, partial: true })).await;
    response.ends().await;
    let known = site
        .until("its size is known", |state| state.volume(&data).and_then(|one| one.size).is_some());
    let state = node.during("its size is known", known).await;
    let size = state.volume(&data).and_then(|one| one.size).map(|known| known.size);
    assert_eq!(size, Some(VolumeSize { bytes: Bytes::from_mib(7), is_partial: true }));
    site.stop().await;
}
