//! The data of the simulated world. It doesn't depend on the modules that change or check it.

mod checker;
mod container;
mod conversions;
mod requests;
mod resolver;
mod volume;
mod worker;
mod world;

pub(crate) use checker::{
    AllowedCall, Checked, Checker, HoldTimer, Ledger, ObservedRollout, RollbackDeadline, ensure,
};
pub(crate) use container::{BehaviourFault, Change, Container};
pub(crate) use conversions::Conversions;
pub(crate) use requests::{PAGES, Page, PageHistory, PersistentClient, Requests, ResponseFault};
pub(crate) use resolver::{Answers, Resolver};
pub(crate) use volume::{DataState, Mounted, Place, VolumeData};
pub(crate) use worker::{Job, Worker};
pub(crate) use world::{LeaderView, MetricValues, Node, NodeEvent, TermStart, World};
