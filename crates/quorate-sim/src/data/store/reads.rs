//! Reads from all replicas, including deposed leaders, and checks what the reads show.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::PartitionId;
use quorate_store::{Entry, Freshness, StoreError, StoreRequest, StoreResponse, Token};
use quorate_types::{LeaderEpoch, NodeId, Offset};

use super::Store;
use super::driver::SentRequest;
use super::writes::{VALID_RESPONSE, decode_user_data};
use crate::data::invariants::violation;
use crate::data::losses::LoggedWrite;
use crate::data::simulation::DataSimulation;
use crate::data::{ClientWrite, Replication};
use crate::violation::{CheckResult, InvariantViolation};

const LATEST: &str = "a `Latest` read sees each write that was committed before it";
const AFTER: &str = "an `After` read sees the write of its token, and the writes before it";
const KNOWN_TOKEN: &str = "a token is unknown only if an election has removed its write";
const WRITTEN: &str = "a read shows each write at its offset, and in order";
const READS_SUCCEED: &str = "each replica serves reads after the faults";

/// The writes of one partition that a client has seen committed, by a response of any kind.
#[derive(Default)]
pub(super) struct Commits {
    /// In the order in which they were first seen.
    tokens: Vec<Token>,
    /// The index of each token, and its write.
    by_offset: BTreeMap<(Offset, LeaderEpoch), (usize, ClientWrite)>,
    /// The brokers that have served a read, each with whether the read was `Latest`.
    served_reads: BTreeSet<(NodeId, bool)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SentRead {
    pub broker: NodeId,
    pub partition: PartitionId,
    pub freshness: Freshness,
    from: Offset,
    /// The number of commits before the read.
    commit_count: usize,
    pub led_epoch: Option<LeaderEpoch>,
}

impl DataSimulation<Store> {
    /// Sends a `Latest` read to each broker that believes it leads, or another read to any broker.
    pub(in crate::data) fn read_from_store(&mut self, id: PartitionId) {
        if self.nodes.rng.one_in(2) {
            let brokers = Vec::from_iter(self.store.processes.keys().copied());
            for broker in brokers {
                if self.led_epoch(broker, id).is_some() || self.nodes.rng.one_in(10) {
                    self.send_read(broker, id, Freshness::Latest);
                }
            }
            return;
        }

        let broker = self.random_broker();
        let token = self.choose_token(id).filter(|_| !self.nodes.rng.one_in(3));
        self.send_read(broker, id, token.map_or(Freshness::Any, Freshness::After));
    }

    /// Mostly the latest token. An old token may be trimmed, or lost in an election.
    fn choose_token(&mut self, id: PartitionId) -> Option<Token> {
        let tokens = &self.store.commits.get(&id)?.tokens;
        if !tokens.is_empty() && self.nodes.rng.one_in(4) {
            return Some(tokens[self.nodes.rng.index(tokens.len())]);
        }
        tokens.last().copied()
    }

    /// A read may stop after its first entry, so most reads begin at the write that they must see.
    pub(super) fn send_read(
        &mut self,
        broker: NodeId,
        partition: PartitionId,
        freshness: Freshness,
    ) {
        let last_committed = self.invariants.last_committed_offset(partition);
        let rng = &mut self.nodes.rng;
        let from = match freshness {
            Freshness::After(token) => token.offset,
            // This read looks for entries that are shown too early.
            Freshness::Any => last_committed + 1,
            _ => last_committed,
        };
        let from = Offset((from.0 - [0, 0, 0, 1, 10][rng.index(5)]).max(0));
        let max_bytes = [0, 200, 2000][rng.index(3)];

        let sent = self.new_read(broker, partition, freshness, from);
        let request = StoreRequest::Read { freshness, from, max_bytes };
        self.submit(broker, partition, request, SentRequest::Read(sent));
        if !self.store.has_states() {
            return;
        }

        self.read_state(sent);
        if let Freshness::After(token) = freshness {
            let sent = SentRead { from: token.offset + 1, ..sent };
            self.submit(
                broker,
                partition,
                StoreRequest::Next(Some(token)),
                SentRequest::Read(sent),
            );
        }
    }

