//! The shared dashboard that this node serves.
//!
//! It listens on loopback, and the data plane routes the HTTPS routes of the `warren-dashboard`
//! service to it (`data_plane/dashboard_routes.rs`), so it has a hostname and certificate like any
//! other site. It calls the API with its visitors' access tokens, never with this node's
//! certificate.

use crate::error::{Error, Kind, Result};
use crate::identity::Identity;
use crate::status::conditions::{self, Problems};
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::util::BoxCloneSyncService;
use tower::{ServiceExt, service_fn};
use warren_core::node_problem::{NodeProblem, NodeProblemKind};
use warren_core::spec::ServiceName;
use warren_core::traffic::TrafficView;
use warren_wire::channel::{Dialer, Target};

/// Timeout for connecting to any manager. Visitors won't wait much longer for a page.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The privileged ports that the dashboard picks from. With an unprivileged one, a process task
/// could bind it while Warren restarts, impersonate the dashboard and harvest access tokens.
const PORTS: RangeInclusive<u16> = 900..=1023;

/// The dashboard, before it starts.
pub(crate) struct Dashboard {
    port: u16,
    listener: TcpListener,
    managers: Managers,
}

impl Dashboard {
    /// Opens a free port for the dashboard.
    ///
    /// # Errors
    /// There is no free port.
    pub(crate) fn open(identity: &Identity) -> Result<Self> {
        let listener = listen().map_err(|why| {
            Error::new(Kind::Failed, format!("cannot open a port for the dashboard: {why}"))
        })?;
        let port = listener.local_addr()?.port();
        Ok(Self { port, listener, managers: Managers::new(identity) })
    }

    /// Its port at 127.0.0.1, where the data plane finds it.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Serves until `shutdown`. Reports a problem while no route points to the dashboard.
    pub(crate) async fn run(
        self,
        traffic: watch::Receiver<Arc<TrafficView>>,
        problems: watch::Sender<Problems>,
        shutdown: CancellationToken,
    ) {
        let Self { port: _, listener, managers } = self;
        let transport = service_fn(move |request| {
            let managers = managers.clone();
            async move { managers.send(request).await }
        });
        let pages = warren_web::Dashboard::shared(BoxCloneSyncService::new(transport));

        tokio::select! {
            () = shutdown.cancelled() => {}
            () = pages.run(listener) => {}
            () = follow_routes(traffic, &problems) => {}
        }
    }
}

/// Binds one of [`PORTS`] on 127.0.0.1, or any port if Warren isn't running as root.
fn listen() -> io::Result<TcpListener> {
    let open = |port: u16| {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };

    for port in PORTS.rev() {
        if let Ok(listener) = open(port) {
            return Ok(listener);
        }
    }
    open(0)
}

/// Reports a problem while no route points to the dashboard. Returns when the node stops.
async fn follow_routes(
    mut traffic: watch::Receiver<Arc<TrafficView>>,
    problems: &watch::Sender<Problems>,
) {
    let mut reported = Problems::new();
    loop {
        let found = missing_route(&traffic.borrow_and_update())
            .map(|text| NodeProblem::new(NodeProblemKind::DashboardUnreachable, text));
        for problem in conditions::report(problems, &mut reported, found.into_iter().collect()) {
            tracing::warn!(problem, "nobody can reach the dashboard");
        }
        if traffic.changed().await.is_err() {
            return;
        }
    }
}

/// Why the dashboard is unreachable through its service's routes. `None` if it has an HTTPS route,
/// or if the node hasn't heard of any service yet.
fn missing_route(view: &TrafficView) -> Option<String> {
    let service = ServiceName::dashboard();
    let known = view.services.get(&service);
    let has_route =
        known.is_some_and(|known| known.routes.iter().any(|traffic| traffic.route.tls.is_on()));
    if has_route || view.zone.is_empty() {
        return None;
    }

    let what = match known {
        Some(_) => "has no route with HTTPS: give it one with tls=auto",
        None => "does not exist: create it with a route that has tls=auto",
    };
    Some(format!("nobody can reach the dashboard, because service {service} {what}"))
}

/// Sends visitors' calls to one of the managers. Each call carries its own access token, so the
/// connection has no client certificate.
#[derive(Clone)]
struct Managers {
    dialer: Dialer,
    /// Locked while one call reconnects. Otherwise a manager failure would cause a thundering herd
    /// of every visitor's pages.
    current: Arc<Mutex<SharedChannel>>,
}

