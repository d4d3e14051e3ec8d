//! The event loop: the thread that owns a node, passes inputs and time to it, and executes its
//! outputs.
//!
//! **The clock is read for each input, after the input was taken.** The thread can be paused
//! between any two statements, so an earlier reading can be older than the sending of the input. A
//! controller would start a session at that time, and the session would end before the lease that
//! the worker counts from the sending.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use quorate_node::disk::DiskJob;
use quorate_node::events::NodeEvent;
use quorate_node::io::{
    ConnId, Node, NodeFailure, NodeInput, NodeOutput, api_of_request, is_urgent_request,
};
use quorate_types::MonoTime;
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::connection::FrameSender;
use crate::connector::Connector;
use crate::fair_queue::FairQueue;
use crate::inbox::EventLoopMessage;
use crate::loop_times::EventLoopTimes;
use crate::messages::DeliverMessage;
use crate::node_handle::{OnEvent, spawn_thread};
use crate::slow_rounds::SlowRounds;

/// The maximum number of inputs in a round. They share one sync of the log, but wait for each
/// other.
const MAX_ROUND_INPUTS: usize = 4096;

/// The time limit for handling the inputs of a round.
const MAX_ROUND_TIME: Duration = Duration::from_millis(5);

/// The maximum wait for an input if the node has no deadline.
const IDLE_WAIT: Duration = Duration::from_secs(3600);

/// The reason why the event loop has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ExitReason {
    Stopped,
    /// The node cannot continue, for this reason.
    Failed(NodeFailure),
    Crashed,
}

/// [`EventLoopMessage::Crash`] was received, or all senders are dropped.
struct CrashRequested;

pub(crate) struct EventLoop<N: Node> {
    pub(crate) node: N,
    pub(crate) clock: Clock,
    pub(crate) messages: Receiver<EventLoopMessage>,
    pub(crate) deliver_message: DeliverMessage<N>,
    pub(crate) disk_jobs: Sender<DiskJob>,
    pub(crate) background_jobs: Sender<DiskJob>,
    pub(crate) connector: Connector,
    pub(crate) on_event: OnEvent<N::Event>,
    /// The callers that wait for metrics. Their type depends on the node, so they have a queue of
    /// their own.
    pub(crate) metrics_requests: Receiver<oneshot::Sender<Option<N::Metrics>>>,
    pub(crate) senders: BTreeMap<ConnId, FrameSender>,
    /// The inputs of accepted connections, which take turns.
    pub(crate) input_queue: FairQueue<ConnId, NodeInput>,
    /// The number of rounds so far.
    pub(crate) round: u64,
    pub(crate) loop_times: EventLoopTimes,
    pub(crate) slow_rounds: SlowRounds,
}

impl<N: Node> EventLoop<N> {
    pub(crate) fn run(mut self) -> ExitReason {
        let mut round_start = self.clock.mono();
        loop {
            let now = self.clock.now();
            self.node.drive(now);
            self.loop_times.record_drive_time(now.mono, self.clock.mono());
            if let Some(reason) = self.execute_outputs() {
                return reason;
            }

            let wait_start = self.clock.mono();
            self.loop_times.record_round_time(round_start, wait_start);
            self.warn_if_slow(round_start, wait_start);

            let wait = match self.node.deadline() {
                _ if !self.input_queue.is_empty() => Duration::ZERO,
                Some(deadline) => deadline.since(wait_start),
                None => IDLE_WAIT,
            };
            let message = self.messages.recv_timeout(wait);

            round_start = self.clock.mono();
            self.loop_times.record_idle_time(wait_start, round_start);
            let result = match message {
                Ok(message) => self.handle_inputs(round_start, Some(message)),
                Err(RecvTimeoutError::Timeout) => self.handle_inputs(round_start, None),
                Err(RecvTimeoutError::Disconnected) => Err(CrashRequested),
            };
            if let Err(CrashRequested) = result {
                return ExitReason::Crashed;
            }
        }
    }

    fn warn_if_slow(&mut self, start: MonoTime, end: MonoTime) {
        if let Some((name, time)) = self.node.take_slowest_operation() {
            self.slow_rounds.record_part(time, || name);
        }
        if let Some(warning) = self.slow_rounds.end_round(start, end) {
            tracing::warn!(
                target: "quorate.events",
                event = "slow_round",
                duration_ms = end.since(start).as_millis() as u64,
                "{warning}"
            );
        }
    }

    /// Handles the inputs of one round.
    fn handle_inputs(
        &mut self,
        start: MonoTime,
        mut first: Option<EventLoopMessage>,
    ) -> Result<(), CrashRequested> {
        for _ in 0..MAX_ROUND_INPUTS {
            while let Some(message) = first.take().or_else(|| self.messages.try_recv().ok()) {
                self.handle_message(message)?;
            }
            let Some(input) = self.input_queue.pop() else {
                break;
            };

            // The node handles reads, such as DescribeAcls, as soon as they arrive.
            let api = match &input {
                NodeInput::Frame { frame, .. } => api_of_request(frame),
                _ => None,
            };
            let began = self.handle_input(input);
            let now = self.clock.mono();
            if let Some(api) = api {
                self.slow_rounds.record_part(now.since(began), || {
                    let described = self.node.describe_last_request();
                    described.unwrap_or_else(|| format!("the request {api}"))
                });
            }

            if now.since(start) >= MAX_ROUND_TIME {
                break;
            }
        }
        Ok(())
    }

