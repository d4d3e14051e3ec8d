//! Keeps a leader while one large response takes longer than the fetch timeout.
//!
//! A follower sends no fetch while a response arrives, so both sides see silence. An election would
//! discard the response, and the next attempt would take just as long. But the leader sends
//! BeginQuorumEpoch to each silent voter, and that small exchange shows that both nodes work:
//!
//! - A follower postpones its campaign while it receives both bytes and BeginQuorumEpoch. Bytes
//!   alone could come from the socket buffer of a leader that has died.
//! - The leader postpones its resignation while a majority accepts BeginQuorumEpoch, but by one
//!   fetch timeout at most. Its own link may have collapsed, and then a successor does better. That
//!   limit also ends the wait of the followers. A slow disk raises the limit, because the
//!   followers' disks may be as slow.
//!
//! Only timers change. Received bytes acknowledge nothing, and do not renew the leader's lease.

use quorate_types::{MonoTime, NodeId};

use crate::Raft;
use crate::high_watermark::reached_by_majority;
use crate::request_manager::Peer;
use crate::role::RoleState;

impl<P> Raft<P> {
    /// A part of a response has arrived from `node`.
    pub(crate) fn on_receiving(&mut self, node: NodeId) {
        self.requests.postpone_expiry(Peer::Node(node), self.now + self.config.request_timeout);

        if let RoleState::Follower(follower) = &mut self.role
            && self.election.leader == Some(node)
        {
            follower.received_bytes_at = self.now;
            self.postpone_campaign();
        }
    }

    /// The current leader has sent BeginQuorumEpoch.
    pub(crate) fn on_leader_announced(&mut self) {
        if let RoleState::Follower(follower) = &mut self.role {
            follower.announced_at = self.now;
            self.postpone_campaign();
        }
    }

    fn postpone_campaign(&mut self) {
        if let RoleState::Follower(follower) = &self.role
            && !self.is_leader_gone()
        {
            let both_at = follower.received_bytes_at.min(follower.announced_at);
            self.timer.postpone(both_at, self.time_for_own_disk(), &self.config);
        }
    }

    /// `voter` has accepted BeginQuorumEpoch.
    pub(crate) fn postpone_resignation(&mut self, voter: NodeId) {
        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };
        leader_state.accepted_at.insert(voter, self.now);

        let contacts = self.voter_set_history.voters().replica_keys().map(|voter| {
            if voter.matches(self.config.local) {
                return self.now;
            }

            // A voter that has the whole log has no reason to be silent.
            let progress = leader_state.progress_of(voter);
            let is_behind = progress.end < Some(self.log.end());
            let accepted_at = leader_state.accepted_at.get(&voter.id).filter(|_| is_behind);
            progress.last_fetch.max(accepted_at.copied()).unwrap_or(MonoTime::ZERO)
        });
        if let Some(contact) = reached_by_majority(contacts.collect()) {
            self.timer.postpone(contact, self.time_for_own_disk(), &self.config);
        }
    }
}
