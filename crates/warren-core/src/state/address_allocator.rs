//! Allocates the virtual addresses of services.

use crate::objects::node::VIRTUAL_POOL;
use crate::spec::{SERVICES_MAX, ServiceName};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The addresses that are handed out first. A node whose tasks are processes can only serve these,
/// because it has just 1,022 loopback addresses for them.
pub(super) const PREFERRED_ADDRESSES: usize = 1_000;

/// Allocates addresses from [`VIRTUAL_POOL`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Allocator {
    /// The offset of the last allocated address. The next service gets the next free one, because
    /// clients may still have cached the address of a deleted service.
    last: u32,
    /// The addresses of deleted services, until other services get them.
    pub(super) retired: OrdMap<Ipv4Addr, ServiceName>,
}

impl Allocator {
    pub(super) fn allocate(
        &mut self,
        name: &ServiceName,
        taken: &BTreeSet<Ipv4Addr>,
    ) -> Option<Ipv4Addr> {
        // Clients such as nginx still have this address.
        if let Some((&own, _)) = self.retired.iter().find(|(_, owner)| *owner == name) {
            self.retired.remove(&own);
            return Some(own);
        }

        let address = |offset| Ipv4Addr::from(u32::from(VIRTUAL_POOL.network()) + offset);
        let max =
            if taken.len() < PREFERRED_ADDRESSES { PREFERRED_ADDRESSES } else { 2 * SERVICES_MAX };
        let max = u32::try_from(max).unwrap_or(u32::MAX);
        let mut offsets = (0..max).map(|step| 1 + (self.last + step) % max);
        self.last = offsets.find(|offset| !taken.contains(&address(*offset)))?;

        self.retired.remove(&address(self.last));
        Some(address(self.last))
    }
}
