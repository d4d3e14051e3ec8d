//! Events and election counts from the difference between two published images.

use quorate_metadata::{Delta, ImageSection, MetadataImage, PartitionLeaderChange};
use quorate_types::Offset;

use crate::events::KafkaEvent;

/// More leader changes than this are reported as one event.
const MAX_LEADER_EVENTS: usize = 100;

/// The changes between two images.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DeltaEvents {
    /// The events, with the broker events first.
    pub events: Vec<KafkaEvent>,
    /// Unclean leader elections.
    pub unclean_elections: u64,
    /// Leaders elected from the eligible leader replicas.
    pub elections_from_elr: u64,
}

/// Tells new changes from those that a starting node replays, from its own files or from the
/// leader.
#[derive(Debug, Default)]
pub(crate) struct ReplayFilter {
    /// The first high watermark of a leader that this node has learned. The records before it are
    /// old.
    replay_end: Option<Offset>,
    published_end: Offset,
}

impl ReplayFilter {
    /// Notes the leader's high watermark, if it is known. Call it in every round.
    pub(crate) fn on_leader_high_watermark(&mut self, high_watermark: Option<Offset>) {
        self.replay_end = self.replay_end.or(high_watermark);
    }

    /// The metadata is published up to `end`. Returns whether all records since the last call are
    /// new.
    pub(crate) fn on_published(&mut self, end: Offset) -> bool {
        let start = std::mem::replace(&mut self.published_end, end);
        self.replay_end.is_some_and(|replay_end| start >= replay_end)
    }

    /// Whether everything is published that was committed when this node first heard of a leader.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.replay_end.is_some_and(|replay_end| self.published_end >= replay_end)
    }
}

/// The changes of a delta.
pub(crate) fn delta_events(delta: &Delta) -> DeltaEvents {
    let mut changes = DeltaEvents::default();
    if delta.has_changed(ImageSection::Cluster) {
        broker_events(delta, &mut changes.events);
    }
    if delta.has_changed(ImageSection::Tables) {
        ejection_events(delta, &mut changes.events);
    }
    if delta.has_changed(ImageSection::Topics) {
        topic_events(delta, &mut changes.events);
        leader_events(delta, &mut changes);
        quarantine_events(delta, &mut changes.events);
    }
    changes
}

fn broker_events(delta: &Delta, events: &mut Vec<KafkaEvent>) {
    for change in delta.brokers() {
        let broker = change.key;
        let is_worker = change.after.or(change.before).is_some_and(|broker| broker.is_worker());
        let Some(after) = change.after else {
            events.push(KafkaEvent::BrokerRemoved { broker, is_worker });
            continue;
        };
        let before = change.before;
        if before.is_none_or(|before| before.epoch != after.epoch) {
            events.push(KafkaEvent::BrokerRegistered { broker, is_worker, epoch: after.epoch });
        }
        let was_fenced = before.is_none_or(|before| before.fenced);
        if was_fenced && !after.fenced {
            events.push(KafkaEvent::BrokerUnfenced { broker, is_worker });
        }
        if !was_fenced && after.fenced {
            let shutting_down = after.in_controlled_shutdown;
            events.push(KafkaEvent::BrokerFenced {
                broker,
                is_worker,
                shutting_down,
                reason: None,
            });
        }
    }
}

fn ejection_events(delta: &Delta, events: &mut Vec<KafkaEvent>) {
    let before = delta.before();
    let after = delta.after();
    for worker in after.ejected_workers() {
        let ejection = after.worker_ejection(worker);
        if let Some(new) =
            ejection.filter(|ejection| before.worker_ejection(worker).as_ref() != Some(ejection))
        {
            events.push(KafkaEvent::WorkerEjected { worker, cause: new.cause });
        }
    }

    for worker in before.ejected_workers().filter(|id| before.worker_ejection(*id).is_some()) {
        let epoch_in = |image: &MetadataImage| image.broker(worker).map(|broker| broker.epoch);
        if after.worker_ejection(worker).is_none() && epoch_in(before) == epoch_in(after) {
            events.push(KafkaEvent::WorkerReadmitted { worker });
        }
    }
}

