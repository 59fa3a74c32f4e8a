//! A network namespace on the containers' bridge, from which a node sends probes that take the same
//! path as their packets. The node's own packets skip the `FORWARD` chain, and reach its DNS server
//! over the loopback device.

use super::super::error::NetworkError;
use super::super::state::Mac;
use super::netlink::{collect, device_named, device_with, remove, with_kernel};
use super::{hairpin, with_timeout};
use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::{LinkUnspec, LinkVeth, RouteMessageBuilder};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The UDP port on which each probe namespace echoes the probes of others.
pub const ECHO_PORT: u16 = 7404;

const WHAT: &str = "creating a network namespace for probes";

/// The address of the probe namespace in a node's subnet: the last one, which no task gets.
#[must_use]
pub fn probe_address(subnet: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(subnet.broadcast().to_bits().saturating_sub(1))
}

/// The kernel deletes the namespace and its link once this value and its sockets are gone, also
/// after a crash.
#[derive(Debug)]
pub struct ProbeNamespace {
    file: File,
    /// The name of its port on the bridge.
    port: String,
    /// The MTU of its link, which is that of the containers.
    pub mtu: u32,
}

impl ProbeNamespace {
    /// Creates the namespace on the bridge that has the address `gateway`.
    ///
    /// # Errors
    /// There's no such bridge, or the process lacks `CAP_SYS_ADMIN` or `CAP_NET_ADMIN`.
    pub async fn create(
        subnet: Ipv4Net,
        gateway: Ipv4Addr,
        mtu: u32,
    ) -> Result<Self, NetworkError> {
        let file = on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let address = probe_address(subnet);
        let port = format!("vethwp{:08x}", address.to_bits());
        let namespace = Self { file: file.await.map_err(refused)?, port, mtu };

        with_timeout(WHAT, async {
            let inner = format!("vethwq{:08x}", address.to_bits());
            namespace.plug_in(&inner, address, gateway).await?;
            namespace.configure(&inner, subnet, gateway).await?;
            hairpin::enable(gateway).await
        })
        .await?;
        Ok(namespace)
    }

    /// Whether it's still on a bridge, which Docker may have replaced.
    pub async fn is_attached(&self) -> bool {
        let links = with_kernel(WHAT, no_veth, async |kernel| {
            collect(|| kernel.link().dump().match_name(&self.port).execute()).await
        });
        let links = with_timeout(WHAT, links).await.unwrap_or_default();
        let mut attributes = links.iter().flat_map(|link| &link.attributes);
        attributes.any(|attribute| matches!(attribute, LinkAttribute::Controller(_)))
    }

    /// Opens a socket in the namespace. Port 0 takes any.
    ///
    /// # Errors
    /// The process is out of threads or file descriptors.
    pub async fn bind(&self, port: u16) -> io::Result<UdpSocket> {
        let socket =
            self.inside(move || std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))).await?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    }

    /// Creates a veth pair between the bridge and the namespace, where its end is named `inner`.
    async fn plug_in(
        &self,
        inner: &str,
        address: Ipv4Addr,
        gateway: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        // Remove the previous process's veth pair, which the kernel may not have deleted yet.
        remove(&self.port).await?;

        with_kernel(WHAT, no_veth, async |kernel| {
            let bridge =
                device_with(&kernel, gateway).await?.ok_or(rtnetlink::Error::RequestFailed)?;
            kernel.link().add(LinkVeth::new(&self.port, inner).build()).execute().await?;

            let inner_end = LinkUnspec::new_with_name(inner)
                .address(Mac::of_container(address).0.to_vec())
                .mtu(self.mtu)
                .setns_by_fd(self.file.as_raw_fd());
            kernel.link().set(inner_end.build()).execute().await?;

            let outer_end =
                LinkUnspec::new_with_name(&self.port).mtu(self.mtu).controller(bridge).up();
            kernel.link().set(outer_end.build()).execute().await
        })
        .await
    }

    async fn configure(
        &self,
        link: &str,
        subnet: Ipv4Net,
        gateway: Ipv4Addr,
    ) -> Result<(), NetworkError> {
        let link = link.to_owned();
        let work = async move {
            let (index, _) = device_named(&link).await?.ok_or_else(no_veth)?;
            with_kernel(WHAT, no_veth, async |kernel| {
                let address = probe_address(subnet).into();
                kernel.address().add_ip(index, address, subnet.prefix_len()).execute().await?;
                kernel
                    .link()
                    .set(LinkUnspec::new_with_ifindex(index).up().build())
                    .execute()
                    .await?;

                let default =
                    RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(gateway).build();
                kernel.route().add(default).execute().await
            })
            .await
        };

        let runtime = Handle::current();
        self.inside(move || Ok(runtime.block_on(work))).await.map_err(refused)?
    }

    async fn inside<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = self.file.try_clone()?;
        on_new_thread(move || {
            setns(file, CloneFlags::CLONE_NEWNET)?;
            work()
        })
        .await
    }
}

/// A namespace belongs to a thread, so a pooled one would take it along to its next job.
async fn on_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(done.send(work())))?;
    result.await.map_err(io::Error::other)?
}

fn refused(error: impl std::fmt::Display) -> NetworkError {
    NetworkError::Refused { what: WHAT.to_owned(), why: error.to_string() }
}

fn no_veth() -> NetworkError {
    NetworkError::Unsupported { what: "veth".into(), remedy: "load the kernel module veth".into() }
}