    pub(super) fn new_read(
        &mut self,
        broker: NodeId,
        partition: PartitionId,
        freshness: Freshness,
        from: Offset,
    ) -> SentRead {
        let commit_count = self.store.commits.entry(partition).or_default().tokens.len();
        let led_epoch = self.led_epoch(broker, partition);
        SentRead { broker, partition, freshness, from, commit_count, led_epoch }
    }

    /// The write that a `Latest` read must see, and with it all earlier ones.
    pub(super) fn latest_commit_before(&self, read: SentRead) -> Option<Token> {
        let before = &self.store.commits[&read.partition].tokens[..read.commit_count];
        before
            .iter()
            .rev()
            .take(50)
            .copied()
            .filter(|token| !self.is_erased(*token))
            .max_by_key(|it| it.offset)
    }

    pub(super) fn on_read_response(
        &mut self,
        read: SentRead,
        result: Result<StoreResponse, StoreError>,
    ) -> CheckResult {
        let SentRead { broker, partition: id, freshness, from, .. } = read;
        match (result, freshness) {
            (Ok(StoreResponse::Entries(entries)), _) => {
                let shown = self.check_entries(read, &entries)?;
                self.check_freshness(read, &shown)?;
            }
            (Err(StoreError::Expired { start }), _) if from < start => {}
            (Err(StoreError::UnknownToken), Freshness::After(token)) => {
                if self.is_erased(token) {
                    return Ok(());
                }
                return Err(violation(KNOWN_TOKEN, id, format!("{broker} refuses {token:?}")));
            }
            (Err(error), _) if error.is_retriable() => return Ok(()),
            (result, _) => {
                return Err(violation(VALID_RESPONSE, id, format!("{read:?} gets {result:?}")));
            }
        }

        if freshness == Freshness::Latest {
            self.store.last_services.entry(id).or_default().read = self.nodes.now;
        }
        let commits = self.store.commits.entry(id).or_default();
        commits.served_reads.insert((broker, freshness == Freshness::Latest));
        Ok(())
    }

    /// Checks that the entries were written and are committed. Returns their writes.
    fn check_entries(
        &mut self,
        read: SentRead,
        entries: &[Entry],
    ) -> Result<BTreeMap<Offset, ClientWrite>, InvariantViolation> {
        let SentRead { broker, partition: id, .. } = read;
        let mut shown = BTreeMap::new();
        let mut next = read.from;
        for entry in entries {
            let Entry { offset, token, .. } = *entry;
            let is_in_place = offset >= next && token.offset == offset && token.partition == id;
            let write = decode_user_data(&entry.data);
            let Some(write) = write.filter(|_| is_in_place && write == self.write_of(token)) else {
                return Err(violation(WRITTEN, id, format!("{read:?} shows {entry:?}")));
            };
            next = offset + 1;
            shown.insert(offset, write);
            self.nodes.history.add_to_hash(offset.0 as u64 ^ self.nodes.now.0);

            // Until it truncates, a replica rightly shows commits that an election has removed.
            if read.led_epoch.is_none() && self.may_be_erased(token) {
                continue;
            }
            let epoch = read.led_epoch.map_or(token.epoch, |led| led.max(token.epoch));
            self.invariants.on_read(id, broker, LoggedWrite { offset, write, epoch })?;
            self.on_committed(broker, token, write)?;
        }
        Ok(shown)
    }

    /// The write of the entry that the token names, if any leader has appended such an entry.
    pub(super) fn write_of(&self, token: Token) -> Option<ClientWrite> {
        let entry = self.archives.get(&token.partition)?.get(token.epoch, token.offset)?;
        Store::decode(&entry.data)
    }