fn quarantine_events(delta: &Delta, events: &mut Vec<KafkaEvent>) {
    let image = delta.after();
    if !image.has_shard_failures() {
        return;
    }

    // A shard is quarantined before it loses its dead owner.
    for change in delta.shards() {
        let has_lost_owner = change.before.is_some_and(|before| before.leader.is_some())
            && change.after.is_some_and(|after| after.leader.is_none());
        if has_lost_owner
            && image.shard_failure(change.key).is_some_and(|failure| failure.is_quarantined())
            && let Some(topic) = image.topics().by_id(change.key.topic)
        {
            events.push(KafkaEvent::ShardQuarantined {
                topic: topic.name().to_string(),
                shard: change.key.index,
            });
        }
    }
}

fn topic_events(delta: &Delta, events: &mut Vec<KafkaEvent>) {
    for topic in delta.topics_deleted() {
        events.push(KafkaEvent::TopicDeleted { topic: topic.name().to_string() });
    }
    for topic in delta.topics_created() {
        events.push(KafkaEvent::TopicCreated {
            topic: topic.name().to_string(),
            id: topic.id(),
            partitions: topic.partition_count(),
        });
    }
}

fn leader_events(delta: &Delta, changes: &mut DeltaEvents) {
    let mut events = Vec::new();
    let mut partitions = 0;
    for change in delta.leader_changes() {
        // A shard is marked in the same way while it opens, and loses nothing.
        let topic = || delta.after().topics().by_id(change.partition.topic);
        let is_unclean = change.is_unclean && !topic().is_some_and(|topic| topic.is_single_owner());
        changes.unclean_elections += u64::from(is_unclean);
        changes.elections_from_elr += u64::from(change.is_from_elr);
        partitions += 1;
        if partitions <= MAX_LEADER_EVENTS {
            events.extend(leader_event(delta, change));
        }
    }
    if partitions > MAX_LEADER_EVENTS {
        events = vec![KafkaEvent::LeadersChanged { partitions }];
    }
    changes.events.append(&mut events);
}

fn leader_event(delta: &Delta, change: PartitionLeaderChange) -> Option<KafkaEvent> {
    let topic = delta.after().topics().by_id(change.partition.topic)?;
    Some(KafkaEvent::LeaderChanged {
        topic: topic.name().to_string(),
        partition: change.partition.index,
        from: change.before,
        to: change.after,
        epoch: change.epoch,
    })
}

#[cfg(test)]
mod tests {
    use quorate_engine::ReplicatedState;
    use quorate_metadata::{MetadataImage, MetadataStateMachine, MetadataVersion};
    use quorate_protocol::records::{
        MetadataRecord, PartitionChangeRecord, PartitionRecord, TopicRecord,
    };
    use quorate_types::{Offset, Uuid};

    use super::*;

    const TOPIC: Uuid = Uuid::from_bytes([7; 16]);

    fn apply(image: &mut MetadataImage, record: impl Into<MetadataRecord>) {
        let record = MetadataVersion::LATEST.versioned(record);
        MetadataStateMachine::apply(image, &record, Offset(0)).expect("the record fits");
    }

    /// The counts when a partition without a leader, whose ELR is broker 2, gets one.
    fn count_elections(leader: i32, isr: i32, leader_recovery_state: i8) -> (u64, u64) {
        let mut before = MetadataImage::default();
        let topic = TopicRecord { name: "orders".into(), topic_id: TOPIC, ..Default::default() };
        let partition = PartitionRecord {
            topic_id: TOPIC,
            partition_id: 0,
            replicas: vec![1, 2],
            isr: Vec::new(),
            eligible_leader_replicas: Some(vec![2]),
            leader: -1,
            ..Default::default()
        };
        apply(&mut before, topic);
        apply(&mut before, partition);
        let mut after = before.clone();
        let change = PartitionChangeRecord {
            topic_id: TOPIC,
            partition_id: 0,
            leader,
            isr: Some(vec![isr]),
            leader_recovery_state,
            ..Default::default()
        };
        apply(&mut after, change);
        let found = delta_events(&Delta::new(before, after));
        (found.unclean_elections, found.elections_from_elr)
    }

    #[test]
    fn unclean_and_elr_elections_are_counted_separately() {
        const UNCHANGED: i8 = -1;
        const RECOVERING: i8 = 1;
        assert_eq!(count_elections(2, 2, UNCHANGED), (0, 1), "out of the ELR");
        assert_eq!(count_elections(1, 1, RECOVERING), (1, 0), "out of sync");
        assert_eq!(count_elections(1, 1, UNCHANGED), (0, 0), "neither");
    }
}
