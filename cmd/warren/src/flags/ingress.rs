//! Flags for the names by which requests reach a service: its routes, and its address in DNS.

use super::{parse, set};
use clap::Args;
use std::str::FromStr;
use warren_core::spec::{AddressMode, IngressRoute, ServiceSpec};

/// How requests reach the service by name.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Routes and addresses")]
pub struct IngressFlags {
    /// Route requests for a hostname to the tasks (repeatable), as in shop.example or
    /// shop.example/api,tls=auto
    ///
    /// Every node serves the routes of all services on ports 80 and 443. With a path, the route
    /// matches that path prefix. `*.shop.example` matches any name with one more label, and `*` any
    /// name that no route has. A new route replaces the one with the same hostname and path, with
    /// all its options except tls.
    ///
    /// Options: to=PORT is the name or the number of a port of the tasks. Without it, requests go
    /// to the port `http`, or to their only port. With tls=auto, Warren orders and renews a
    /// certificate; with tls=SECRET, that secret contains it. The others are timeout=TIME,
    /// affinity, redirect=HOST, strip, allow=NETWORK, basic-auth=SECRET, compress, hsts[=TIME],
    /// header=NAME:VALUE, upstream-tls, app=http2, retry=idempotent, max-body=SIZE,
    /// trusted-proxy=NETWORK and proxy-protocol=send.
    #[arg(long, value_name = "HOST[/PATH][,OPTION]")]
    route: Vec<GivenRoute>,
    /// What the service's names resolve to. With `auto`, NAME is a virtual address that never
    /// changes and NAME.warren lists the tasks; `tasks` and `virtual` give both names that form
    /// [default: auto]
    #[arg(long, value_name = "MODE",
        value_parser = parse::word::<AddressMode>())]
    address: Option<AddressMode>,
}

/// A route as it was written on the command line.
#[derive(Clone, Debug)]
struct GivenRoute {
    route: IngressRoute,
    /// Whether it has the option `tls`.
    has_tls: bool,
}

impl FromStr for GivenRoute {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self { route: text.parse()?, has_tls: text.contains(",tls=") })
    }
}

impl GivenRoute {
    /// The route that replaces the one at its place in `routes`. Only `tls=off` turns HTTPS off.
    fn after(&self, routes: &[IngressRoute]) -> IngressRoute {
        let mut route = self.route.clone();
        let old = routes.iter().find(|old| old.is_at(&route.host, &route.path));
        if !self.has_tls
            && let Some(old) = old
        {
            route.tls = old.tls.clone();
        }
        route
    }
}

impl IngressFlags {
    /// Applies the given flags to `spec`. All other settings stay.
    pub fn apply_to(&self, spec: &mut ServiceSpec) {
        let given: Vec<_> = self.route.iter().map(|given| given.after(&spec.routes)).collect();
        spec.routes.retain(|old| !given.iter().any(|new| new.is_at(&old.host, &old.path)));
        spec.routes.extend(given);
        set(&mut spec.address, self.address);
    }
}
