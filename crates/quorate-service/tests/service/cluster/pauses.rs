//! Work that grows with the state or with a commit holds up neither the event loop nor readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quorate_service::prelude::*;
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::common::peers;

/// A counter whose `apply` and `drop` can be held up.
struct Counter;

#[derive(Clone, Default)]
struct Count {
    value: usize,
    gates: Arc<Gates>,
    /// Whether the record of a failed request was applied to this copy.
    is_spoiled: bool,
}

#[derive(Default)]
struct Gates {
    /// `apply` waits for this lock when it is called for the second time with [`Step::Wait`]: at
    /// the commit.
    commit: Mutex<()>,
    wait_step_count: AtomicUsize,
    /// The `drop` of a spoiled copy waits for this lock.
    drop: Mutex<()>,
    reached: Notify,
}

impl Drop for Count {
    fn drop(&mut self) {
        if self.is_spoiled {
            self.gates.reached.notify_one();
            drop(self.gates.drop.lock());
        }
    }
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum Step {
    Add,
    Wait,
    Spoil,
}

impl StateMachine for Counter {
    type State = Count;
    type Record = Step;
    type Request = Vec<Step>;
    type Response = usize;

    fn apply(count: &mut Count, step: &Step) {
        match step {
            Step::Add => count.value += 1,
            Step::Spoil => count.is_spoiled = true,
            Step::Wait if count.gates.wait_step_count.fetch_add(1, Ordering::Relaxed) == 1 => {
                count.gates.reached.notify_one();
                drop(count.gates.commit.lock());
            }
            Step::Wait => {}
        }
    }

    fn snapshot(count: Count) -> impl Iterator<Item = Step> + Send + 'static {
        std::iter::repeat_n(Step::Add, count.value)
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        steps: &Vec<Step>,
    ) -> Result<usize, EarlyReturn> {
        steps.iter().try_for_each(|step| changes.push(*step))?;
        assert!(!steps.contains(&Step::Spoil), "as requested");
        Ok(changes.state().value)
    }
}

async fn start_counter(directory: &TempDir) -> (Arc<RunningService<Counter>>, Arc<Gates>) {
    let files = directory.path().join("1");
    let peers = peers(1..=1);
    let counter = ServiceSpec::new(Counter, NodeId(1), &files, &peers)
        .with_start_mode(StartMode::Standalone)
        .start()
        .await
        .unwrap();
    let gates = Arc::clone(&counter.read().await.unwrap().state.gates);
    (Arc::new(counter), gates)
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock, reason = "the lock holds up another thread")]
async fn the_leader_continues_while_the_state_of_a_failed_request_is_dropped() {
    let directory = TempDir::new().unwrap();
    let (counter, gates) = start_counter(&directory).await;
    let _closed = gates.drop.lock();

    assert_eq!(counter.submit(vec![Step::Add, Step::Spoil]).await, Err(RequestError::Failed));
    assert_eq!(counter.submit(vec![Step::Add]).await, Ok(1));
    gates.reached.notified().await;
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::await_holding_lock, reason = "the lock holds up another thread")]
async fn readers_get_the_earlier_state_while_a_large_commit_is_applied() {
    let directory = TempDir::new().unwrap();
    let (counter, gates) = start_counter(&directory).await;
    let closed = gates.commit.lock();

    let writer = Arc::clone(&counter);
    let reader = Arc::clone(&counter);
    let steps = [vec![Step::Add; 5000], vec![Step::Wait]].concat();
    let submitted = tokio::spawn(async move { writer.submit(steps).await });
    gates.reached.notified().await;

    let read = tokio::task::spawn_blocking(move || reader.local_state().unwrap().state.value);
    let read = tokio::time::timeout(Duration::from_secs(20), read).await;
    drop(closed);
    assert_eq!(read.expect("the reader does not wait").unwrap(), 0);
    assert_eq!(submitted.await.unwrap(), Ok(5000));
    assert_eq!(counter.read().await.unwrap().state.value, 5000);
}
