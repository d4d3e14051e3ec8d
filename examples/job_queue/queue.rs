//! The state of a job queue, with delays and visibility timeouts.
//!
//! A worker asks for its next job, and then waits until the queue has given it one. The job stays
//! in the queue, and becomes due again unless the worker finishes it in time. So each job runs at
//! least once.

use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use quorate::store::{CheckpointJob, Entry, PartitionState, Wake};
use quorate::types::WallTime;
use serde::{Deserialize, Serialize};

const VISIBILITY_TIMEOUT_MS: i64 = 2000;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    Put {
        text: String,
        delay_ms: u32,
    },
    /// The worker has finished a job, unless this is its first request, and wants the next one.
    Next {
        worker: String,
        finished: Option<Job>,
    },
    /// Only lets the time pass.
    Wake,
}

impl From<&Command> for Bytes {
    fn from(command: &Command) -> Bytes {
        serde_json::to_vec(command).expect("a command has only text and numbers").into()
    }
}

/// Each delivery has another `due_ms`, so a worker that is too late finishes nothing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    due_ms: i64,
    id: i64,
    pub text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Queue {
    pub jobs: im::OrdSet<Job>,
    idle_workers: im::OrdSet<String>,
    /// The job that each busy worker has.
    pub given: im::OrdMap<String, Job>,
    #[serde(skip)]
    changed_workers: Vec<Bytes>,
}

impl Queue {
    fn give_due_jobs(&mut self, now_ms: i64) {
        while let Some(job) = self.jobs.get_min().filter(|job| job.due_ms <= now_ms).cloned()
            && let Some(worker) = self.idle_workers.remove_min()
        {
            self.jobs.remove(&job);
            let job = Job { due_ms: now_ms + VISIBILITY_TIMEOUT_MS, ..job };
            self.jobs.insert(job.clone());
            self.changed_workers.push(worker.clone().into());
            self.given.insert(worker, job);
        }
    }
}

impl PartitionState for Queue {
    fn restore(_scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Queue> {
        checkpoint.map_or(Ok(Queue::default()), |reader| Ok(serde_json::from_reader(reader)?))
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        match serde_json::from_slice(&command.data)? {
            Command::Put { text, delay_ms } => {
                let due_ms = command.time.0 + i64::from(delay_ms);
                self.jobs.insert(Job { due_ms, id: command.offset.0, text });
            }
            Command::Next { worker, finished } => {
                if let Some(job) = finished {
                    self.jobs.remove(&job);
                }
                self.given.remove(&worker);
                self.idle_workers.insert(worker);
            }
            Command::Wake => {}
        }
        self.give_due_jobs(command.time.0);

        // The replicas compare their replies, so this number shows if their queues differ.
        Ok(self.jobs.len().to_string().into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        let queue = self.clone();
        Ok(move |writer: &mut dyn Write| Ok(serde_json::to_writer(writer, &queue)?))
    }

    fn next_wake(&self) -> Option<Wake> {
        let job = self.jobs.get_min().filter(|_| !self.idle_workers.is_empty())?;
        Some(Wake::new(WallTime(job.due_ms), &Command::Wake))
    }

    fn take_changed_keys(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.changed_workers)
    }
}

#[test]
fn the_replicas_of_the_queue_agree_under_faults() {
    use quorate::store::state_workload;
    use quorate::types::Rng;
    use quorate_sim::RunOptions;
    use quorate_sim::data::run_store_with_state;

    let command = |rng: &mut Rng| {
        let name = rng.below(10).to_string();
        Bytes::from(&match rng.one_in(8) {
            true => Command::Put { text: name, delay_ms: rng.below(500) as u32 },
            false => Command::Next { worker: name, finished: None },
        })
    };
    let directory = tempfile::tempdir().unwrap();
    let workload = state_workload(directory.path(), command, |queue: &Queue| queue.given.clone());
    let report = run_store_with_state(1, RunOptions::default(), workload);
    assert!(report.violation.is_none(), "{report}");
}
