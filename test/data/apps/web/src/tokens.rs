//! A stand-in for a server of language models. `POST /v1/chat/completions` streams an answer token
//! by token. The answer means nothing, so no model has to be downloaded. The metrics have the names
//! of vLLM.

use std::fmt::Write as _;
use std::io::{Result, Write as _};
use std::net::TcpStream;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::metrics::Histogram;
use crate::routes;
use crate::serve::Server;

/// The time until the first token, if the request does not have to wait for others.
const FIRST_TOKEN: Duration = Duration::from_millis(120);
/// The time between two tokens.
const NEXT_TOKEN: Duration = Duration::from_millis(20);
/// The length of an answer, unless the request has another number in `max_tokens`.
const TOKENS: u32 = 50;
/// The most answers in progress. Further requests wait.
const ANSWERS_MAX: usize = 16;
/// How often an answer checks between two tokens whether the server stops.
const GLANCE: Duration = Duration::from_millis(100);

/// The model that all requests share.
#[derive(Default)]
pub(crate) struct Model {
    state: Mutex<State>,
    /// Wakes up a waiting request when an answer has ended.
    free: Condvar,
}

#[derive(Default)]
struct State {
    waiting: usize,
    running: usize,
    /// The tokens of all answers.
    tokens: u64,
    /// The tokens of the answers that have ended, and how long they took from their first token on.
    ended: (u64, Duration),
    /// The times from a request to its first token.
    first: Histogram,
    /// The times between two tokens.
    next: Histogram,
}

/// An answer in progress.
struct Running<'m>(&'m Model);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state().running -= 1;
        self.0.free.notify_one();
    }
}

impl Model {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Waits until the model has time for another answer.
    fn begin(&self) -> Running<'_> {
        let mut state = self.state();
        state.waiting += 1;
        let is_busy = |state: &mut State| state.running == ANSWERS_MAX;
        let mut state = self.free.wait_while(state, is_busy).expect("no holder panics");
        state.waiting -= 1;
        state.running += 1;
        Running(self)
    }

    /// What `/metrics` says about the model. `cache_used` is the share of the cache that no answer
    /// needs.
    pub(crate) fn page(&self, version: &str, cache_used: f64) -> String {
        let state = self.state();
        let mut page = String::new();
        for (name, about, times) in [
            ("time_to_first_token_seconds", "Time until the first token.", &state.first),
            ("inter_token_latency_seconds", "Time between two tokens.", &state.next),
        ] {
            let name = format!("vllm:{name}");
            let _ = write!(page, "# HELP {name} {about}\n# TYPE {name} histogram\n");
            times.write(&mut page, &name, version);
        }
        let (tokens, took) = (state.ended.0 as f64, state.ended.1.as_secs_f64());
        let running = state.running as f64;
        let cache = (cache_used + running / ANSWERS_MAX as f64).min(1.0);
        for (name, kind, about, value) in [
            ("generation_tokens_total", "counter", "Generated tokens.", state.tokens as f64),
            ("request_generation_tokens_sum", "counter", "Tokens of whole answers.", tokens),
            ("request_decode_time_seconds_sum", "counter", "Their time.", took),
            ("num_requests_running", "gauge", "Answers in progress.", running),
            ("num_requests_waiting", "gauge", "Requests that wait.", state.waiting as f64),
            ("kv_cache_usage_perc", "gauge", "Used share.", cache),
        ] {
            let _ = write!(
                page,
                "# HELP vllm:{name} {about}\n\
                 # TYPE vllm:{name} {kind}\n\
                 vllm:{name}{{version=\"{version}\"}} {value}\n",
            );
        }
        page
    }
}

/// Sends the answer to a request. If the server is told to stop, it cuts the answer off, as vLLM
/// does by default.
pub(crate) fn respond(server: &Server, question: &[u8], stream: &mut TcpStream) -> Result<()> {
    let (mut last, faults, length) = (Instant::now(), server.faults(), length(question));
    let _running = server.model.begin();
    // Each token has its time. So one that is late does not slow down the whole answer.
    let mut due = Instant::now() + FIRST_TOKEN + Duration::from_millis(faults.first_token_ms);
    let mut took = Duration::ZERO;
    for number in 0..length {
        if !wait(server, due) {
            return Ok(());
        }
        stream.write_all(token(number, &server.options.version).as_bytes())?;
        let since_last = last.elapsed();
        last += since_last;
        due += NEXT_TOKEN + Duration::from_millis(faults.token_ms);
        let mut state = server.model.state();
        state.tokens += 1;
        if number == 0 {
            state.first.record(since_last);
        } else {
            state.next.record(since_last);
            took += since_last;
        }
    }
    let mut state = server.model.state();
    state.ended.0 += u64::from(length);
    state.ended.1 += took;
    drop(state);
    stream.write_all(b"data: [DONE]\n\n")
}

/// The number of tokens that a request asks for.
fn length(question: &[u8]) -> u32 {
    let question = String::from_utf8_lossy(question);
    let number = question.split_once("\"max_tokens\"").and_then(|(_, rest)| {
        let rest = rest.trim_start_matches([':', ' ']);
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    });
    number.unwrap_or(TOKENS)
}

/// Waits until `due`. Returns `false` if the server is told to stop before.
fn wait(server: &Server, due: Instant) -> bool {
    while !server.is_stopping() {
        let rest = due.saturating_duration_since(Instant::now());
        if rest.is_zero() {
            return true;
        }
        routes::be_slow(rest.min(GLANCE));
    }
    false
}

/// An event with one token, in the format of OpenAI.
fn token(number: u32, version: &str) -> String {
    let choice = format!("{{\"index\":0,\"delta\":{{\"content\":\"{number} \"}}}}");
    let kind = "chat.completion.chunk";
    format!("data: {{\"object\":\"{kind}\",\"model\":{version:?},\"choices\":[{choice}]}}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_can_ask_for_a_number_of_tokens() {
        for (question, tokens) in [
            ("{\"messages\":[],\"max_tokens\": 7,\"stream\":true}", 7),
            ("{\"max_tokens\":null}", TOKENS),
            ("", TOKENS),
        ] {
            assert_eq!(length(question.as_bytes()), tokens, "{question}");
        }
    }
}
