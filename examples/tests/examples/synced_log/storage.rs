//! The replicas of a simulated broker, each with one file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate::broker::replicas::*;
use quorate::metadata::PartitionId;
use quorate::storage::vfs::Vfs;
use quorate::types::TopicId;

use super::log::Log;

pub struct Storage {
    pub files: Arc<dyn Vfs>,
    pub replicas: BTreeMap<PartitionId, PartitionReplica<Log>>,
}

fn log_path(id: PartitionId, dir: &ReplicaDirectory) -> PathBuf {
    dir.path().join(format!("{id}.entries"))
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        dir: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let parse = |name: &str| {
            let (topic, index) = name.strip_suffix(".entries")?.rsplit_once('-')?;
            Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
        };
        Ok(self.files.list(dir.path())?.iter().filter_map(|file| parse(&file.name)).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let AssignedReplica { partition: id, directory: dir, .. } = assigned;
        if !self.replicas.contains_key(id) {
            let log = Log::open(self.files.clone(), dir, log_path(*id, dir))?;
            self.replicas.insert(*id, PartitionReplica::new(*id, dir, log));
        }
        self.replicas.get_mut(id).unwrap().assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        dir: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        if let Some(mut replica) = self.replicas.remove(&id) {
            replica.close()?;
        }

        // `Log::open` syncs the directory before the next log is used. A sync here would need a
        // free descriptor, and its failure would stop the node.
        let path = log_path(id, dir);
        let mut strays = (1..).map(|number| path.with_extension(format!("{number}-stray")));
        let removed = match strays.find(|stray| !self.files.exists(stray)) {
            Some(unused) if reason == RemovalReason::Unknown => self.files.rename(&path, &unused),
            _ => self.files.remove(&path),
        };

        // An `assign` that has failed may not have created the file.
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn close(&mut self, dir: &ReplicaDirectory) -> io::Result<()> {
        self.replicas.values_mut().try_for_each(PartitionReplica::close)?;
        self.files.sync_dir(dir.path())
    }

    fn measure(
        &mut self,
        dir: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let size = |id: &PartitionId| self.files.file_size(&log_path(*id, dir));
        let replica_bytes = replicas.iter().map(size).collect::<io::Result<_>>()?;
        let space = self.files.space_within(dir.path(), None)?;
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }
}
