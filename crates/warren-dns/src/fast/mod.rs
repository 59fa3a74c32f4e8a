//! The fast path: answers address queries in place.
//!
//! It parses only as much of a packet as it needs. Anything but a plain address query for a known
//! service goes to the resolver, which supports the rest of DNS.

use crate::batch::RESPONSE_BYTES_MAX;
use crate::options::PAYLOAD_BYTES_MAX;
use crate::published::Published;
use crate::records::{SOA_TIMES, serial};
use crate::reply::Answered;
use std::net::IpAddr;
use warren_core::traffic::dns::{Pool, TTL_NEGATIVE};

/// The length of a DNS header.
const HEADER_BYTES: usize = 12;
const NAME_BYTES_MAX: usize = 255;
const LABEL_BYTES_MAX: u8 = 63;
const CLASS_IN: u16 = 1;
const TYPE_A: u16 = 1;
const TYPE_SOA: u16 = 6;
const TYPE_AAAA: u16 = 28;
const TYPE_OPT: u16 = 41;
/// The EDNS option code of DNS cookies (RFC 7873).
const OPTION_COOKIE: u8 = 10;
// The offsets of the record counts in the header (RFC 1035, section 4.1.1).
const ANCOUNT: usize = 6;
const NSCOUNT: usize = 8;
const ARCOUNT: usize = 10;
/// A compression pointer. The offset of the name is added to it.
const POINTER: u16 = 0xc000;
/// A compression pointer to the question's name, which follows the header.
const POINTER_TO_QUESTION: u16 = POINTER + 12;

/// Answers a packet in place if it's a plain address query for a known name. Returns `None` if it
/// needs the resolver.
pub(crate) fn answer(
    packet: &[u8],
    client: IpAddr,
    published: &Published,
    recursion_available: bool,
    draw: u64,
    out: &mut [u8; RESPONSE_BYTES_MAX],
) -> Option<Answered> {
    let question = Question::read(packet)?;
    let is_aaaa = match question.kind {
        TYPE_A => false,
        TYPE_AAAA => true,
        _ => return None,
    };

    let index = &published.index;
    let (zone_offset, pool) = match question.before_zone(&published.zone) {
        // `<service>.<zone>`
        Some((zone_offset, [Some(service), None])) => {
            (zone_offset, index.pool(index.unalias(client, service), None))
        }
        // `<qualifier>.<service>.<zone>`
        Some((zone_offset, [qualifier, Some(service)])) => {
            (zone_offset, index.pool(index.unalias(client, service), qualifier))
        }
        // `<service>`: a short name is the apex of its own zone, so the offset is 0.
        _ => (0, index.short_pool(index.unalias(client, question.only_label()?))),
    };
    let (pool, ttl, service) = pool?;

    // Pools only have IPv4 addresses, so an AAAA query gets an empty answer.
    let found = !is_aaaa && pool.ready() > 0;
    let mut writer = Writer { out, at: 0 };
    writer.head(packet, &question, recursion_available);
    if found {
        writer.addresses(pool, u32::try_from(ttl.as_secs()).unwrap_or(0), draw);
    } else {
        writer.soa(zone_offset, published.index.epoch());
    }
    writer.opt(question.opt);

    let names_tasks = found && pool.has_tasks();
    Some(Answered { length: writer.at, is_aaaa, found, names_tasks, service })
}

/// Writes an empty answer with the TC bit set, so that the client retries over TCP. Returns its
/// length, or `None` if the packet isn't a plain query.
pub(crate) fn truncated(packet: &[u8], out: &mut [u8; RESPONSE_BYTES_MAX]) -> Option<usize> {
    let question = Question::read(packet)?;
    let mut writer = Writer { out, at: 0 };
    writer.head(packet, &question, false);
    writer.out[2] |= 0b10;
    writer.opt(question.opt);
    Some(writer.at)
}

/// A packet's question section.
struct Question {
    /// The lowercased name in wire format: length-prefixed labels, then the root.
    name: [u8; NAME_BYTES_MAX],
    name_bytes: usize,
    kind: u16,
    opt: Option<Opt>,
}

#[derive(Clone, Copy)]
struct Opt {
    dnssec_ok: bool,
}

impl Question {
    /// Parses a packet with one question of class IN and at most an OPT record of version 0.
    fn read(packet: &[u8]) -> Option<Self> {
        let (header, rest) = packet.split_at_checked(HEADER_BYTES)?;
        // QR, OPCODE and TC are zero, and the counts are one question, no answers and no authority
        // records.
        let is_plain_query = header[2] & 0b1111_1010 == 0 && header[4..10] == [0, 1, 0, 0, 0, 0];
        let additional_count = u16::from_be_bytes([header[ARCOUNT], header[ARCOUNT + 1]]);
        if !is_plain_query || additional_count > 1 {
            return None;
        }

        let name_bytes = name_bytes(rest)?;
        let (raw_name, rest) = rest.split_at_checked(name_bytes)?;
        let (fixed, rest) = rest.split_first_chunk::<4>()?;
        let kind = u16::from_be_bytes([fixed[0], fixed[1]]);
        let class = u16::from_be_bytes([fixed[2], fixed[3]]);
        if class != CLASS_IN {
            return None;
        }

        let opt = match (additional_count, rest) {
            (0, []) => None,
            (1, rest) => Some(Opt::read(rest)?),
            _ => return None,
        };

        let mut name = [0; NAME_BYTES_MAX];
        name[..name_bytes].copy_from_slice(raw_name);
        // Length bytes are below the ASCII letters, so this only changes the labels.
        name[..name_bytes].make_ascii_lowercase();
        Some(Self { name, name_bytes, kind, opt })
    }

