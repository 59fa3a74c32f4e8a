//! The requests and responses between managers. Each has a format byte, the sender and the
//! receiver, and then the content, encoded by [`codec`]. [`Incarnations`] decides whose messages
//! this manager accepts.

use crate::contacts::{ContactChange, Contacts};
use crate::error::ReceiveError;
use crate::freshness::Freshness;
use crate::incarnation::{DuplicateNode, Incarnations, Sender, StaleIncarnation};
use crate::options::Timers;
use crate::transport::{Rpc, Transport, TransportError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_core::codec;
use warren_core::id::NodeId;

/// The format of messages between managers. Both ends must use the same one. A newer build supports
/// the older ones for one version.
pub(crate) const VERSION: u8 = 4;

/// How much each byte of a request adds to its timeout. A large entry or a snapshot chunk then gets
/// through on any link that carries 32 kB/s, instead of timing out and being sent again forever.
const TIMEOUT_PER_BYTE: Duration = Duration::from_micros(30);

/// The header of a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    from: Sender,
    /// The incarnation that the request is addressed to. 0 stands for any.
    to: u64,
}

/// The header of a response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResponseHeader {
    from: Sender,
    /// Why the request was refused. Absent if it was accepted.
    refused: Option<StaleIncarnation>,
}

/// Whether a request may be handled.
pub(crate) enum Admission<'a> {
    /// `body` is the content that follows the header.
    Accepted { body: &'a [u8] },
    /// `response` is an encoded response with the reason.
    Refused { response: Vec<u8> },
}

/// Sends requests to the other managers. Clones share their state.
#[derive(Clone)]
pub(crate) struct PeerRpc {
    me: Sender,
    transport: Arc<dyn Transport>,
    incarnations: Arc<Mutex<Incarnations>>,
    freshness: Arc<Mutex<Freshness>>,
    contacts: Arc<Mutex<Contacts>>,
    duplicate: watch::Sender<Option<DuplicateNode>>,
}

impl PeerRpc {
    /// The client of this incarnation of `node`, which advertises `address`.
    pub(crate) fn new(
        node: NodeId,
        address: String,
        timers: &Timers,
        transport: Arc<dyn Transport>,
    ) -> Self {
        // The hasher has new random keys in each process and for each use, so two incarnations
        // collide with a probability of 2^-64. 0 and the highest number are reserved.
        let incarnation = RandomState::new().hash_one(node).clamp(1, u64::MAX - 1);
        let me = Sender { node: node.0, incarnation, address };
        let incarnations = Arc::new(Mutex::new(Incarnations::new(timers)));
        let freshness = Arc::new(Mutex::new(Freshness::new(incarnation, Instant::now())));
        let contacts = Arc::new(Mutex::new(Contacts::new(timers.election_min)));
        Self { me, transport, incarnations, freshness, contacts, duplicate: watch::channel(None).0 }
    }

