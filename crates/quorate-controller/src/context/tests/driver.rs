//! Simulates the brokers of a controller on a single node.

use std::collections::BTreeMap;

use quorate_engine::{CommandHandler, EngineConfig, SingleNode};
use quorate_metadata::{Features, MetadataImage, MetadataVersion};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::{ApiKey, BrokerHeartbeatRequest, BrokerRegistrationRequest};
use quorate_types::{KRaftVersion, MonoTime, NodeId, Rng};

use super::ManagerRequest;
use crate::context::ControllerContext;
use crate::manager_state::ManagerState;

/// Turns a request and the time of its arrival into a command.
pub(crate) type ToCommand<C> =
    fn(ManagerRequest, MonoTime) -> Option<<C as CommandHandler>::Command>;

/// A controller on a single node. Errors are the details of a violation.
pub(crate) struct Driver<C: ControllerContext> {
    pub node: SingleNode<C>,
    to_command: ToCommand<C>,
    cluster_id: String,
    /// For the ids of processes and directories.
    rng: Rng,
}

impl<C: ControllerContext> Driver<C> {
    pub(crate) fn new(
        controller: C,
        limits: EngineConfig,
        cluster_id: &str,
        to_command: ToCommand<C>,
    ) -> Driver<C> {
        Driver {
            node: SingleNode::with_config(controller, 1, limits),
            to_command,
            cluster_id: cluster_id.to_owned(),
            rng: Rng::new(2),
        }
    }

    pub(crate) fn image(&self) -> &MetadataImage {
        C::image(self.node.state())
    }

    pub(crate) fn managers(&self) -> &ManagerState {
        C::manager_state(self.node.soft_state())
    }

    /// Whether the broker is fenced or not registered.
    pub(crate) fn is_fenced(&self, id: NodeId) -> bool {
        self.image().broker(id).is_none_or(|broker| broker.fenced)
    }

    /// The registration of a new process of the broker, which supports the finalized features.
    pub(crate) fn registration(&mut self, id: NodeId) -> BrokerRegistrationRequest {
        let finalized = self.image().features();
        let mut levels: BTreeMap<&str, i16> = finalized.iter().collect();
        levels.insert(MetadataVersion::FEATURE, finalized.metadata_version().level());
        levels.insert(Features::KRAFT, KRaftVersion::LATEST.0);
        let supported = levels.into_iter().map(|(name, level)| Feature {
            name: name.to_owned(),
            min_supported_version: 0,
            max_supported_version: level,
            ..Default::default()
        });
        let features = supported.collect();

        let listener = Listener {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            port: 9092,
            ..Default::default()
        };
        BrokerRegistrationRequest {
            broker_id: id.0,
            cluster_id: self.cluster_id.clone(),
            incarnation_id: self.rng.uuid(),
            listeners: vec![listener],
            features,
            log_dirs: vec![self.rng.uuid()],
            ..Default::default()
        }
    }

    /// The heartbeat of a broker that has applied all records and requests to be unfenced.
    pub(crate) fn heartbeat(&self, id: NodeId) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: id.0,
            broker_epoch: self.image().broker(id).map_or(-1, |broker| broker.epoch.0),
            current_metadata_offset: self.node.end().0 - 1,
            ..Default::default()
        }
    }

    /// The heartbeat of a broker that requests to be fenced.
    pub(crate) fn fence_request(&self, id: NodeId) -> ManagerRequest {
        ManagerRequest::Heartbeat(BrokerHeartbeatRequest { want_fence: true, ..self.heartbeat(id) })
    }

    pub(crate) fn command(
        &self,
        request: &ManagerRequest,
        at: MonoTime,
    ) -> Result<C::Command, String> {
        (self.to_command)(request.clone(), at)
            .ok_or_else(|| format!("the controller has no command for {request:?}"))
    }

    pub(crate) fn send(&mut self, request: ManagerRequest) -> Result<(), String> {
        let command = self.command(&request, self.node.now())?;
        match self.node.execute(command) {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("{request:?} failed: {error}; {:?}", self.node.errors())),
        }
    }

    pub(crate) fn send_heartbeat(&mut self, id: NodeId) -> Result<(), String> {
        self.send(ManagerRequest::Heartbeat(self.heartbeat(id)))
    }

    /// Registers and unfences brokers 1 to `count`.
    pub(crate) fn start_brokers(&mut self, count: i32) -> Result<(), String> {
        for id in (1..=count).map(NodeId) {
            let registration = self.registration(id);
            self.send(ManagerRequest::RegisterBroker(registration))?;
            if self.image().broker(id).is_none() {
                let error = self.managers().rejections.latest(ApiKey::BrokerRegistration, id);
                let reason = error.map(|error| format!(" with {error}")).unwrap_or_default();
                return Err(format!("broker {id} is rejected{reason}"));
            }

            self.send_heartbeat(id)?;
            if self.is_fenced(id) {
                return Err(format!("a heartbeat does not unfence broker {id}"));
            }
        }
        Ok(())
    }
}
