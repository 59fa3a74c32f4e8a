//! Converts the answers that `warren-core` decides into DNS records.

use crate::reply::Reply;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{A, AAAA, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record};
use std::time::Duration;
use warren_core::traffic::dns::{Answer, Data, Index, TTL_NEGATIVE};

/// The SOA record's refresh, retry and expire times, in seconds. These are just conventional
/// values, since no secondary transfers this zone.
pub(crate) const SOA_TIMES: [u32; 3] = [3600, 600, 86_400];

/// The records for an answer about `owner`, whose case they keep.
pub(crate) fn to_reply(index: &Index, owner: &Name, answer: Answer) -> Reply {
    let mut reply = Reply::code(ResponseCode::NoError);
    reply.authoritative = true;

    match answer {
        Answer::Foreign | Answer::Refused => return Reply::code(ResponseCode::Refused),
        Answer::NoData => reply.authorities.extend(soa(index, owner)),
        Answer::NoSuchName => {
            reply.code = ResponseCode::NXDomain;
            reply.authorities.extend(soa(index, owner));
        }
        Answer::Records { ttl, data, extra, is_truncated } => {
            reply.is_truncated = is_truncated;
            let ttl = seconds(ttl);
            for data in data {
                reply.answers.extend(record(index, owner, ttl, data));
            }

            for (target, address) in extra {
                if let Some(target) = name(&target) {
                    reply.additionals.push(Record::from_rdata(target, ttl, RData::A(A(address))));
                }
            }
        }
    }
    reply
}

/// The zone's serial: the low 32 bits of the traffic epoch, wrapping as serials do.
pub(crate) fn serial(epoch: u64) -> u32 {
    let [_, _, _, _, low @ ..] = epoch.to_be_bytes();
    u32::from_be_bytes(low)
}

fn record(index: &Index, owner: &Name, ttl: u32, data: Data) -> Option<Record> {
    let rdata = match data {
        Data::A(address) => RData::A(A(address)),
        Data::Aaaa(address) => RData::AAAA(AAAA(address)),
        Data::Srv { weight, port, target } => RData::SRV(SRV::new(0, weight, port, name(&target)?)),
        Data::Ptr(target) => RData::PTR(PTR(name(&target)?)),
        Data::Txt(texts) => {
            RData::TXT(TXT::try_new(texts.into_iter().map(String::into_bytes)).ok()?)
        }
        Data::Soa => return soa(index, owner),
    };
    Some(Record::from_rdata(owner.clone(), ttl, rdata))
}

/// The SOA record of `owner`'s zone, which every negative answer includes so that clients can cache
/// it.
fn soa(index: &Index, owner: &Name) -> Option<Record> {
    // A short name such as `db.` is the apex of its own zone. The cluster's SOA would be out of
    // bailiwick for it.
    let zone = if owner.iter().count() == 1 { owner.clone() } else { name(index.zone())? };

    let [refresh, retry, expire] = SOA_TIMES.map(|time| i32::try_from(time).unwrap_or(i32::MAX));
    let negative = seconds(TTL_NEGATIVE);
    let serial = serial(index.epoch());
    let soa = SOA::new(zone.clone(), Name::root(), serial, refresh, retry, expire, negative);
    Some(Record::from_rdata(zone, negative, RData::SOA(soa)))
}

/// Builds a fully qualified name. Returns `None` if the text is too long, in which case the record
/// is omitted.
fn name(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}

fn seconds(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)
}
