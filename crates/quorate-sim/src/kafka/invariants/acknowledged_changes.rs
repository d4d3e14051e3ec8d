//! Invariant: acknowledged changes are committed before the response, and nothing exists that no
//! client requested.
//!
//! For each topic this keeps the possible states. A response narrows them down. A request without a
//! response widens them permanently, because it may still be executed later.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::MetadataImage;
use quorate_types::{ErrorCode, TopicId};

use crate::kafka::client::{CONFIG, ChangeOutcome, TopicChange};
use crate::violation::{CheckResult, InvariantViolation};

/// The possible states of one topic.
#[derive(Debug, Default)]
struct ExpectedTopic {
    /// Whether the topic may exist, and whether it may be missing.
    may_exist: bool,
    may_be_missing: bool,
    id: Option<TopicId>,
    partitions: BTreeSet<usize>,
    config: BTreeSet<Option<String>>,
    /// The possible effects of requests without a response.
    uncertain_create: Option<usize>,
    uncertain_delete: bool,
    uncertain_config: BTreeSet<String>,
}

/// The possible states of all topics.
#[derive(Debug, Default)]
pub(super) struct AcknowledgedChanges {
    topics: BTreeMap<String, ExpectedTopic>,
    done: usize,
    creates: usize,
}

impl AcknowledgedChanges {
    /// A client sends a change.
    pub(super) fn on_request(&mut self, op: &TopicChange) {
        let expected = self.topics.entry(op.topic().to_owned());
        expected.or_insert_with(absent_topic).on_request(op);
    }

    /// A client got the outcome of a change, while `image` is committed.
    pub(super) fn on_outcome(
        &mut self,
        op: &TopicChange,
        outcome: &ChangeOutcome,
        image: &MetadataImage,
    ) -> CheckResult {
        let done = matches!(outcome, ChangeOutcome::Done(_));
        self.done += usize::from(done);
        self.creates += usize::from(done && matches!(op, TopicChange::Create { .. }));
        let Some(expected) = self.topics.get_mut(op.topic()) else {
            return Ok(());
        };
        expected.on_outcome(op, outcome);
        expected.check(op.topic(), image).map_err(|problem| {
            let detail = format!("{op}: {outcome}, but {problem}");
            InvariantViolation::new("acknowledged changes are committed", detail)
        })
    }

    /// Checks that every topic has a possible state, and that there are no others.
    pub(super) fn check_all(&self, image: &MetadataImage) -> CheckResult {
        for (topic, expected) in &self.topics {
            expected.check(topic, image).map_err(|problem| {
                InvariantViolation::new("acknowledged changes are committed", problem)
            })?;
        }
        for topic in image.topics().iter() {
            if !self.topics.contains_key(&**topic.name()) {
                let detail = format!("topic {} exists without a request", topic.name());
                return Err(InvariantViolation::new("no change without a request", detail));
            }
        }
        Ok(())
    }

    /// The number of acknowledged creates.
    pub(super) fn creates(&self) -> usize {
        self.creates
    }

    /// The number of acknowledged changes.
    pub(super) fn done(&self) -> usize {
        self.done
    }
}

fn absent_topic() -> ExpectedTopic {
    ExpectedTopic { may_be_missing: true, config: [None].into(), ..ExpectedTopic::default() }
}

impl ExpectedTopic {
    fn on_request(&mut self, op: &TopicChange) {
        match op {
            TopicChange::Create { partitions, .. } => {
                self.may_exist = true;
                self.partitions.insert(*partitions as usize);
            }
            TopicChange::Delete { .. } => self.may_be_missing = true,
            TopicChange::Grow { partitions, .. } => {
                self.partitions.insert(*partitions as usize);
            }
            TopicChange::Configure { value, .. } => {
                self.config.insert(Some(value.clone()));
            }
        }
    }

    fn on_outcome(&mut self, op: &TopicChange, outcome: &ChangeOutcome) {
        match (op, outcome) {
            (_, ChangeOutcome::Unknown(_)) => self.mark_uncertain(op),

            (TopicChange::Create { partitions, .. }, ChangeOutcome::Done(id)) => {
                self.may_be_missing = self.uncertain_delete;
                self.id = id.filter(|_| self.uncertain_create.is_none());
                if self.uncertain_create.is_none() {
                    self.partitions = [*partitions as usize].into();
                }
            }
            (TopicChange::Create { .. }, ChangeOutcome::AlreadyDone(_)) => {
                self.may_be_missing = self.uncertain_delete
            }
            (TopicChange::Create { .. }, ChangeOutcome::Rejected(_)) => {
                self.may_exist = self.uncertain_create.is_some();
            }

            (TopicChange::Delete { .. }, ChangeOutcome::Done(_)) => {
                self.may_exist = self.uncertain_create.is_some();
            }
            (TopicChange::Delete { .. }, ChangeOutcome::Rejected(_)) => {
                self.may_be_missing |= self.uncertain_delete
            }

            (TopicChange::Grow { partitions, .. }, ChangeOutcome::Done(_)) => {
                let partitions = *partitions as usize;
                if self.uncertain_create.is_none() {
                    self.partitions.retain(|count| *count >= partitions);
                }
            }

            (TopicChange::Configure { value, .. }, ChangeOutcome::Done(_)) => {
                let uncertain = self.uncertain_config.iter().cloned().map(Some);
                self.config = uncertain.chain([Some(value.clone())]).collect();
                if self.uncertain_create.is_some() {
                    self.config.insert(None);
                }
            }

            // The topic does not exist: it was never created, or a delete without a response
            // removed it.
            (
                _,
                ChangeOutcome::AlreadyDone(
                    ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId,
                ),
            ) => {
                self.may_exist = self.uncertain_create.is_some();
            }
            (TopicChange::Grow { .. } | TopicChange::Configure { .. }, _)
            | (TopicChange::Delete { .. }, _) => {}
        }
    }

