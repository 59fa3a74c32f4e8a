//! The server as its users and its orchestrator see it: a process on a port.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const WEB: &str = env!("CARGO_BIN_EXE_web");
const DEADLINE: Duration = Duration::from_secs(60);
/// Where a language model answers.
const ANSWERS: &str = "/v1/chat/completions";

struct Web {
    child: Child,
    stdout: BufReader<ChildStdout>,
    address: String,
}

impl Drop for Web {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn start(environment: &[(&str, &str)]) -> Web {
    let mut child = Command::new(WEB)
        .env_clear()
        .envs([("WARREN_ADDRESS", "127.0.0.1"), ("PORT", "0"), ("VERSION", "v7")])
        .envs(environment.iter().copied())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the server starts");
    let stdout = BufReader::new(child.stdout.take().expect("piped"));
    let mut web = Web { child, stdout, address: String::new() };
    web.address = web.line().rsplit(' ').next().expect("an address").to_owned();
    web
}

impl Web {
    fn ask(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let stream = TcpStream::connect(&self.address).expect("it accepts");
        exchange(stream, method, path, body)
    }

    /// The next line that it prints.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("it prints");
        line.trim().to_owned()
    }

    fn terminate(&self) {
        self.send(Signal::SIGTERM);
    }

    fn send(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.child.id()).expect("a pid"));
        kill(pid, signal).expect("it is there");
    }

    fn wait(&mut self) -> ExitStatus {
        let start = Instant::now();
        while start.elapsed() < DEADLINE {
            if let Some(status) = self.child.try_wait().expect("a child") {
                return status;
            }
            std::thread::yield_now();
        }
        panic!("it did not end within {DEADLINE:?}");
    }
}

fn exchange(mut stream: TcpStream, method: &str, path: &str, body: &str) -> (u16, String) {
    stream.set_read_timeout(Some(DEADLINE)).expect("a time-out");
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    let status = response.split(' ').nth(1).expect("a status").parse().expect("a number");
    (status, response.split("\r\n\r\n").nth(1).unwrap_or_default().to_owned())
}

fn client(arguments: &[&str]) -> Output {
    Command::new(WEB).args(arguments).output().expect("the client runs")
}