    fn handle_message(&mut self, message: EventLoopMessage) -> Result<(), CrashRequested> {
        let input = match message {
            EventLoopMessage::Input(input) => input,
            EventLoopMessage::Frames { conn, frames } => {
                for frame in frames {
                    self.accept_input(NodeInput::Frame { conn, frame });
                }
                return Ok(());
            }
            EventLoopMessage::Opened { conn, sender, input } => {
                self.senders.insert(conn, sender);
                input
            }

            EventLoopMessage::Event(event) => {
                (self.on_event)(event.into());
                return Ok(());
            }
            EventLoopMessage::MetricsRequested => {
                for response in self.metrics_requests.try_iter() {
                    let now = self.clock.now();
                    let metrics = self.node.metrics(now, self.loop_times.metrics(now.mono));
                    // The caller may have stopped waiting.
                    let _ = response.send(metrics);
                }
                return Ok(());
            }
            EventLoopMessage::Message(message) => {
                (self.deliver_message)(&mut self.node, self.clock.now(), message);
                return Ok(());
            }

            EventLoopMessage::Wake => return Ok(()),
            EventLoopMessage::Crash => return Err(CrashRequested),
        };

        self.accept_input(input);
        Ok(())
    }

    /// Queues an input of an accepted connection, and handles any other at once.
    fn accept_input(&mut self, input: NodeInput) {
        match input.conn() {
            Some(conn @ ConnId::Accepted(_)) => {
                let is_urgent =
                    matches!(&input, NodeInput::Frame { frame, .. } if is_urgent_request(frame));
                self.input_queue.push(conn, input, is_urgent);
            }
            Some(ConnId::Outbound(_)) | None => _ = self.handle_input(input),
        }
    }

    /// Returns the time at which the node has received the input.
    fn handle_input(&mut self, input: NodeInput) -> MonoTime {
        if let NodeInput::Closed { conn, .. } = &input {
            self.senders.remove(conn);
        }

        let now = self.clock.now();
        self.node.handle(now, input);
        now.mono
    }

    /// Reports the events of the round and executes its outputs. Frames are sent last, so that the
    /// disk works meanwhile.
    fn execute_outputs(&mut self) -> Option<ExitReason> {
        while let Some(event) = self.node.poll_event() {
            (self.on_event)(event);
        }

        let mut frames = Vec::new();
        let reason = self.execute_outputs_except_frames(&mut frames);

        self.round += 1;
        for (conn, frames) in frames {
            match (frames, self.senders.get_mut(&conn)) {
                (Some(frames), Some(sender)) => sender.send_frames(frames, self.round),
                (Some(_), None) => {}
                (None, _) => drop(self.senders.remove(&conn)),
            }
        }
        reason
    }

    /// Collects the frames to send in `frames`, consecutive ones of a connection together. `None`
    /// stands for closing the connection.
    fn execute_outputs_except_frames(
        &mut self,
        frames: &mut Vec<(ConnId, Option<Vec<Bytes>>)>,
    ) -> Option<ExitReason> {
        while let Some(output) = self.node.poll() {
            match output {
                NodeOutput::Connect { conn, to } => self.connector.connect(conn, to),
                NodeOutput::Probe { probe, to } => self.connector.probe(probe, to),
                NodeOutput::MonitorHosts { hosts } => self.connector.monitor_hosts(hosts),
                NodeOutput::Resolve { lookup, hosts } => {
                    self.connector.find_resolvable_hosts(lookup, hosts)
                }
                NodeOutput::Send { conn, frame } => match frames.last_mut() {
                    Some((last, Some(earlier))) if *last == conn => earlier.push(frame),
                    _ => frames.push((conn, Some(vec![frame]))),
                },
                NodeOutput::Close { conn } => frames.push((conn, None)),

                // Takes effect before the response is sent that lets the peer continue.
                NodeOutput::Authenticated { conn } => {
                    if let Some(sender) = self.senders.get(&conn) {
                        sender.set_authenticated();
                    }
                }
                NodeOutput::AllowPipelining { conn, requests } => {
                    if let Some(sender) = self.senders.get(&conn) {
                        sender.allow_pipelining(requests);
                    }
                }
                NodeOutput::Throttle { conn, duration } => {
                    if let Some(sender) = self.senders.get(&conn) {
                        sender.throttle(duration);
                    }
                }

                // The thread is never joined, because a user's code may hang. If it cannot start,
                // the node finds the job dropped.
                NodeOutput::Compute(job) => {
                    drop(spawn_thread("quorate-compute".to_owned(), || job.run()));
                }

                NodeOutput::Disk(job) => {
                    let thread =
                        if job.is_background() { &self.background_jobs } else { &self.disk_jobs };
                    if thread.send(job).is_err() {
                        let reason = "a disk thread has ended unexpectedly";
                        return Some(ExitReason::Failed(NodeFailure::Other(reason.into())));
                    }
                }

                NodeOutput::Stopped { fault: None } => return Some(ExitReason::Stopped),
                NodeOutput::Stopped { fault: Some(fault) } => {
                    (self.on_event)(NodeEvent::Warning(fault.to_string()).into());
                    return Some(ExitReason::Failed(fault));
                }
            }
        }
        None
    }
}