    /// The request may still be executed at any time.
    fn mark_uncertain(&mut self, op: &TopicChange) {
        match op {
            TopicChange::Create { partitions, .. } => {
                self.uncertain_create = Some(*partitions as usize);
                self.config.insert(None);
            }
            TopicChange::Delete { .. } => self.uncertain_delete = true,
            TopicChange::Grow { .. } => {}
            TopicChange::Configure { value, .. } => {
                self.uncertain_config.insert(value.clone());
            }
        }
        self.may_exist |= self.uncertain_create.is_some();
        self.may_be_missing |= self.uncertain_delete;
    }

    /// Checks that the metadata is a possible state; the error describes the difference.
    fn check(&self, name: &str, image: &MetadataImage) -> Result<(), String> {
        let Some(topic) = image.topics().by_name(name) else {
            return if self.may_be_missing {
                Ok(())
            } else {
                Err(format!("topic {name} is missing"))
            };
        };
        if !self.may_exist {
            return Err(format!("topic {name} exists"));
        }
        if self.id.is_some_and(|id| id != topic.id()) {
            return Err(format!("topic {name} has another id"));
        }

        let count = topic.partition_count();
        if !self.partitions.contains(&count) {
            let expected = &self.partitions;
            return Err(format!("{name} has {count} partitions and not one of {expected:?}"));
        }

        let config = image.configs().topic_config(name, CONFIG).map(str::to_owned);
        if !self.config.contains(&config) {
            let expected = &self.config;
            return Err(format!("{CONFIG} of {name} is {config:?} and not one of {expected:?}"));
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::ReplicatedState;
    use quorate_metadata::{MetadataStateMachine, MetadataVersion};
    use quorate_protocol::records::TopicRecord;
    use quorate_types::{Offset, Uuid};

    use super::*;
    use crate::kafka::client::ClientEvent;

    const ID: Uuid = Uuid::from_bytes([7; 16]);

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let record = TopicRecord { name: "t".into(), topic_id: ID, ..Default::default() };
        let record = MetadataVersion::LATEST.versioned(record);
        MetadataStateMachine::apply(&mut image, &record, Offset(0))
            .expect("a topic record applies");
        image
    }

    fn create() -> TopicChange {
        TopicChange::Create { topic: "t".into(), partitions: 0, replicas: 1 }
    }

    fn delete() -> TopicChange {
        TopicChange::Delete { topic: "t".into() }
    }

    fn done(id: Option<Uuid>) -> ChangeOutcome {
        ChangeOutcome::Done(id.map(TopicId))
    }

    fn check_events(events: &[ClientEvent], image: &MetadataImage) -> CheckResult {
        let mut invariant = AcknowledgedChanges::default();
        for event in events {
            match event {
                ClientEvent::ChangeSent(op) => invariant.on_request(op),
                ClientEvent::ChangeCompleted(op, outcome) => {
                    invariant.on_outcome(op, outcome, image)?
                }
                _ => {}
            }
        }
        invariant.check_all(image)
    }

    #[test]
    fn an_acknowledged_topic_must_exist_with_its_id() {
        let events = [
            ClientEvent::ChangeSent(create()),
            ClientEvent::ChangeCompleted(create(), done(Some(ID))),
        ];
        assert_eq!(check_events(&events, &image()), Ok(()));
        assert!(check_events(&events, &MetadataImage::default()).is_err());
        let other = [
            ClientEvent::ChangeSent(create()),
            ClientEvent::ChangeCompleted(create(), done(Some(Uuid::from_bytes([8; 16])))),
        ];
        assert!(check_events(&other, &image()).is_err());
    }

    #[test]
    fn a_deleted_topic_must_not_exist_unless_a_create_is_uncertain() {
        let lost = ChangeOutcome::Unknown("lost".into());
        let deleted = [
            ClientEvent::ChangeSent(create()),
            ClientEvent::ChangeSent(delete()),
            ClientEvent::ChangeCompleted(delete(), done(None)),
        ];
        assert!(check_events(&deleted, &image()).is_err());
        let mut uncertain = deleted.to_vec();
        uncertain.insert(1, ClientEvent::ChangeCompleted(create(), lost));
        assert_eq!(check_events(&uncertain, &image()), Ok(()));
        assert_eq!(check_events(&uncertain, &MetadataImage::default()), Ok(()));
    }

    #[test]
    fn a_topic_without_a_successful_create_must_not_exist() {
        assert!(check_events(&[], &image()).is_err());
        let rejected = ChangeOutcome::Rejected(ErrorCode::InvalidReplicationFactor);
        let events =
            [ClientEvent::ChangeSent(create()), ClientEvent::ChangeCompleted(create(), rejected)];
        assert!(check_events(&events, &image()).is_err());
        assert_eq!(check_events(&events, &MetadataImage::default()), Ok(()));
    }
}
