//! A compare-and-swap register. To replace the value, a caller must name its current version.

use super::search::{self, Flaw, Model};

/// A call to the register.
pub type Call = super::Call<Ask, Answer>;

/// A value and its version.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Versioned {
    /// The version, which each write increases by one.
    pub version: u64,
    /// The value that was written last.
    pub value: u32,
}

/// The request of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ask {
    /// Reads the version and the value.
    Read,
    /// Replaces the value if it has the expected version.
    Write {
        /// The expected version.
        expect: u64,
        /// The new value.
        value: u32,
    },
}

/// The response to a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The current version and value.
    Is(Versioned),
    /// The value was replaced.
    Written,
    /// Rejected because the version didn't match.
    Refused,
}

/// The model of the register.
#[derive(Debug)]
pub struct Register;

impl Model for Register {
    type State = Versioned;
    type Ask = Ask;
    type Answer = Answer;

    fn answered(state: &Versioned, ask: &Ask, answer: &Answer) -> Option<Versioned> {
        match (ask, answer) {
            (Ask::Read, Answer::Is(found)) => (found == state).then_some(*state),
            (Ask::Write { .. }, Answer::Written) => Self::unanswered(state, ask),
            (Ask::Write { expect, .. }, Answer::Refused) => {
                (*expect != state.version).then_some(*state)
            }
            (Ask::Read, Answer::Written | Answer::Refused) | (Ask::Write { .. }, Answer::Is(_)) => {
                None
            }
        }
    }

    fn unanswered(state: &Versioned, ask: &Ask) -> Option<Versioned> {
        match *ask {
            Ask::Read => None,
            // Versions never repeat, so this write can take effect at most once.
            Ask::Write { expect, value } => {
                (expect == state.version).then_some(Versioned { version: expect + 1, value })
            }
        }
    }
}

/// Finds a linearization of all calls. Returns the register's values in that order, beginning with
/// `start`.
///
/// # Errors
/// There is no such order.
pub fn values(start: Versioned, calls: &[Call]) -> Result<Vec<Versioned>, Flaw> {
    let mut values = vec![start];
    for index in search::linearize::<Register>(start, calls)? {
        let refused = matches!(calls[index].answered, Some((_, Answer::Refused)));
        if let (Ask::Write { expect, value }, false) = (calls[index].asked, refused) {
            values.push(Versioned { version: expect + 1, value });
        }
    }
    Ok(values)
}