    /// The label of a single-label name such as `db.`.
    fn only_label(&self) -> Option<&[u8]> {
        let length = usize::from(self.name[0]);
        (self.name_bytes == length + 2).then(|| &self.name[1..=length])
    }

    /// Returns the offset of the zone in the name, and the one or two labels before it, leftmost
    /// first.
    fn before_zone(&self, zone: &[u8]) -> Option<(usize, [Option<&[u8]>; 2])> {
        let name = &self.name[..self.name_bytes];
        let mut labels = [None; 2];
        let mut at = 0;
        for label in &mut labels {
            let length = usize::from(*name.get(at)?);
            *label = Some(name.get(at + 1..at + 1 + length)?);
            at += 1 + length;
            if &name[at..] == zone {
                return Some((at, labels));
            }
        }
        None
    }
}

impl Opt {
    fn read(record: &[u8]) -> Option<Self> {
        let (fixed, options) = record.split_first_chunk::<11>()?;
        let [root, kind @ .., _, _, _, version, flags, _, high, low] = *fixed;
        let plain = root == 0
            && u16::from_be_bytes(kind) == TYPE_OPT
            && version == 0
            && options.len() == usize::from(u16::from_be_bytes([high, low]));

        // `dig` sends a cookie, which a server may ignore. The resolver has to validate any other
        // option.
        let can_ignore_options = match options {
            [] => true,
            [0, OPTION_COOKIE, 0, length, cookie @ ..] => cookie.len() == usize::from(*length),
            _ => false,
        };

        (plain && can_ignore_options).then_some(Self { dnssec_ok: flags & 0x80 != 0 })
    }
}

/// Returns the length of the name at the start, including its root. `None` if the name is
/// compressed or too long.
fn name_bytes(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match *bytes.get(at)? {
            0 => return (at < NAME_BYTES_MAX).then_some(at + 1),
            length if length <= LABEL_BYTES_MAX => at += 1 + usize::from(length),
            _ => return None,
        }
        if at >= NAME_BYTES_MAX {
            return None;
        }
    }
}

/// Writes an answer. Every answer fits into 512 bytes: a header (12), the longest question (259),
/// eight addresses (128) or an SOA (35), and an OPT (11).
struct Writer<'o> {
    out: &'o mut [u8; RESPONSE_BYTES_MAX],
    at: usize,
}

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.out[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }

    fn put_u16(&mut self, number: u16) {
        self.put(&number.to_be_bytes());
    }

    fn put_u32(&mut self, number: u32) {
        self.put(&number.to_be_bytes());
    }

    fn count(&mut self, section: usize) {
        self.out[section + 1] += 1;
    }

    /// Writes the header of an authoritative answer with no records yet, then echoes the question
    /// exactly as sent, preserving its case.
    fn head(&mut self, packet: &[u8], question: &Question, recursion: bool) {
        let [id @ .., flags, more] = [packet[0], packet[1], packet[2], packet[3]];
        let available = if recursion { 0x80 } else { 0 };
        self.put(&id);
        // An authoritative response, with RD and CD copied from the query.
        self.put(&[0x84 | flags & 1, available | more & 0x10, 0, 1, 0, 0, 0, 0, 0, 0]);
        self.put(&packet[HEADER_BYTES..HEADER_BYTES + question.name_bytes + 4]);
    }

    fn addresses(&mut self, pool: &Pool, ttl: u32, draw: u64) {
        for target in pool.draw(draw).iter() {
            self.put_u16(POINTER_TO_QUESTION);
            self.put_u16(TYPE_A);
            self.put_u16(CLASS_IN);
            self.put_u32(ttl);
            self.put_u16(4);
            self.put(&target.address.octets());
            self.count(ANCOUNT);
        }
    }

    /// Writes the zone's SOA record, which sets the negative caching TTL. `zone` is the zone's
    /// offset in the question's name.
    fn soa(&mut self, zone: usize, epoch: u64) {
        let zone = POINTER | u16::try_from(HEADER_BYTES + zone).unwrap_or_default();
        let negative = u32::try_from(TTL_NEGATIVE.as_secs()).unwrap_or_default();
        self.put_u16(zone);
        self.put_u16(TYPE_SOA);
        self.put_u16(CLASS_IN);
        self.put_u32(negative);
        // RDLENGTH is filled in below.
        let length = self.at;
        self.put_u16(0);

        self.put_u16(zone);
        // The mailbox is the root, which means that there is none.
        self.put(&[0]);
        self.put_u32(serial(epoch));
        for seconds in SOA_TIMES {
            self.put_u32(seconds);
        }
        self.put_u32(negative);

        let written = u16::try_from(self.at - length - 2).unwrap_or_default();
        self.out[length..length + 2].copy_from_slice(&written.to_be_bytes());
        self.count(NSCOUNT);
    }

    fn opt(&mut self, asked: Option<Opt>) {
        let Some(opt) = asked else { return };
        self.put(&[0]);
        self.put_u16(TYPE_OPT);
        self.put_u16(PAYLOAD_BYTES_MAX);
        let flags = if opt.dnssec_ok { 0x80 } else { 0 };
        self.put(&[0, 0, flags, 0, 0, 0]);
        self.count(ARCOUNT);
    }
}

#[cfg(test)]
mod tests;
