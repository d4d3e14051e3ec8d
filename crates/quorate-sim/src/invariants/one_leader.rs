//! Invariant: an epoch has at most one leader, and at most one active controller.

use std::collections::BTreeMap;

use quorate_types::{Epoch, NodeId};

use crate::violation::InvariantViolation;

/// The leader of each epoch.
#[derive(Debug)]
pub(super) struct OneLeader {
    role_name: &'static str,
    epochs: BTreeMap<Epoch, NodeId>,
}

impl OneLeader {
    /// `what` names the role, for messages.
    pub(super) fn new(what: &'static str) -> OneLeader {
        OneLeader { role_name: what, epochs: BTreeMap::new() }
    }

    /// A node leads an epoch; returns whether that is new.
    pub(super) fn record_leader(
        &mut self,
        epoch: Epoch,
        id: NodeId,
    ) -> Result<bool, InvariantViolation> {
        match self.epochs.insert(epoch, id) {
            None => Ok(true),
            Some(known) if known == id => Ok(false),
            Some(known) => {
                let detail = format!(
                    "{known} and {id} are both {what} of epoch {epoch}",
                    what = self.role_name
                );
                Err(InvariantViolation::new("an epoch has one leader", detail))
            }
        }
    }

    /// The number of epochs that had a leader.
    pub(super) fn len(&self) -> usize {
        self.epochs.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_leader_of_an_epoch_is_a_violation() {
        let mut invariant = OneLeader::new("leader");
        assert_eq!(invariant.record_leader(Epoch(3), NodeId(1)), Ok(true));
        assert_eq!(invariant.record_leader(Epoch(3), NodeId(1)), Ok(false));
        assert_eq!(invariant.record_leader(Epoch(4), NodeId(2)), Ok(true));
        assert!(invariant.record_leader(Epoch(3), NodeId(2)).is_err());
    }
}
