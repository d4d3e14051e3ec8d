//! Asks the other replicas for the entries that a damaged log lacks, in any role.
//!
//! Any replica can supply an entry, also without a leader, so each entry needs only one good copy.
//! A hole that nobody fills stays, and is reported to the controller. The replica gives up only if
//! the partition must go on without the entry:
//!
//! | Case | A log that is only a prefix | Any other log |
//! |---|---|---|
//! | the leader has another entry, or has none | is cut | fails, and is cut once it has left the ISR |
//! | the replica leads | is cut, because an election has accepted that | fails if the entry is not committed |

use std::time::Duration;

use quorate_broker::__private::store::{ReplicaAccess, StoreLink};
use quorate_broker::replicas::{PartitionReplica, ReplicaLog};
use quorate_types::{Backoff, MonoTime, NodeId, Offset};

use crate::log::{SegmentLog, Supply};
use crate::messages::{Body, Peer};
use crate::round::Round;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A hole that stays for so long counts as one that no running replica can fill.
const PATIENCE: Duration = Duration::from_secs(3);

const SUPPLY_BYTES: usize = 1 << 20;

type Replica = PartitionReplica<SegmentLog>;

#[derive(Debug, Default)]
pub(crate) struct Mender {
    /// The requests of other replicas.
    requests: Vec<(NodeId, Offset)>,
    responses: Vec<(NodeId, Offset, Supply)>,
    /// Whether the disk has refused the last search for holes, so that the next one must wait.
    is_refused: bool,
    /// The search for the present holes, if there are any.
    search: Option<Search>,
}

#[derive(Debug)]
struct Search {
    /// When the first hole has last changed.
    since: (Option<Offset>, MonoTime),
    retry_at: MonoTime,
    backoff: Backoff,
}

impl Mender {
    pub(crate) fn on_request(&mut self, from: NodeId, offset: Offset) {
        self.requests.push((from, offset));
    }

    pub(crate) fn on_response(&mut self, from: NodeId, offset: Offset, supply: Supply) {
        self.responses.push((from, offset, supply));
    }

    /// The first hole, if no running replica can fill it.
    pub(crate) fn lasting_hole(&self, now: MonoTime) -> Option<Offset> {
        let (hole, since) = self.search.as_ref()?.since;
        hole.filter(|_| now.since(since) >= PATIENCE)
    }

    /// Responds for a replica that has failed or stopped.
    pub(crate) fn stop(&mut self, replica: &Replica, round: &mut Round) {
        for (from, offset) in std::mem::take(self).requests {
            refuse_supply(from, offset, round);
        }
        StoreLink(replica.directory()).report_damage(round.partition, None);
    }

    /// `leader` is the node that this replica follows.
    pub(crate) fn advance(
        &mut self,
        replica: &mut Replica,
        leader: Option<NodeId>,
        round: &mut Round,
    ) {
        let log = replica.log();
        if !log.is_damaged() {
            self.responses.clear();
            if self.search.take().is_some() {
                StoreLink(replica.directory()).report_damage(round.partition, None);
            }
        }

        let retry_at = self.search.as_ref().map(|search| search.retry_at);
        let is_due = log.is_damaged()
            && (retry_at.is_none_or(|at| at <= round.now)
                || !self.responses.is_empty()
                || (log.holes.needs_search() && !self.is_refused));
        if (is_due || !self.requests.is_empty()) && !round.is_in_job() {
            return round.request_job();
        }

        for (from, offset) in std::mem::take(&mut self.requests) {
            let supply = replica.call_log(|log| log.supply(offset, SUPPLY_BYTES));
            round.send(Peer::Follower(from), Body::Supplied(offset, supply.ok().flatten()), true);
        }
        if is_due {
            self.mend(replica, leader, round);
        }
        if let Some(search) = &self.search {
            round.wake_at(search.retry_at);
        }
    }

    fn mend(&mut self, replica: &mut Replica, leader: Option<NodeId>, round: &mut Round) {
        let mut suppliers = StoreLink(replica.directory()).replica(round.partition).others;
        let mut hopeless = None;
        for (from, offset, supply) in std::mem::take(&mut self.responses) {
            if !replica.log().holes().contains(&offset) {
                continue;
            }
            match replica.call_log(|log| log.mend(&supply)) {
                // A long gap is copied from one supplier, until that one fails to respond.
                Ok(true) => suppliers = vec![from],
                Ok(false) if leader == Some(from) => hopeless = Some(offset),
                Ok(false) | Err(_) => {}
            }
        }

        let earlier_holes = replica.log().holes();
        self.is_refused = replica.call_log(SegmentLog::find_holes).is_err();
        let holes = replica.log().holes();
        let first = holes.first().copied();
        let search = self.search.get_or_insert_with(|| Search {
            since: (first, round.now),
            retry_at: round.now,
            backoff: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
        });
        if holes != earlier_holes {
            hopeless = None;
            search.backoff.on_success();
            search.retry_at = round.now;
        }
        if search.since.0 != first {
            search.since = (first, round.now);
        }

        let is_lasting = round.now.since(search.since.1) >= PATIENCE;
        if is_lasting {
            let _ = replica.call_log(SegmentLog::end_damaged_segment);
        }
        let link = StoreLink(replica.directory());
        link.report_damage(round.partition, first.filter(|_| is_lasting));
        if search.retry_at <= round.now {
            search.retry_at = round.now + search.backoff.next_delay();
            for (&supplier, &hole) in
                suppliers.iter().flat_map(|id| holes.iter().map(move |at| (id, at)))
            {
                round.send(Peer::Leader(supplier), Body::Supply(hole), true);
            }
        }

        let is_prefix = replica.log().cause_of_rest().is_some();
        let blocks_commits = is_lasting
            && replica.leader_isr(None).is_ok()
            && holes.iter().any(|hole| *hole >= replica.high_watermark());
        let cannot_grow = hopeless.is_some() || !holes.contains(&replica.log().end());
        if is_prefix && leader.is_some() && cannot_grow {
            let _ = replica.call_log(SegmentLog::cut_rest);
        } else if let Some(hole) = hopeless.or(first.filter(|_| blocks_commits)) {
            let _ = replica.call_log(|log| log.fail_at(hole, hopeless.is_some()));
        }
    }
}

pub(crate) fn refuse_supply(to: NodeId, offset: Offset, round: &mut Round) {
    round.send(Peer::Follower(to), Body::Supplied(offset, None), false);
}
