//! The thread of a store. It owns the core and the connections, and hands the jobs to a pool.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;
use std::{io, thread};

use quorate_metadata::PartitionId;
use quorate_store::{
    HostedReplicas, MAX_JOBS, Peer, PeerMessage, StoreCaller, StoreError, StoreJob, StoreJobResult,
    StoreNode, StoreOutput, StoreRequest, StoreResponse,
};
use quorate_types::{MonoTime, NodeId, catch_panic};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connections::{Connection, Connections};
use super::job_pool::JobPool;

/// No job waits for a thread, which a job that hangs may hold. Beside the five queues of jobs,
/// there are the scrub, the flushes of the watermarks, and the lookups of addresses.
const MAX_JOB_THREADS: usize = 5 * MAX_JOBS + 64;

const MAX_EVENTS_PER_ROUND: usize = 1024;
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// How long a stop waits for the thread, whose disk may hang.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Waiter {
    pub response: oneshot::Sender<Result<StoreResponse, StoreError>>,
    pub _memory: OwnedSemaphorePermit,
}

pub(super) enum Event {
    Request(StoreCaller, PartitionId, StoreRequest, Waiter),
    JobDone(StoreJobResult),
    /// The storage has changed a replica.
    Wake,
    Opened(Peer, Connection),
    /// The number is that of the connection.
    Message(Peer, u64, PeerMessage),
    FollowerGone(NodeId, u64),
    /// The connection to a leader has ended or could not be opened.
    LeaderGone(NodeId, io::Error),
}

struct EventWaker(UnboundedSender<Event>);

impl Wake for EventWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(Event::Wake);
    }
}

/// Dropping this value stops the thread, and waits until its port is free.
pub(super) struct StoreThread {
    stop: Option<DropGuard>,
    ended: crossbeam_channel::Receiver<()>,
}

impl StoreThread {
    pub(super) fn start(
        connections: Connections,
        replicas: HostedReplicas,
        socket: TcpListener,
        inbox: UnboundedReceiver<Event>,
    ) -> io::Result<StoreThread> {
        socket.set_nonblocking(true)?;
        replicas.set_waker(Waker::from(Arc::new(EventWaker(connections.events.clone()))));
        let stop = CancellationToken::new();
        let stopping = stop.clone();
        let (running, ended) = crossbeam_channel::bounded(0);

        let broker = connections.broker.clone();
        let user_runtime = Handle::current();
        let name = format!("store-{}", broker.id());
        thread::Builder::new().name(name.clone()).spawn(move || {
            let event_loop = EventLoop::new(Arc::new(connections), replicas, user_runtime);
            let result = catch_panic(|| event_loop.run_until(stopping, &name, socket, inbox));

            // Without its store, the broker would keep leaderships that nobody serves.
            match result {
                Ok(Ok(())) => {}
                Ok(Err(error)) => broker.abort(format!("its store cannot run: {error}")),
                Err(panic) => broker.abort(format!("its store has {panic}")),
            }
            drop(running);
        })?;
        Ok(StoreThread { stop: Some(stop.drop_guard()), ended })
    }
}

impl Drop for StoreThread {
    fn drop(&mut self) {
        self.stop = None;
        let _ = self.ended.recv_timeout(STOP_TIMEOUT);
    }
}

struct EventLoop {
    node: StoreNode,
    replicas: HostedReplicas,
    connections: Arc<Connections>,
    open: BTreeMap<Peer, Connection>,
    /// The leaders to which a connection is open or being opened.
    leaders: BTreeSet<NodeId>,
    /// The last error of each leader to which no connection is open.
    errors: BTreeMap<NodeId, String>,
    waiters: BTreeMap<u64, Waiter>,
    pool: JobPool,
    /// The jobs of states that the current round has begun.
    state_jobs: Vec<StoreJob>,
}

impl EventLoop {
    fn new(
        connections: Arc<Connections>,
        replicas: HostedReplicas,
        user_runtime: Handle,
    ) -> EventLoop {
        EventLoop {
            node: StoreNode::new(replicas.clone()),
            replicas,
            pool: JobPool { connections: connections.clone(), user_runtime },
            connections,
            open: BTreeMap::new(),
            leaders: BTreeSet::new(),
            errors: BTreeMap::new(),
            waiters: BTreeMap::new(),
            state_jobs: Vec::new(),
        }
    }

    fn run_until(
        self,
        stop: CancellationToken,
        name: &str,
        socket: TcpListener,
        inbox: UnboundedReceiver<Event>,
    ) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .thread_name(format!("{name}-job"))
            .max_blocking_threads(MAX_JOB_THREADS)
            .enable_all()
            .build()?;

