//! Black-box tests of the data plane, from the perspective of a node process and of clients.

use super::*;
use crate::control::{SocketName, listen};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use warren_core::id::{NodeId, RevisionNumber, TaskId};
use warren_core::spec::{Protocol, ServiceName};
use warren_core::traffic::{Endpoint, ServiceTraffic};
use warren_wire::convert::traffic;
use warren_wire::internal;

/// The timeout for every wait in these tests.
const DEADLINE: Duration = Duration::from_secs(60);
/// An A query for `web.warren`.
const QUESTION: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x03web\x06warren\0\0\x01\0\x01";

/// A running data plane.
struct Running {
    /// The node's data directory.
    data: TempDir,
    /// Holds the control socket. On a real node, that's inside the data directory.
    _control: TempDir,
    path: PathBuf,
    process: JoinSet<Result<(), StartError>>,
}

/// A fake node process.
struct Node(Channel);

impl Node {
    async fn send(&self, message: Message, sockets: &[&OwnedFd]) {
        let message = ToDataPlane { message: Some(message) };
        let sockets: Vec<_> = sockets.iter().map(|socket| socket.as_fd()).collect();
        self.0.send(&message, &sockets).await.unwrap();
    }

    /// Receives messages until `wanted` matches one.
    async fn wait_for<T>(&self, wanted: impl Fn(&ToNode, usize) -> Option<T>) -> T {
        let heard = async {
            loop {
                let (message, sockets) = self
                    .0
                    .receive::<internal::FromDataPlane>()
                    .await
                    .unwrap()
                    .expect("it is connected");
                if let Some(found) = wanted(&message.message.unwrap(), sockets.len()) {
                    return found;
                }
            }
        };
        timeout(DEADLINE, heard).await.expect("the data plane sends the message")
    }

    async fn hello(&self) -> (DataPlaneHello, usize) {
        self.wait_for(|said, sockets| match said {
            ToNode::Hello(hello) => Some((hello.clone(), sockets)),
            _ => None,
        })
        .await
    }

    /// Sends a view, and waits until it is in use. Returns the drained tasks.
    async fn publish(&self, view: &TrafficView) -> Vec<u64> {
        for part in traffic::encode(traffic::full(view, view.digest())) {
            self.send(Message::Traffic(part), &[]).await;
        }
        self.wait_for(|said, _| match said {
            ToNode::Applied(applied) if applied.epoch == view.epoch => {
                Some(applied.drained_steps.clone())
            }
            _ => None,
        })
        .await
    }

    async fn introduce(&self, data: &Path) {
        let data_dir = OwnedFd::from(std::fs::File::open(data).unwrap());
        self.send(Message::Settings(settings()), &[&data_dir]).await;
    }
}

fn settings() -> DataPlaneSettings {
    let dns = internal::DnsSettings { workers: 1, ..internal::DnsSettings::default() };
    let program = "1".to_owned();
    DataPlaneSettings { node_id: 1, program, dns: Some(dns), ..DataPlaneSettings::default() }
}

impl Running {
    /// Starts a data plane, and connects to it.
    async fn start() -> (Self, Node) {
        let (data, control) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = control.path().join("1");
        let listener = Listener::from_fd(listen(&path).unwrap()).unwrap();
        let mut process = JoinSet::new();
        process.spawn(async move {
            let first = first_settings(&listener).await?;
            let Some((connection, settings, data_dir)) = first else { return Ok(()) };
            let recorder = PrometheusBuilder::new().build_recorder().handle();
            let cores = NonZeroUsize::MIN;
            DataPlane::new(connection, settings, data_dir, recorder, cores)?.run(&listener).await
        });
        let running = Self { data, _control: control, path, process };
        let (node, hello) = running.connect().await;
        assert_eq!((hello.program.as_str(), hello.epoch), ("", 0));
        node.introduce(running.data.path()).await;
        (running, node)
    }

    async fn connect(&self) -> (Node, DataPlaneHello) {
        let node = Node(Channel::connect(&self.path).await.unwrap());
        let (hello, sockets) = node.hello().await;
        assert_eq!(hello.sockets.len(), sockets);
        (node, hello)
    }

    /// Waits for the data plane to exit.
    async fn end(mut self) {
        let ended =
            timeout(DEADLINE, self.process.join_next()).await.expect("the data plane exits");
        ended.unwrap().unwrap().unwrap();
    }
}

/// A view in which `web` has one task, if any.
fn view(epoch: u64, task: Option<u64>) -> TrafficView {
    let endpoint = |task| Endpoint {
        task: TaskId(task),
        revision: RevisionNumber(1),
        node: NodeId(1),
        address: Ipv4Addr::new(10, 210, 0, 7),
        ready: true,
    };
    let endpoints = task.into_iter().map(endpoint).collect();
    let web = ServiceTraffic { endpoints, ..ServiceTraffic::default() };
    let services = [(ServiceName::parse("web").unwrap(), Arc::new(web))].into();
    TrafficView { epoch, zone: "warren".to_owned(), services, ..TrafficView::default() }
}

/// Opens the sockets of a DNS address.
fn dns() -> (SocketAddr, Vec<internal::DataPlaneSocket>, Vec<OwnedFd>) {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let sockets = warren_dns::Sockets::bind(any, NonZeroUsize::MIN).unwrap();
    let address = sockets.address();
    let name = |protocol| {
        let name = SocketName { purpose: internal::SocketUse::Dns, address, protocol, index: 0 };
        name.render()
    };
    (address, vec![name(Protocol::Tcp), name(Protocol::Udp)], sockets.into_fds())
}

