//! Typed IDs. [`crate::State::apply`] assigns all of them, except those of copies, from one
//! counter. So two managers that apply the same entries agree on every ID, and no ID is ever used
//! twice.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The text is not an ID of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {kind} id: write {prefix} and a number, as in {prefix}12")]
pub struct InvalidId {
    /// The given text.
    pub text: String,
    kind: &'static str,
    prefix: &'static str,
}

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $prefix:literal, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let refuse = || InvalidId { text: text.to_owned(), kind: $kind, prefix: $prefix };
                let digits = text.strip_prefix($prefix).ok_or_else(refuse)?;
                if digits.starts_with('+') || (digits.len() > 1 && digits.starts_with('0')) {
                    return Err(refuse());
                }
                digits.parse().map(Self).map_err(|_| refuse())
            }
        }
    };
}

id!(
    /// A service, for as long as it exists. A later service with the same name has another ID.
    /// Printed `svc_12`, which can't be a service's name.
    ServiceId,
    u64,
    "svc_",
    "a service"
);
id!(
    /// One placed run of a revision. Printed `t34`.
    TaskId,
    u64,
    "t",
    "a task"
);
id!(
    /// A node of the cluster. The ID is never reused. For a manager, it is also the Raft ID.
    /// Printed `n1`.
    NodeId,
    u64,
    "n",
    "a node"
);
id!(
    /// One rollout of one service. Printed `r7`.
    RolloutId,
    u64,
    "r",
    "a rollout"
);
id!(
    /// One notification. Printed `m5`.
    NotificationId,
    u64,
    "m",
    "a notification"
);
id!(
    /// One webhook call in the outbox. Printed `h9`.
    HookCallId,
    u64,
    "h",
    "a hook call"
);
id!(
    /// The number of a revision within its service, from 1. Printed `v3`.
    RevisionNumber,
    u32,
    "v",
    "a version"
);

/// A copy of a volume, and the transfer that fills it. Printed as eight hex digits.
///
/// It's pseudorandom, because a cluster that was restored from a backup would count through the
/// same numbers again, and find other data under them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CopyId(pub u32);

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for CopyId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match u32::from_str_radix(text, 16).map(Self) {
            Ok(id) if id.to_string() == text => Ok(id),
            Ok(_) | Err(_) => Err(format!(
                "{text:.20} is not the ID of a copy: `warren volume history` lists them"
            )),
        }
    }
}

/// A place in a service that one task fills at a time, or two during a replacement. Slots are 1 to
/// `replicas` for a replicated service, and the node's number for a global one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Slot(pub u32);

impl Slot {
    /// The slot of all tasks that belong to a [run](crate::objects::run::Run).
    pub const RUN: Self = Self(0);

    /// Whether this is [`Self::RUN`].
    #[must_use]
    pub const fn is_run(self) -> bool {
        self.0 == Self::RUN.0
    }

    /// The name of this slot's task, as in `web.3` or `web.run`.
    pub fn task_name(self, service: impl fmt::Display) -> String {
        if self.is_run() { format!("{service}.run") } else { format!("{service}.{self}") }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The position of a committed entry in the Raft log, from 1. It is also the revision of the
/// cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct LogIndex(pub u64);

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Counts the changes of a service's spec, from 1. A writer names the generation that it read
/// (compare-and-set).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_print_and_parse_the_same() {
        assert_eq!("t34".parse::<TaskId>(), Ok(TaskId(34)));
        assert_eq!(TaskId(34).to_string(), "t34");
        for wrong in ["34", "t", "t-1", "t+1", "t01", "n3", "", "t99999999999999999999999"] {
            assert!(wrong.parse::<TaskId>().is_err(), "{wrong}");
        }
    }
}