    /// A read shows a prefix of what it must see, and that prefix must not be empty.
    fn check_freshness(
        &self,
        read: SentRead,
        shown: &BTreeMap<Offset, ClientWrite>,
    ) -> CheckResult {
        let SentRead { broker, partition, freshness, from, .. } = read;
        let end = shown.last_key_value().map_or(Offset(i64::MAX), |(last, _)| *last + 1);
        let range = (from, LeaderEpoch(0))..(end, LeaderEpoch(0));
        let is_bypassed =
            read.led_epoch.is_some_and(|led| self.is_bypassed(broker, partition, led));

        for (&(offset, epoch), &(index, write)) in
            self.store.commits[&partition].by_offset.range(range)
        {
            if index >= read.commit_count || shown.get(&offset) == Some(&write) {
                continue;
            }
            let token = Token { partition, offset, epoch };
            let invariant = match freshness {
                Freshness::Latest if !self.is_erased(token) && !is_bypassed => LATEST,
                Freshness::After(own) if own == token => AFTER,
                Freshness::After(own) if offset < own.offset => {
                    if self.is_erased(own) || self.is_erased(token) {
                        continue;
                    }
                    AFTER
                }
                _ => continue,
            };
            let detail = format!("{broker} omits {token:?} from {shown:?}, for {read:?}");
            return Err(violation(invariant, partition, detail));
        }
        Ok(())
    }

    /// A client has seen that this write is committed.
    pub(super) fn on_committed(
        &mut self,
        broker: NodeId,
        token: Token,
        write: ClientWrite,
    ) -> CheckResult {
        let Commits { tokens, by_offset, .. } =
            self.store.commits.entry(token.partition).or_default();
        by_offset.entry((token.offset, token.epoch)).or_insert_with(|| {
            tokens.push(token);
            (tokens.len() - 1, write)
        });

        if self.is_erased(token) { Ok(()) } else { self.check_synced(broker, token) }
    }

    /// Whether a leader without this entry has served after an unsafe election. The shared
    /// invariants decide whether that election was allowed to lose the entry.
    pub(super) fn is_erased(&self, token: Token) -> bool {
        let losses = self.invariants.losses(token.partition);
        losses.is_some_and(|losses| losses.has_erased(token.offset, token.epoch))
    }

    fn may_be_erased(&self, token: Token) -> bool {
        self.is_erased(token) || self.invariants.has_pending_election(token.partition)
    }

    /// Whether an election after `epoch` was forced without this broker. If such a leader still
    /// reaches its whole ISR, nothing can tell it of its successor.
    pub(super) fn is_bypassed(&self, broker: NodeId, id: PartitionId, epoch: LeaderEpoch) -> bool {
        self.invariants.losses(id).is_some_and(|losses| losses.has_bypassed(broker, epoch))
    }

    /// The producers are paused, so a leader must commit its log without their help.
    pub(in crate::data) fn wait_until_readable(&mut self) -> CheckResult {
        self.store.commits.values_mut().for_each(|commits| commits.served_reads.clear());
        self.wait_until(READS_SUCCEED, |this| {
            let mut is_readable = true;
            for id in this.partitions.clone() {
                if !this.waits_for_dead_broker(id) {
                    is_readable &= this.read_from_all_replicas(id);
                }
            }
            Ok(is_readable)
        })
    }

    /// Returns whether all replicas have served their reads, or else sends the missing reads.
    fn read_from_all_replicas(&mut self, id: PartitionId) -> bool {
        let partition = self.image().topics().partition(id).unwrap_or_default();
        let tokens = self.store.commits.get(&id).into_iter().flat_map(|known| &known.tokens);
        let token = tokens.copied().rfind(|token| !self.is_erased(*token));

        let mut is_served = partition.leader.is_some();
        for &broker in partition.replicas.iter() {
            let is_latest = partition.leader == Some(broker);
            let commits = self.store.commits.entry(id).or_default();
            if !commits.served_reads.contains(&(broker, is_latest)) {
                let after = token.map_or(Freshness::Any, Freshness::After);
                self.send_read(broker, id, if is_latest { Freshness::Latest } else { after });
                is_served = false;
            }
        }
        is_served
    }
}
