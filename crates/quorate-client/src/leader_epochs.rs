//! The last seen leader epoch of each partition. It decides whether the partition in a metadata
//! response is accepted:
//!
//! | Epoch in the response | Accepted? |
//! |---|---|
//! | the first one of the partition | yes |
//! | any, if the topic's id has changed | yes |
//! | at least the last seen one | yes |
//! | lower than the last seen one | no: the previous metadata is kept |
//! | none or unreliable, as in responses before version 9 | yes, and the last seen epoch is removed |

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::LeaderEpoch;

/// How the epoch of a response compares to the last seen one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EpochOrder {
    Newer,
    Same,
    Stale,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderEpochs {
    seen: BTreeMap<Arc<str>, BTreeMap<i32, LeaderEpoch>>,
}

impl LeaderEpochs {
    /// Updates the last seen epoch from a metadata response.
    pub(crate) fn compare_and_update(
        &mut self,
        topic: &Arc<str>,
        index: i32,
        epoch: Option<LeaderEpoch>,
        has_new_topic_id: bool,
    ) -> EpochOrder {
        let Some(epoch) = epoch else {
            self.remove_epoch(topic, index);
            return EpochOrder::Newer;
        };
        let seen = self.seen.entry(topic.clone()).or_default();
        match seen.get(&index).copied() {
            Some(known) if !has_new_topic_id && epoch < known => EpochOrder::Stale,
            Some(known) if !has_new_topic_id && epoch == known => EpochOrder::Same,
            _ => {
                seen.insert(index, epoch);
                EpochOrder::Newer
            }
        }
    }

    /// Raises the last seen epoch to one from another source. Returns whether it was higher.
    /// Ignores unknown partitions.
    pub(crate) fn raise_epoch(&mut self, topic: &str, index: i32, epoch: LeaderEpoch) -> bool {
        match self.seen.get_mut(topic).and_then(|topic| topic.get_mut(&index)) {
            Some(known) if epoch > *known => {
                *known = epoch;
                true
            }
            _ => false,
        }
    }

    pub(crate) fn last_seen_epoch(&self, topic: &str, index: i32) -> Option<LeaderEpoch> {
        self.seen.get(topic)?.get(&index).copied()
    }

    pub(crate) fn retain_topics(&mut self, is_tracked: impl Fn(&str) -> bool) {
        self.seen.retain(|topic, _| is_tracked(topic));
    }

    fn remove_epoch(&mut self, topic: &str, index: i32) {
        if let Some(topic) = self.seen.get_mut(topic) {
            topic.remove(&index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_epoch_is_stale_unless_the_topic_id_has_changed() {
        let topic: Arc<str> = Arc::from("orders");
        let epoch = |epoch| Some(LeaderEpoch(epoch));
        // The epoch in the response, whether the topic's id has changed, the result, the last seen
        // epoch afterwards.
        let rows = [
            (epoch(5), false, EpochOrder::Newer, epoch(5)),
            (epoch(5), false, EpochOrder::Same, epoch(5)),
            (epoch(4), false, EpochOrder::Stale, epoch(5)),
            (epoch(6), false, EpochOrder::Newer, epoch(6)),
            (epoch(0), true, EpochOrder::Newer, epoch(0)),
            (None, false, EpochOrder::Newer, None),
            (epoch(3), false, EpochOrder::Newer, epoch(3)),
        ];
        let mut epochs = LeaderEpochs::default();
        for (epoch, other_id, order, seen) in rows {
            assert_eq!(epochs.compare_and_update(&topic, 0, epoch, other_id), order);
            assert_eq!(epochs.last_seen_epoch("orders", 0), seen);
        }
        assert!(!epochs.raise_epoch("orders", 1, LeaderEpoch(9)), "unknown partition");
        assert!(!epochs.raise_epoch("orders", 0, LeaderEpoch(3)));
        assert!(epochs.raise_epoch("orders", 0, LeaderEpoch(4)));
    }
}
