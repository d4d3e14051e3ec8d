//! The differences between two images.

mod image_section;
mod local_changes;

use quorate_types::{NodeId, ScramCredential, ScramMechanism};

pub use self::image_section::ImageSection;
pub use self::local_changes::{LocalChanges, LocalDelete, LocalReplica};
use crate::{
    Acl, AclId, BrokerRegistration, Change, ConfigChange, ControllerRegistration, DelegationToken,
    MetadataImage, MetadataVersion, Partition, PartitionId, PartitionLeaderChange, QuotaChange,
    TableKey, TableValue, Topic,
};

/// The changes between two images.
///
/// A delta does not record changes. A delta compares the images when you call a method, and skips
/// the parts that they share. You can therefore create a delta from any two images, for example
/// after you have skipped some updates or loaded a snapshot. A change that was undone between the
/// two images does not appear.
#[derive(Debug, Clone, Default)]
#[doc(alias = "MetadataDelta")]
pub struct Delta {
    before: MetadataImage,
    after: MetadataImage,
}

impl Delta {
    /// The changes that lead from `before` to `after`.
    pub fn new(before: MetadataImage, after: MetadataImage) -> Delta {
        Delta { before, after }
    }

    /// The older image.
    pub fn before(&self) -> &MetadataImage {
        &self.before
    }

    /// The newer image.
    pub fn after(&self) -> &MetadataImage {
        &self.after
    }

    /// Whether the two images differ in `section`. If no record has touched the section, this only
    /// compares pointers.
    pub fn has_changed(&self, section: ImageSection) -> bool {
        section.differs_between(&self.before, &self.after)
    }

    /// The sections that differ.
    pub fn sections(&self) -> impl Iterator<Item = ImageSection> {
        ImageSection::ALL.into_iter().filter(|section| self.has_changed(*section))
    }

    /// Whether the images are equal.
    pub fn is_empty(&self) -> bool {
        self.sections().next().is_none()
    }

    /// The features whose level has changed, including `metadata.version`.
    pub fn features(&self) -> impl Iterator<Item = Change<&str, i16>> {
        self.before.features.changes(&self.after.features)
    }

    /// The old and the new `metadata.version`, if it has changed.
    pub fn metadata_version(&self) -> Option<(MetadataVersion, MetadataVersion)> {
        let before = self.before.features.metadata_version();
        let after = self.after.features.metadata_version();
        (before != after).then_some((before, after))
    }

    /// The added, changed and removed broker registrations.
    pub fn brokers(&self) -> impl Iterator<Item = Change<NodeId, &BrokerRegistration>> {
        self.before.cluster.broker_changes(&self.after.cluster)
    }

    /// The added, changed and removed controller registrations.
    pub fn controllers(&self) -> impl Iterator<Item = Change<NodeId, &ControllerRegistration>> {
        self.before.cluster.controller_changes(&self.after.cluster)
    }

    /// The topics that exist only in the newer image. A topic that was deleted and created again
    /// has a new id, so it appears both here and in [`topics_deleted`](Self::topics_deleted).
    pub fn topics_created(&self) -> impl Iterator<Item = Topic<'_>> {
        self.after.topics.missing_from(&self.before.topics)
    }

    /// The topics that exist only in the older image, even if a new topic has the same name.
    /// Process these topics before [`topics_created`](Self::topics_created).
    pub fn topics_deleted(&self) -> impl Iterator<Item = Topic<'_>> {
        self.before.topics.missing_from(&self.after.topics)
    }

    /// The added, changed and removed partitions, including those of created and deleted topics.
    pub fn partitions(&self) -> impl Iterator<Item = Change<PartitionId, Partition>> {
        self.before.topics.partition_changes(&self.after.topics, false)
    }

    /// The [changed partitions](Self::partitions) that are [shards](crate::shards). This is much
    /// faster than filtering them if many replicated partitions have changed.
    pub fn shards(&self) -> impl Iterator<Item = Change<PartitionId, Partition>> {
        self.before.topics.partition_changes(&self.after.topics, true)
    }

    /// The partitions whose leader has changed, including those that have lost or regained a
    /// leader. Created and deleted partitions are not included.
    pub fn leader_changes(&self) -> impl Iterator<Item = PartitionLeaderChange> {
        self.before.topics.leader_changes(&self.after.topics)
    }

    /// What `broker` has to do after this delta: which replicas to lead, to follow and to delete.
    pub fn local_changes(&self, broker: NodeId) -> LocalChanges {
        LocalChanges::new(self, broker)
    }

    /// The resources whose configuration has changed.
    pub fn configs(&self) -> impl Iterator<Item = ConfigChange<'_>> {
        self.before.configs.changes(&self.after.configs)
    }

    /// The entities whose quotas have changed.
    pub fn client_quotas(&self) -> impl Iterator<Item = QuotaChange<'_>> {
        self.before.client_quotas.changes(&self.after.client_quotas)
    }

    /// The added and removed access control entries.
    pub fn acls(&self) -> impl Iterator<Item = Change<AclId, &Acl>> {
        self.before.acls.changes(&self.after.acls)
    }

    /// The added, changed and removed SCRAM credentials.
    pub fn scram(&self) -> impl Iterator<Item = Change<(ScramMechanism, &str), &ScramCredential>> {
        self.before.scram.changes(&self.after.scram)
    }

    /// The added, changed and removed delegation tokens.
    pub fn delegation_tokens(&self) -> impl Iterator<Item = Change<&str, &DelegationToken>> {
        self.before.delegation_tokens.changes(&self.after.delegation_tokens)
    }

    /// The added, changed and removed entries of users' tables, including those of deleted topics.
    pub fn tables(&self) -> impl Iterator<Item = Change<&TableKey, &TableValue>> {
        self.before.tables.changes(&self.after.tables)
    }
}
