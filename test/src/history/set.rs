//! A grow-only set. No two clients add the same element.
//!
//! That determines the ordering constraints. A call that completed before another started comes
//! first, and an addition comes before each read that shows it and after each read that doesn't.
//! Any order that satisfies these constraints explains every read, and one exists unless they form
//! a cycle.

use std::collections::BTreeSet;

/// A call to the set.
pub type Call = super::Call<Ask, Answer>;

/// An element of the set.
pub type Element = u32;

/// How many calls of a cycle an error message shows.
const SHOWN_MAX: usize = 8;

/// The request of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    /// Adds an element.
    Add(Element),
    /// Reads all elements.
    Read,
}

/// The response to a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The element was added.
    Added,
    /// The element already existed, although nobody else adds it.
    Refused,
    /// The elements of the set.
    Holds(BTreeSet<Element>),
}

/// A history that isn't linearizable.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// An element was added twice.
    #[error("this was refused as there already, and nobody else adds it: {0}")]
    Twice(String),
    /// A read shows an element that nobody added.
    #[error("{element} is there, and nobody adds it: {reading}")]
    Invented {
        /// The element.
        element: Element,
        /// The read that shows it.
        reading: String,
    },
    /// A cycle: each of these calls must come before the next one, and the last before the first.
    #[error("each of these has to come before the next, and the last before the first:\n{0}")]
    Circle(String),
}

/// Checks that the history is linearizable.
///
/// # Errors
/// See [`Flaw`].
pub fn check(calls: &[Call]) -> Result<(), Flaw> {
    let mut shown = BTreeSet::<Element>::new();
    for call in calls {
        match &call.answered {
            Some((_, Answer::Holds(elements))) => shown.extend(elements),
            Some((_, Answer::Refused)) => return Err(Flaw::Twice(format!("{call:?}"))),
            Some((_, Answer::Added)) | None => {}
        }
    }
    let known: BTreeSet<_> = calls.iter().filter_map(added).collect();
    for call in calls {
        if let Some((_, Answer::Holds(elements))) = &call.answered
            && let Some(element) = elements.difference(&known).next()
        {
            let reading = format!("{call:?}");
            return Err(Flaw::Invented { element: *element, reading });
        }
    }
    // Ignore indeterminate additions that no read shows. They may never have taken effect.
    let certain = |call: &&Call| {
        call.answered.is_some() || added(call).is_some_and(|element| shown.contains(&element))
    };
    let calls: Vec<&Call> = calls.iter().filter(certain).collect();
    circle(&calls).map_or(Ok(()), |circle| {
        let lines = circle.iter().take(SHOWN_MAX).map(|call| format!("{call:?}"));
        Err(Flaw::Circle(lines.collect::<Vec<_>>().join("\n")))
    })
}

fn added(call: &Call) -> Option<Element> {
    match call.asked {
        Ask::Add(element) => Some(element),
        Ask::Read => None,
    }
}

/// Repeatedly removes a call that no remaining call must precede. If any calls remain, they contain
/// a cycle.
fn circle<'a>(calls: &[&'a Call]) -> Option<Vec<&'a Call>> {
    let count = calls.len();
    let mut after: Vec<Vec<usize>> = vec![Vec::new(); count];
    let mut before = vec![0_usize; count];
    for (one, first) in calls.iter().enumerate() {
        for (other, second) in calls.iter().enumerate() {
            if one != other && comes_before(first, second) {
                after[one].push(other);
                before[other] += 1;
            }
        }
    }
    let mut free: Vec<usize> = (0..count).filter(|index| before[*index] == 0).collect();
    let mut left: BTreeSet<usize> = (0..count).collect();
    while let Some(index) = free.pop() {
        left.remove(&index);
        for next in &after[index] {
            before[*next] -= 1;
            if before[*next] == 0 {
                free.push(*next);
            }
        }
    }
    // Every remaining call has a predecessor that remains too, so following them leads into a
    // cycle.
    let mut at = *left.first()?;
    let mut path = Vec::new();
    while !path.contains(&at) {
        path.push(at);
        at = *left.iter().find(|index| after[**index].contains(&at))?;
    }
    let from = path.iter().position(|index| *index == at)?;
    Some(path[from..].iter().rev().map(|index| calls[*index]).collect())
}

fn comes_before(first: &Call, second: &Call) -> bool {
    first.ended() < second.begun
        || shows(second, first) == Some(true)
        || shows(first, second) == Some(false)
}

/// Whether a read shows an addition. `None` if the calls are not a read and an addition.
fn shows(reading: &Call, addition: &Call) -> Option<bool> {
    match (&reading.answered, added(addition)) {
        (Some((_, Answer::Holds(seen))), Some(element)) => Some(seen.contains(&element)),
        (Some((_, Answer::Added | Answer::Refused)) | None, _) | (_, None) => None,
    }
}
