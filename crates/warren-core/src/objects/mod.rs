//! The objects in the replicated state.

pub(crate) mod actor;
pub mod app;
pub mod backup;
pub mod baseline;
pub mod certificate;
pub mod credentials;
pub mod data_history;
pub mod data_step;
pub mod directory;
pub mod event;
pub mod hook_call;
pub mod image;
pub mod node;
pub mod notification;
pub mod policy;
pub mod registry;
pub mod restic;
pub mod run;
pub mod scaling;
pub mod secret;
pub mod service;
pub mod source;
pub mod task;
pub mod transfer;
pub mod volume;
pub mod volume_copy;
