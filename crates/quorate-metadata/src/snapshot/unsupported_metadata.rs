//! The parts of an image that an older `metadata.version` does not support.

use std::fmt;

use quorate_types::DirectoryId;

use crate::{MetadataImage, MetadataVersion};

/// A part of an image that a `metadata.version` does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum UnsupportedMetadata {
    /// Registrations of controllers.
    Controllers,
    /// The online directories of brokers.
    BrokerDirectories,
    /// The cordoned directories of brokers.
    CordonedDirectories,
    /// The directories of replicas.
    ReplicaDirectories,
    /// SCRAM credentials.
    Scram,
    /// Delegation tokens.
    DelegationTokens,
}

impl fmt::Display for UnsupportedMetadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UnsupportedMetadata::Controllers => "controller registrations",
            UnsupportedMetadata::BrokerDirectories => "directories of brokers",
            UnsupportedMetadata::CordonedDirectories => "cordoned directories of brokers",
            UnsupportedMetadata::ReplicaDirectories => "directories of replicas",
            UnsupportedMetadata::Scram => "SCRAM credentials",
            UnsupportedMetadata::DelegationTokens => "delegation tokens",
        })
    }
}

/// The unsupported parts of an image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("metadata.version {version} cannot say: {}", join_names(.lost))]
#[non_exhaustive]
pub struct UnwritableMetadataError {
    /// The requested version.
    pub version: MetadataVersion,
    /// The unsupported parts, at least one.
    pub lost: Vec<UnsupportedMetadata>,
}

fn join_names(lost: &[UnsupportedMetadata]) -> String {
    let names: Vec<String> = lost.iter().map(UnsupportedMetadata::to_string).collect();
    names.join(", ")
}

impl MetadataImage {
    /// The parts of the image that the version does not support.
    pub(crate) fn unsupported_metadata(
        &self,
        version: MetadataVersion,
    ) -> Vec<UnsupportedMetadata> {
        let replica_directories = || {
            self.topics().iter().any(|topic| {
                topic.partitions().any(|(_, partition)| {
                    let known = |directory: &DirectoryId| *directory != DirectoryId::MIGRATING;
                    partition.directories.iter().any(known)
                })
            })
        };

        let mut lost = Vec::new();
        if !version.has_controller_registration() && self.controllers().next().is_some() {
            lost.push(UnsupportedMetadata::Controllers);
        }
        if !version.has_directories() {
            if self.brokers().any(|broker| !broker.directories.is_empty()) {
                lost.push(UnsupportedMetadata::BrokerDirectories);
            }
            if replica_directories() {
                lost.push(UnsupportedMetadata::ReplicaDirectories);
            }
        }

        if !version.has_cordoned_directories()
            && self.brokers().any(|broker| broker.cordoned_directories.is_some())
        {
            lost.push(UnsupportedMetadata::CordonedDirectories);
        }

        if !version.has_scram() && !self.scram().is_empty() {
            lost.push(UnsupportedMetadata::Scram);
        }
        if !version.has_delegation_tokens() && !self.delegation_tokens().is_empty() {
            lost.push(UnsupportedMetadata::DelegationTokens);
        }

        lost
    }
}
