//! Reads the sources of a recovery, and checks that they are of one cluster and have not diverged.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use quorate::metadata::directory::StoredMetadata;
use quorate::storage::vfs::OsVfs;
use quorate::storage::{LogFiles, LogSource, RepairNote, StorageError};
use quorate::types::{Address, Endpoint, NodeId, Offset, ReplicaKey, VoterSet, WallTime};
use quorate_kafka_node::recovery::summarize_source;
use quorate_node::recovery::SourceSummary;

use crate::output;

/// A source, and what it holds. The metadata itself is not kept, since there may be a source for
/// every broker.
pub struct SurvivingLog {
    pub path: PathBuf,
    pub log: LogSource,
    pub summary: SourceSummary,
    /// The voters at the end of the log. Static ones have neither directories nor endpoints.
    pub voters: VoterSet,
    /// The endpoints of the voters and of the registered controllers.
    controller_endpoints: Vec<Endpoint>,
    /// The registered brokers, without workers, which keep no log on a disk.
    pub brokers: Vec<NodeId>,
    /// Whether a voter is also a broker.
    pub has_combined_nodes: bool,
    pub topic_count: usize,
    pub partition_count: usize,
    pub last_record_at: Option<WallTime>,
}

impl SurvivingLog {
    fn read(path: &Path) -> anyhow::Result<SurvivingLog> {
        let log =
            LogSource::open(&OsVfs, path).map_err(|error| anyhow!(error.message_for_recovery()))?;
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
            image.broker(voter.id).filter(|broker| broker.worker.is_none()).is_some_and(|broker| {
                !image.has_manager()
                    || voter
                        .directory
                        .is_none_or(|directory| broker.directories.contains(&directory))
            })
        });

        let files = LogFiles::list(log.vfs(), log.dir())?;
        Ok(SurvivingLog {
            path: path.to_path_buf(),
            summary,
            voters,
            controller_endpoints,
            brokers: image
                .brokers()
                .filter(|broker| broker.worker.is_none())
                .map(|broker| broker.id)
                .collect(),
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

    /// Whether the end of the log is damaged or missing. A torn write looks the same as an
    /// acknowledged batch in which a bit has flipped.
    pub fn may_lack_tail(&self) -> bool {
        use RepairNote::{ClearedLog, LostTail, NoSegments, TornTail};

        self.log.state().notes.iter().any(|note| {
            matches!(
                note,
                TornTail { .. } | LostTail { .. } | ClearedLog { .. } | NoSegments { .. }
            )
        })
    }

    /// Whether this is the directory of that voter. An empty log may be that of a static voter with
    /// a new disk.
    pub fn belongs_to(&self, voter: ReplicaKey) -> bool {
        let owner = self.log.owner().filter(|_| self.log.end().offset > Offset::ZERO);
        owner.is_some_and(|owner| {
            owner.id == voter.id && voter.directory.is_none_or(|id| owner.directory == Some(id))
        })
    }
}

/// Reads all sources. One that cannot be read is an error, because it may be the newest.
pub fn read_sources(paths: &[PathBuf]) -> anyhow::Result<Vec<SurvivingLog>> {
    let mut sources = Vec::new();
    for path in paths {
        output::print_progress(format_args!("Reading {}", path.display()));
        sources.push(SurvivingLog::read(path).map_err(|error| {
            anyhow!(
                "{} cannot be a source: {}. Nothing was written. Correct the path, or repair a copy of the \
                 source. If you leave it out, the changes that only it has are lost",
                path.display(),
                output::error_with_causes(&error)
            )
        })?);
    }
    Ok(sources)
}

/// The metadata at the end of a log.
pub fn load_metadata(log: &LogSource) -> anyhow::Result<StoredMetadata> {
    let metadata = StoredMetadata::read(log.vfs(), log.dir())?;
    if let Some(problem) = metadata.problems.first() {
        bail!("{problem}");
    }
    if metadata.end.offset != log.end().offset {
        bail!("the log ends at {}, but only {} can be read", log.end().offset, metadata.end.offset);
    }
    Ok(metadata)
}

/// Fails if two sources are of different clusters, or contradict each other.
pub fn check_not_diverged(sources: &[SurvivingLog]) -> anyhow::Result<()> {
    let pairs = || sources.iter().flat_map(|one| sources.iter().map(move |other| (one, other)));
    for (one, other) in pairs() {
        if one.log.cluster_id() != other.log.cluster_id() {
            bail!(
                "{} belongs to cluster {}, but {} to cluster {}. Nothing was written. Use only the sources of \
                 one cluster",
                one.path.display(),
                one.log.cluster_id(),
                other.path.display(),
                other.log.cluster_id()
            );
        }
    }

    for (one, other) in pairs() {
        if let Some(offset) = one.log.find_conflict(&other.log) {
            bail!(
                "{} and {} have diverged logs: they differ at offset {offset}. Nothing was \
                 written. Compare them with `quorate snapshot show`, and use only the sources of the right one",
                one.path.display(),
                other.path.display()
            );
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
