//! The virtual addresses of services. A service keeps its address, and gets it back if it's deleted
//! and created again.

use super::State;
use crate::id::ServiceId;
use crate::spec::AddressMode;

impl State {
    /// Gives a service a virtual address if it needs one and has none.
    pub(super) fn assign_virtual_address(&mut self, id: ServiceId) {
        let Some(service) = self.service(id) else { return };
        if service.spec.address == AddressMode::Tasks || service.virtual_address.is_some() {
            return;
        }

        let name = service.spec.name.clone();
        let taken = self.services().filter_map(|other| other.virtual_address).collect();
        let address = self.stored.virtual_addresses.allocate(&name, &taken);
        if let Ok(service) = self.service_mut(id) {
            service.virtual_address = address;
        }
    }

    /// Frees the virtual address of a service that is about to be removed.
    pub(super) fn free_virtual_address(&mut self, id: ServiceId) {
        if let Some(service) = self.service(id)
            && let Some(address) = service.virtual_address
        {
            let name = service.spec.name.clone();
            self.stored.virtual_addresses.retired.insert(address, name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Applied, Command, Rejection};
    use crate::objects::service::Actor;
    use crate::observed::Observed;
    use crate::spec::tests::service;
    use crate::spec::{Port, Protocol, ServiceSpec};
    use crate::state::address_allocator::PREFERRED_ADDRESSES;
    use crate::state::tests::Feed;
    use crate::traffic::service_traffic;
    use std::collections::BTreeSet;

    fn spec(name: &str, address: AddressMode) -> ServiceSpec {
        let mut spec = ServiceSpec { address, ..service(name, 1) };
        spec.template.ports =
            vec![Port { name: None, container: 80, protocol: Protocol::Tcp, host: None }];
        spec.checked().unwrap()
    }

    fn create(feed: &mut Feed, name: &str) -> Result<ServiceId, Rejection> {
        let (spec, by) = (Box::new(spec(name, AddressMode::Auto)), Actor::named("test"));
        match feed.apply(Command::CreateService { spec, by })? {
            Applied::Service { id, .. } => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    fn delete(feed: &mut Feed, service: ServiceId) {
        feed.apply(Command::DeleteService { service, by: Actor::named("test") }).unwrap();
        feed.apply(Command::ForgetService { service }).unwrap();
    }

    #[test]
    fn a_service_keeps_its_address_and_a_free_one_is_not_reused_at_once() {
        let mut feed = Feed::cluster();
        let web = create(&mut feed, "web").unwrap();
        let api = create(&mut feed, "api").unwrap();
        let at = |feed: &Feed, id| Some(feed.state.service(id)?.virtual_address?.to_string());
        assert_eq!(at(&feed, web).as_deref(), Some("10.211.0.1"));
        assert_eq!(at(&feed, api).as_deref(), Some("10.211.0.2"));
        for address in [AddressMode::Tasks, AddressMode::Virtual] {
            let expect = feed.state.service(web).unwrap().generation;
            let (spec, by) = (Box::new(spec("web", address)), Actor::named("test"));
            let cause = String::new();
            let update = Command::UpdateService { service: web, expect, spec, by, cause };
            feed.apply(update).unwrap();
            assert_eq!(at(&feed, web).as_deref(), Some("10.211.0.1"));
            let service = feed.state.service(web).unwrap();
            let traffic = service_traffic(&feed.state, &Observed::default(), service);
            assert_eq!((traffic.virtual_address.is_some(), traffic.address_mode), (true, address));
            let still_leads = traffic.published.iter().any(|port| port.virtual_address().is_some());
            assert!(still_leads, "clients may be connected");
        }
        delete(&mut feed, api);
        assert_eq!(at(&feed, api), None);
        let shop = create(&mut feed, "shop").unwrap();
        assert_eq!(at(&feed, shop).as_deref(), Some("10.211.0.3"));
        let api = create(&mut feed, "api").unwrap();
        assert_eq!(at(&feed, api).as_deref(), Some("10.211.0.2"), "a name gets its address back");
    }

    #[test]
    fn every_service_has_an_address_of_its_own() {
        let mut feed = Feed::cluster();
        let all: Vec<_> = (0..PREFERRED_ADDRESSES + 10)
            .map(|number| create(&mut feed, &format!("s{number}")).unwrap())
            .collect();
        let addresses =
            all.iter().map(|id| feed.state.service(*id).unwrap().virtual_address.unwrap());
        assert_eq!(addresses.collect::<BTreeSet<_>>().len(), all.len());
    }
}