/// The connection that all visitors share.
#[derive(Default)]
struct SharedChannel {
    channel: Option<Channel>,
    /// The number of connections made so far. Each attempt starts with a different manager.
    generation: usize,
}

impl Managers {
    fn new(identity: &Identity) -> Self {
        Self { dialer: identity.guest_dialer(), current: Arc::default() }
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let timed_out = |_| Status::unavailable("no manager responds in time");
        let (generation, channel) =
            timeout(CONNECT_TIMEOUT, self.channel()).await.map_err(timed_out)??;
        let result = channel.oneshot(request).await;
        let result = result.map_err(|error| Status::from_error(Box::new(error)));

        let is_unavailable = match &result {
            Ok(response) => {
                let refused = Status::from_header_map(response.headers());
                refused.is_some_and(|status| status.code() == Code::Unavailable)
            }
            Err(_) => true,
        };
        if is_unavailable {
            self.discard(generation);
        }
        result
    }

    /// Returns the connection with its number.
    async fn channel(&self) -> Result<(usize, Channel), Status> {
        let mut current = self.current.lock().await;
        if let Some(known) = &current.channel {
            return Ok((current.generation, known.clone()));
        }

        current.generation += 1;
        let mut managers = self.dialer.managers();
        let first = current.generation % managers.len().max(1);
        managers.rotate_left(first);

        let mut why = "this node does not know any manager yet".to_owned();
        for manager in managers {
            match self.dialer.connect(&Target::Tcp(manager)).await {
                Ok(channel) => {
                    current.channel = Some(channel.clone());
                    return Ok((current.generation, channel));
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(Status::unavailable(format!("no manager responds: {why}")))
    }

    /// Discards the connection with this number, so that the next call tries another manager. Does
    /// nothing if there's already a newer one, or another call is opening it.
    fn discard(&self, generation: usize) {
        if let Ok(mut current) = self.current.try_lock()
            && current.generation == generation
        {
            current.channel = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::transport::Endpoint;
    use warren_core::spec::AppProtocol;
    use warren_core::traffic::{RouteTraffic, ServiceTraffic};

    #[tokio::test]
    async fn late_failure_does_not_close_the_replacement_connection() {
        let channel = Some(Endpoint::from_static("http://127.0.0.1:1").connect_lazy());
        let current = Arc::new(Mutex::new(SharedChannel { channel, generation: 2 }));
        let managers = Managers { dialer: Dialer::local(), current };
        managers.discard(1);
        assert_eq!(managers.channel().await.unwrap().0, 2);
        managers.discard(2);
        let none = managers.channel().await.unwrap_err();
        assert!(none.message().contains("does not know any manager yet"), "{none}");
    }

    #[tokio::test]
    async fn dashboard_binds_a_privileged_port_as_root() {
        let listeners = [listen().unwrap(), listen().unwrap()];
        let ports = listeners.each_ref().map(|one| one.local_addr().unwrap().port());
        assert_ne!(ports[0], ports[1]);
        let is_root = nix::unistd::geteuid().is_root();
        assert!(!is_root || ports.iter().all(|port| PORTS.contains(port)), "{ports:?}");
    }

    #[test]
    fn a_dashboard_without_a_route_says_what_is_missing() {
        let with = |name: ServiceName, routes: &[&str]| {
            let routes = routes.iter().map(|route| RouteTraffic {
                route: Arc::new(route.parse().unwrap()),
                app: AppProtocol::Http,
                targets: Vec::new(),
            });
            let service = ServiceTraffic { routes: routes.collect(), ..ServiceTraffic::default() };
            let services = [(name, Arc::new(service))].into();
            TrafficView { zone: "warren".to_owned(), services, ..TrafficView::default() }
        };
        let own = ServiceName::dashboard;
        let plain = missing_route(&with(own(), &["warren.example,to=80"])).unwrap();
        assert!(plain.contains("warren-dashboard has no route with HTTPS"), "{plain}");
        let secure = "warren.example,to=80,tls=auto";
        assert_eq!(missing_route(&with(own(), &[secure])), None);
        let other = ServiceName::parse("web").unwrap();
        let none = missing_route(&with(other, &[secure])).unwrap();
        assert!(none.contains("warren-dashboard does not exist"), "{none}");
        assert_eq!(missing_route(&TrafficView::default()), None, "nothing is known yet");
    }
}
