//! SRV answers (RFC 2782).
//!
//! Load balancers such as HAProxy take an SRV answer as the list of their servers, and mark one
//! down as soon as it's missing. So unlike an address answer, this one is no random sample: it
//! lists every ready task that has traffic, as far as they fit in the message, and the split is in
//! the records' weights.

use super::message::{Answer, AnswerLimit, Data, Question};
use super::pool::{Pool, Target};
use crate::split_mix::SplitMix;
use std::time::Duration;

/// The bytes of a message's header, the fixed part of its question, and an OPT record (RFC 1035
/// §4.1, RFC 6891 §6.1).
const MESSAGE_BYTES: usize = 12 + 4 + 11;
/// The bytes of an SRV record besides its target, if its owner is a compression pointer. Targets
/// are never compressed.
const SRV_BYTES: usize = 2 + 10 + 6;
/// The bytes of an address record besides its owner.
const ADDRESS_BYTES: usize = 10 + 4;

/// A task in an answer.
struct Listed<'p> {
    target: &'p Target,
    name: String,
    /// The position of its track in the pool.
    track: usize,
}

/// Lists the targets of `pool` at `port`. Their names are below `domain`, which is the service's
/// full name.
pub(super) fn answer(
    pool: &Pool,
    port: u16,
    domain: &str,
    question: &Question<'_>,
    ttl: Duration,
    draw: u64,
) -> Answer {
    if pool.ready() == 0 {
        return Answer::NoData;
    }

    let limit = match question.room {
        AnswerLimit::Packet(bytes) => bytes,
        AnswerLimit::Stream => u16::MAX,
    };
    let question_bytes = question.labels.iter().map(|label| label.len() + 1).sum::<usize>() + 1;
    let mut room = usize::from(limit).saturating_sub(MESSAGE_BYTES + question_bytes);

    // If not all fit, it has to be the same ones every time.
    let mut listed = Vec::new();
    for candidate in round_robin(pool, domain) {
        let Some(left) = room.checked_sub(SRV_BYTES + name_bytes(&candidate.name)) else { break };
        room = left;
        listed.push(candidate);
    }

    // Clients that ignore weights often take the first record.
    SplitMix::new(draw).shuffle(&mut listed);

    let weights = task_weights(pool, &listed);
    let data = listed.iter().map(|task| Data::Srv {
        weight: weights[task.track],
        port,
        target: task.name.clone(),
    });

    // Give all addresses or none, so that no task's address comes and goes between answers.
    let address_bytes: usize =
        listed.iter().map(|task| ADDRESS_BYTES + name_bytes(&task.name)).sum();
    let mut extra = Vec::new();
    if address_bytes <= room {
        extra.extend(listed.iter().map(|task| (task.name.clone(), task.target.address)));
    }

    let is_truncated = listed.len() < pool.ready() && question.room != AnswerLimit::Stream;
    Answer::Records { ttl, data: data.collect(), extra, is_truncated }
}

/// The targets of all tracks in turns, so that each track is in any answer with room for one of
/// each.
fn round_robin<'p>(pool: &'p Pool, domain: &str) -> impl Iterator<Item = Listed<'p>> {
    let longest = pool.tracks().map(|(_, targets)| targets.len()).max().unwrap_or(0);
    (0..longest).flat_map(move |turn| {
        pool.tracks().enumerate().filter_map(move |(track, (_, targets))| {
            let target = targets.get(turn)?;
            let name = if target.is_task() {
                format!("{}.{domain}", target.task)
            } else {
                domain.to_owned()
            };
            Some(Listed { target, name, track })
        })
    })
}

/// The weight of each listed task of each track, which divide their track's weight evenly.
fn task_weights(pool: &Pool, listed: &[Listed<'_>]) -> Vec<u16> {
    // The largest becomes 65,535, because HAProxy keeps only the upper eight bits.
    const SCALE: u64 = u16::MAX as u64;

    let mut shares = Vec::new();
    for (track, (weight, _)) in pool.tracks().enumerate() {
        let count = listed.iter().filter(|task| task.track == track).count().max(1);
        shares.push(weight as u64 * SCALE / count as u64);
    }

    let largest = shares.iter().copied().max().unwrap_or(1).max(1);
    let scaled = |share: &u64| u16::try_from(share * SCALE / largest).unwrap_or(u16::MAX).max(1);
    shares.iter().map(scaled).collect()
}

/// The length of a name on the wire: a length byte for each label, and one for the root.
const fn name_bytes(name: &str) -> usize {
    name.len() + 2
}
