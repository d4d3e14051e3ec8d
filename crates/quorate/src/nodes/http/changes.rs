//! The latest changes of the cluster, for the status page. The event loop records them, so the work
//! for each event and the memory are bounded.
//!
//! Texts are written here and not taken from events, so that a new event cannot reveal a name or a
//! secret. They never contain the value of a configuration.

use std::collections::VecDeque;

use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::__private::watermarks::changes_only_generations;
use quorate_metadata::{ConfigKind, ConfigResource, Delta, ImageSection, MetadataImage};
use quorate_node::events::NodeEvent;
use quorate_types::WallTime;

use super::status::shorten;

/// The number of changes that are kept.
const MAX_CHANGES: usize = 100;

/// Changes of one group within this time are one entry. One request would otherwise displace all
/// others.
const GROUP_MS: u64 = 5_000;

/// The number of keys that are named for a change of a configuration.
const MAX_KEYS: usize = 4;

/// Changes that often come in large numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Group {
    CreatedTopics,
    DeletedTopics,
    Leaders,
    Configs,
    Section(ImageSection),
}

/// A change, or several of one group.
#[derive(Debug, Clone)]
pub(super) struct LoggedChange {
    pub(super) time: WallTime,
    pub(super) is_warning: bool,
    /// The text of the first one.
    first_text: String,
    group: Option<Group>,
    count: usize,
}

impl LoggedChange {
    fn is_recent(&self, now: WallTime) -> bool {
        now.0.abs_diff(self.time.0) < GROUP_MS
    }

    pub(super) fn text(&self) -> String {
        match (self.group, self.count) {
            (Some(Group::Leaders), count @ 2..) => format!("{count} changes of partition leaders"),
            (_, count @ 2..) => format!("{}, and {} more", self.first_text, count - 1),
            _ => self.first_text.clone(),
        }
    }
}

pub(super) struct ChangeLog {
    shows_names: bool,
    /// The newest first.
    changes: VecDeque<LoggedChange>,
    /// The last published image, unless a snapshot has replaced it.
    image: Option<MetadataImage>,
    /// Whether the images are still those of old records.
    is_replaying: bool,
}

impl ChangeLog {
    pub(super) fn new(shows_names: bool) -> ChangeLog {
        ChangeLog { shows_names, changes: VecDeque::new(), image: None, is_replaying: true }
    }

    /// The node has caught up, so later images have new changes.
    pub(super) fn end_replay(&mut self) {
        self.is_replaying = false;
    }

    pub(super) fn newest_first(&self) -> Vec<LoggedChange> {
        self.changes.iter().cloned().collect()
    }

