//! Networks: which tasks may connect to each other, and what a name means to the task that asks
//! (ADR-034).

use super::traffic_view::{Scope, ServiceTraffic, TrafficView};
use crate::spec::{Alias, NetworkName, ServiceName};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The maximum number of [`TrafficView::reserved_names`]. Each one is stored with every container.
const RESERVED_NAMES_MAX: usize = 1024;

impl TrafficView {
    /// The names that a task of `service` must look up in Warren's DNS, even if a container on its
    /// node has one as its hostname. Docker would answer with that container's address, whatever
    /// its app, readiness or traffic weight.
    ///
    /// Up to a limit, these are: `app_names`, the names in its networks, the names of all other
    /// services, and their aliases with a dot, which may be public names. In that order, so that a
    /// stranger can't crowd out what it needs.
    #[must_use]
    pub fn reserved_names(
        &self,
        service: &ServiceName,
        app_names: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let own_scope = self.services.get(service).and_then(|service| service.scope.as_ref());
        let is_neighbour = |other: &Scope| {
            own_scope.is_some_and(|own| {
                other.network.named().any(|name| own.network.networks.contains(name))
            })
        };

        let mut near_names = Vec::new();
        let mut far_names = Vec::new();
        let mut domains = Vec::new();
        for (name, other) in &self.services {
            let aliases =
                other.scope.iter().flat_map(|scope| &scope.network.aliases).map(Alias::as_str);
            if other.scope.as_deref().is_some_and(is_neighbour) {
                near_names.push(name.as_str());
                near_names.extend(aliases);
            } else {
                // Warren wouldn't answer for its other aliases, so reserving one would only hide a
                // hostname.
                far_names.push(name.as_str());
                domains.extend(aliases.filter(|alias| alias.contains('.')));
            }
        }

        // Reserving a generated hostname would hide its container.
        let other_names = near_names.into_iter().chain(far_names).chain(domains);
        let other_names = other_names.filter(|name| !is_like_generated_hostname(name));

        let own_names = app_names.iter().map(String::as_str);
        let mut reserved = BTreeSet::new();
        for name in own_names.chain(other_names) {
            if reserved.len() == RESERVED_NAMES_MAX {
                break;
            }
            reserved.insert(name.to_owned());
        }
        reserved
    }
}

/// Whether `name` could be a hostname that only Docker resolves: a container's short ID, or the
/// [`ServiceName::default_hostname`] of a slot after the first.
fn is_like_generated_hostname(name: &str) -> bool {
    let is_id = name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_slot = name.split_once('-').is_some_and(|(slot, _)| slot.parse::<u32>().is_ok());
    (is_id || has_slot) && !name.contains('.')
}

/// Resolves aliases for the task that asks.
#[derive(Clone, Debug, Default)]
pub(super) struct Aliases {
    callers: BTreeMap<Ipv4Addr, Arc<Scope>>,
    names: BTreeMap<NetworkName, BTreeMap<Vec<u8>, Vec<AliasTarget>>>,
}

/// A service that an alias may stand for.
#[derive(Clone, Debug)]
struct AliasTarget {
    service: ServiceName,
    scope: Arc<Scope>,
    alias: Alias,
    /// The service that has the alias as its real name, if there is one.
    namesake: Option<Arc<ServiceTraffic>>,
}

impl AliasTarget {
    /// Whether the alias applies to `caller`. Outside its app, it mustn't take over a name that has
    /// a meaning already, or a neighbour in a shared network could intercept that traffic.
    fn applies_to(&self, caller: &Scope) -> bool {
        if caller.app.is_some() && self.scope.app == caller.app {
            return true;
        }

        // It may be a public domain. Only the role `host` can give one to a service without an app,
        // so trust those.
        if self.alias.as_str().contains('.') {
            return caller.app.is_none() && self.scope.app.is_none();
        }

        let hides_service = self.namesake.as_ref().is_some_and(|namesake| match &namesake.scope {
            Some(scope) => caller.network.reaches(&scope.network),
            None => caller.network.is_in_default(),
        });
        !hides_service && !is_like_generated_hostname(self.alias.as_str())
    }
}

