//! Several simulated machines on this one: network namespaces on a common switch, each with its own
//! Docker engine if a test needs one.
//!
//! The switch is in a separate namespace, the *hub*. The testbed therefore does not change this
//! machine's network, and the local firewall does not apply. A test works in the hub, like an
//! operator in the same network. After it [enters](Testbed::enter) the hub, its thread reaches the
//! machines at their addresses.
//!
//! ```text
//!                       hub: the test, 198.18.0.1 and 198.18.1.1, routes between the links
//!          link 0, 198.18.0.0/24   |              |   link 1, 198.18.1.0/24
//!        m1, 198.18.0.11   m2, 198.18.0.12      m3, 198.18.1.11
//! ```
//!
//! All names of a testbed contain its id. Dropping the value removes the testbed. Each new testbed
//! starts with [`sweep`], which removes what killed tests have left.

pub mod clock;
mod cuts;
pub mod disk;
pub mod engine;
mod firewall;
mod ground;
mod namespace;
pub(crate) mod processes;
pub mod pump;
pub(crate) mod tool;
mod wireguard;
mod wiretap;

pub use ground::{HAND, sweep};
pub use namespace::{Inside, Namespace};
pub use tool::run;
pub use wireguard::wireguard_possible;
pub use wiretap::{Heard, Wiretap};

use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ipnet::Ipv4Net;

use self::clock::Clock;
use self::cuts::Cuts;
use self::engine::{Engine, Kind};
use self::ground::Ground;
use crate::cluster::{Node, Runtime, Seat};
use crate::image;

/// The maximum number of machines. A link has addresses for that many, and two cores can run far
/// fewer.
const MACHINES_MAX: usize = 64;
/// The last octet of the first machine's address on a link. Lower ones are for the hub and whatever
/// a test adds.
const FIRST: usize = 11;

/// The address of the test on the first link.
pub const HUB: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

/// The bridge for the guests of a machine.
pub const GUESTS: &str = "guests";

/// The layout of a testbed.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of machines.
    pub machines: usize,
    /// The number of links. Machines are assigned to them round-robin, and the hub routes between
    /// them.
    pub links: usize,
    /// Whether each machine has a Docker engine, and what happens to containers while it is
    /// stopped.
    pub engines: Engines,
}

/// The Docker engines of the machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engines {
    /// No engines: tasks are processes.
    None,
    /// This machine's own version, which needs no `test/helpers/setup`.
    Installed,
    /// A current version, with the containerd and the classic image store in turn.
    Plain,
    /// The same, but containers keep running without their engine (`--live-restore`).
    LiveRestore,
    /// In turn: a current engine with the containerd image store, the installed one, and a current
    /// one with the classic store.
    Mixed,
}

impl Plan {
    /// A plan with this number of machines on one link, without engines.
    #[must_use]
    pub fn machines(machines: usize) -> Self {
        Self { machines, links: 1, engines: Engines::None }
    }
}

/// Something that this machine does not support. A test that needs it calls [`crate::skip`].
#[derive(Debug)]
pub struct NotHere(pub String);

impl fmt::Display for NotHere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotHere {}

/// The machines of a testbed. Dropping it kills all their processes and removes all their
/// resources.
pub struct Testbed {
    // Dropped first: a running engine could restart containers while the testbed is being removed.
    machines: Vec<Machine>,
    cuts: Cuts,
    hub: Arc<Namespace>,
    ground: Ground,
}

/// A simulated machine.
pub struct Machine {
    /// Its name: `m1`, `m2`, …
    pub name: String,
    /// Its address on its link.
    pub address: Ipv4Addr,
    /// The namespace of its processes and interfaces. Its link is `eth0`.
    pub namespace: Arc<Namespace>,
    /// Its Docker engine, if the plan has engines.
    pub engine: Option<Engine>,
    dir: PathBuf,
}

/// Returns the value. If this machine does not support what the test needs, reports the skipped
/// test and returns `None`.
///
/// # Panics
/// Any other error.
pub fn or_skip<T>(test: &str, outcome: anyhow::Result<T>) -> Option<T> {
    match outcome.map_err(anyhow::Error::downcast::<NotHere>) {
        Ok(value) => Some(value),
        Err(Ok(why)) => {
            crate::skip(test, &why.0);
            None
        }
        Err(Err(error)) => panic!("{test}: {error:?}"),
    }
}

