//! Searches for a linearization with Wing and Gong's algorithm, plus Lowe's memoization: the search
//! never revisits a state with the same set of completed calls.

use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

use super::Call;

/// How many states the search memoizes before giving up. They take at most a gigabyte, and are a
/// hundred times what a test's history needs.
const PLACES_MAX: usize = 1_000_000;
/// How many calls an error message shows.
const SHOWN_MAX: usize = 12;

/// A model of the object that the calls use.
pub trait Model {
    /// The complete state of the object.
    type State: Clone + Eq + Hash + Debug;
    /// The request of a call.
    type Ask: Clone + Debug;
    /// The response to a call.
    type Answer: Clone + Debug;

    /// The state after a call with this response, or `None` if the object wouldn't give that
    /// response.
    fn answered(state: &Self::State, ask: &Self::Ask, answer: &Self::Answer)
    -> Option<Self::State>;

    /// The state after an indeterminate call, if it takes effect now, or `None` if it changes
    /// nothing. Once the call has taken effect, this must return `None` for it in every later
    /// state; the search relies on that.
    fn unanswered(state: &Self::State, ask: &Self::Ask) -> Option<Self::State>;
}

/// The search found no linearization.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    /// The history isn't linearizable.
    #[error(
        "no order explains this history: {placed} of {of} answers fit, then in the state {state} none of these does:\n{next}"
    )]
    Impossible {
        /// How many responses the longest attempt explains.
        placed: usize,
        /// The total number of responses.
        of: usize,
        /// The state after them.
        state: String,
        /// The calls that could come next.
        next: String,
    },
    /// The search would take too long.
    #[error(
        "the history is too long, or too much of it is in doubt: {PLACES_MAX} places were tried"
    )]
    TooHard,
}

/// Finds an order in which every response is correct. It contains all calls that got a response,
/// and any number of the others. Returns the calls' indexes in that order.
///
/// # Errors
/// See [`Flaw`].
pub fn linearize<M: Model>(
    start: M::State,
    calls: &[Call<M::Ask, M::Answer>],
) -> Result<Vec<usize>, Flaw> {
    let mut order: Vec<usize> = (0..calls.len()).collect();
    order.sort_by_key(|index| calls[*index].begun);
    let sorted: Vec<_> = order.iter().map(|index| &calls[*index]).collect();
    let left = sorted.iter().filter(|call| call.answered.is_some()).count();
    let mut search = Search::<M> {
        done: vec![false; sorted.len()],
        answered: vec![0; sorted.len().div_ceil(WORD)],
        of: left,
        left,
        calls: sorted,
        places: HashSet::new(),
        best: None,
    };
    let found = search.run(start)?;
    Ok(found.into_iter().map(|index| order[index]).collect())
}

/// The number of bits in a word.
const WORD: usize = 64;

struct Search<'a, M: Model> {
    /// The calls, sorted by their start.
    calls: Vec<&'a Call<M::Ask, M::Answer>>,
    done: Vec<bool>,
    /// A bit set of the linearized calls that have a response. The state shows which indeterminate
    /// calls have taken effect.
    answered: Vec<u64>,
    of: usize,
    left: usize,
    places: HashSet<(Box<[u64]>, M::State)>,
    /// The longest attempt: how many calls were left, and why it ended.
    best: Option<(usize, String, String)>,
}

/// One call of an attempt, and the calls that can follow it.
struct Step<S> {
    call: Option<usize>,
    next: Vec<(usize, S)>,
}

impl<M: Model> Search<'_, M> {
    fn run(&mut self, start: M::State) -> Result<Vec<usize>, Flaw> {
        let next = self.next(&start);
        let mut path = vec![Step { call: None, next }];
        while self.left > 0 {
            let Some(step) = path.last_mut() else { return Err(self.impossible()) };
            let Some((call, state)) = step.next.pop() else {
                if let Some(call) = path.pop().and_then(|step| step.call) {
                    self.mark(call, false);
                }
                continue;
            };
            self.mark(call, true);
            let place = (self.answered.clone().into_boxed_slice(), state.clone());
            if self.places.insert(place) {
                let next = self.next(&state);
                path.push(Step { call: Some(call), next });
            } else {
                self.mark(call, false);
            }
            if self.places.len() > PLACES_MAX {
                return Err(Flaw::TooHard);
            }
        }
        Ok(path.into_iter().filter_map(|step| step.call).collect())
    }

    fn mark(&mut self, call: usize, done: bool) {
        self.done[call] = done;
        if self.calls[call].answered.is_some() {
            self.answered[call / WORD] ^= 1 << (call % WORD);
            if done { self.left -= 1 } else { self.left += 1 }
        }
    }

    /// The calls that can come next, each with the state after it. The most likely one is last.
    fn next(&mut self, state: &M::State) -> Vec<(usize, M::State)> {
        let due = self.due();
        let mut next: Vec<_> = due
            .iter()
            .filter_map(|index| {
                let call = self.calls[*index];
                let after = match &call.answered {
                    Some((_, answer)) => M::answered(state, &call.asked, answer),
                    None => M::unanswered(state, &call.asked),
                };
                after.map(|after| (*index, after))
            })
            .collect();
        next.sort_by_key(|(index, _)| std::cmp::Reverse(self.calls[*index].ended()));
        if self.best.as_ref().is_none_or(|(left, ..)| self.left < *left) {
            let shown = due.iter().take(SHOWN_MAX).map(|index| format!("{:?}", self.calls[*index]));
            let shown: Vec<String> = shown.collect();
            self.best = Some((self.left, format!("{state:?}"), shown.join("\n")));
        }
        next
    }

    /// The calls that can come first: no other remaining call ended before they started.
    fn due(&self) -> Vec<usize> {
        let mut due = Vec::new();
        let mut first_end = u64::MAX;
        for (index, call) in self.calls.iter().enumerate() {
            if self.done[index] {
                continue;
            }
            if call.begun > first_end {
                break;
            }
            first_end = first_end.min(call.ended());
            due.push(index);
        }
        due.retain(|index| self.calls[*index].begun <= first_end);
        due
    }

    fn impossible(&mut self) -> Flaw {
        let (left, state, next) = self.best.take().unwrap_or_default();
        Flaw::Impossible { placed: self.of - left, of: self.of, state, next }
    }
}
