//! Connects the [`CrashDetector`](super::crash_detector) with requests, the metadata and the sessions of brokers.

use quorate_kafka::{RequestContext, Task};
use quorate_metadata::{AclOperation, Delta};
use quorate_node::events::NodeEvent;
use quorate_node::io::{ConnId, NodeOutput};
use quorate_node::quorum::node_of_raft_client;
use quorate_protocol::messages::{ApiKey, FetchRequest, Request};
use quorate_types::{MonoTime, NodeId};

use super::ControllerNode;
use super::crash_detector::DetectorOutput;
use super::node_permissions::fetching_replica;
use crate::events::KafkaEvent;

impl ControllerNode {
    /// Notes which broker uses a connection. The request must be authorized.
    pub(super) fn watch_sender(
        &mut self,
        now: MonoTime,
        conn: ConnId,
        request: &Request,
        context: &RequestContext,
    ) {
        if !self.config().fence_crashed_brokers || !self.is_active() {
            return;
        }

        match request {
            Request::BrokerHeartbeat(heartbeat) => {
                let broker = self.published_image.broker(NodeId(heartbeat.broker_id));
                if let Some(broker) = broker.filter(|it| it.epoch.0 == heartbeat.broker_epoch) {
                    self.crash_detector.on_heartbeat(now, broker, conn, &context.host);
                }
            }
            Request::Fetch(fetch) if !self.crash_detector.is_watched_connection(conn) => {
                if let Some(broker) = self.fetching_broker(fetch, context) {
                    self.crash_detector.on_fetch(broker, conn);
                }
            }
            _ => {}
        }
    }

    /// The broker for which a fetch speaks, if its sender may do that.
    fn fetching_broker(
        &mut self,
        fetch: &FetchRequest,
        context: &RequestContext,
    ) -> Option<NodeId> {
        // A replica id has been authorized with the request.
        if let Some(id) = fetching_replica(fetch) {
            return Some(id);
        }

        // A worker names itself only in its client id, which an observer could claim too.
        let id = node_of_raft_client(context.client_id.as_deref()?);
        let id = id.filter(|id| self.crash_detector.is_watched_broker(*id))?;
        let is_allowed = self.catch_panic(ApiKey::Fetch, |node| {
            let controller = node.replica.engine.controller();
            let authorizer = controller.authorizer_for(&node.published_image, context);
            authorizer.allows_cluster(AclOperation::CLUSTER_ACTION) || authorizer.allows_worker(id)
        });
        is_allowed.unwrap_or(false).then_some(id)
    }

    /// Sends the probes that are due, and has the engine fence a crashed broker in this round.
    pub(super) fn detect_crashes(&mut self, now: MonoTime) {
        self.crash_detector.tick(now);
        while let Some(output) = self.crash_detector.poll() {
            match output {
                DetectorOutput::Probe { probe, to } => {
                    self.outputs.push_back(NodeOutput::Probe { probe, to })
                }
                DetectorOutput::Suspected(broker) => {
                    if let Some(soft) = self.replica.engine.soft_state_mut() {
                        soft.managers.sessions.on_broker_disconnected(broker);
                    }
                }
                DetectorOutput::Crashed(broker) => self.report_crash(now, broker),
                DetectorOutput::Warning(text) => self.push_event(NodeEvent::Warning(text)),
            }
        }
    }

    fn report_crash(&mut self, now: MonoTime, id: NodeId) {
        let engine = &mut self.replica.engine;
        if let Some((broker, soft)) = self.published_image.broker(id).zip(engine.soft_state_mut()) {
            soft.managers.sessions.on_broker_crashed(broker, now);
            engine.make_task_due(Task::FenceStaleBrokers);
        }
    }

    /// A new active controller gives a fenced broker no session. But its predecessor may just have fenced a live one, which
    /// no second process may replace while it looks for this controller.
    pub(super) fn continue_session_of_fenced_broker(&mut self, now: MonoTime) {
        let soft = self.replica.engine.soft_state_mut();
        if let Some(((id, epoch), soft)) = self.crash_detector.recent_crash(now).zip(soft) {
            soft.managers.sessions.record_heartbeat(id, epoch, now, None);
        }
    }

    /// Adds the reasons to the events of this controller's fencings. The detector learns of those of other controllers.
    pub(super) fn explain_fencings(
        &mut self,
        now: MonoTime,
        delta: &Delta,
        events: &mut [KafkaEvent],
    ) {
        for event in events {
            let KafkaEvent::BrokerFenced { broker: id, shutting_down, reason } = event else {
                continue;
            };

            // A new process begins fenced.
            let (before, after) = (delta.before().broker(*id), delta.after().broker(*id));
            let Some(broker) =
                after.filter(|it| before.is_some_and(|before| before.epoch == it.epoch))
            else {
                continue;
            };

            let sessions = self.replica.engine.soft_state().map(|soft| &soft.managers.sessions);
            *reason = sessions.and_then(|sessions| sessions.get(*id)?.fence_reason);
            if reason.is_none() && !*shutting_down && self.config().fence_crashed_brokers {
                self.crash_detector.on_fenced_by_other_controller(now, broker);
            }
        }
    }
}
