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
#![allow(clippy::disallowed_methods)] // The reads block their own thread.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use quorate_client::ConnectionConfig;
use quorate_client::blocking::Connection;
use quorate_controller::__private::{BrokerLogError, LogEpochs, WantedLog};
use quorate_protocol::extensions::LogReport;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use quorate_protocol::messages::{FetchRequest, FetchResponse, ListOffsetsRequest};
use quorate_protocol::records::Listener;
use quorate_types::{Address, ErrorCode, LeaderEpoch, NodeId, Offset, SecurityProtocol};

use crate::broker_identity::{IdentityError, check_identity};

/// The time between two looks at a broker that has not applied the metadata yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a quota may refuse every Fetch. Kafka's default window lasts 11 s.
const MAX_QUOTA_WAIT: Duration = Duration::from_mins(2);

/// With this replica id, ListOffsets needs no leader, and ignores the high watermark.
const DEBUGGING_REPLICA_ID: i32 = -2;
const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;

/// A log as a stock broker has described it.
#[derive(Debug)]
pub struct StockLog {
    /// The log start offset. The epochs of a compacted log can begin later.
    pub start: Offset,
    /// The epochs.
    pub epochs: LogEpochs,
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

/// A connection to a stock broker. Its methods block.
#[derive(Debug)]
pub struct StockBroker {
    connection: Connection,
    timeout: Duration,
    /// The number of logs in the next Fetch.
    max_fetched_logs: usize,
}

impl StockBroker {
    /// Connects to the listener with this `name`. Without a name, it tries each listener that has
    /// the security protocol of a configuration, in the order of the `configs`. Each listener
    /// can give this client another principal, so one that may read the first of the `wanted` logs
    /// is preferred. The `configs` must name the cluster.
    ///
    /// # Errors
    /// If no such listener leads to the broker `id`.
    pub fn connect(
        id: NodeId,
        listeners: &[Listener],
        name: Option<&str>,
        configs: &[ConnectionConfig],
        wanted: &[WantedLog],
    ) -> Result<StockBroker, BrokerLogError> {
        let (mut denied, mut failures) = (None, Vec::new());
        for config in configs {
            for listener in listeners {
                let protocol = SecurityProtocol(listener.security_protocol);
                let has_same_protocol = protocol.has_tls() == has_tls(config)
                    && protocol.has_sasl() == config.credentials.is_some();
                if !name.map_or(has_same_protocol, |name| name.eq_ignore_ascii_case(&listener.name))
                {
                    continue;
                }

                match StockBroker::open(id, listener, config) {
                    Ok(mut broker) => {
                        if broker.probe(wanted).is_ok() {
                            return Ok(broker);
                        }
                        denied.get_or_insert(broker);
                    }
                    Err(error) => {
                        failures.push(format!("listener {}: {}", listener.name, describe(error)));
                    }
                }
            }
        }

        let names = listeners.iter().map(|listener| &*listener.name).collect::<Vec<_>>().join(", ");
        let failure = match name {
            _ if !failures.is_empty() => failures.join("; "),
            Some(name) => format!("the broker has no listener {name}, only {names}"),
            None => format!("the listeners {names} need another security.protocol"),
        };
        denied.ok_or(failure.into())
    }

    fn open(
        id: NodeId,
        listener: &Listener,
        config: &ConnectionConfig,
    ) -> Result<StockBroker, IdentityError> {
        let address = Address::new(listener.host.clone(), listener.port);
        let connection = Connection::open(&address.to_string(), config)?;
        check_identity(&connection, address, config.cluster_id.clone(), id)?;
        Ok(StockBroker { connection, timeout: config.request_timeout, max_fetched_logs: 1 })
    }

    /// Checks that the broker lets this client read the topic of the first of these logs, which may
    /// have a leader.
    ///
    /// # Errors
    /// If the request fails or is denied.
    pub fn probe(&mut self, wanted: &[WantedLog]) -> Result<(), BrokerLogError> {
        let Some(first) = wanted.first() else {
            return Ok(());
        };

        // A broker checks no permission for a topic that it does not know yet.
        let began = Instant::now();
        loop {
            let response = self.fetch(std::iter::once((first, -1)))?;
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            match partitions.map(|found| found.error_code).next() {
                Some(code @ ErrorCode::TopicAuthorizationFailed) => {
                    return Err(refusal(code).into());
                }
                Some(ErrorCode::UnknownTopicId) if began.elapsed() < self.timeout => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                _ => return Ok(()),
            }
        }
    }

