//! Asks stock brokers for the logs of partitions that have no leader. No records are transferred.
//!
//! 1. ListOffsets with the replica id of a debugging client returns the start and the end of a log.
//! 2. A Fetch beyond that end, with a `LastFetchedEpoch`, returns the highest epoch up to that one
//!    and the epoch's end (KIP-595). The fetch fails if the log has neither that epoch nor a later
//!    one, so a binary search finds the epoch of the last record.
//! 3. Further fetches walk back through the earlier epochs.
//!
//! Every request names the current leader epoch. A broker that accepts this epoch knows that the
//! partition has no leader, so its log no longer changes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Instant;

use anyhow::{anyhow, bail};
use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::protocol::extensions::LogReport;
use quorate::protocol::messages::describe_offline_partitions::{ActiveBroker, OfflinePartition};
use quorate::protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate::protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use quorate::protocol::messages::{FetchRequest, ListOffsetsRequest};
use quorate::types::{Address, ErrorCode, LeaderEpoch, Offset, SecurityProtocol};
use quorate_controller::__private::LogEpochs;

use super::proposal::{ComparedPartition, Replica};
use super::{POLL_INTERVAL, check_error};
use crate::output;

const PARTITIONS_PER_REQUEST: usize = 1_000;

/// With this replica id, ListOffsets needs no leader, and ignores the high watermark.
const DEBUGGING_REPLICA_ID: i32 = -2;
const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;

/// The log of one replica that a broker is asked for.
struct WantedLog<'a> {
    partition: &'a OfflinePartition,
    /// The place for the result.
    replica: &'a mut Replica,
}

/// What ListOffsets returns for the start or the end of a log.
#[derive(Clone, Copy, PartialEq)]
struct ListedOffset {
    offset: Offset,
    epoch: LeaderEpoch,
}

/// Where the records of an epoch end, as a Fetch reports it.
#[derive(Clone, Copy)]
struct EpochEnd {
    epoch: LeaderEpoch,
    end: Offset,
}

/// Reads the unreported logs from the active brokers that have a Kafka listener.
pub fn read_missing_logs(
    partitions: &mut [ComparedPartition],
    brokers: &BTreeMap<i32, ActiveBroker>,
    listener: Option<&str>,
    config: &ConnectionConfig,
) {
    let mut by_broker: BTreeMap<i32, Vec<WantedLog<'_>>> = BTreeMap::new();
    for ComparedPartition { state, replicas } in partitions {
        for replica in replicas.iter_mut().filter(|replica| replica.log.is_err()) {
            let wanted = by_broker.entry(replica.id()).or_default();
            wanted.push(WantedLog { partition: state, replica });
        }
    }

    // All frozen brokers together cost one timeout.
    std::thread::scope(|scope| {
        for (id, mut wanted) in by_broker {
            let Some(broker) = brokers.get(&id).filter(|broker| !broker.listeners.is_empty())
            else {
                continue;
            };
            scope.spawn(move || {
                if let Err(error) = read_broker(broker, listener, config, &mut wanted) {
                    let reason =
                        format!("the request failed: {}", output::error_with_causes(&error));
                    for unread in wanted.into_iter().filter(|wanted| wanted.replica.log.is_err()) {
                        unread.replica.log = Err(reason.clone());
                    }
                }
            });
        }
    });
}

