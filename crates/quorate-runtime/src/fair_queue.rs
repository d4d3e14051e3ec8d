//! A queue that takes one item of each key in turn, so that a flood under one key delays the others
//! by one item and not by the whole flood. Items of one key keep their order.
//!
//! Keys whose next item is urgent go first. After [`MAX_URGENT_STREAK`] urgent items one of the
//! other keys gets its turn, so that a flood of urgent items does not block the others.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of urgent items in a row, if other items wait.
const MAX_URGENT_STREAK: usize = 16;

#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    /// The items of each key, and whether they are urgent.
    items: BTreeMap<K, VecDeque<(T, bool)>>,
    /// The keys whose next item is urgent, in the order of their turns.
    urgent_keys: VecDeque<K>,
    /// The other keys, in the order of their turns.
    normal_keys: VecDeque<K>,
    /// Urgent items taken since the last one that was not urgent.
    urgent_streak: usize,
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    pub(crate) fn new() -> FairQueue<K, T> {
        FairQueue {
            items: BTreeMap::new(),
            urgent_keys: VecDeque::new(),
            normal_keys: VecDeque::new(),
            urgent_streak: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Adds an item behind the others of its key.
    pub(crate) fn push(&mut self, key: K, item: T, is_urgent: bool) {
        let items = self.items.entry(key).or_default();
        items.push_back((item, is_urgent));
        if items.len() == 1 {
            self.schedule(key, is_urgent);
        }
    }

    /// Takes the next item of the key whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let takes_urgent = self.urgent_streak < MAX_URGENT_STREAK || self.normal_keys.is_empty();
        let key = if takes_urgent && let Some(key) = self.urgent_keys.pop_front() {
            self.urgent_streak += 1;
            key
        } else {
            self.urgent_streak = 0;
            self.normal_keys.pop_front()?
        };

        let items = self.items.get_mut(&key)?;
        let (item, _) = items.pop_front()?;
        match items.front().map(|(_, is_urgent)| *is_urgent) {
            Some(is_urgent) => self.schedule(key, is_urgent),
            None => drop(self.items.remove(&key)),
        }
        Some(item)
    }

    fn schedule(&mut self, key: K, is_urgent: bool) {
        if is_urgent {
            self.urgent_keys.push_back(key);
        } else {
            self.normal_keys.push_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop_all<T>(queue: &mut FairQueue<u64, T>) -> Vec<T> {
        let items = std::iter::from_fn(|| queue.pop()).collect();
        assert!(queue.is_empty());
        items
    }

    #[test]
    fn urgent_items_go_first_and_do_not_starve_others() {
        let mut queue = FairQueue::new();
        (0..3).for_each(|_| queue.push(1, 1, false));
        queue.push(2, 2, true);
        // An urgent item does not overtake an earlier one of its own key.
        queue.push(3, 3, false);
        queue.push(3, 3, true);
        (0..40).for_each(|_| queue.push(4, 4, true));
        let order = pop_all(&mut queue);
        let positions = |key| {
            let items = order.iter().enumerate();
            let of_key = items.filter(|(_, item)| **item == key);
            of_key.map(|(position, _)| position).collect::<Vec<_>>()
        };
        assert_eq!(positions(2), [0]);
        assert_eq!(positions(1), [16, 44, 45]);
        assert_eq!(positions(3), [33, 35]);
    }

    #[test]
    fn a_flood_under_one_key_delays_others_by_one_item_and_keeps_its_order() {
        let mut queue = FairQueue::new();
        (0..100).for_each(|number| queue.push(1, (1, number), false));
        queue.push(2, (2, 0), false);
        queue.push(3, (3, 0), false);
        queue.push(2, (2, 1), false);
        let order = pop_all(&mut queue);
        assert_eq!(order[..6], [(1, 0), (2, 0), (3, 0), (1, 1), (2, 1), (1, 2)]);
        let flood = order.iter().filter(|(key, _)| *key == 1);
        assert!(flood.map(|(_, number)| *number).eq(0..100));
    }
}
