//! Work that a controller hands to its driver, because it takes too long for the event loop.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

type Work = Box<dyn FnOnce() + Send>;

/// A computation without I/O, such as a plan of the balancer. It passes its result to the
/// controller by itself.
///
/// The job may be a user's code that never returns. So run it on a thread that nothing waits for:
/// `std::thread::spawn(|| job.run())`. A test in virtual time can run it at once. Clones are the
/// same job, which runs only once.
#[derive(Clone)]
#[must_use = "the controller waits for the result of this job"]
pub struct BackgroundJob(Arc<Mutex<Option<Work>>>);

impl BackgroundJob {
    pub(crate) fn new(work: Work) -> BackgroundJob {
        BackgroundJob(Arc::new(Mutex::new(Some(work))))
    }

    /// Runs the job on this thread.
    pub fn run(self) {
        let work = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(work) = work {
            work();
        }
    }
}

impl PartialEq for BackgroundJob {
    fn eq(&self, other: &BackgroundJob) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for BackgroundJob {}

impl fmt::Debug for BackgroundJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackgroundJob")
    }
}
