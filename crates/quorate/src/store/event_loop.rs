//! The thread of a store. It owns the core and the connections, and hands the jobs to a pool.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;
use std::{io, thread};

use quorate_metadata::PartitionId;
use quorate_store::{
    HostedReplicas, Peer, PeerMessage, StoreError, StoreJobResult, StoreNode, StoreOutput,
    StoreRequest, StoreResponse,
};
use quorate_types::{NodeId, catch_panic};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connections::{Connection, Connections};

/// The most jobs that run at once. The syncs of different partitions overlap on most disks.
const MAX_JOB_THREADS: usize = 64;

const MAX_EVENTS_PER_ROUND: usize = 1024;
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

const MAX_REQUEST_SECONDS: u64 = 11;
const MAX_JOB_SECONDS: u64 = 30;

/// How long a stop waits for the thread, whose disk may hang.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Waiter {
    pub caller: Option<oneshot::Sender<Result<StoreResponse, StoreError>>>,
    pub _memory: OwnedSemaphorePermit,
}

impl Waiter {
    fn respond(&mut self, result: Result<StoreResponse, StoreError>) {
        // The caller may have given up.
        if let Some(caller) = self.caller.take() {
            let _ = caller.send(result);
        }
    }
}

pub(super) enum Event {
    Request(PartitionId, StoreRequest, Waiter),
    JobDone(u64, StoreJobResult),
    /// A second has passed.
    Tick,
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
        let name = format!("store-{}", broker.id());
        thread::Builder::new().name(name.clone()).spawn(move || {
            let event_loop = EventLoop::new(Arc::new(connections), replicas);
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

async fn send_ticks(events: &UnboundedSender<Event>) {
    while events.send(Event::Tick).is_ok() {
        sleep(Duration::from_secs(1)).await;
    }
}

struct EventLoop {
    node: StoreNode,
    replicas: HostedReplicas,
    connections: Arc<Connections>,
    open: BTreeMap<Peer, Connection>,
    /// The leaders to which a connection is open or being opened, each with its last error.
    leaders: BTreeMap<NodeId, String>,
    /// Each request and each job, with the second in which it began.
    waiters: BTreeMap<u64, (u64, Waiter)>,
    jobs: BTreeMap<u64, u64>,
    request_count: u64,
    job_count: u64,
    /// The number of ticks. Unlike a clock, it does not count a pause of the whole process.
    second: u64,
    is_disk_hung: bool,
}

impl EventLoop {
    fn new(connections: Arc<Connections>, replicas: HostedReplicas) -> EventLoop {
        EventLoop {
            node: StoreNode::new(replicas.clone()),
            replicas,
            connections,
            open: BTreeMap::new(),
            leaders: BTreeMap::new(),
            waiters: BTreeMap::new(),
            jobs: BTreeMap::new(),
            request_count: 0,
            job_count: 0,
            second: 0,
            is_disk_hung: false,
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
                () = send_ticks(&connections.events) => Ok(()),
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
            self.node.drive(now.mono, now.wall);
            while let Some(output) = self.node.poll() {
                self.execute(output);
            }

            // The connections share this thread, and must send before the next round.
            if !inbox.is_empty() {
                tokio::task::yield_now().await;
            }
            let received = inbox.recv_many(&mut events, MAX_EVENTS_PER_ROUND);
            match self.node.deadline() {
                Some(deadline) => drop(timeout(deadline.since(clock.mono()), received).await),
                None => drop(received.await),
            }
            events.drain(..).for_each(|event| self.handle(event));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Request(partition, request, waiter) => {
                self.request_count += 1;
                self.waiters.insert(self.request_count, (self.second, waiter));
                self.node.request(self.request_count, partition, request);
            }
            Event::JobDone(number, result) => {
                self.jobs.remove(&number);
                self.node.on_job_done(result);
            }
            Event::Tick => self.detect_hung_disk(),
            Event::Wake => {}

            Event::Opened(peer, connection) => {
                self.open.insert(peer, connection);
                if let Peer::Leader(leader) = peer {
                    self.leaders.insert(leader, String::new());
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

    /// A node whose syncs hang still sends heartbeats, and would keep its leaderships for ever.
    fn detect_hung_disk(&mut self) {
        self.second += 1;

        // The core cannot end a request whose replica is in a job. The request keeps its memory.
        let is_overdue =
            |(began, _): &&mut (u64, Waiter)| self.second - began > MAX_REQUEST_SECONDS;
        for (_, waiter) in self.waiters.values_mut().take_while(is_overdue) {
            waiter.respond(Err(StoreError::TimedOut));
        }

        let oldest = self.jobs.values().next();
        let is_hung = oldest.is_some_and(|began| self.second - began > MAX_JOB_SECONDS);
        if std::mem::replace(&mut self.is_disk_hung, is_hung) != is_hung {
            let broker = &self.connections.broker;
            broker.set_want_fence(is_hung);
            if is_hung {
                tracing::error!(
                    "broker {}: a disk has not responded for {MAX_JOB_SECONDS} s, so the node gives \
                     up its partitions until it does; check the disks",
                    broker.id()
                );
            }
        }
    }

    fn on_leader_gone(&mut self, leader: NodeId, error: &io::Error) {
        self.open.remove(&Peer::Leader(leader));
        self.node.on_disconnected(leader);
        let last_error = self.leaders.remove(&leader);
        if self.replicas.followers_of(leader).is_empty() {
            return;
        }

        let error = error.to_string();
        if last_error.as_ref() != Some(&error) {
            let node = self.connections.broker.id();
            tracing::warn!("broker {node} cannot fetch from broker {leader}: {error}");
        }
        self.leaders.insert(leader, error);
        tokio::spawn(self.connections.clone().follow(leader, RECONNECT_DELAY));
    }

    fn execute(&mut self, output: StoreOutput) {
        match output {
            StoreOutput::Respond { request, result } => {
                if let Some((_, mut waiter)) = self.waiters.remove(&request) {
                    waiter.respond(result);
                }
            }
            StoreOutput::Send { to, message, is_copy } => match (self.open.get(&to), to) {
                (Some(connection), _) => {
                    if let Err(error) = connection.send(message.encode(), is_copy) {
                        self.close(to, error);
                    }
                }
                (None, Peer::Leader(leader)) if !self.leaders.contains_key(&leader) => {
                    self.leaders.insert(leader, String::new());
                    tokio::spawn(self.connections.clone().follow(leader, Duration::ZERO));
                }
                (None, _) => {}
            },
            StoreOutput::Run(job) => {
                self.job_count += 1;
                let number = self.job_count;
                self.jobs.insert(number, self.second);

                let connections = self.connections.clone();
                tokio::task::spawn_blocking(move || match catch_panic(|| job.run()) {
                    Ok(result) => drop(connections.events.send(Event::JobDone(number, result))),
                    Err(panic) => connections.broker.abort(format!("its store has {panic}")),
                });
            }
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
