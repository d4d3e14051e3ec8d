//! Formats a log directory, as `kafka-storage format` does.

use std::path::Path;

use bytes::Bytes;
use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
use quorate_protocol::snapshot::{SnapshotError, SnapshotHeader, SnapshotWriter};
use quorate_types::{DirectoryId, Epoch, KRaftVersion, NodeId, OffsetAndEpoch, VoterSet, WallTime};

use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::meta_properties::MetaProperties;
use crate::vfs::{Vfs, replace_file};

/// How a directory is formatted.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FormatSpec {
    /// The cluster.
    pub cluster_id: String,
    /// The node.
    pub node: NodeId,
    /// The directory's id, which has to be random.
    pub directory: DirectoryId,
    /// The initial levels of features, in any order.
    pub features: Vec<(String, i16)>,
    /// Records that the first active controller writes after the features, such as SCRAM
    /// credentials.
    pub records: Vec<VersionedRecord>,
    /// The initial voters, on controllers that start a dynamic quorum. `None` for a static quorum
    /// (`controller.quorum.voters`), for brokers, and for controllers that join later.
    pub initial_voters: Option<VoterSet>,
    /// The timestamp of the files' contents.
    pub at: WallTime,
}

impl FormatSpec {
    /// A directory without features, records and voters, which is formatted at the time `at`.
    pub fn new(
        cluster_id: impl Into<String>,
        node: NodeId,
        directory: DirectoryId,
        at: WallTime,
    ) -> FormatSpec {
        FormatSpec {
            cluster_id: cluster_id.into(),
            node,
            directory,
            features: Vec::new(),
            records: Vec::new(),
            initial_voters: None,
            at,
        }
    }

    /// The records of `bootstrap.checkpoint`: `metadata.version`, the other features above level 0
    /// by name, and the other records. `kraft.version` is a control record and not among them.
    pub(crate) fn bootstrap_records(&self) -> Vec<VersionedRecord> {
        let mut features: Vec<&(String, i16)> = self
            .features
            .iter()
            .filter(|(name, level)| *level > 0 && name != "kraft.version")
            .collect();
        features.sort_by_key(|(name, _)| (name != "metadata.version", name.clone()));

        let mut records = Vec::new();
        for (name, level) in features {
            let record = FeatureLevelRecord {
                name: name.clone(),
                feature_level: *level,
                ..FeatureLevelRecord::default()
            };
            records.push(VersionedRecord { version: 0, data: record.into() });
        }
        records.extend_from_slice(&self.records);
        records
    }
}

/// Formats a log directory: writes `bootstrap.checkpoint`, the initial snapshot of a dynamic
/// quorum, and finally `meta.properties`, which marks the directory as formatted.
///
/// # Errors
/// If the directory is already formatted or contains a metadata log, or a file cannot be written.
pub fn format(vfs: &dyn Vfs, log_dir: &Path, spec: &FormatSpec) -> Result<(), StorageError> {
    let meta_path = log_dir.join(file_names::META_PROPERTIES);
    if vfs.exists(&meta_path) {
        return Err(StorageError::AlreadyFormatted { path: meta_path });
    }

    // A new directory id would present the existing log and vote as those of another replica
    // (KIP-853).
    if let Err(error @ StorageError::MissingMetaProperties { .. }) =
        MetaProperties::read(vfs, log_dir)
    {
        return Err(error);
    }
    vfs.create_dir_all(log_dir).context("create", log_dir)?;

    let header = SnapshotHeader::default();
    let path = log_dir.join(file_names::BOOTSTRAP_CHECKPOINT);
    write_checkpoint(vfs, &path, &header, &spec.bootstrap_records(), spec.at)?;

    if let Some(voters) = &spec.initial_voters {
        let dir = log_dir.join(file_names::METADATA_PARTITION_DIR);
        vfs.create_dir_all(&dir).context("create", &dir)?;
        let path = dir.join(file_names::snapshot_file_name(OffsetAndEpoch::default()));
        let header = SnapshotHeader {
            last_contained_log_timestamp: spec.at,
            quorum: Some((KRaftVersion::DYNAMIC, voters.clone())),
            epochs: Vec::new(),
            recoveries: Vec::new(),
        };
        write_checkpoint(vfs, &path, &header, &[], spec.at)?;
        vfs.set_read_only(&path).context("change permissions of", &path)?;
    }

    // This file comes last, so an interrupted format can be run again.
    let meta = MetaProperties {
        cluster_id: Some(spec.cluster_id.clone()),
        node: Some(spec.node),
        directory: Some(spec.directory),
    };
    meta.write(vfs, log_dir, spec.at)
}

/// Writes a snapshot with these records.
fn write_checkpoint(
    vfs: &dyn Vfs,
    path: &Path,
    header: &SnapshotHeader,
    records: &[VersionedRecord],
    at: WallTime,
) -> Result<(), StorageError> {
    let bytes = encode_checkpoint(header, records, at)
        .map_err(|error| StorageError::InvalidSnapshot { path: path.to_path_buf(), error })?;
    replace_file(vfs, path, &bytes).context("write", path)
}

fn encode_checkpoint(
    header: &SnapshotHeader,
    records: &[VersionedRecord],
    at: WallTime,
) -> Result<Vec<u8>, SnapshotError> {
    let values = records
        .iter()
        .map(VersionedRecord::encode_frame)
        .collect::<Result<Vec<Bytes>, _>>()
        .map_err(|error| SnapshotError::Write(error.into()))?;

    let (mut writer, header) = SnapshotWriter::new(Epoch(0), header, at)?;
    let mut bytes = header.to_vec();
    if !values.is_empty() {
        bytes.extend_from_slice(&writer.encode_data_batch(at, &values)?);
    }
    bytes.extend_from_slice(&writer.finish(at)?);
    Ok(bytes)
}