// req: D16, E25, E26, E28
#[test]
fn it_says_who_it_is() {
    let web = start(&[("WARREN_TASK", "web.1")]);
    let (status, body) = web.ask("GET", "/", "");
    assert_eq!(status, 200);
    assert!(body.contains(r#""version":"v7","task":"web.1","hostname":""#), "{body}");
    assert_eq!(web.ask("GET", "/health", ""), (200, health("healthy")));
    assert_eq!(web.ask("GET", "/ready", ""), (200, health("ready")));
    assert_eq!(web.ask("POST", "/echo", "hello"), (200, "hello".to_owned()));
    let (status, body) = web.ask("POST", "/items", "");
    assert_eq!((status, body.as_str()), (201, "{\"id\":1,\"queued\":1}\n"));
    assert_eq!(web.ask("GET", "/nowhere", "").0, 404);
    assert_eq!(web.ask("DELETE", "/", "").0, 405);
}

fn health(word: &str) -> String {
    format!("{{\"status\":\"{word}\",\"version\":\"v7\"}}\n")
}

// req: E27, D35
#[test]
fn its_metrics_count_what_users_see() {
    let web = start(&[("FAULT_ERROR_RATE", "0.5")]);
    let failed = (0..10).filter(|_| web.ask("GET", "/", "").0 == 500).count();
    assert_eq!(failed, 5);
    let (_, page) = web.ask("GET", "/metrics", "");
    for line in [
        "http_requests_total{status=\"200\",version=\"v7\"} 5",
        "http_requests_total{status=\"500\",version=\"v7\"} 5",
        "request_duration_seconds_count{version=\"v7\"} 10",
    ] {
        assert!(page.lines().any(|found| found == line), "no `{line}` in\n{page}");
    }
}

#[test]
fn faults_can_be_switched_while_it_runs() {
    let web = start(&[]);
    let (status, body) = web.ask("POST", "/admin/faults", "unhealthy=true&never_ready=1");
    assert_eq!(status, 200, "{body}");
    assert_eq!(web.ask("GET", "/health", "").0, 503);
    assert_eq!(web.ask("GET", "/ready", "").0, 503);
    assert_eq!(web.ask("POST", "/admin/faults", "unhealthy=false").0, 200);
    assert_eq!(web.ask("GET", "/health", "").0, 200);
    let (status, body) = web.ask("POST", "/admin/faults", "sickly=1");
    assert_eq!(status, 400);
    assert!(body.contains("unhealthy"), "{body}");
    assert_eq!(web.ask("POST", "/admin/faults", "queue_stall=1").0, 200);
    for id in 1..=3 {
        assert!(web.ask("POST", "/items", "").1.contains(&format!("\"id\":{id},")));
    }
    assert!(web.ask("GET", "/metrics", "").1.contains("offline_queue_depth{version=\"v7\"} 3"));
}

#[test]
fn its_streams_last_until_it_is_told_to_stop() {
    let mut web = start(&[("WARREN_TASK", "web.1")]);
    let open = |path: &str| {
        let stream = TcpStream::connect(&web.address).expect("it accepts");
        stream.set_read_timeout(Some(DEADLINE)).expect("a time-out");
        let key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
        write!(&stream, "GET {path} HTTP/1.1\r\n{key}\r\n\r\n").expect("it reads");
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).expect("it answers"), 0, "{head}");
        }
        assert!(head.contains("X-Version: v7\r\nX-Task: web.1\r\n"), "{head}");
        (head, stream)
    };
    let (head, mut events) = open("/events");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    for number in 1..=2 {
        let mut event = String::new();
        events.read_line(&mut event).expect("an event");
        assert_eq!(event, format!("data: {number}\n"));
        events.read_line(&mut event).expect("its end");
    }
    let (head, mut socket) = open("/socket");
    assert!(head.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{head}");
    let mut reply = [0; 7];
    socket.get_mut().write_all(b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58").expect("it reads");
    socket.read_exact(&mut reply).expect("a message");
    assert_eq!(&reply, b"\x81\x05Hello");
    web.terminate();
    for mut stream in [events, socket] {
        stream.read_to_end(&mut Vec::new()).expect("its end");
    }
    assert_eq!(web.wait().code(), Some(0));
}

#[test]
fn completions_queue_and_finish_on_shutdown() {
    let mut web = start(&[]);
    let question = "{\"max_tokens\":1000000}";
    let asking: Vec<TcpStream> = (0..18)
        .map(|_| {
            let mut stream = TcpStream::connect(&web.address).expect("it accepts");
            stream.set_read_timeout(Some(DEADLINE)).expect("a time-out");
            let length = question.len();
            write!(stream, "POST {ANSWERS} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{question}")
                .expect("it reads");
            stream
        })
        .collect();
    let state = ["running{version=\"v7\"} 16", "waiting{version=\"v7\"} 2"];
    let start = Instant::now();
    while !state.iter().all(|line| web.ask("GET", "/metrics", "").1.contains(line)) {
        assert!(start.elapsed() < DEADLINE, "they do not run");
    }
    web.terminate();
    for mut stream in asking {
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("its end");
        assert!(!response.contains("[DONE]"), "{response}");
    }
    assert_eq!(web.wait().code(), Some(0));
}

#[test]
fn a_call_gets_messages_until_the_server_is_told_to_stop() {
    let mut web = start(&[]);
    let mut stream = TcpStream::connect(&web.address).expect("it accepts");
    stream.set_read_timeout(Some(DEADLINE)).expect("a time-out");
    // The beginning of HTTP/2, the default settings, and a call whose headers the server does not
    // read.
    let begin = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(begin).expect("it reads");
    stream.write_all(b"\0\0\0\x01\x05\0\0\0\x01").expect("it reads");
    let mut hear = |end: &str| {
        let (mut heard, mut byte) = (Vec::new(), [0]);
        while !heard.ends_with(end.as_bytes()) {
            stream.read_exact(&mut byte).expect("there is more");
            heard.extend(byte);
        }
    };
    hear("application/grpc");
    hear("tick");
    hear("tick");
    web.terminate();
    hear("grpc-status\u{1}0");
    assert_eq!(web.wait().code(), Some(0));
}

#[test]
fn an_upload_can_be_longer_than_what_the_server_would_keep() {
    let web = start(&[]);
    let body = "x".repeat(3 << 20);
    assert_eq!(web.ask("POST", "/upload", &body), (200, "3145728\n".to_owned()));
}

#[test]
fn udp_is_served_on_the_same_port() {
    let web = start(&[]);
    let client = UdpSocket::bind("127.0.0.1:0").expect("a port");
    client.set_read_timeout(Some(DEADLINE)).expect("a time-out");
    client.send_to(b"who", &web.address).expect("it is sent");
    let mut reply = [0; 512];
    let length = client.recv(&mut reply).expect("it answers");
    assert!(String::from_utf8_lossy(&reply[..length]).contains("\"version\":\"v7\""));
}

#[test]
fn it_ends_badly_when_told_to() {
    let mut web = start(&[("FAULT_CRASH_AFTER_S", "0")]);
    assert_eq!(web.wait().code(), Some(70));
    let mut hanging = start(&[("FAULT_HANG_ON_STOP", "1")]);
    hanging.terminate();
    assert_eq!(hanging.line(), "web ignores the signal to stop");
    assert_eq!(hanging.ask("GET", "/", "").0, 200);
    assert!(hanging.child.try_wait().expect("a child").is_none());
}

#[test]
fn wrong_settings_end_it_with_their_name() {
    let output = Command::new(WEB).env("FAULT_ERROR_RATE", "often").output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("FAULT_ERROR_RATE"));
}