impl Aliases {
    pub(super) fn new(view: &TrafficView) -> Self {
        let mut all = Self::default();
        for (name, service) in &view.services {
            let Some(scope) = &service.scope else { continue };
            all.callers.extend(scope.addresses.iter().map(|address| (*address, Arc::clone(scope))));
            for network in scope.network.named() {
                let names = all.names.entry(network.clone()).or_default();
                for alias in &scope.network.aliases {
                    let as_name = ServiceName::parse(alias.as_str()).ok();
                    let namesake = as_name.and_then(|name| view.services.get(&name)).cloned();

                    let targets = names.entry(alias.as_str().into()).or_default();
                    targets.push(AliasTarget {
                        service: name.clone(),
                        scope: Arc::clone(scope),
                        alias: alias.clone(),
                        namesake,
                    });
                }
            }
        }
        all
    }

    /// Whether the task at `caller` may not reach anything outside the cluster.
    pub(super) fn is_internal(&self, caller: Ipv4Addr) -> bool {
        self.callers.get(&caller).is_some_and(|scope| scope.network.internal)
    }

    /// The service that `alias` stands for. One of the caller's own app wins.
    pub(super) fn resolve(&self, caller: Ipv4Addr, alias: &[u8]) -> Option<&ServiceName> {
        let caller = self.callers.get(&caller)?;
        let networks = caller.network.named().filter_map(|network| self.names.get(network));
        let found = networks.filter_map(|names| names.get(alias)).flatten();

        let targets = found.filter(|target| target.applies_to(caller));
        let best =
            targets.min_by_key(|target| (target.scope.app != caller.app, &target.service))?;
        Some(&best.service)
    }
}

/// The firewall policy of one node. Both ends of a connection enforce it, so one whose view is late
/// can only delay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Isolation {
    /// For each network with a task on this node: the addresses of its tasks and services, which
    /// may connect to each other.
    pub networks: Vec<BTreeSet<Ipv4Addr>>,
    /// The local tasks and the virtual addresses that aren't in the default network. They have no
    /// other connections within the cluster.
    pub closed: BTreeSet<Ipv4Addr>,
    /// The local tasks that may not connect to anything outside the cluster.
    pub internal: BTreeSet<Ipv4Addr>,
    /// The nodes' own addresses in the pool. Their proxies may connect to every task.
    pub gateways: BTreeSet<Ipv4Addr>,
}

