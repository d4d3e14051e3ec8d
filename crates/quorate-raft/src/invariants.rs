//! The invariants that hold between two inputs. Builds with debug assertions check them after each
//! input, so a test fails at the input that breaks a rule, and not at a later consequence.
//!
//! These rules hold whatever peers send and disks contain. Rules that span nodes, such as one
//! leader for each epoch, can be broken by a forged request, and only the simulator checks them.

use crate::timer::Timer;
use crate::{ElectionState, Raft, Role};

impl<P> Raft<P> {
    pub(crate) fn debug_assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.log.debug_assert_invariants();

        let role = self.role();
        debug_assert!(self.is_role_consistent(), "{role} contradicts {:?}", self.election);
        debug_assert_eq!(self.timer.kind(), Timer::of_role(role), "the timer of {role}");
        debug_assert!(role != Role::Leader || !self.is_failed(), "a failed node still leads");
        debug_assert!(
            role == Role::Leader || self.pending_fetches.next_due().is_none(),
            "fetches wait at a node that is {role}"
        );
        debug_assert!(
            role == Role::Prospective || self.paused_snapshot.is_none(),
            "a snapshot stays paused after the pre-vote"
        );
    }

    /// Whether the role agrees with the election state, from which a restart derives the role.
    fn is_role_consistent(&self) -> bool {
        let local = self.config.local;
        let ElectionState { leader, voted, .. } = self.election;
        match self.role() {
            Role::Leader | Role::Resigned => leader == Some(local.id) && voted.is_none(),
            Role::Follower => leader.is_some_and(|leader| leader != local.id),
            Role::Candidate => voted.is_some_and(|voted| voted.matches(local)),
            Role::Unattached | Role::Prospective => true,
        }
    }
}
