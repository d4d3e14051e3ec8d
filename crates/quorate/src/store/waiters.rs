//! The callers that [wait](super::States::wait) for a change of one state.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Token;

/// Looks at the state after the command with this token, and returns whether it keeps waiting.
/// Without an argument, it only says whether its caller is still there.
pub(super) type Waiter<S> = Box<dyn FnMut(Option<(&S, Token)>) -> bool + Send>;

/// With fewer waiters, those whose callers have left are not worth a search.
const MIN_SWEEP_COUNT: usize = 64;

pub(super) struct Waiters<S> {
    by_key: BTreeMap<Option<Bytes>, Vec<Waiter<S>>>,
    /// How many waiters may still be added before the next search.
    until_sweep: usize,
}

impl<S> Waiters<S> {
    pub(super) fn new() -> Waiters<S> {
        Waiters { by_key: BTreeMap::new(), until_sweep: MIN_SWEEP_COUNT }
    }

    pub(super) fn add(&mut self, key: Option<Bytes>, waiter: Waiter<S>) {
        self.by_key.entry(key).or_default().push(waiter);

        // No command may ever name the key of a caller that has left.
        self.until_sweep -= 1;
        if self.until_sweep == 0 {
            self.by_key.retain(|_, waiters| {
                waiters.retain_mut(|waiter| waiter(None));
                !waiters.is_empty()
            });
            self.until_sweep = MIN_SWEEP_COUNT + self.by_key.values().map(Vec::len).sum::<usize>();
        }
    }

    /// Shows the state to the waiters of these keys, and to those without a key.
    pub(super) fn notify(&mut self, keys: Vec<Bytes>, state: &S, token: Token) {
        for key in keys.into_iter().map(Some).chain([None]) {
            if let Some(waiters) = self.by_key.get_mut(&key) {
                waiters.retain_mut(|waiter| waiter(Some((state, token))));
            }
        }
    }
}