impl Isolation {
    /// The policy of the node with `subnet`. `scoped` are the addresses of its tasks that have a
    /// [`Scope`]. Those that the view doesn't list, as while their service is being deleted, are
    /// cut off.
    #[must_use]
    pub fn new(view: &TrafficView, subnet: Ipv4Net, scoped: &[Ipv4Addr]) -> Self {
        let mut networks: BTreeMap<&NetworkName, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        let mut unlisted: BTreeSet<_> = scoped.iter().copied().collect();
        let mut policy = Self::default();

        for service in view.services.values() {
            let Some(Scope { network, addresses, .. }) = service.scope.as_deref() else { continue };
            let local_addresses =
                addresses.iter().copied().filter(|address| subnet.contains(address));
            for address in local_addresses.clone() {
                unlisted.remove(&address);
            }

            for name in network.named() {
                let members = addresses.iter().copied().chain(service.virtual_address);
                networks.entry(name).or_default().extend(members);
            }
            if !network.is_in_default() {
                policy.closed.extend(local_addresses.clone().chain(service.virtual_address));
            }
            if network.internal {
                policy.internal.extend(local_addresses);
            }
        }

        policy.closed.extend(&unlisted);
        policy.internal.extend(unlisted);

        let has_local_member =
            |members: &BTreeSet<_>| members.iter().any(|member| subnet.contains(member));
        policy.networks = networks.into_values().filter(has_local_member).collect();

        if !policy.closed.is_empty() || !policy.internal.is_empty() {
            let subnets = view.hosts.values().filter_map(|host| host.subnet);
            policy.gateways = subnets.filter_map(|subnet| subnet.hosts().next()).collect();
        }
        policy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Slot;
    use crate::spec::NetworkSettings;

    fn address(last: u8) -> Ipv4Addr {
        [10, 210, 0, last].into()
    }

    /// Each service is its name, networks and aliases. Its app is the first word of its name, and
    /// its position gives its task's address.
    fn view(services: &[(&str, &[&str], &[&str])]) -> TrafficView {
        let services = (0..).zip(services).map(|(last, (name, networks, aliases))| {
            let network = NetworkSettings {
                networks: networks.iter().map(|name| name.parse().unwrap()).collect(),
                aliases: aliases.iter().map(|name| name.parse().unwrap()).collect(),
                internal: false,
            };
            let app = name.split('-').next().map(|app| app.parse().unwrap());
            let scope = Scope { app, network, addresses: vec![address(last)] };
            let scope = Some(Arc::new(scope));
            (name.parse().unwrap(), Arc::new(ServiceTraffic { scope, ..ServiceTraffic::default() }))
        });
        TrafficView { services: services.collect(), ..TrafficView::default() }
    }

    #[test]
    fn own_app_wins_and_neighbours_cannot_claim_domains() {
        let aliases = Aliases::new(&view(&[
            ("shop-web", &["shop_default", "edge"], &["web"]),
            ("shop-db", &["shop_default"], &["db", "db.internal"]),
            ("blog-db", &["edge"], &["db", "search", "github.com"]),
            ("wiki-db", &["wiki_default"], &["db", "wiki"]),
        ]));
        let resolved = |caller, name: &str| {
            aliases.resolve(address(caller), name.as_bytes()).map(ServiceName::as_str)
        };
        assert_eq!(resolved(0, "db"), Some("shop-db"));
        assert_eq!(resolved(0, "db.internal"), Some("shop-db"));
        assert_eq!(resolved(0, "search"), Some("blog-db"));
        assert_eq!(resolved(3, "db"), Some("wiki-db"));
        assert_eq!([resolved(0, "github.com"), resolved(0, "wiki"), resolved(9, "db")], [None; 3]);
    }

    #[test]
    fn neighbour_can_take_neither_a_service_name_nor_a_hostname() {
        let second_task = ServiceName::parse("bank-db").unwrap().default_hostname(Slot(2));
        assert!(ServiceName::parse(&second_task).is_err());

        let taken = ["bank-db", &second_task, "5d5c6ed38530"];
        let view = view(&[
            ("proxy-web", &["bank_net", "edge"], &[]),
            ("bank-db", &["bank_net"], &[]),
            ("shop-web", &["edge"], &[&taken[..], &["2fauth", "wiki"]].concat()),
            ("wiki", &["wiki_net"], &[]),
            ("d5c6ed385305", &["edge"], &[]),
        ]);
        let aliases = Aliases::new(&view);
        let resolved = |caller, name: &str| {
            aliases.resolve(address(caller), name.as_bytes()).map(ServiceName::as_str)
        };

        for name in taken {
            assert_eq!([resolved(0, name), resolved(2, name)], [None, Some("shop-web")], "{name}");
        }
        // The proxy can't reach the service `wiki`, so that doesn't get in the alias's way.
        assert_eq!([resolved(0, "2fauth"), resolved(0, "wiki")], [Some("shop-web"); 2]);

        let reserved = view.reserved_names(&"proxy-web".parse().unwrap(), &BTreeSet::new());
        for hostname in [second_task.as_str(), "5d5c6ed38530", "d5c6ed385305"] {
            assert!(!reserved.contains(hostname), "{hostname}");
        }
    }

    #[test]
    fn stranger_can_neither_crowd_out_reserved_names_nor_hide_a_hostname() {
        let domains: Vec<_> =
            (0..RESERVED_NAMES_MAX).map(|number| format!("{number}.example")).collect();
        let many: Vec<_> = domains.iter().map(String::as_str).chain(["rabbit"]).collect();
        let view = view(&[
            ("blog-web", &["blog_net"], &many),
            ("shop-web", &["edge"], &[]),
            ("wiki-db", &["edge"], &["store"]),
        ]);

        let names = view.reserved_names(&"shop-web".parse().unwrap(), &["Cache".to_owned()].into());
        assert_eq!(names.len(), RESERVED_NAMES_MAX);
        for name in ["Cache", "store", "wiki-db", "blog-web", "0.example"] {
            assert!(names.contains(name), "{name}");
        }
        assert!(!names.contains("rabbit"));
    }

    #[test]
    fn task_of_a_deleted_service_is_cut_off() {
        let view = view(&[("a-x", &["a_net"], &[]), ("a-y", &["a_net", "default"], &[])]);
        let scoped = [0, 1, 7].map(address);
        let policy = Isolation::new(&view, "10.210.0.0/24".parse().unwrap(), &scoped);
        assert_eq!(policy.networks, [[0, 1].map(address).into()]);
        assert_eq!(
            (policy.closed, policy.internal),
            ([0, 7].map(address).into(), [address(7)].into())
        );
        assert_eq!(
            Isolation::new(&view, "10.210.1.0/24".parse().unwrap(), &[]),
            Isolation::default()
        );
    }
}
