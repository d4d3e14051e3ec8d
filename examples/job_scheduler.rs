//! A job scheduler: a manager (`docs/manager.md`) that assigns jobs to workers without replicas.
//!
//! Run `node 1 data/1`, `node 2 data/2` and `node 3 data/3`, then `submit backup 20` and `watch`.
//! If you kill the process that runs the job, another worker takes the job over.
//!
//! A job can run on two workers at once, because a worker that is cut off keeps working. The number
//! of the attempt is therefore a fencing token: the manager ignores the result of an earlier
//! attempt. Pass the token to any other system that a job writes to.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, ControllerConfig, Plugins};
use quorate::metadata::{MetadataImage, Table};
use quorate::shards::WorkerSpec;
use quorate::types::{ErrorCode, NodeId};
use quorate::{BrokerHandle, ControllerSpec, ManagerClient, ObserverSpec};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The jobs by their names.
const JOBS: Table<String, Job> = Table::new("jobs");

#[derive(Debug, Serialize, Deserialize)]
struct Job {
    seconds: u64,
    state: State,
    /// How many times the job has been assigned to a worker.
    attempt: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum State {
    Waiting,
    Running(Worker),
    Done,
}

/// One process of a worker. The next process with that id has a higher epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Worker {
    id: i32,
    epoch: i64,
}

#[derive(Serialize, Deserialize)]
enum Request {
    Submit { name: String, seconds: u64 },
    Finish { name: String, attempt: u32 },
}

struct Scheduler;

impl Manager for Scheduler {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::Submit { name, seconds } => match tx.get(JOBS, &name)? {
                None => tx.put(JOBS, &name, &Job { seconds, state: State::Waiting, attempt: 0 }),
                // The client has retried its request.
                Some(job) if job.seconds == seconds => Ok(()),
                Some(_) => Err(ApiError::new(ErrorCode::InvalidRequest, "the name is taken")),
            },
            Request::Finish { name, attempt } => match tx.get(JOBS, &name)? {
                Some(job) if job.attempt == attempt => {
                    tx.put(JOBS, &name, &Job { state: State::Done, ..job })
                }
                // Another worker has the job by now.
                _ => Ok(()),
            },
        }
    }

    /// Gives each idle worker a job that waits, or whose worker is gone.
    fn tick(&self, tx: &mut Tx<'_>) -> Result<(), ApiError> {
        let active = tx.image().cluster().brokers().filter(|broker| broker.is_active());
        let mut idle: BTreeSet<Worker> =
            active.map(|broker| Worker { id: broker.id.0, epoch: broker.epoch.0 }).collect();

        let image = tx.image().clone();
        let mut unassigned = Vec::new();
        for entry in JOBS.iter(&image) {
            let (name, job) = match entry {
                Ok(entry) => entry,
                // A job that this version cannot decode must not stop the others. Each leader
                // reports it once.
                Err(error) => {
                    if tx.leader_state::<BTreeSet<String>>().insert(error.to_string()) {
                        eprintln!("a job is not scheduled: {error}");
                    }
                    continue;
                }
            };
            match job.state {
                State::Running(worker) if idle.remove(&worker) => {}
                State::Running(_) | State::Waiting => unassigned.push((name, job)),
                State::Done => {}
            }
        }

        for (worker, (name, job)) in idle.into_iter().zip(unassigned) {
            let job = Job { state: State::Running(worker), attempt: job.attempt + 1, ..job };
            tx.put(JOBS, &name, &job)?;
        }
        Ok(())
    }

    fn tick_interval(&self) -> Duration {
        Duration::from_millis(100)
    }
}

const CONTROLLERS: &str = "127.0.0.1:7301,127.0.0.1:7302,127.0.0.1:7303";
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The unit test and the simulated test use this configuration too.
fn controller_config() -> ControllerConfig {
    let mut config = ControllerConfig::new(Plugins::default().with_manager(Scheduler));
    config.broker_session_timeout = SESSION_TIMEOUT;
    config.broker_heartbeat_interval = HEARTBEAT_INTERVAL;
    config
}

async fn run_node(id: NodeId, directory: &Path) -> anyhow::Result<()> {
    let mut spec = ControllerSpec::new(id, directory, CONTROLLERS)?;
    spec.config = controller_config();
    let controller = spec.start().await?;

    let worker = WorkerSpec::new(CONTROLLERS)?.with_id(id).start(()).await?;

    let client = ManagerClient::<Scheduler>::new(CONTROLLERS)?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        () = controller.stopped() => {}
        () = worker.stopped() => {}
        () = run_jobs(worker.broker(), &client) => {}
    }

    // Stop the worker first, because it needs a controller for its graceful shutdown.
    worker.leave().await?;
    Ok(controller.shutdown().await?)
}

/// The job of a worker, according to its copy of the metadata.
fn job_of(worker: Worker, image: &MetadataImage) -> Option<(String, Job)> {
    for entry in JOBS.iter(image) {
        match entry {
            Ok((name, job)) if job.state == State::Running(worker) => return Some((name, job)),
            Ok(_) => {}
            Err(error) => eprintln!("worker {} skips a job: {error}", worker.id),
        }
    }
    None
}

async fn run_jobs(broker: &BrokerHandle, client: &ManagerClient<Scheduler>) {
    let mut finished = None;
    let mut changes = broker.watch();
    while let Some(metadata) = changes.next().await {
        let Some(epoch) = broker.epoch() else { continue };
        let worker = Worker { id: broker.id().0, epoch: epoch.0 };
        let Some((name, job)) = job_of(worker, &metadata.image) else { continue };

        // The local metadata can lag, and still show a job that this worker has finished.
        if finished == Some((name.clone(), job.attempt)) {
            continue;
        }
        println!("worker {} runs {name}", worker.id);
        sleep(Duration::from_secs(job.seconds)).await;

        let request = Request::Finish { name: name.clone(), attempt: job.attempt };
        while let Err(error) = client.call(&request).await {
            eprintln!("the end of {name} is not reported yet: {error}");
            sleep(Duration::from_secs(1)).await;
        }
        finished = Some((name, job.attempt));
    }
}

async fn watch() -> anyhow::Result<()> {
    let mut observer = ObserverSpec::new(CONTROLLERS)?.start().await?;
    while let Some(update) = observer.next().await {
        for change in update?.delta.table(JOBS) {
            match change {
                Ok(change) => println!("{} {:?}", change.key, change.after.map(|job| job.state)),
                Err(error) => eprintln!("{error}"),
            }
        }
    }
    Ok(())
}

#[derive(Parser)]
enum Args {
    /// Runs controller and worker 1, 2 or 3
    Node { id: i32, directory: PathBuf },
    /// Adds a job that takes some seconds
    Submit { name: String, seconds: u64 },
    /// Prints all jobs, and then their changes
    Watch,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    match Args::parse() {
        Args::Node { id, directory } => run_node(NodeId(id), &directory).await,
        Args::Submit { name, seconds } => {
            let client = ManagerClient::<Scheduler>::new(CONTROLLERS)?;
            Ok(client.call(&Request::Submit { name, seconds }).await?)
        }
        Args::Watch => watch().await,
    }
}

#[cfg(test)]
#[path = "tests/unit/job_scheduler.rs"]
mod tests;