#[test]
fn the_tools_work_without_a_shell() {
    let web = start(&[]);
    let got = client(&["get", &format!("http://{}/", web.address)]);
    assert!(got.status.success());
    assert!(String::from_utf8_lossy(&got.stdout).contains("\"version\":\"v7\""));
    assert_eq!(client(&["get", &format!("http://{}/no", web.address)]).status.code(), Some(1));
    assert_eq!(client(&["exit", "42"]).status.code(), Some(42));
    assert_eq!(client(&["sleep", "0"]).status.code(), Some(0));
    assert_eq!(client(&["resolve", "127.0.0.9"]).stdout, b"127.0.0.9\n");
    let env = Command::new(WEB).args(["env", "A"]).env("A", "b c").output().expect("it runs");
    assert_eq!(env.stdout, b"b c\n");
    assert_eq!(client(&["dance"]).status.code(), Some(2));
}

/// Tests that need a machine that keeps up with the real clock.
mod real_time {
    use super::*;

    /// After a stall, the server catches up by sending tokens back to back.
    #[test]
    fn completion_is_streamed_and_measured() {
        let web = start(&[
            ("FAULT_FIRST_TOKEN_MS", "500"),
            ("FAULT_TOKEN_MS", "180"),
            ("FAULT_CACHE_USED", "0.98"),
        ]);
        let (status, response) = web.ask("POST", ANSWERS, "{\"max_tokens\": 5}");
        assert_eq!(status, 200);
        assert_eq!(
            response.matches("\"object\":\"chat.completion.chunk\"").count(),
            5,
            "{response}"
        );
        assert!(response.ends_with("data: [DONE]\n\n"), "{response}");
        let (_, page) = web.ask("GET", "/metrics", "");
        for line in [
            "vllm:time_to_first_token_seconds_bucket{version=\"v7\",le=\"0.5\"} 0",
            "vllm:time_to_first_token_seconds_count{version=\"v7\"} 1",
            "vllm:inter_token_latency_seconds_bucket{version=\"v7\",le=\"0.025\"} 0",
            "vllm:inter_token_latency_seconds_count{version=\"v7\"} 4",
            "vllm:generation_tokens_total{version=\"v7\"} 5",
            "vllm:request_generation_tokens_sum{version=\"v7\"} 5",
            "vllm:num_requests_running{version=\"v7\"} 0",
            "vllm:kv_cache_usage_perc{version=\"v7\"} 0.98",
        ] {
            assert!(page.lines().any(|found| found == line), "no `{line}` in\n{page}");
        }
    }

    /// The request has to be seen during the 500ms that it takes.
    #[test]
    fn it_finishes_what_it_has_begun_and_then_ends_well() {
        let mut web = start(&[("FAULT_LATENCY_MS", "500")]);
        let mut stream = TcpStream::connect(&web.address).expect("it accepts");
        write!(stream, "GET / HTTP/1.1\r\nConnection: close\r\n\r\n").expect("it reads");
        let both = "requests_in_flight{version=\"v7\"} 2";
        let start = Instant::now();
        while !web.ask("GET", "/metrics", "").1.contains(both) {
            assert!(start.elapsed() < DEADLINE, "the request was never read");
        }
        web.terminate();
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("it answers");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert_eq!(web.wait().code(), Some(0));
        assert!(TcpStream::connect(&web.address).is_err(), "the port is closed");
    }

    /// A stopping server only waits 1s for a silent connection.
    #[test]
    fn accept_backlog_is_served_on_shutdown() {
        let mut web = start(&[]);
        // A process that gets no time takes nobody from its queue.
        web.send(Signal::SIGSTOP);
        let mut waiting: Vec<_> = (0..10)
            .map(|number| {
                let mut stream = TcpStream::connect(&web.address).expect("there is a queue");
                // The last ones say nothing before they are taken.
                if number < 7 {
                    write!(stream, "GET / HTTP/1.1\r\nConnection: close\r\n\r\n").expect("room");
                }
                stream
            })
            .collect();
        web.terminate();
        web.send(Signal::SIGCONT);
        for (number, stream) in waiting.iter_mut().enumerate() {
            if number >= 7 {
                let _ = write!(stream, "GET / HTTP/1.1\r\nConnection: close\r\n\r\n");
            }
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("it answers");
            assert!(response.starts_with("HTTP/1.1 200"), "{number}: {response:?}");
        }
        assert_eq!(web.wait().code(), Some(0));
    }
}