    pub(super) fn record_event(&mut self, event: &KafkaEvent, now: WallTime) {
        let shows_names = self.shows_names;
        let name_topic = |name: &str| named("topic", name, shows_names);

        match event {
            KafkaEvent::Node(NodeEvent::QuorumLeader { epoch, leader: Some(leader) }) => {
                self.add(now, false, format!("controller {leader} leads in epoch {epoch}"));
            }
            KafkaEvent::Node(NodeEvent::PeerLost { id, .. }) => {
                self.add(now, true, format!("controller {id} is silent"));
            }
            KafkaEvent::Node(NodeEvent::PeerBack { id, .. }) => {
                self.add(now, false, format!("controller {id} is back"));
            }
            // The next image shares nothing with the last one, so a comparison would walk all of
            // both.
            KafkaEvent::Node(NodeEvent::SnapshotLoaded { .. }) => {
                self.image = None;
                if !self.is_replaying {
                    self.add(now, false, "snapshot loaded; some changes are not listed".to_owned());
                }
            }

            KafkaEvent::BrokerRegistered { broker, is_worker, .. } => {
                let role = if *is_worker { "worker" } else { "broker" };
                self.add(now, false, format!("{role} {broker} registered"));
            }
            KafkaEvent::BrokerFenced { broker, is_worker, shutting_down: true, .. } => {
                let role = if *is_worker { "worker" } else { "broker" };
                self.add(now, false, format!("{role} {broker} shut down"));
            }
            KafkaEvent::BrokerFenced { .. } => self.add(now, true, event.to_string()),
            KafkaEvent::BrokerUnfenced { .. } | KafkaEvent::BrokerRemoved { .. } => {
                self.add(now, false, event.to_string());
            }

            KafkaEvent::TopicCreated { topic, .. } => {
                let text = || format!("{} created", name_topic(topic));
                self.add_to_group(now, Group::CreatedTopics, 1, text);
            }
            KafkaEvent::TopicDeleted { topic } => {
                let text = || format!("{} deleted", name_topic(topic));
                self.add_to_group(now, Group::DeletedTopics, 1, text);
            }
            KafkaEvent::LeaderChanged { topic, partition, to, .. } => {
                self.add_to_group(now, Group::Leaders, 1, || {
                    let partition =
                        named("partition", &format!("{topic}-{partition}"), shows_names);
                    match to {
                        Some(leader) => format!("broker {leader} leads {partition}"),
                        None => format!("{partition} lost its leader"),
                    }
                });
            }
            KafkaEvent::LeadersChanged { partitions } => {
                let text = || "a partition has another leader".to_owned();
                self.add_to_group(now, Group::Leaders, *partitions, text);
            }

            KafkaEvent::Published(published) => {
                let before = self.image.replace(published.image.clone());
                if let Some(before) = before
                    && !self.is_replaying
                {
                    self.record_delta(&Delta::new(before, published.image.clone()), now);
                }
            }
            _ => {}
        }
    }

    /// Records the changes that have no event.
    fn record_delta(&mut self, delta: &Delta, now: WallTime) {
        let shows_names = self.shows_names;
        for change in delta.configs().filter(|change| !changes_only_generations(change)) {
            // The configuration of a topic also comes and goes with it.
            let resource = change.resource();
            let has_topic =
                |image: &MetadataImage| image.topics().by_name(&resource.name).is_some();
            if resource.kind == ConfigKind::TOPIC
                && !(has_topic(delta.before()) && has_topic(delta.after()))
            {
                continue;
            }

            let keys = || change.value_changes().map(|value| value.key);
            self.add_to_group(now, Group::Configs, 1, || {
                config_text(resource, keys(), shows_names)
            });
        }

        for (section, text) in [
            (ImageSection::Features, "features changed"),
            (ImageSection::Acls, "ACLs changed"),
            (ImageSection::ClientQuotas, "quotas changed"),
            (ImageSection::Scram, "SCRAM credentials changed"),
        ] {
            if delta.has_changed(section) {
                self.add_to_group(now, Group::Section(section), 1, || text.to_owned());
            }
        }
    }

    fn add(&mut self, time: WallTime, is_warning: bool, first_text: String) {
        self.push(LoggedChange { time, is_warning, first_text, group: None, count: 1 });
    }

    fn add_to_group(
        &mut self,
        time: WallTime,
        group: Group,
        count: usize,
        text: impl FnOnce() -> String,
    ) {
        let group = Some(group);
        let mut recent = self
            .changes
            .iter_mut()
            .take_while(|change| change.group.is_some() && change.is_recent(time));
        match recent.find(|change| change.group == group) {
            Some(change) => change.count += count,
            None => {
                self.push(LoggedChange {
                    time,
                    is_warning: false,
                    first_text: text(),
                    group,
                    count,
                });
            }
        }
    }

    fn push(&mut self, change: LoggedChange) {
        self.changes.truncate(MAX_CHANGES - 1);
        self.changes.push_front(change);
    }
}

/// `topic orders`, or `a topic` if names are hidden.
fn named(noun: &str, name: &str, shows_names: bool) -> String {
    if shows_names { format!("{noun} {}", shorten(name)) } else { format!("a {noun}") }
}