    /// Reads about a thousand logs, which are grouped by topic. The results have their order.
    ///
    /// # Errors
    /// If a request fails as a whole.
    pub fn read(
        &mut self,
        wanted: &[WantedLog],
    ) -> Result<Vec<Result<StockLog, BrokerLogError>>, BrokerLogError> {
        // A broker applies the metadata a moment after the controller.
        let began = Instant::now();
        let mut ends = self.list_offsets(wanted, LATEST_TIMESTAMP)?;
        while ends.contains(&Err(ErrorCode::UnknownLeaderEpoch)) && began.elapsed() < self.timeout {
            std::thread::sleep(POLL_INTERVAL);
            ends = self.list_offsets(wanted, LATEST_TIMESTAMP)?;
        }
        let starts = self.list_offsets(wanted, EARLIEST_TIMESTAMP)?;

        let search = |(log, (start, end)): (&WantedLog, (&ListResult, &ListResult))| {
            Ok(EpochSearch::new((*start)?, (*end)?.offset, log.leader_epoch.0))
        };
        let mut searches: Vec<_> =
            wanted.iter().zip(starts.iter().zip(&ends)).map(search).collect();
        while self.fetch_next_epochs(wanted, &mut searches)? {}

        let logs = searches.into_iter().zip(starts).map(|(search, start)| {
            let epochs = search.map_err(refusal)?.finish()?;
            Ok(StockLog { start: start.map_err(refusal)?.offset, epochs })
        });
        Ok(logs.collect())
    }

    /// Returns the offsets with their epochs, in the order of `wanted`.
    fn list_offsets(
        &self,
        wanted: &[WantedLog],
        timestamp: i64,
    ) -> Result<Vec<ListResult>, String> {
        let topics = wanted.chunk_by(|a, b| a.id.topic == b.id.topic).map(|of_topic| {
            let partitions = of_topic.iter().map(|log| ListOffsetsPartition {
                partition_index: log.id.index,
                current_leader_epoch: log.leader_epoch.0,
                timestamp,
                ..Default::default()
            });
            let name = of_topic[0].topic.to_string();
            ListOffsetsTopic { name, partitions: partitions.collect(), ..Default::default() }
        });
        let request = ListOffsetsRequest {
            replica_id: DEBUGGING_REPLICA_ID,
            topics: topics.collect(),
            ..Default::default()
        };
        let response = self.connection.send(&request).map_err(describe)?;

        let mut results = BTreeMap::new();
        for topic in &response.topics {
            results.extend(
                topic.partitions.iter().map(|found| ((&*topic.name, found.partition_index), found)),
            );
        }
        let offsets = wanted.iter().map(|log| match results.get(&(&*log.topic, log.id.index)) {
            Some(found) if !found.error_code.is_none() => Ok(Err(found.error_code)),
            Some(found) if found.offset >= 0 => Ok(Ok(ListedOffset {
                offset: Offset(found.offset),
                epoch: LeaderEpoch(found.leader_epoch),
            })),
            _ => Err("the response to ListOffsets lacks an offset".to_owned()),
        });
        offsets.collect()
    }

    /// Advances unfinished searches by one fetch. Returns whether there was such a search.
    fn fetch_next_epochs(
        &mut self,
        wanted: &[WantedLog],
        searches: &mut [Result<EpochSearch, ErrorCode>],
    ) -> Result<bool, String> {
        let unfinished = wanted.iter().zip(searches).filter_map(|(log, search)| {
            let epoch = search.as_ref().ok()?.next_epoch()?;
            Some(((log.id.topic.0, log.id.index), (log, epoch, search)))
        });
        let mut pending: BTreeMap<_, _> = unfinished.collect();
        if pending.is_empty() {
            return Ok(false);
        }

        let response = self.fetch(pending.values().map(|(log, epoch, _)| (*log, *epoch)))?;
        let unfinished_count = pending.len();
        for topic in response.responses {
            for found in topic.partitions {
                let Some((_, requested, result)) =
                    pending.remove(&(topic.topic_id, found.partition_index))
                else {
                    continue;
                };
                let epoch = found.diverging_epoch.epoch;
                let end = Offset(found.diverging_epoch.end_offset);
                match (found.error_code, &mut *result) {
                    (ErrorCode::None, Ok(search)) if (0..=requested).contains(&epoch) => {
                        search.on_response(
                            requested,
                            Some(EpochEnd { epoch: LeaderEpoch(epoch), end }),
                        );
                    }
                    (ErrorCode::None, _) => {
                        return Err("the response to Fetch lacks the end of an epoch".to_owned());
                    }
                    (ErrorCode::OffsetOutOfRange, Ok(search)) => {
                        search.on_response(requested, None)
                    }
                    (code, _) => *result = Err(code),
                }
            }
        }
        if pending.len() == unfinished_count {
            return Err("the response to Fetch lacks a partition".to_owned());
        }
        Ok(true)
    }

