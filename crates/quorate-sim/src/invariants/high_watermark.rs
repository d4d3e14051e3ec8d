//! Invariant: the high watermark of a node never decreases while the node is running.

use std::collections::BTreeMap;

use quorate_types::{NodeId, Offset};

use crate::violation::InvariantViolation;

/// The last high watermark of each running node.
#[derive(Debug, Default)]
pub(super) struct HighWatermarks {
    current: BTreeMap<NodeId, Offset>,
    /// The highest one of all processes of a node.
    highest: BTreeMap<NodeId, Offset>,
}

impl HighWatermarks {
    /// A process starts without a high watermark.
    pub(super) fn on_start(&mut self, id: NodeId) {
        self.current.remove(&id);
    }

    /// A node has got another disk.
    pub(super) fn on_disk_replaced(&mut self, id: NodeId) {
        self.highest.remove(&id);
    }

    /// The highest high watermark that any process of the node had.
    pub(super) fn highest(&self, id: NodeId) -> Offset {
        self.highest.get(&id).copied().unwrap_or_default()
    }

    /// The current high watermark of a node; returns whether it has increased.
    pub(super) fn update(&mut self, id: NodeId, high: Offset) -> Result<bool, InvariantViolation> {
        let highest = self.highest.entry(id).or_default();
        *highest = high.max(*highest);
        match self.current.insert(id, high) {
            Some(before) if before > high => {
                let detail = format!("the one of {id} was {before} and is {high}");
                Err(InvariantViolation::new("the high watermark never decreases", detail))
            }
            Some(before) => Ok(before < high),
            None => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_process_may_have_a_lower_watermark() {
        let mut invariant = HighWatermarks::default();
        assert_eq!(invariant.update(NodeId(1), Offset(5)), Ok(true));
        assert_eq!(invariant.update(NodeId(1), Offset(5)), Ok(false));
        invariant.on_start(NodeId(1));
        assert_eq!(invariant.update(NodeId(1), Offset(3)), Ok(true));
        assert!(invariant.update(NodeId(1), Offset(2)).is_err());
        assert_eq!(invariant.highest(NodeId(1)), Offset(5));
    }
}
