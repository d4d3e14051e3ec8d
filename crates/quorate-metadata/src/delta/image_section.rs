//! The sections of an image.

use crate::MetadataImage;

/// A section of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ImageSection {
    /// Finalized features.
    Features,
    /// Registered brokers and controllers.
    Cluster,
    /// Topics and partitions.
    Topics,
    /// Dynamic configuration.
    Configs,
    /// Client quotas.
    ClientQuotas,
    /// The next producer id.
    ProducerIds,
    /// Access control entries.
    Acls,
    /// SCRAM credentials.
    Scram,
    /// Delegation tokens.
    DelegationTokens,
    /// Users' tables.
    Tables,
}

impl ImageSection {
    /// All sections, in the order of a snapshot.
    pub const ALL: [ImageSection; 10] = [
        ImageSection::Features,
        ImageSection::Cluster,
        ImageSection::Topics,
        ImageSection::Configs,
        ImageSection::ClientQuotas,
        ImageSection::ProducerIds,
        ImageSection::Acls,
        ImageSection::Scram,
        ImageSection::DelegationTokens,
        ImageSection::Tables,
    ];

    pub(super) fn differs_between(self, one: &MetadataImage, other: &MetadataImage) -> bool {
        match self {
            ImageSection::Features => one.features != other.features,
            ImageSection::Cluster => one.cluster != other.cluster,
            ImageSection::Topics => one.topics != other.topics,
            ImageSection::Configs => one.configs != other.configs,
            ImageSection::ClientQuotas => one.client_quotas != other.client_quotas,
            ImageSection::ProducerIds => one.producer_ids != other.producer_ids,
            ImageSection::Acls => one.acls != other.acls,
            ImageSection::Scram => one.scram != other.scram,
            ImageSection::DelegationTokens => one.delegation_tokens != other.delegation_tokens,
            ImageSection::Tables => one.tables != other.tables,
        }
    }
}
