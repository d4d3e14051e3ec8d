//! Reads the sources of a recovery, and checks that they are of one cluster and have not diverged.

use std::error::Error;
use std::path::{Path, PathBuf};

use quorate_kafka_node::recovery::summarize_source;
use quorate_metadata::directory::StoredMetadata;
use quorate_node::recovery::SourceSummary;
use quorate_storage::vfs::OsVfs;
use quorate_storage::{LogFiles, LogSource, StorageError};
use quorate_types::{Address, Endpoint, NodeId, Offset, VoterSet, WallTime};

use quorate_types::__private::with_causes;

use super::RecoveryPlanError;

/// A surviving copy of the metadata log: a backup, or the log directory of a controller or of a
/// broker. The metadata itself is not kept, since there may be a source for every broker.
#[derive(Debug)]
#[non_exhaustive]
pub struct RecoverySource {
    /// The file or the directory.
    pub path: PathBuf,
    /// Its log, with its cluster, its owner and its end.
    pub log: LogSource,
    /// The voters at the end of the log. Static ones have neither directories nor endpoints.
    pub voters: VoterSet,
    /// The registered brokers, without workers, which keep no log on a disk.
    pub brokers: Vec<NodeId>,
    /// Whether a voter is also a broker, so that its directory holds partitions.
    pub has_combined_nodes: bool,
    /// The number of topics.
    pub topic_count: usize,
    /// The number of partitions.
    pub partition_count: usize,
    /// The timestamp of the last record, if there is one.
    pub last_record_at: Option<WallTime>,
    pub(super) summary: SourceSummary,
    /// The endpoints of the voters and of the registered controllers.
    controller_endpoints: Vec<Endpoint>,
}

impl RecoverySource {
    /// Reads and verifies a source, and changes nothing. The broker of a directory may be running.
    ///
    /// # Errors
    /// [`RecoveryPlanError::InvalidSource`]. Do not just skip that source: it may be the newest.
    pub fn read(path: impl AsRef<Path>) -> Result<RecoverySource, RecoveryPlanError> {
        let path = path.as_ref();
        RecoverySource::read_files(path).map_err(|error| invalid_source(path, &*error))
    }

    fn read_files(path: &Path) -> Result<RecoverySource, Box<dyn Error>> {
        let log = LogSource::open(&OsVfs, path).map_err(|error| error.message_for_recovery())?;
        let StoredMetadata { image, voters, .. } = load_metadata(&log)?;

        let (summary, voters) = summarize_source(&log, &image, voters)?;

        let registered = image.controllers().flat_map(|controller| &controller.endpoints);
        let controller_endpoints = registered
            .map(|listener| Endpoint {
                name: listener.name.clone(),
                host: listener.host.clone(),
                port: listener.port,
            })
            .chain(voters.iter().flat_map(|(_, voter)| voter.endpoints.clone()))
            .collect();

        // The workers of a manager may have the ids of controllers, but have directories of their
        // own.
        let has_combined_nodes = voters.replica_keys().any(|voter| {
            image.broker(voter.id).filter(|broker| broker.holds_replicas()).is_some_and(|broker| {
                !image.has_manager()
                    || voter
                        .directory
                        .is_none_or(|directory| broker.directories.contains(&directory))
            })
        });

        let files = LogFiles::list(log.vfs(), log.dir())?;
        Ok(RecoverySource {
            path: path.to_path_buf(),
            summary,
            voters,
            controller_endpoints,
            brokers: image.data_brokers().map(|broker| broker.id).collect(),
            has_combined_nodes,
            topic_count: image.topics().len(),
            partition_count: image.topics().partition_count(),
            last_record_at: last_record_time(&files)?,
            log,
        })
    }

    /// Where the old controllers listened for this listener. If none had its name, all their
    /// addresses.
    pub fn controller_addresses(&self, listener: &str) -> Vec<Address> {
        let is_known = self.controller_endpoints.iter().any(|endpoint| endpoint.name == listener);
        let endpoints = self.controller_endpoints.iter();
        endpoints
            .filter(|endpoint| !is_known || endpoint.name == listener)
            .map(|endpoint| Address::new(endpoint.host.clone(), endpoint.port))
            .collect()
    }
}

pub(super) fn invalid_source(path: &Path, error: &dyn Error) -> RecoveryPlanError {
    RecoveryPlanError::InvalidSource { path: path.to_owned(), reason: with_causes(error) }
}

/// The metadata at the end of a log.
pub(super) fn load_metadata(log: &LogSource) -> Result<StoredMetadata, Box<dyn Error>> {
    let metadata = StoredMetadata::read(log.vfs(), log.dir())?;
    if let Some(problem) = metadata.problems.first() {
        return Err(problem.to_string().into());
    }

    let [end, readable] = [log.end().offset, metadata.end.offset];
    if readable != end {
        return Err(format!("the log ends at {end}, but only {readable} can be read").into());
    }
    Ok(metadata)
}

/// Fails if two sources are of different clusters, or contradict each other.
pub(super) fn check_not_diverged(sources: &[RecoverySource]) -> Result<(), RecoveryPlanError> {
    let pairs = || sources.iter().flat_map(|one| sources.iter().map(move |other| (one, other)));
    for (one, other) in pairs() {
        if one.log.cluster_id() != other.log.cluster_id() {
            return Err(RecoveryPlanError::Refused(format!(
                "{} belongs to cluster {}, but {} to cluster {}. Nothing was written. Use only the sources of \
                 one cluster",
                one.path.display(),
                one.log.cluster_id(),
                other.path.display(),
                other.log.cluster_id()
            )));
        }
    }

    for (one, other) in pairs() {
        if let Some(offset) = one.log.find_conflict(&other.log) {
            return Err(RecoveryPlanError::Refused(format!(
                "{} and {} have diverged logs: they differ at offset {offset}. Nothing was \
                 written. Compare them with `quorate snapshot show`, and use only the sources of the right one",
                one.path.display(),
                other.path.display()
            )));
        }
    }
    Ok(())
}

fn last_record_time(files: &LogFiles<'_>) -> Result<Option<WallTime>, StorageError> {
    for base in files.segments().iter().rev() {
        let mut segment = files.open_segment(*base)?;
        let mut last = None;
        while let Some((_, batch)) = segment.next_batch()? {
            last = Some(batch.timestamp());
        }
        if last.is_some() {
            return Ok(last);
        }
    }

    let Some(id) = files.snapshots().last().filter(|id| id.offset > Offset::ZERO) else {
        return Ok(None);
    };
    Ok(Some(files.open_snapshot(*id)?.header()?.last_contained_log_timestamp))
}
