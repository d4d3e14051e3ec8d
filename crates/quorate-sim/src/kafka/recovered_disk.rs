//! The recovery of a lost quorum from simulated disks, with the code that `quorate recover` runs.

use std::error::Error;
use std::path::Path;

use quorate_kafka_node::recovery::{recovered_snapshot, summarize_source};
use quorate_metadata::MetadataImage;
use quorate_metadata::directory::StoredMetadata;
use quorate_node::recovery::{LogContinuation, SourceSummary, write_directory};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogSource, MetaProperties};
use quorate_types::{DirectoryId, Endpoint, NodeId, VersionRange, Voter, VoterSet, WallTime};

use super::KafkaCluster;
use super::spec::ClusterSpec;
use crate::machine::DIRECTORY;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// A surviving copy of the metadata log.
#[derive(Debug, Clone)]
pub enum SourceDisk {
    /// The disk of a controller or broker.
    Directory(MemVfs),
    /// An earlier copy of a controller's disk, which stands for a backup.
    Backup(MemVfs),
}

/// The disk of the only voter of a recovered quorum.
#[derive(Debug)]
pub(super) struct RecoveredDisk {
    pub(super) files: MemVfs,
    pub(super) plan: LogContinuation,
    /// The metadata that a node reads from it.
    pub(super) image: MetadataImage,
}

/// The controller that continues the log.
pub(super) struct NewVoter {
    pub(super) id: NodeId,
    pub(super) directory: DirectoryId,
    pub(super) endpoint: Endpoint,
}

impl RecoveredDisk {
    pub(super) fn write(
        sources: &[SourceDisk],
        voter: NewVoter,
        now: WallTime,
    ) -> Result<RecoveredDisk, InvariantViolation> {
        write_disk(sources, voter, now).map_err(|error| {
            InvariantViolation::new("surviving disks can be recovered", error.to_string())
        })
    }
}

impl Simulation<KafkaCluster> {
    /// Gives the first controller the recovered log, and the others empty directories.
    pub(crate) fn recover(&mut self, sources: Vec<SourceDisk>) -> CheckResult {
        let controllers: Vec<_> = self.cluster.spec.controllers.iter().map(|(id, _)| *id).collect();
        let id = controllers[0];
        let directory = DirectoryId(self.rng.uuid());
        let voter = NewVoter { id, directory, endpoint: ClusterSpec::controller_endpoint(id) };
        let RecoveredDisk { files, plan, image } =
            RecoveredDisk::write(&sources, voter, self.clock(id).wall)?;
        self.note(Some(id), || format!("is recovered: {:?}", plan.point));

        self.cluster.spec.dynamic = true;
        self.replace_disk(id, files);
        for other in &controllers[1..] {
            self.replace_disk(*other, MemVfs::new());
            let directory = DirectoryId(self.rng.uuid());
            self.format_disk(*other, directory, None)?;
        }

        self.invariants.on_recovery(plan.point.start);
        self.cluster.invariants.on_recovery(plan.point.start, image);
        for id in controllers {
            self.invariants.add_controller(id);
            self.start(id)?;
        }
        Ok(())
    }
}

fn write_disk(
    sources: &[SourceDisk],
    NewVoter { id, directory, endpoint }: NewVoter,
    now: WallTime,
) -> Result<RecoveredDisk, Box<dyn Error>> {
    let dir = Path::new(DIRECTORY);
    let summaries = sources.iter().map(SourceDisk::summary).collect::<Result<Vec<_>, _>>()?;
    let plan = LogContinuation::new(&summaries, now)?;

    let image_of = |index: usize| StoredMetadata::read(sources[index].files(), dir);
    let chosen = image_of(plan.chosen)?.image;
    let replaced = plan.replaced.map(image_of).transpose()?.map(|stored| stored.image);
    let kraft_versions = VersionRange { min: 0, max: 1 };
    let voter = Voter { directory: Some(directory), endpoints: vec![endpoint], kraft_versions };
    let voters = VoterSet::default().with_voter(id, voter);
    let mut content = recovered_snapshot(&plan, &chosen, replaced.as_ref(), Some(voters))?;

    let files = MemVfs::new();
    let cluster_id = MetaProperties::read(sources[plan.chosen].files(), dir)?.cluster_id;
    let meta = MetaProperties { cluster_id, node: Some(id), directory: Some(directory) };
    write_directory(&files, dir, &meta, plan.point.start, &mut *content, now, &mut |_| {})?;

    let image = StoredMetadata::read(&files, dir)?.image;
    Ok(RecoveredDisk { files, plan, image })
}

impl SourceDisk {
    fn files(&self) -> &MemVfs {
        let (SourceDisk::Directory(files) | SourceDisk::Backup(files)) = self;
        files
    }

    fn summary(&self) -> Result<SourceSummary, Box<dyn Error>> {
        let log = LogSource::open(self.files(), Path::new(DIRECTORY))?;
        let stored = StoredMetadata::read(log.vfs(), log.dir())?;
        let (mut summary, _) = summarize_source(&log, &stored.image, stored.voters)?;

        // The copy of a disk has a `quorum-state`, which a real backup lacks.
        if matches!(self, SourceDisk::Backup(_)) {
            summary.is_backup = true;
            summary.quorum_epoch = summary.end.epoch;
        }
        Ok(summary)
    }
}