/// Resolves `web` and returns the number of addresses.
async fn ask(dns: SocketAddr) -> u8 {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.send_to(QUESTION, dns).await.unwrap();
    let mut response = [0; 512];
    timeout(DEADLINE, socket.recv(&mut response)).await.expect("dns answers").unwrap();
    response[7]
}

#[tokio::test]
async fn state_survives_a_node_process_restart() {
    let (running, node) = Running::start().await;
    let (address, add, sockets) = dns();
    let change = internal::SocketChange { add: add.clone(), close: Vec::new() };
    node.send(Message::Sockets(change), &sockets.iter().collect::<Vec<_>>()).await;
    drop(sockets);
    node.publish(&view(3, Some(7))).await;
    assert_eq!(ask(address).await, 1);
    drop(node);
    assert_eq!(ask(address).await, 1, "DNS works without the node process");

    let (node, hello) = running.connect().await;
    assert_eq!((hello.program.as_str(), hello.epoch, &hello.sockets), ("1", 3, &add));
    node.introduce(running.data.path()).await;
    let close = add[..1].to_vec();
    node.send(Message::Sockets(internal::SocketChange { add: Vec::new(), close }), &[]).await;
    let start = Instant::now();
    while UdpSocket::bind(address).is_err() {
        assert!(start.elapsed() < DEADLINE, "{address} is still open");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node.send(Message::Exit(internal::Exit {}), &[]).await;
    running.end().await;
}

#[tokio::test]
async fn a_task_without_clients_is_reported_as_drained() {
    let (_running, node) = Running::start().await;
    // Clients may have resolved task 6 through the previous data plane.
    node.publish(&view(1, Some(6))).await;
    node.publish(&view(2, Some(7))).await;
    assert_eq!(node.publish(&view(3, None)).await, [7]);
}

#[tokio::test]
async fn traffic_data_from_a_newer_node_process_needs_no_digest() {
    let (_running, node) = Running::start().await;
    let newer = internal::Traffic { digest: Vec::new(), ..traffic::full(&view(3, None), [0; 32]) };
    node.send(Message::Traffic(traffic::encode(newer).remove(0)), &[]).await;
    node.wait_for(|said, _| match said {
        ToNode::Applied(applied) => (applied.epoch == 3).then_some(()),
        _ => None,
    })
    .await;
}

#[tokio::test]
async fn certificates_are_acknowledged_and_survive_the_node_process() {
    let (running, node) = Running::start().await;
    let (token, key_authorization) = ("abc".to_owned(), "abc.key".to_owned());
    let challenges = vec![internal::AcmeChallenge { token, key_authorization }];
    let sent =
        internal::Certificates { challenges, digest: vec![7], ..internal::Certificates::default() };
    node.send(Message::Certificates(sent.clone()), &[]).await;
    let digest = node.wait_for(|said, _| match said {
        ToNode::CertificatesApplied(applied) => Some(applied.digest.clone()),
        _ => None,
    });
    assert_eq!(digest.await, [7]);
    drop(node);
    let (_, hello) = running.connect().await;
    assert_eq!(hello.certificates, Some(sent));
}

#[tokio::test]
async fn metrics_are_returned_on_request() {
    let (_running, node) = Running::start().await;
    node.send(Message::Metrics(internal::MetricsRequest {}), &[]).await;
    let text = node.wait_for(|said, _| match said {
        ToNode::Metrics(text) => Some(text.clone()),
        _ => None,
    });
    assert!(text.await.contains("\nwarren_client_connections 0\n"));
}

#[tokio::test]
async fn invalid_messages_only_close_the_connection() {
    let (running, node) = Running::start().await;
    node.publish(&view(3, Some(7))).await;
    let wrong_digest = traffic::full(&view(4, None), [0; 32]);
    let changes = traffic::changes(&view(3, Some(7)), &view(4, None), view(4, None).digest());
    let part = |message| traffic::encode(message).remove(0);
    let (_, add, _) = dns();
    for (what, has_settings, message) in [
        ("no settings", false, Message::Retire(internal::Retire {})),
        ("a wrong digest", true, Message::Traffic(part(wrong_digest))),
        ("changes to unknown data", true, Message::Traffic(part(changes.unwrap()))),
        ("no traffic data", true, Message::Traffic(vec![0xff])),
        (
            "names without sockets",
            true,
            Message::Sockets(internal::SocketChange { add, close: Vec::new() }),
        ),
        ("an endless lease", true, Message::Lease(internal::TrafficLease { until_ns: u64::MAX })),
    ] {
        let (node, hello) = running.connect().await;
        assert_eq!(hello.epoch, 3, "{what}");
        if has_settings {
            node.introduce(running.data.path()).await;
        }
        node.send(message, &[]).await;
        let receive = || node.0.receive::<internal::FromDataPlane>();
        let ended = async { while let Ok(Some(_)) = receive().await {} };
        timeout(DEADLINE, ended).await.expect(what);
    }
}

#[tokio::test]
async fn data_plane_exits_when_its_data_directory_is_deleted() {
    let (running, node) = Running::start().await;
    node.publish(&view(1, None)).await;
    drop(node);
    std::fs::remove_dir(running.data.path()).unwrap();
    running.end().await;
}