    /// Fetches beyond the end of each log, with this last epoch. The response may cover only the
    /// first logs.
    ///
    /// Kafka answers a Fetch that exceeds a quota with an empty response, and mutes the connection
    /// in proportion to the excess. A response that is larger than the whole quota never passes. So
    /// the requests begin with one log, double after a success, and halve after a refusal.
    fn fetch<'a>(
        &mut self,
        logs: impl Iterator<Item = (&'a WantedLog, i32)> + Clone,
    ) -> Result<FetchResponse, String> {
        let began = Instant::now();
        loop {
            let logs = logs.clone().take(self.max_fetched_logs);
            let count = logs.clone().count();
            let response = self.connection.send(&fetch_request(logs)).map_err(describe)?;
            if !response.error_code.is_none() {
                return Err(refusal(response.error_code));
            }
            if !response.responses.is_empty() || response.throttle_time_ms <= 0 {
                self.max_fetched_logs = 2 * count;
                return Ok(response);
            }

            // Even the smallest Fetch is refused until the earlier ones have left the window. The
            // throttle time is much shorter than that.
            let throttle = Duration::from_millis(response.throttle_time_ms.unsigned_abs().into());
            if began.elapsed() + throttle > MAX_QUOTA_WAIT {
                return Err("a quota on consumers refuses every Fetch; raise it".to_owned());
            }
            self.max_fetched_logs = count.div_ceil(2);
            std::thread::sleep(throttle.max(POLL_INTERVAL));
        }
    }
}

fn fetch_request<'a>(logs: impl Iterator<Item = (&'a WantedLog, i32)>) -> FetchRequest {
    let mut topics = BTreeMap::new();
    for (log, last_fetched_epoch) in logs {
        let topic_id = log.id.topic.0;
        let topic = topics.entry(topic_id).or_insert(FetchTopic { topic_id, ..Default::default() });
        topic.partitions.push(FetchPartition {
            partition: log.id.index,
            current_leader_epoch: log.leader_epoch.0,
            fetch_offset: i64::MAX,
            last_fetched_epoch,
            ..Default::default()
        });
    }
    FetchRequest { topics: topics.into_values().collect(), ..Default::default() }
}

type ListResult = Result<ListedOffset, ErrorCode>;

#[cfg(feature = "tls")]
fn has_tls(config: &ConnectionConfig) -> bool {
    config.tls.is_some()
}

#[cfg(not(feature = "tls"))]
fn has_tls(_: &ConnectionConfig) -> bool {
    false
}

fn refusal(code: ErrorCode) -> String {
    format!("the broker returned {code}")
}

fn describe(error: impl Error) -> String {
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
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
        if self.log.end() == self.end {
            return Ok(self.log);
        }

        // Only a fetch that has found an epoch raises this bound. The last records then have an
        // epoch that the metadata does not know.
        if *self.untested.start() > 0 {
            return Err(format!("its records up to offset {} have an unknown epoch", self.end));
        }

        // DeleteRecords drops the epochs at once, but stores the new start only once a minute. A
        // crash in between brings the deleted records back, without their epochs.
        Ok(LogEpochs { start: self.end, ends: Vec::new() })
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
    fn a_log_without_epochs_has_expired_up_to_its_end() {
        for start in [0, 40, 100] {
            assert_eq!(read_log(start, &[]), Some(LogEpochs { start: Offset(100), ends: vec![] }));
        }
    }

    #[test]
    fn records_beyond_the_current_leader_epoch_do_not_count_as_expired() {
        assert_eq!(search(0, &[(1001, 0)]), None);
        assert_eq!(search(0, &[(7, 0), (1001, 60)]), None);
    }
}
