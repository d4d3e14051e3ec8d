//! Connects the [`CrashDetector`] with requests, the metadata and the sessions of brokers.

use std::collections::VecDeque;

use quorate_controller::__private::check_node_identity;
use quorate_controller::{ControllerTask, RequestContext};
use quorate_metadata::__private::store_nodes::kind_of;
use quorate_metadata::__private::store_settings::PEERS_LABEL;
use quorate_metadata::{AclOperation, BrokerRegistration, Delta, MetadataImage};
use quorate_node::events::NodeEvent;
use quorate_node::io::NodeOutput;
use quorate_node::quorum::node_of_raft_client;
use quorate_node::replica::Replica;
use quorate_protocol::messages::{ApiKey, Request};
use quorate_types::{MonoTime, NodeId};

use super::clients::AdmittedRequest;
use super::crash_detector::{CrashDetector, DetectorOutput};
use super::event_queue::EventQueue;
use super::node_permissions::fetching_replica;
use super::published_state::ControllerView;
use crate::codec::KafkaCodec;
use crate::events::KafkaEvent;

impl CrashDetector {
    /// Notes which broker uses a connection.
    pub(super) fn watch_sender(
        &mut self,
        now: MonoTime,
        admitted: &AdmittedRequest,
        view: ControllerView<'_>,
        events: &mut EventQueue,
    ) {
        if !view.replica.is_active() {
            return;
        }

        let AdmittedRequest { to, request, context, .. } = admitted;
        let conn = to.conn();
        match request {
            Request::BrokerHeartbeat(heartbeat) => {
                let broker = view.image.broker(NodeId(heartbeat.broker_id));
                let broker = broker.filter(|broker| broker.epoch.0 == heartbeat.broker_epoch);
                if let Some(broker) = broker.filter(|broker| is_fenced_at_crash(view, broker)) {
                    // A store's node need not advertise an address for its clients.
                    let labels = view.image.broker_settings(broker.id).labels;
                    let for_peers = labels.get(PEERS_LABEL).map(String::as_str);
                    let own_address = for_peers.or(view.image.advertised_address(broker.id));
                    self.on_heartbeat(now, broker, own_address, conn, &context.host);
                }
            }
            Request::BrokerRegistration(new) => {
                let registered = view.image.broker(NodeId(new.broker_id));
                if let Some(old) = registered.filter(|old| old.incarnation.0 != new.incarnation_id)
                {
                    self.on_new_process(now, old.id);
                }
            }
            Request::Fetch(fetch) if !self.is_watched_connection(conn) => {
                // A replica id has been authorized with the request.
                let is_watched = |id| self.is_watched_broker(id);
                let worker = || fetching_worker(context, view, events, is_watched);
                if let Some(broker) = fetching_replica(fetch).or_else(worker) {
                    self.on_fetch(broker, conn);
                }
            }
            _ => {}
        }
    }

    /// Sends the probes that are due, and has the engine fence a crashed broker in this round.
    pub(super) fn drive(
        &mut self,
        now: MonoTime,
        replica: &mut Replica<KafkaCodec>,
        image: &MetadataImage,
        outputs: &mut VecDeque<NodeOutput>,
        events: &mut EventQueue,
    ) {
        self.tick(now);
        while let Some(output) = self.poll() {
            match output {
                DetectorOutput::Probe { probe, to } => {
                    outputs.push_back(NodeOutput::Probe { probe, to })
                }
                DetectorOutput::Suspected(broker) => {
                    if let Some(soft) = replica.engine.soft_state_mut() {
                        soft.managers.sessions.on_broker_disconnected(broker);
                    }
                }
                DetectorOutput::Crashed(id) => {
                    if let Some((broker, soft)) =
                        image.broker(id).zip(replica.engine.soft_state_mut())
                    {
                        soft.managers.sessions.on_broker_crashed(broker, now);
                        replica.engine.make_task_due(ControllerTask::FenceStaleBrokers);
                    }
                }
                DetectorOutput::Warning(text) => events.push(NodeEvent::Warning(text)),
            }
        }
    }

    /// A new active controller gives a fenced broker no session. But its predecessor may just have
    /// fenced a live one, which no second process may replace while it looks for this controller.
    pub(super) fn continue_session_of_fenced_broker(
        &self,
        now: MonoTime,
        replica: &mut Replica<KafkaCodec>,
    ) {
        let soft = replica.engine.soft_state_mut();
        if let Some(((id, epoch), soft)) = self.recent_crash(now).zip(soft) {
            soft.managers.sessions.record_heartbeat(id, epoch, now, None);
        }
    }

    /// Adds the reasons to the events of this controller's fencings. The detector learns of those
    /// of other controllers.
    pub(super) fn explain_fencings(
        &mut self,
        now: MonoTime,
        delta: &Delta,
        view: ControllerView<'_>,
        events: &mut [KafkaEvent],
    ) {
        for event in events {
            let KafkaEvent::BrokerFenced { broker: id, shutting_down, reason, .. } = event else {
                continue;
            };

            // A new process begins fenced.
            let before = delta.before().broker(*id);
            let after = delta.after().broker(*id);
            let Some(broker) =
                after.filter(|after| before.is_some_and(|before| before.epoch == after.epoch))
            else {
                continue;
            };

            let sessions = view.replica.engine.soft_state().map(|soft| &soft.managers.sessions);
            *reason = sessions.and_then(|sessions| sessions.get(*id)?.fence_reason);
            if reason.is_none() && !*shutting_down && is_fenced_at_crash(view, broker) {
                self.on_fenced_by_other_controller(now, broker);
            }
        }
    }
}

fn is_fenced_at_crash(view: ControllerView<'_>, broker: &BrokerRegistration) -> bool {
    let config = view.config();
    config.fence_crashed_brokers || (config.fence_crashed_stores && kind_of(broker).is_some())
}

/// The worker for which a fetch speaks, if `is_wanted` accepts it. A worker names itself only in
/// its client id, which an observer could claim too, so the sender needs that worker's permission.
pub(super) fn fetching_worker(
    context: &RequestContext,
    view: ControllerView<'_>,
    events: &mut EventQueue,
    is_wanted: impl FnOnce(NodeId) -> bool,
) -> Option<NodeId> {
    let id = node_of_raft_client(context.client_id.as_deref()?).filter(|id| is_wanted(*id))?;
    let is_allowed = events.catch_panic(ApiKey::Fetch, |_| {
        let authorizer = view.authorizer_for(context);
        authorizer.allows_cluster(AclOperation::CLUSTER_ACTION)
            || check_node_identity(&authorizer, view.image, id).is_ok()
    });
    is_allowed.unwrap_or(false).then_some(id)
}