        let connections = self.connections.clone();
        let result = runtime.block_on(async {
            let socket = tokio::net::TcpListener::from_std(socket)?;
            tokio::select! {
                () = connections.accept(socket) => Ok(()),
                () = connections.broker.stopped() => Ok(()),
                () = stop.cancelled() => Ok(()),
                ended = tokio::spawn(self.run(inbox)) => Ok(ended?),
            }
        });

        // The storage waits for the jobs that change files.
        runtime.shutdown_background();
        result
    }

    async fn run(mut self, mut inbox: UnboundedReceiver<Event>) {
        let clock = self.connections.broker.clock();
        let mut events = Vec::new();
        loop {
            let now = clock.now();
            {
                // A refused read is dropped here, with the user's values in it.
                let _context = self.pool.user_runtime.enter();
                self.node.drive(now.mono, now.wall);
            }
            while let Some(output) = self.node.poll() {
                self.execute(output);
            }
            self.pool.run_together(std::mem::take(&mut self.state_jobs));

            // The connections share this thread, and must send before the next round.
            if !inbox.is_empty() {
                tokio::task::yield_now().await;
            }
            let received = inbox.recv_many(&mut events, MAX_EVENTS_PER_ROUND);
            match self.node.deadline() {
                Some(deadline) => drop(timeout(deadline.since(clock.mono()), received).await),
                None => drop(received.await),
            }
            let now = clock.mono();
            events.drain(..).for_each(|event| self.handle(now, event));
        }
    }

    fn handle(&mut self, now: MonoTime, event: Event) {
        match event {
            Event::Request(caller, partition, request, waiter) => {
                self.waiters.insert(caller.number(), waiter);
                self.node.request(now, caller, partition, request);
            }
            Event::JobDone(result) => self.node.on_job_done(now, result),
            Event::Wake => {}

            Event::Opened(peer, connection) => {
                self.open.insert(peer, connection);
                if let Peer::Leader(leader) = peer {
                    self.errors.remove(&leader);
                    self.node.on_connected(leader);
                }
            }
            Event::Message(peer, number, message) => {
                // A fetch from an earlier connection could replace a later fetch.
                if self.is_open(peer, number)
                    && let Err(error) = self.node.on_message(peer, message)
                {
                    self.close(peer, io::Error::other(error));
                }
            }
            Event::FollowerGone(follower, number) => {
                if self.is_open(Peer::Follower(follower), number) {
                    self.open.remove(&Peer::Follower(follower));
                }
            }
            Event::LeaderGone(leader, error) => self.on_leader_gone(leader, &error),
        }
    }

    fn on_leader_gone(&mut self, leader: NodeId, error: &io::Error) {
        self.open.remove(&Peer::Leader(leader));
        self.node.on_disconnected(leader);
        self.leaders.remove(&leader);

        // A peer that stops closes its connections, which is no fault.
        let image = self.connections.broker.metadata().image;
        let is_needed = !self.replicas.followers_of(leader).is_empty();
        let is_running = image.broker(leader).is_some_and(|broker| broker.is_active());
        let error = error.to_string();
        if (is_needed || is_running) && self.errors.insert(leader, error.clone()) != Some(error) {
            let (node, error) = (self.connections.broker.id(), &self.errors[&leader]);
            tracing::warn!("broker {node} cannot fetch from broker {leader}: {error}");
        }
        if is_needed {
            self.connect(leader, RECONNECT_DELAY);
        }
    }

    fn connect(&mut self, leader: NodeId, delay: Duration) {
        if self.leaders.insert(leader) {
            tokio::spawn(self.connections.clone().follow(leader, delay));
        }
    }

    fn execute(&mut self, output: StoreOutput) {
        match output {
            StoreOutput::Respond { request, result } => {
                // The caller may have given up.
                if let Some(waiter) = self.waiters.remove(&request) {
                    let _ = waiter.response.send(result);
                }
            }
            StoreOutput::Send { to, message, is_copy } => match (self.open.get(&to), to) {
                (Some(connection), _) => {
                    if let Err(error) = connection.send(message.encode(), is_copy) {
                        self.close(to, error);
                    }
                }
                (None, Peer::Leader(leader)) => self.connect(leader, Duration::ZERO),
                (None, _) => {}
            },
            StoreOutput::Connect(peer) => self.connect(peer, Duration::ZERO),
            StoreOutput::Run(job) if job.is_of_state() => self.state_jobs.push(job),
            StoreOutput::Run(job) => self.pool.run(job),
        }
    }

    fn is_open(&self, peer: Peer, number: u64) -> bool {
        self.open.get(&peer).is_some_and(|connection| connection.number == number)
    }

    fn close(&mut self, peer: Peer, reason: io::Error) {
        if let Some(connection) = self.open.remove(&peer) {
            connection.close(reason);
        }
    }
}