    /// The known incarnations. Lock poisoning is harmless: each change is complete before anything
    /// can panic.
    pub(crate) fn incarnations(&self) -> MutexGuard<'_, Incarnations> {
        self.incarnations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How old the local state may be. Lock poisoning is harmless, since each change is complete.
    pub(crate) fn freshness(&self) -> MutexGuard<'_, Freshness> {
        self.freshness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Which managers are reachable. Lock poisoning is harmless, since each change is complete.
    pub(crate) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets managers that are no longer members.
    pub(crate) fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.incarnations().retain(&is_member);
        self.contacts().retain(is_member);
    }

    /// Logs when a manager becomes unreachable, and when it recovers.
    fn record_attempt(&self, node: NodeId, address: &str, failed: Option<&TransportError>) {
        let why = failed.map(ToString::to_string);
        let change = self.contacts().record_attempt(Instant::now(), node, why.clone());
        match change {
            Some(ContactChange::Lost) => {
                tracing::warn!(%node, address, why, "another manager does not respond");
            }
            Some(ContactChange::Back) => {
                tracing::info!(%node, address, "the other manager responds again")
            }
            None => {}
        }
    }

    /// Why this manager must stop, as soon as another manager has reported it.
    pub(crate) fn duplicate(&self) -> watch::Receiver<Option<DuplicateNode>> {
        self.duplicate.subscribe()
    }

    /// Sends `request` to `node`, whose committed address is `address`, and waits for the response.
    /// `timeout` doesn't include the time to transmit the request.
    ///
    /// # Errors
    /// There is no response, it cannot be read, or it comes from an incarnation that this manager
    /// refuses.
    pub(crate) async fn call<Req: Serialize, Resp: DeserializeOwned>(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, TransportError> {
        let response = self.exchange(node, address, rpc, request, timeout).await;
        self.record_attempt(node, address, response.as_ref().err());
        response
    }

    async fn exchange<Req: Serialize, Resp: DeserializeOwned>(
        &self,
        node: NodeId,
        address: &str,
        rpc: Rpc,
        request: &Req,
        timeout: Duration,
    ) -> Result<Resp, TransportError> {
        let malformed =
            |error: ReceiveError| TransportError::Refused { node, why: error.to_string() };
        let unreachable = |why: &str| TransportError::Unreachable {
            node,
            address: address.to_owned(),
            why: why.to_owned(),
        };

        let to = self.incarnations().receiver(Instant::now(), node.0);
        let body = encode(&Address { from: self.me.clone(), to }, request).map_err(malformed)?;
        let timeout = timeout + TIMEOUT_PER_BYTE * u32::try_from(body.len()).unwrap_or(u32::MAX);
        let bytes = self.transport.call(node, address, rpc, body, timeout).await?;

        let (header, payload): (ResponseHeader, _) = decode(&bytes).map_err(malformed)?;
        if self.incarnations().accept(Instant::now(), &header.from, Some(address)).is_err() {
            return Err(unreachable("a stale or duplicate process of that manager responds there"));
        }
        if let Some(why) = header.refused {
            self.record_refusal(node, &why);
            return Err(unreachable(match why {
                StaleIncarnation::WrongReceiver => "the process there is not the expected one",
                StaleIncarnation::RunsTwice { .. } | StaleIncarnation::LostEntries { .. } => {
                    "it refuses the messages of this manager"
                }
            }));
        }
        read(payload).map_err(malformed)
    }

    /// Whether `node` may be running at `address`: see [`Transport::listens`].
    pub(crate) async fn listens(&self, node: NodeId, address: &str, timeout: Duration) -> bool {
        self.transport.listens(node, address, timeout).await
    }

    fn record_refusal(&self, by: NodeId, why: &StaleIncarnation) {
        let me = NodeId(self.me.node);
        tracing::debug!(%by, ?why, "another manager refuses the messages of this one");
        let duplicate = self.incarnations().record_refusal(Instant::now(), me, by.0, why);
        if let Some(duplicate) = duplicate {
            self.duplicate.send_if_modified(|known| {
                let is_first = known.is_none();
                known.get_or_insert(duplicate);
                is_first
            });
        }
    }

    /// Checks the header of a request. `member_address` finds the committed address of a manager.
    ///
    /// # Errors
    /// The request cannot be read.
    pub(crate) fn admit<'a>(
        &self,
        bytes: &'a [u8],
        member_address: impl FnOnce(u64) -> Option<String>,
    ) -> Result<Admission<'a>, ReceiveError> {
        let (header, body): (Address, _) = decode(bytes)?;
        let Address { from, to } = header;
        let accepted = if to == 0 || to == self.me.incarnation {
            let address = member_address(from.node);
            self.incarnations().accept(Instant::now(), &from, address.as_deref())
        } else {
            Err(StaleIncarnation::WrongReceiver)
        };
        let Err(why) = accepted else { return Ok(Admission::Accepted { body }) };

        let node = NodeId(from.node);
        tracing::debug!(%node, address = from.address, ?why, "refusing the messages of a manager");
        let header = ResponseHeader { from: self.me.clone(), refused: Some(why) };
        Ok(Admission::Refused { response: encode(&header, &())? })
    }

    /// Encodes a response.
    ///
    /// # Errors
    /// The response cannot be encoded.
    pub(crate) fn respond<Resp: Serialize>(
        &self,
        response: &Resp,
    ) -> Result<Vec<u8>, ReceiveError> {
        encode(&ResponseHeader { from: self.me.clone(), refused: None }, response)
    }
}

fn encode(header: &impl Serialize, content: &impl Serialize) -> Result<Vec<u8>, ReceiveError> {
    let mut bytes = vec![VERSION];
    codec::append(&mut bytes, header).map_err(codec_error)?;
    codec::append(&mut bytes, content).map_err(codec_error)?;
    Ok(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), ReceiveError> {
    match bytes.split_first() {
        Some((&VERSION, payload)) => codec::decode_prefix(payload).map_err(codec_error),
        other => {
            let found = other.map(|(version, _)| *version);
            Err(ReceiveError::Version { found, supported: VERSION })
        }
    }
}

/// Decodes the content that follows the header.
///
/// # Errors
/// The content does not have the expected type.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ReceiveError> {
    codec::decode(bytes).map_err(codec_error)
}

fn codec_error(error: impl std::error::Error) -> ReceiveError {
    ReceiveError::Codec(error.to_string())
}
