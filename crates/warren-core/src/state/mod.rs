//! The replicated state. Only [`State::apply`] changes it.
//!
//! Its maps are ordered and persistent. A clone costs a few pointers, so every reader can have its
//! own snapshot.
//!
//! `stored` has the data, `machine` wraps it in [`State`] with its indexes, and `apply` dispatches
//! commands. Most other modules implement the commands and queries of one subject.

mod address_allocator;
mod admission;
mod analysis;
mod analysis_templates;
mod apply;
mod apps;
mod backups;
mod baselines;
mod ceiling;
mod certificates;
mod changes;
pub(crate) mod cluster;
mod data;
mod disturbances;
mod epoch;
mod freezes;
mod hazards;
mod hostnames;
mod image_facts;
mod images;
mod left_data;
mod levels;
mod logins;
mod machine;
mod members;
mod named_rollout;
mod node_hazards;
mod nodes;
mod notifications;
mod outbox;
mod policy;
mod ports;
mod prefetch;
mod probation;
mod queue;
mod recovery;
mod relocations;
mod request_results;
mod requests;
mod restricted;
mod rollback;
mod rollback_settings;
mod rollout_actions;
mod rollout_start;
mod rollouts;
mod runs;
mod scaling;
mod secret;
mod service_edit;
mod services;
mod shared_data;
mod sources;
mod stand_in;
mod stored;
mod stranded;
mod tasks;
mod transfers;
mod undo;
mod virtual_addresses;
mod volumes;
mod waivers;
mod writers;

pub use apps::OutdatedData;
pub use backups::BackupStatus;
pub use changes::Changes;
pub use cluster::{Cluster, ClusterId};
pub use epoch::{EPOCH_GAP, next_epoch_start};
pub use hostnames::HostnameClash;
use machine::Now;
pub use machine::State;
pub use recovery::{Doubt, LostGroup, LostVolume, PassedOver, SpaceDemand};

#[cfg(test)]
pub(crate) mod tests;