/// Whether this machine supports testbeds.
///
/// # Errors
/// Something is missing. The error names it.
pub fn possible() -> Result<(), NotHere> {
    if !nix::unistd::geteuid().is_root() {
        return Err(NotHere("network namespaces need root".into()));
    }
    for program in ["ip", "nft"] {
        tool::find(program)?;
    }
    Ok(())
}

impl Testbed {
    /// Creates the machines, after removing what killed tests have left.
    ///
    /// # Errors
    /// [`NotHere`] if this machine does not support the plan. Any other error means that the setup
    /// failed.
    pub async fn build(plan: Plan) -> anyhow::Result<Self> {
        possible()?;
        sweep()?;
        Self::build_on(Ground::claim()?, plan).await
    }

    /// Creates a testbed for manual tests, which stays until [`take_down_by_hand`].
    ///
    /// # Errors
    /// The same as for [`Self::build`], or the testbed already exists.
    pub async fn build_by_hand(plan: Plan) -> anyhow::Result<Self> {
        possible()?;
        let bed = Self::build_on(Ground::claim_by_hand()?, plan).await?;
        Ok(bed)
    }

    /// Keeps the testbed after the value is dropped.
    pub fn leave_standing(mut self) {
        self.ground.leave_standing();
        for machine in &mut self.machines {
            if let Some(engine) = &mut machine.engine {
                engine.leave_standing();
            }
        }
    }

    async fn build_on(ground: Ground, plan: Plan) -> anyhow::Result<Self> {
        ensure!((1..=MACHINES_MAX).contains(&plan.machines), "1 to {MACHINES_MAX} machines");
        ensure!((1..=plan.machines).contains(&plan.links), "as many links as machines at most");
        let hub = Arc::new(Namespace::make(&ground.name_of("hub"))?);
        for link in 0..plan.links {
            hub.ip(&["link", "add", &bridge(link), "type", "bridge"])?;
            hub.ip(&["addr", "add", &format!("{}/24", on_link(link, 1)), "dev", &bridge(link)])?;
            hub.ip(&["link", "set", &bridge(link), "up"])?;
        }
        hub.sysctl("net.ipv4.ip_forward", "1")?;
        // A switch has no firewall. If the kernel's bridge filter is not loaded, there is nothing
        // to turn off.
        let _ = hub.sysctl("net.bridge.bridge-nf-call-iptables", "0");
        let cuts = Cuts::prepare(hub.clone(), plan.machines)?;
        let mut bed = Self { machines: Vec::new(), cuts, hub, ground };
        for index in 0..plan.machines {
            let machine = bed.add(index, plan)?;
            bed.machines.push(machine);
        }
        if plan.engines != Engines::None {
            let starting = bed.machines.iter().enumerate();
            let starting =
                starting.map(|(index, machine)| machine.start_engine(plan.engines, index));
            let engines = futures::future::try_join_all(starting).await?;
            for (machine, engine) in bed.machines.iter_mut().zip(engines) {
                machine.engine = Some(engine);
            }
        }
        Ok(bed)
    }

    fn add(&self, index: usize, plan: Plan) -> anyhow::Result<Machine> {
        let (link, place) = (index % plan.links, index / plan.links);
        let name = format!("m{}", index + 1);
        let namespace = Arc::new(Namespace::make(&self.ground.name_of(&name))?);
        let address = on_link(link, FIRST + place);
        let own = format!("{address}/24");
        let into = (&*self.hub, &*bridge(link), &*name);
        plug(&namespace, &own, on_link(link, 1), into)?;
        // The default of a new machine. An engine that finds forwarding off turns it on, and then
        // blocks all traffic except its own.
        namespace.sysctl("net.ipv4.ip_forward", "0")?;
        let dir = self.ground.directory().join(&name);
        std::fs::create_dir_all(&dir)?;
        Ok(Machine { name, address, namespace, engine: None, dir })
    }

