//! Invariants: at the same offset all nodes publish the same metadata, equal to a replay of the
//! committed log; published offsets never decrease; derived indexes equal rebuilt ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use quorate_kafka_node::events::PublishedMetadata;
use quorate_metadata::MetadataImage;
use quorate_types::{NodeId, Offset};

use super::committed_metadata::CommittedMetadata;
use crate::violation::{CheckResult, InvariantViolation};

/// The published images.
#[derive(Debug, Default)]
pub(super) struct PublishedImages {
    newest: BTreeMap<NodeId, PublishedMetadata>,
    /// Offsets at which the indexes were already checked.
    checked_index_offsets: BTreeSet<Offset>,
}

impl PublishedImages {
    /// A process starts. It has published nothing yet.
    pub(super) fn on_start(&mut self, id: NodeId) {
        self.newest.remove(&id);
    }

    /// A node published an image.
    pub(super) fn on_publish(
        &mut self,
        id: NodeId,
        published: PublishedMetadata,
        committed: &CommittedMetadata,
    ) -> CheckResult {
        let end = published.end;
        if let Some(before) = self.newest.get(&id)
            && before.end > end
        {
            let detail = format!("{id} published {} and then {end}", before.end);
            return Err(InvariantViolation::new("published offsets never decrease", detail));
        }

        let Some(expected) = committed.image_at(end) else {
            let detail = format!(
                "{id} publishes {end}, which is no stable offset; the committed end is {}",
                committed.end()
            );
            return Err(InvariantViolation::new(
                "only committed and stable images are published",
                detail,
            ));
        };
        if *expected != published.image {
            let difference = describe_first_difference(expected, &published.image);
            let detail = format!("{id} at {end}: {difference}");
            return Err(InvariantViolation::new("equal offsets have equal images", detail));
        }

        let has_new_topics = self
            .newest
            .get(&id)
            .is_none_or(|before| before.image.topics() != published.image.topics());
        if has_new_topics
            && self.checked_index_offsets.insert(end)
            && let Some(index) = published.image.topics().find_index_error()
        {
            let detail = format!("{index} at {end} on {id}");
            return Err(InvariantViolation::new("derived indexes equal rebuilt ones", detail));
        }

        self.newest.insert(id, published);
        Ok(())
    }

    /// The last image that a node published.
    pub(super) fn newest(&self, id: NodeId) -> Option<&PublishedMetadata> {
        self.newest.get(&id)
    }
}

/// The first difference between the image of the log and the published one.
fn describe_first_difference(log: &MetadataImage, published: &MetadataImage) -> String {
    first_unequal_item("broker", log.brokers(), published.brokers())
        .or_else(|| first_unequal_item("controller", log.controllers(), published.controllers()))
        .or_else(|| {
            first_unequal_item("feature", log.features().iter(), published.features().iter())
        })
        .or_else(|| {
            let names = |image: &MetadataImage| -> Vec<String> {
                image.topics().iter().map(|topic| topic.name().to_string()).collect()
            };
            first_unequal_item("topic", names(log).iter(), names(published).iter())
        })
        .or_else(|| {
            let partitions = |image: &MetadataImage| -> Vec<_> {
                let of = |topic: quorate_metadata::Topic<'_>| -> Vec<_> {
                    let id = topic.id();
                    topic.partitions().map(|(index, partition)| (id, index, partition)).collect()
                };
                image.topics().iter().flat_map(of).collect()
            };
            first_unequal_item("partition", partitions(log).iter(), partitions(published).iter())
        })
        .or_else(|| {
            first_unequal_item("configuration", log.configs().iter(), published.configs().iter())
        })
        .or_else(|| {
            first_unequal_item("table entry", log.tables().iter(), published.tables().iter())
        })
        .unwrap_or_else(|| "another part".to_owned())
}

fn first_unequal_item<T: PartialEq + Debug>(
    what: &str,
    mut log: impl Iterator<Item = T>,
    mut published: impl Iterator<Item = T>,
) -> Option<String> {
    loop {
        match (log.next(), published.next()) {
            (None, None) => return None,
            (one, other) if one == other => {}
            (one, other) => {
                return Some(format!("{what}: the log has {one:?}, published is {other:?}"));
            }
        }
    }
}
