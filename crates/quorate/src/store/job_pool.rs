//! Runs the jobs of a store on the blocking threads of its runtime.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_store::StoreJob;
use quorate_types::catch_panic;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use super::connections::Connections;
use super::event_loop::Event;

/// How long a job waits behind others, which may be slow or hang, before it gets its own thread.
const MAX_SHARED_WAIT: Duration = Duration::from_millis(1);

#[derive(Clone)]
pub(super) struct JobPool {
    pub connections: Arc<Connections>,
    /// The runtime that has started the node. The user's code runs in its context, because a task
    /// on the store's own runtime would share one thread with the commits of all topics.
    pub user_runtime: Handle,
}

impl JobPool {
    pub(super) fn run(&self, job: StoreJob) {
        let pool = self.clone();
        spawn_blocking(move || pool.run_here(job));
    }

    /// Runs jobs that usually take less time than waking a thread for each would.
    pub(super) fn run_together(&self, jobs: Vec<StoreJob>) {
        if jobs.len() <= 1 {
            return jobs.into_iter().for_each(|job| self.run(job));
        }

        let waiting = Arc::new(Mutex::new(jobs.into_iter()));
        let next = move || waiting.lock().next();
        let (pool, shared) = (self.clone(), std::iter::from_fn(next.clone()));
        spawn_blocking(move || shared.for_each(|job| pool.run_here(job)));

        let pool = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(MAX_SHARED_WAIT).await;
            std::iter::from_fn(next).for_each(|job| pool.run(job));
        });
    }

    fn run_here(&self, job: StoreJob) {
        let _context = self.user_runtime.enter();
        let Connections { broker, events, .. } = &*self.connections;
        let clock = broker.clock();
        let began = clock.mono();
        match catch_panic(|| job.run()) {
            Ok(mut result) => {
                result.run_time = Some(clock.mono().since(began));
                let _ = events.send(Event::JobDone(result));
            }
            Err(panic) => broker.abort(format!("its store has {panic}")),
        }
    }
}