fn read_broker(
    broker: &ActiveBroker,
    listener: Option<&str>,
    config: &ConnectionConfig,
    wanted: &mut [WantedLog<'_>],
) -> anyhow::Result<()> {
    let total = wanted.len();
    let show_progress = |done: usize| {
        output::print_status(format_args!(
            "broker {}: read {done} of {total} logs",
            broker.broker_id
        ));
    };
    show_progress(0);
    let connection = connect(broker, listener, config)?;

    let began = Instant::now();
    let mut done = 0;
    for batch in wanted.chunks_mut(PARTITIONS_PER_REQUEST) {
        // A broker applies the metadata a moment after the controller.
        let mut ends = list_offsets(&connection, batch, LATEST_TIMESTAMP)?;
        while ends.contains(&Err(ErrorCode::UnknownLeaderEpoch))
            && began.elapsed() < config.request_timeout
        {
            std::thread::sleep(POLL_INTERVAL);
            ends = list_offsets(&connection, batch, LATEST_TIMESTAMP)?;
        }
        let starts = list_offsets(&connection, batch, EARLIEST_TIMESTAMP)?;

        let mut searches = Vec::new();
        for (index, wanted) in batch.iter().enumerate() {
            searches.push(match (starts[index], ends[index]) {
                (Ok(start), Ok(end)) => {
                    Ok(EpochSearch::new(start, end.offset, wanted.partition.leader_epoch))
                }
                (Err(code), _) | (_, Err(code)) => Err(code),
            });
        }
        while fetch_next_epochs(&connection, batch, &mut searches)? {}

        for ((wanted, search), start) in batch.iter_mut().zip(searches).zip(starts) {
            if let Ok(start) = start {
                wanted.replica.state.start = start.offset.0;
            }
            wanted.replica.log = search
                .map_err(|code| format!("the broker returned {code}"))
                .and_then(EpochSearch::finish);
        }
        done += batch.len();
        show_progress(done);
    }
    Ok(())
}

fn connect(
    broker: &ActiveBroker,
    name: Option<&str>,
    config: &ConnectionConfig,
) -> anyhow::Result<Connection> {
    let mut failure = None;
    for listener in &broker.listeners {
        let protocol = SecurityProtocol(listener.security_protocol);
        let has_same_protocol = protocol.has_tls() == config.tls.is_some()
            && protocol.has_sasl() == config.credentials.is_some();
        if !name.map_or(has_same_protocol, |name| name.eq_ignore_ascii_case(&listener.name)) {
            continue;
        }

        let address = Address::new(listener.host.clone(), listener.port);
        match Connection::open(&address.to_string(), config) {
            Ok(connection) => return Ok(connection),
            Err(error) => {
                failure = Some(anyhow!(error).context(format!("listener {}", listener.name)))
            }
        }
    }

    let names =
        broker.listeners.iter().map(|listener| &*listener.name).collect::<Vec<_>>().join(", ");
    Err(failure.unwrap_or_else(|| match name {
        Some(name) => anyhow!("the broker has no listener {name}, only {names}"),
        None => anyhow!("the listeners {names} need another security.protocol"),
    }))
}

/// Returns the offsets with their epochs, in the order of `wanted`.
fn list_offsets(
    connection: &Connection,
    wanted: &[WantedLog<'_>],
    timestamp: i64,
) -> anyhow::Result<Vec<Result<ListedOffset, ErrorCode>>> {
    let topics = wanted.chunk_by(|a, b| a.partition.topic == b.partition.topic).map(|of_topic| {
        let partitions = of_topic.iter().map(|WantedLog { partition, .. }| ListOffsetsPartition {
            partition_index: partition.index,
            current_leader_epoch: partition.leader_epoch,
            timestamp,
            ..Default::default()
        });
        let name = of_topic[0].partition.topic.clone();
        ListOffsetsTopic { name, partitions: partitions.collect(), ..Default::default() }
    });
    let response = connection.send(&ListOffsetsRequest {
        replica_id: DEBUGGING_REPLICA_ID,
        topics: topics.collect(),
        ..Default::default()
    })?;

    let mut results = BTreeMap::new();
    for topic in &response.topics {
        results.extend(
            topic.partitions.iter().map(|found| ((&topic.name, found.partition_index), found)),
        );
    }
    let offsets = wanted.iter().map(|WantedLog { partition, .. }| {
        match results.get(&(&partition.topic, partition.index)) {
            Some(found) if !found.error_code.is_none() => Ok(Err(found.error_code)),
            Some(found) if found.offset >= 0 => Ok(Ok(ListedOffset {
                offset: Offset(found.offset),
                epoch: LeaderEpoch(found.leader_epoch),
            })),
            _ => bail!("the response to ListOffsets lacks an offset"),
        }
    });
    offsets.collect()
}

/// Advances each unfinished search by one fetch. Returns whether there was such a search.
fn fetch_next_epochs(
    connection: &Connection,
    wanted: &[WantedLog<'_>],
    searches: &mut [Result<EpochSearch, ErrorCode>],
) -> anyhow::Result<bool> {
    let mut topics = BTreeMap::new();
    let mut pending = BTreeMap::new();
    for (WantedLog { partition, .. }, search) in wanted.iter().zip(searches) {
        let Some(epoch) = search.as_ref().ok().and_then(EpochSearch::next_epoch) else {
            continue;
        };
        let topic_id = partition.topic_id;
        let topic = topics.entry(topic_id).or_insert(FetchTopic { topic_id, ..Default::default() });
        topic.partitions.push(FetchPartition {
            partition: partition.index,
            current_leader_epoch: partition.leader_epoch,
            fetch_offset: i64::MAX,
            last_fetched_epoch: epoch,
            ..Default::default()
        });
        pending.insert((topic_id, partition.index), (epoch, search));
    }
    if pending.is_empty() {
        return Ok(false);
    }

    let request = FetchRequest { topics: topics.into_values().collect(), ..Default::default() };
    let response = connection.send(&request)?;
    check_error(response.error_code, &None)?;

    for topic in response.responses {
        for found in topic.partitions {
            let Some((requested, result)) =
                pending.remove(&(topic.topic_id, found.partition_index))
            else {
                continue;
            };
            let epoch = found.diverging_epoch.epoch;
            let end = Offset(found.diverging_epoch.end_offset);
            match (found.error_code, &mut *result) {
                (ErrorCode::None, Ok(search)) if (0..=requested).contains(&epoch) => {
                    search
                        .on_response(requested, Some(EpochEnd { epoch: LeaderEpoch(epoch), end }));
                }
                (ErrorCode::None, _) => bail!("the response to Fetch lacks the end of an epoch"),
                (ErrorCode::OffsetOutOfRange, Ok(search)) => search.on_response(requested, None),
                (code, _) => *result = Err(code),
            }
        }
    }
    if !pending.is_empty() {
        bail!("the response to Fetch lacks a partition");
    }
    Ok(true)
}

/// Steps 2 and 3 for one log.
struct EpochSearch {
    log: LogEpochs,
    end: Offset,
    /// The epochs that step 2 has not ruled out yet.
    untested: RangeInclusive<i32>,
    has_reached_start: bool,
}

impl EpochSearch {
    fn new(first: ListedOffset, end: Offset, leader_epoch: i32) -> EpochSearch {
        let ListedOffset { offset: start, epoch: first_epoch } = first;
        let mut log = LogEpochs { start, ends: Vec::new() };

        // Without its epoch, an expired log would seem to contain a shorter log of a later epoch.
        if start == end && end > Offset::ZERO && first_epoch.0 >= 0 {
            log.ends.push((first_epoch, end));
        }
        EpochSearch { log, end, untested: 0..=leader_epoch, has_reached_start: start == end }
    }

    fn next_epoch(&self) -> Option<i32> {
        if self.has_reached_start || self.log.ends.len() == LogReport::MAX_EPOCHS {
            return None;
        }
        if !self.untested.is_empty() {
            return Some(self.untested.start().midpoint(*self.untested.end()));
        }
        self.log.ends.last().map(|(oldest, _)| oldest.0 - 1).filter(|epoch| *epoch >= 0)
    }

    fn on_response(&mut self, requested: i32, found: Option<EpochEnd>) {
        if self.untested.is_empty() {
            return self.add_earlier_epoch(found);
        }

        // The lowest epoch that reaches the end has the last record. A later epoch is that of a
        // leader which has written nothing.
        let (low, high) = self.untested.clone().into_inner();
        self.untested = match found {
            Some(found) if found.end < self.end => {
                requested.saturating_add(1)..=high.min(i32::MAX - 1)
            }
            Some(EpochEnd { epoch, .. }) => {
                self.log.ends = vec![(epoch, self.end)];
                low..=epoch.0 - 1
            }
            None => low..=requested - 1,
        };
    }

    fn add_earlier_epoch(&mut self, found: Option<EpochEnd>) {
        match found.filter(|found| found.end > self.log.start) {
            // Below its first epoch, Kafka echoes each requested epoch with the same offset.
            Some(found) if self.log.ends.last().is_some_and(|(_, later)| found.end >= *later) => {
                // A copy of a compacted log lacks the epochs whose records were all overwritten.
                // Only committed records are compacted, so they count as trimmed.
                self.log.ends.pop();
                self.log.start = found.end;
                self.has_reached_start = true;
            }
            Some(found) => self.log.ends.push((found.epoch, found.end)),
            None => self.has_reached_start = true,
        }
    }

    fn finish(self) -> Result<LogEpochs, String> {
        if self.log.end() != self.end {
            return Err(format!("its records up to offset {} have no leader epoch", self.end));
        }
        Ok(self.log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches a log that ends at offset 100. `starts` is Kafka's leader-epoch-checkpoint.
    fn read_log(start: i64, starts: &[(i32, i64)]) -> Option<LogEpochs> {
        let first_epoch = LeaderEpoch(starts.first().map_or(-1, |(epoch, _)| *epoch));
        let first = ListedOffset { offset: Offset(start), epoch: first_epoch };
        let mut search = EpochSearch::new(first, Offset(100), 1000);
        while let Some(requested) = search.next_epoch() {
            let floor = starts.iter().map(|(epoch, _)| *epoch).rfind(|epoch| *epoch <= requested);
            let end = match starts.iter().find(|(epoch, _)| *epoch > requested) {
                Some((_, next_start)) => Some(*next_start),
                None => (floor == Some(requested)).then_some(100),
            };
            let epoch = LeaderEpoch(floor.unwrap_or(requested));
            search.on_response(requested, end.map(|end| EpochEnd { epoch, end: Offset(end) }));
        }
        search.finish().ok()
    }

    fn search(start: i64, starts: &[(i32, i64)]) -> Option<Vec<(i32, i64)>> {
        Some(read_log(start, starts)?.ends.iter().map(|(epoch, end)| (epoch.0, end.0)).collect())
    }

    #[test]
    fn a_copy_of_a_compacted_log_contains_the_logs_that_end_before_its_first_epoch() {
        for (starts, (epoch, end), expected) in [
            (&[(2, 40)][..], (1, 40), true),
            (&[(1, 40)], (0, 40), true),
            (&[(7, 40), (9, 60)], (0, 10), true),
            (&[(2, 40)], (1, 41), false),
            (&[(1, 40)], (0, 41), false),
            (&[(0, 0), (2, 40)], (1, 30), false),
            (&[(2, 40)], (3, 30), false),
        ] {
            let other =
                LogEpochs { start: Offset::ZERO, ends: vec![(LeaderEpoch(epoch), Offset(end))] };
            assert_eq!(read_log(0, starts).unwrap().contains(&other), Some(expected), "{starts:?}");
        }
    }

    #[test]
    fn the_search_finds_the_epochs_that_have_records() {
        assert_eq!(search(0, &[(0, 0)]).unwrap(), [(0, 100)]);
        assert_eq!(
            search(0, &[(0, 0), (7, 30), (999, 60)]).unwrap(),
            [(999, 100), (7, 60), (0, 30)]
        );
        assert_eq!(search(0, &[(3, 0), (800, 100)]).unwrap(), [(3, 100)]);
        assert_eq!(search(40, &[(7, 40), (8, 60)]).unwrap(), [(8, 100), (7, 60)]);
        assert_eq!(search(0, &[(7, 40)]).unwrap(), [(7, 100)]);
        assert_eq!(search(100, &[(7, 100)]).unwrap(), [(7, 100)]);
    }

    #[test]
    fn a_log_without_epochs_does_not_count_as_empty() {
        assert_eq!(search(0, &[]), None);
    }
}
