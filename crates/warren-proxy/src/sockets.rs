//! The data plane's listening sockets. It keeps a duplicate of each to hand to the next node
//! process.

use crate::control::SocketName;
use crate::threads::{Serving, Threads};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use warren_core::spec::{FieldError, Protocol};
use warren_wire::internal::DataPlaneSocket;

/// The sockets that the data plane serves.
#[derive(Default)]
pub(crate) struct Sockets(BTreeMap<SocketName, OpenSocket>);

struct OpenSocket {
    copy: Arc<OwnedFd>,
    /// Serves a published port or routes until dropped. `None` for DNS, whose server tracks its own
    /// sockets.
    _serving: Option<Serving>,
}

impl Sockets {
    /// Serves new sockets. Those that are already served are ignored.
    ///
    /// # Errors
    /// A socket doesn't match its name, or can't be served.
    pub(crate) fn add(
        &mut self,
        names: &[DataPlaneSocket],
        sockets: Vec<OwnedFd>,
        dns: &mut warren_dns::Server,
        threads: &Threads,
    ) -> Result<(), FieldError> {
        if names.len() != sockets.len() {
            let problem = format!("{} names came with {} sockets", names.len(), sockets.len());
            return Err(FieldError::new("sockets.add", problem));
        }
        let invalid = |address: &dyn Display, problem: &dyn Display| {
            FieldError::new("sockets.add", format!("{address}: {problem}"))
        };

        // The DNS server takes all sockets of an address at once.
        let mut dns_sockets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (wire_name, socket) in names.iter().zip(sockets) {
            let name = SocketName::of(wire_name, &socket)
                .ok_or_else(|| invalid(&wire_name.address, &"not the named socket"))?;
            if self.0.contains_key(&name) {
                continue;
            }
            if name.is_dns() {
                dns_sockets.entry(name.address).or_default().push((name, socket));
            } else {
                let open = serve_published(name, socket, threads);
                self.0.insert(name, open.map_err(|error| invalid(&name.address, &error))?);
            }
        }

        for (address, sockets) in dns_sockets {
            self.serve_dns(sockets, dns).map_err(|error| invalid(&address, &error))?;
        }
        Ok(())
    }

    /// Serves DNS at one address.
    fn serve_dns(
        &mut self,
        sockets: Vec<(SocketName, OwnedFd)>,
        dns: &mut warren_dns::Server,
    ) -> io::Result<()> {
        let mut copies = Vec::with_capacity(sockets.len());
        for (name, socket) in &sockets {
            copies
                .push((*name, OpenSocket { copy: Arc::new(socket.try_clone()?), _serving: None }));
        }
        dns.add(warren_dns::Sockets::from_fds(sockets.into_iter().map(|(_, socket)| socket))?)?;
        self.0.extend(copies);
        Ok(())
    }

    /// Closes sockets. Naming any one socket of a DNS address closes all of them.
    ///
    /// # Errors
    /// A socket name is invalid.
    pub(crate) fn close(
        &mut self,
        names: &[DataPlaneSocket],
        dns: &mut warren_dns::Server,
    ) -> Result<(), FieldError> {
        for wire_name in names {
            let name = SocketName::parse(wire_name)
                .ok_or_else(|| FieldError::new("sockets.close", "not the name of a socket"))?;
            if name.is_dns() {
                dns.remove(name.address);
                self.0.retain(|open, _| !open.is_dns() || open.address != name.address);
            } else {
                self.0.remove(&name);
            }
        }
        Ok(())
    }

    /// Closes all sockets.
    pub(crate) fn close_all(&mut self, dns: &mut warren_dns::Server) {
        for name in self.0.keys().filter(|name| name.is_dns()) {
            dns.remove(name.address);
        }
        self.0.clear();
    }

    /// All sockets, sorted by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (DataPlaneSocket, Arc<OwnedFd>)> {
        self.0.iter().map(|(name, open)| (name.render(), open.copy.clone()))
    }
}

fn serve_published(name: SocketName, socket: OwnedFd, threads: &Threads) -> io::Result<OpenSocket> {
    let copy = Arc::new(socket.try_clone()?);
    let serving = match name.protocol {
        Protocol::Tcp => threads.serve_tcp(socket.into(), name.address, name.purpose)?,
        Protocol::Udp => threads.serve_udp(socket.into())?,
    };
    Ok(OpenSocket { copy, _serving: Some(serving) })
}