    /// Moves this thread into the hub until the returned value is dropped.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn enter(&self) -> anyhow::Result<Inside> {
        self.hub.enter()
    }

    /// The machines, in the order of their names.
    #[must_use]
    pub fn machines(&self) -> &[Machine] {
        &self.machines
    }

    /// The machine `index`, starting at 0.
    ///
    /// # Panics
    /// There is no such machine.
    #[must_use]
    pub fn machine(&self, index: usize) -> &Machine {
        &self.machines[index]
    }

    /// The engine of a machine, for stopping and starting it.
    ///
    /// # Panics
    /// There is no such machine, or it has no engine.
    pub fn engine(&mut self, index: usize) -> &mut Engine {
        self.machines[index].engine.as_mut().expect("the plan has engines")
    }

    /// Blocks traffic from one machine to another, including its containers' traffic. The other
    /// direction stays open.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn cut(&self, from: usize, to: usize) -> anyhow::Result<()> {
        self.cuts.cut(&[(from, to)])
    }

    /// Partitions these machines from all others, in both directions. The test still reaches all of
    /// them.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn part(&self, these: &[usize]) -> anyhow::Result<()> {
        let all = 0..self.machines.len();
        let (inside, outside): (Vec<_>, Vec<_>) = all.partition(|index| these.contains(index));
        let pairs = inside.iter().flat_map(|a| outside.iter().map(move |b| (*a, *b)));
        let both: Vec<_> = pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect();
        self.cuts.cut(&both)
    }

    /// Heals all partitions.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.cuts.heal()
    }

    /// Creates a guest: something behind a machine with its own address, like a container. It is on
    /// a bridge of that machine, which has the first address of the subnet and forwards the guest's
    /// traffic.
    ///
    /// # Errors
    /// The kernel refuses it, or the subnet has no such address.
    pub fn guest(
        &self,
        machine: usize,
        subnet: Ipv4Net,
        place: usize,
    ) -> anyhow::Result<(Arc<Namespace>, Ipv4Addr)> {
        let address = |place| subnet.hosts().nth(place).context("the subnet is too small");
        let (gateway, own) = (address(0)?, address(place)?);
        let host = self.machine(machine);
        let name = format!("{}-g{place}", host.name);
        let guest = Arc::new(Namespace::make(&self.ground.name_of(&name))?);
        let prefix = subnet.prefix_len();
        if host.namespace.ip(&["link", "show", GUESTS]).is_err() {
            host.namespace.ip(&["link", "add", GUESTS, "type", "bridge"])?;
            let gateway = format!("{gateway}/{prefix}");
            host.namespace.ip(&["addr", "add", &gateway, "dev", GUESTS])?;
            host.namespace.ip(&["link", "set", GUESTS, "up"])?;
        }
        let port = format!("g{place}");
        plug(&guest, &format!("{own}/{prefix}"), gateway, (&*host.namespace, GUESTS, &*port))?;
        Ok((guest, own))
    }

    /// Delays everything that a machine sends. A duration of zero removes the delay.
    ///
    /// # Errors
    /// [`NotHere`] if the kernel has no `netem`.
    pub fn delay(&self, machine: usize, by: Duration) -> anyhow::Result<()> {
        let namespace = &self.machine(machine).namespace;
        let ms = format!("{}ms", by.as_millis());
        let words = ["qdisc", "replace", "dev", "eth0", "root", "netem", "delay", &ms];
        let said = namespace.run("tc", &words, "");
        said.map(drop).map_err(|error| match error.to_string() {
            why if why.contains("qdisc kind is unknown") => {
                NotHere("this kernel has no netem, so nothing can be delayed".into()).into()
            }
            _ => error,
        })
    }

    /// Limits everything that a machine sends to a rate in megabits per second.
    ///
    /// # Errors
    /// If the kernel has no token bucket filter.
    pub fn throttle(&self, machine: usize, megabits: u32) -> anyhow::Result<()> {
        let line =
            format!("qdisc replace dev eth0 root tbf rate {megabits}mbit burst 1mb latency 50ms");
        let words: Vec<_> = line.split(' ').collect();
        self.machine(machine).namespace.run("tc", &words, "").map(drop)
    }
}