fn config_text<'a>(
    resource: &ConfigResource,
    mut keys: impl Iterator<Item = &'a str>,
    shows_names: bool,
) -> String {
    let subject = match resource.kind {
        ConfigKind::BROKER if resource.name.is_empty() => "all brokers".to_owned(),
        ConfigKind::BROKER => named("broker", &resource.name, shows_names),
        ConfigKind::TOPIC => named("topic", &resource.name, shows_names),
        ConfigKind::GROUP => named("group", &resource.name, shows_names),
        ConfigKind::CLIENT_METRICS => named("metrics subscription", &resource.name, shows_names),
        _ => named("resource", &resource.name, shows_names),
    };
    if !shows_names {
        return format!("configuration of {subject} changed");
    }

    let named_keys: Vec<String> = keys.by_ref().take(MAX_KEYS).map(shorten).collect();
    let more = if keys.next().is_some() { ", …" } else { "" };
    format!("configuration of {subject} changed: {}{more}", named_keys.join(", "))
}

#[cfg(test)]
mod tests {
    use quorate_engine::ReplicatedState;
    use quorate_kafka_node::events::PublishedMetadata;
    use quorate_metadata::MetadataStateMachine;
    use quorate_protocol::records::{ConfigRecord, VersionedRecord};
    use quorate_types::{NodeId, Offset, OffsetAndEpoch};

    use super::*;

    fn texts(log: &ChangeLog) -> Vec<String> {
        log.newest_first().iter().map(LoggedChange::text).collect()
    }

    #[test]
    fn a_burst_of_changes_displaces_no_earlier_one() {
        let mut log = ChangeLog::new(true);
        let fenced = KafkaEvent::BrokerFenced {
            broker: NodeId(4),
            is_worker: false,
            shutting_down: false,
            reason: None,
        };
        log.record_event(&fenced, WallTime(0));
        for index in 0..1_000 {
            let deleted = KafkaEvent::TopicDeleted { topic: format!("t{index}") };
            log.record_event(&deleted, WallTime(index));
            log.record_event(&KafkaEvent::LeadersChanged { partitions: 200 }, WallTime(index));
        }
        log.record_event(&KafkaEvent::TopicDeleted { topic: "late".into() }, WallTime(60_000));

        let expected = [
            "topic late deleted",
            "200000 changes of partition leaders",
            "topic t0 deleted, and 999 more",
            "broker 4 fenced",
        ];
        assert_eq!(texts(&log), expected);
    }

    #[test]
    fn the_image_of_a_snapshot_is_not_compared_with_the_one_before() {
        let mut log = ChangeLog::new(true);
        log.end_replay();
        let mut image = MetadataImage::default();
        let mut publish_key = |log: &mut ChangeLog, key: &str| {
            let name = key.into();
            let value = Some("1".into());
            let record = ConfigRecord { resource_type: 4, name, value, ..Default::default() };
            let record = VersionedRecord::new(0, record);
            MetadataStateMachine::apply(&mut image, &record, Offset::ZERO).unwrap();
            let published = PublishedMetadata { image: image.clone(), end: Offset::ZERO };
            log.record_event(&KafkaEvent::Published(Box::new(published)), WallTime(0));
        };

        publish_key(&mut log, "old");
        let loaded = NodeEvent::SnapshotLoaded { id: OffsetAndEpoch::default() };
        log.record_event(&loaded.into(), WallTime(0));
        publish_key(&mut log, "in.snapshot");
        publish_key(&mut log, "new");

        let expected = [
            "configuration of all brokers changed: new",
            "snapshot loaded; some changes are not listed",
        ];
        assert_eq!(texts(&log), expected);
    }

    #[test]
    fn only_the_newest_changes_are_kept() {
        let mut log = ChangeLog::new(true);
        for id in 0..1_000 {
            log.record_event(
                &KafkaEvent::BrokerUnfenced { broker: NodeId(id), is_worker: false },
                WallTime(0),
            );
        }
        assert_eq!((texts(&log).len(), &*texts(&log)[0]), (MAX_CHANGES, "broker 999 unfenced"));
    }
}
