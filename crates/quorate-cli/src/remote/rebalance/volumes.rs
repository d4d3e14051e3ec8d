//! Checks that the disks have space for new replicas. A broker with a full disk fails.
//!
//! Kafka reports the size and the free space of each log directory's volume, but not which
//! directories share a volume. Directories on one host count as one volume if their numbers are the
//! same. That also holds for equal empty disks, which `--separate-disks` is for.

use std::time::{Duration, Instant};

use anyhow::bail;

use super::super::ClientArgs;
use super::cluster::{ClusterLayout, VolumeSpace, describe_log_dirs};
use super::plan::RebalancePlan;
use super::report::format_bytes;
use crate::output;

/// How much the free space of a volume may change between the measurements of two directories.
const MEASUREMENT_DIFFERENCE_BYTES: u64 = 64 << 20;

/// This much stays free for what producers write, but at most a twentieth of the volume.
const MAX_RESERVE_BYTES: u64 = 1_000_000_000;

/// Brokers delete the files of a moved replica after `file.delete.delay.ms`, by default one minute.
const DELETION_TIME: Duration = Duration::from_secs(150);

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The volumes whose space is known.
pub struct Volumes<'a> {
    cluster: &'a ClusterLayout,
    plan: &'a RebalancePlan,
    volumes: Vec<Volume>,
}

struct Volume {
    space: VolumeSpace,
    /// The brokers and the indices of their log directories on this volume. There is at least one.
    directories: Vec<(i32, usize)>,
}

impl<'a> Volumes<'a> {
    /// Groups the log directories by volume.
    pub fn new(
        cluster: &'a ClusterLayout,
        plan: &'a RebalancePlan,
        has_separate_disks: bool,
    ) -> Volumes<'a> {
        let mut volumes: Vec<Volume> = Vec::new();
        for (id, broker) in &cluster.brokers {
            for (index, directory) in broker.directories.iter().enumerate() {
                let Some(space) = directory.space else { continue };
                let is_shared = |volume: &&mut Volume| {
                    !has_separate_disks
                        && is_same_volume(volume.space, space)
                        && cluster.brokers[&volume.directories[0].0].host == broker.host
                };
                match volumes.iter_mut().find(is_shared) {
                    Some(volume) => volume.directories.push((*id, index)),
                    None => volumes.push(Volume { space, directories: vec![(*id, index)] }),
                }
            }
        }
        Volumes { cluster, plan, volumes }
    }

    /// Checks that each batch fits, after the moves in progress and the batches before it.
    pub fn check_plan(&self, batch_size: usize) -> anyhow::Result<()> {
        for volume in &self.volumes {
            let available = volume.space.available_bytes();
            let mut used = self.pending_bytes(volume);
            let mut freed = 0_u64;
            let mut needed = 0;
            for batch in self.plan.changed_partitions.chunks(batch_size) {
                // The old replicas of a batch stay until the new ones are complete.
                let [removed, added] = self.removed_and_added_bytes(volume, batch);
                used = used.saturating_add(added);
                if added > 0 {
                    needed = needed.max(used.saturating_sub(freed));
                }
                freed = freed.saturating_add(removed);
            }

            if needed > available {
                let hint = match volume.directories.len() {
                    1 => "",
                    _ => {
                        ". These directories report the same free space, so they count as one disk; if each has \
                         its own, add --separate-disks"
                    }
                };
                bail!(
                    "the disk of {} is too small for its new replicas: they need {}, and {} are available. Delete \
                     data, choose other brokers with --add-brokers, or move fewer topics with --topics{hint}",
                    self.describe(volume),
                    format_bytes(needed),
                    format_bytes(available)
                );
            }
        }
        Ok(())
    }

    /// Measures the free space again, and waits until a batch fits. Producers have written since
    /// the plan was made, and the replicas that earlier batches have removed may not be deleted
    /// yet.
    pub fn wait_for_space(
        &self,
        client: &ClientArgs,
        batch: &[usize],
        check_interrupt: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let until = Instant::now() + DELETION_TIME;
        for volume in &self.volumes {
            let [_, added] = self.removed_and_added_bytes(volume, batch);
            let mut is_reported = false;
            while added > 0 && self.read_available_bytes(client, volume)? < added {
                let disk = self.describe(volume);
                let added = format_bytes(added);
                if Instant::now() > until {
                    bail!(
                        "the disk of {disk} has no space for the next {added}. Delete data, and run the command again"
                    );
                }
                if !std::mem::replace(&mut is_reported, true) {
                    output::print_progress(format_args!("waiting for {added} of space in {disk}"));
                }
                check_interrupt()?;
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn read_available_bytes(&self, client: &ClientArgs, volume: &Volume) -> anyhow::Result<u64> {
        let (id, index) = volume.directories[0];
        let path = &self.cluster.brokers[&id].directories[index].path;
        let described = describe_log_dirs(client, id, Some(Vec::new()))?.results;
        match described
            .iter()
            .find(|directory| directory.log_dir == *path)
            .and_then(VolumeSpace::of_directory)
        {
            Some(space) => Ok(space.available_bytes()),
            None => {
                bail!("{path} on broker {id} has failed. Run the command again to plan without it")
            }
        }
    }

    /// What the moves in progress still have to write to a volume.
    fn pending_bytes(&self, volume: &Volume) -> u64 {
        let mut pending = 0_u64;
        for partition in self.cluster.partitions.iter().filter(|partition| partition.is_moving) {
            for location in &partition.locations {
                let is_new =
                    location.is_future || partition.adding_replicas.contains(&location.broker);
                if is_new && volume.directories.contains(&(location.broker, location.directory)) {
                    pending =
                        pending.saturating_add(partition.bytes.saturating_sub(location.bytes));
                }
            }
        }
        pending
    }

    /// The sizes of the replicas that a batch takes off a volume, and of those that it copies to
    /// it.
    fn removed_and_added_bytes(&self, volume: &Volume, batch: &[usize]) -> [u64; 2] {
        let mut bytes = [0_u64; 2];
        for at in batch {
            for (id, index) in &volume.directories {
                let [old, new] = self.plan.old_and_new_directory(self.cluster, *at, *id);
                for (sum, directory) in bytes.iter_mut().zip([old, new]) {
                    if old != new && directory == Some(*index) {
                        *sum = sum.saturating_add(self.cluster.partitions[*at].bytes);
                    }
                }
            }
        }
        bytes
    }

    fn describe(&self, volume: &Volume) -> String {
        let directories = volume.directories.iter().map(|(id, index)| {
            format!("{} on broker {id}", self.cluster.brokers[id].directories[*index].path)
        });
        directories.collect::<Vec<String>>().join(", ")
    }
}

impl VolumeSpace {
    /// The free space without the reserve.
    fn available_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(MAX_RESERVE_BYTES.min(self.total_bytes / 20))
    }
}

fn is_same_volume(a: VolumeSpace, b: VolumeSpace) -> bool {
    // The file systems of a pool, as in ZFS, share the free space but have different sizes.
    let difference = a.free_bytes.abs_diff(b.free_bytes);
    difference == 0 || a.total_bytes == b.total_bytes && difference <= MEASUREMENT_DIFFERENCE_BYTES
}