impl Machine {
    async fn start_engine(&self, engines: Engines, index: usize) -> anyhow::Result<Engine> {
        let dir = self.dir.join("docker");
        let in_turn: &[Kind] = match engines {
            Engines::None | Engines::Installed => &[Kind::Installed],
            Engines::Plain | Engines::LiveRestore => &[Kind::Containerd, Kind::Classic],
            Engines::Mixed => &[Kind::Containerd, Kind::Installed, Kind::Classic],
        };
        let kind = in_turn[index % in_turn.len()];
        Engine::start(self.namespace.clone(), dir, kind, engines == Engines::LiveRestore)
            .await
            .with_context(|| format!("the engine of {}", self.name))
    }

    /// Creates a node on this machine without starting it.
    ///
    /// # Errors
    /// The node's directory cannot be created.
    pub fn node(&self, runtime: Runtime, arguments: &[&str]) -> anyhow::Result<Node> {
        self.node_with_clock(runtime, arguments, None)
    }

    /// Like [`Self::node`], with a separate wall clock.
    ///
    /// # Errors
    /// The same as for [`Self::node`].
    pub fn node_with_clock(
        &self,
        runtime: Runtime,
        arguments: &[&str],
        clock: Option<Clock>,
    ) -> anyhow::Result<Node> {
        let socket = self.engine.as_ref().map(|engine| engine.socket().display().to_string());
        let engine = socket.iter().flat_map(|socket| ["--docker-socket", socket]);
        let arguments: Vec<&str> = engine.chain(arguments.iter().copied()).collect();
        let seat = Seat { namespace: self.namespace.clone(), address: self.address, clock };
        Ok(Node::stopped(runtime, &arguments)?.seated(seat))
    }

    /// Kills the processes in this machine's network or directory, and those in `besides`.
    pub(crate) fn kill_all(&self, besides: &[u32]) {
        let namespaces = [self.namespace.name().to_owned()];
        // Repeat until nothing is left. A supervisor that's killed after its task could still react
        // to the task's exit.
        while processes::kill_all(&self.dir, &namespaces) > 0 {
            std::thread::yield_now();
        }
        processes::kill_these(besides);
    }

    /// The image of the demo workload in this machine's engine.
    ///
    /// # Errors
    /// The machine has no engine, or the engine refuses the image.
    pub async fn web_image(&self, version: &str) -> anyhow::Result<String> {
        let engine = self.engine.as_ref().context("the plan has no engines")?;
        image::web_for_once(&engine.client()?, version).await
    }

    /// This machine's directory, which is removed with the testbed.
    #[must_use]
    pub fn directory(&self) -> &std::path::Path {
        &self.dir
    }
}

/// Removes the testbed of [`Testbed::build_by_hand`]. Does nothing if there is none.
///
/// # Errors
/// Something cannot be removed.
pub fn take_down_by_hand() -> anyhow::Result<()> {
    ground::clear(HAND)
}

/// The namespace and directory of a machine in the testbed for manual tests.
#[must_use]
pub fn by_hand(machine: &str) -> (String, PathBuf) {
    (ground::name(HAND, machine), ground::directory(HAND).join(machine))
}

/// Gives `guest` an interface with this address and a default route. The interface is connected to
/// a port of a bridge in another namespace.
fn plug(
    guest: &Namespace,
    own: &str,
    gateway: Ipv4Addr,
    (host, bridge, port): (&Namespace, &str, &str),
) -> anyhow::Result<()> {
    let pair = ["link", "add", port, "type", "veth", "peer", "name", "eth0"];
    host.ip(&[&pair[..], &["netns", guest.name()]].concat())?;
    host.ip(&["link", "set", port, "master", bridge, "up"])?;
    guest.ip(&["addr", "add", own, "dev", "eth0"])?;
    guest.ip(&["link", "set", "eth0", "up"])?;
    guest.ip(&["route", "add", "default", "via", &gateway.to_string()])?;
    Ok(())
}

fn bridge(link: usize) -> String {
    format!("link{link}")
}

/// An address that exists in no real network. 198.18.0.0/15 is reserved for network tests, and only
/// the testbed uses it here.
fn on_link(link: usize, place: usize) -> Ipv4Addr {
    let byte = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
    Ipv4Addr::new(198, 18, byte(link), byte(place))
}
