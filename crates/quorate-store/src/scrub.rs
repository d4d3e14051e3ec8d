//! Reads all entries of a node in the background, so that damage is mended while other copies are
//! still good.
//!
//! One small step runs at a time, and the steps are spread over half a week. So a node that runs
//! half of the time still reads everything each week. The position is stored with the watermarks,
//! so a node that restarts often gets to the end too.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_types::MonoTime;

use crate::hosted::HostedReplicas;
use crate::log::SegmentRead;
use crate::messages::memory_of;
use crate::replica::StoreReplica;
use crate::watermarks::ScrubPosition;

const PASS_TIME: Duration = Duration::from_hours(84);
const STEP_BYTES: usize = 256 << 10;

/// A step counts as at least so many bytes, and at least so many are read each second. A small
/// store is therefore read much more often than weekly.
const MIN_BYTES: u64 = 64 << 10;

/// How often the position is stored, and the pace is adapted to the size of the logs.
const SAVE_INTERVAL: Duration = Duration::from_mins(10);

/// The schedule of a node's scrub.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    /// `None` before the first call, and while a step runs.
    next_step: Option<MonoTime>,
    /// The bytes of the step that has just ended.
    finished_bytes: Option<u64>,
    bytes_per_second: u64,
    next_save: Option<MonoTime>,
}

/// The reading of a few entries, which may wait for the disk.
#[derive(Debug)]
pub(crate) struct ScrubStep {
    replica: Arc<Mutex<StoreReplica>>,
    pub position: ScrubPosition,
}

#[derive(Debug)]
pub(crate) struct FinishedStep {
    pub position: ScrubPosition,
    bytes: u64,
}

impl ScrubStep {
    pub(crate) fn run(self) -> FinishedStep {
        let mut position = self.position;
        let plan = self.replica.lock().plan_scrub(position, STEP_BYTES);
        let entries =
            plan.inspect(SegmentRead::drop_cache).map(|plan| plan.run()).unwrap_or_default();

        // Only the ends of a segment, the checkpoint and damage need the replica's lock.
        let bytes = match (entries.last(), memory_of(&entries)) {
            (Some(last), bytes @ STEP_BYTES..) => {
                position.from = last.end;
                bytes
            }
            _ => self.replica.lock().scrub(&mut position, STEP_BYTES),
        };
        FinishedStep { position, bytes: bytes as u64 }
    }
}

impl Scrub {
    /// The next step, if it is due.
    pub(crate) fn poll(&mut self, now: MonoTime, replicas: &HostedReplicas) -> Option<ScrubStep> {
        if self.next_save.is_none_or(|at| at <= now) {
            if self.next_save.replace(now + SAVE_INTERVAL).is_none() {
                self.finished_bytes = Some(0);
            }
            let pass_bytes: u64 = replicas.sizes().iter().map(|(_, size)| size + MIN_BYTES).sum();
            self.bytes_per_second = (pass_bytes / PASS_TIME.as_secs()).max(MIN_BYTES);
            replicas.save_scrub_position();
        }

        if let Some(bytes) = self.finished_bytes.take() {
            let micros = bytes.max(MIN_BYTES) * 1_000_000 / self.bytes_per_second;
            self.next_step = Some(now + Duration::from_micros(micros));
        }
        self.next_step.take_if(|at| *at <= now)?;

        let Some((replica, position)) = replicas.next_to_scrub() else {
            self.next_step = Some(now + Duration::from_secs(1));
            return None;
        };
        Some(ScrubStep { replica, position })
    }

    pub(crate) fn on_finished(&mut self, step: FinishedStep, replicas: &HostedReplicas) {
        self.finished_bytes = Some(step.bytes);
        replicas.set_scrub_position(step.position);
    }

    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.next_step
    }
}
