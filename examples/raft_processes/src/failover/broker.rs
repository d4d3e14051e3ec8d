//! The agent beside a database server: a `Loader` follows an observing Raft, and feeds a `Broker`.
//!
//! There is no real database here. The replicas have roles but no data, and a file with the name
//! `sick` in the node's directory stands for a failed health check.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quorate_broker::lifecycle::{LifecycleConfig, LifecycleOutput, ShutdownReason};
use quorate_broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
    ReplicaStorageConfig,
};
use quorate_broker::{Broker, BrokerInput, BrokerOutput};
use quorate_metadata::{
    Delta, Loader, MetadataImage, PartitionId, ProgramLevels, decode_snapshot, encode_snapshot,
};
use quorate_protocol::messages::Response;
use quorate_protocol::records::VersionedRecord;
use quorate_raft::CommittedData;
use quorate_types::{BrokerEpoch, IncarnationId, LeaderEpoch, NodeId, Offset, TopicId};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::data_directory;
use crate::encoding::{decode, encode};
use crate::raft_node::{RECORDS_PER_SNAPSHOT, RaftNode, RunArgs, SHUTDOWN_TIMEOUT, new_rng};
use crate::transport::Message;

/// The interval of heartbeats, health checks, and the reports of standbys.
const INTERVAL: Duration = Duration::from_millis(300);

/// What a standby or a client sends to a broker.
#[derive(Serialize, Deserialize)]
pub enum AgentRequest {
    /// From a standby to a primary. Only such reports bring the standby back into the ISRs.
    CaughtUp(Vec<CaughtUp>),
    /// From a client. The response is a [`Routes`].
    Routes,
}

/// A standby has all data of its primary.
#[derive(Serialize, Deserialize)]
pub struct CaughtUp {
    /// The database.
    topic: TopicId,
    /// The epoch of the primary that the standby follows.
    leader_epoch: LeaderEpoch,
    /// The broker of the standby.
    standby: NodeId,
    /// The registration of that broker.
    epoch: BrokerEpoch,
}

/// The primary and the number of in-sync replicas of each database.
pub type Routes = BTreeMap<String, (Option<i32>, usize)>;

struct Agent {
    node: RaftNode,
    loader: Loader,
    broker: Broker,
    replicas: Replicas,
    calls: JoinSet<BrokerInput>,
    data_directory: PathBuf,
    stop_reason: Option<ShutdownReason>,
}

/// Runs until SIGTERM, or until the node must stop.
pub async fn run(args: &RunArgs, max_level: i16, priority: u32) -> Result<()> {
    let node = RaftNode::start(args, false).await?;
    let data_directory = args.node.directory.join("data");
    let directory_id = data_directory::read_or_create_id(&data_directory)?;

    let incarnation = IncarnationId(new_rng()?.uuid());
    let mut config = LifecycleConfig::new(
        NodeId(args.node.id),
        &args.cluster_id,
        incarnation,
        vec![directory_id],
    );
    config.address = Some(args.node.address.to_string());
    config.labels.insert("priority".to_owned(), priority.to_string());
    config.heartbeat_interval = INTERVAL;
    config.program_levels = ProgramLevels::new(1..=max_level);
    config.controlled_shutdown_timeout = SHUTDOWN_TIMEOUT;

    if let Some((epoch, replicas)) = data_directory::read_clean_shutdown(&data_directory) {
        tracing::info!("the previous process has stopped cleanly, with epoch {epoch}");
        config.previous_broker_epoch = Some(epoch);
        config.closed_replicas = replicas;
    }

    let storage = ReplicaStorageConfig::new(vec![(directory_id, data_directory.clone())]);
    let mut agent = Agent {
        node,
        loader: Loader::new(config.program_levels),
        broker: Broker::new(config, Default::default(), storage),
        replicas: Replicas::default(),
        calls: JoinSet::new(),
        data_directory,
        stop_reason: None,
    };

    // After a pause, the missed checks must not all send their reports at once.
    let mut checks = tokio::time::interval(INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut input = BrokerInput::Start;
    let mut is_stopping = false;
    loop {
        agent.follow_log()?;
        agent.handle_requests();
        agent.run_broker(input)?;

        // The broker hands over its primaries, but gives up on that if no controller responds.
        if agent.node.is_stop_requested && !is_stopping {
            is_stopping = true;
            agent.run_broker(BrokerInput::BeginControlledShutdown)?;
        }
        if let Some(reason) = agent.stop_reason {
            return agent.finish(reason);
        }

        input = tokio::select! {
            Some(response) = agent.calls.join_next() => response?,
            _ = checks.tick() => {
                agent.report_to_primaries()?;

                // Clear the request only if the database has lost nothing. If it may have lost its
                // unsynced writes, exit without a graceful shutdown and start again. Otherwise the
                // controller could elect this replica as a complete one.
                BrokerInput::WantFence(args.node.directory.join("sick").exists())
            }
            result = agent.node.wait(agent.broker.deadline()) => result.map(|()| BrokerInput::Tick)?,
        };
    }
}

impl Agent {
    fn follow_log(&mut self) -> Result<()> {
        let Agent { node, loader, broker, .. } = self;
        node.run_raft(|_| {})?;

        while let Some(committed) = node.stored.read_committed(loader.end())? {
            match committed {
                CommittedData::Snapshot { id, data } => {
                    loader.load_snapshot(decode_snapshot(id, data)?)?
                }
                CommittedData::Batch(batch) => {
                    let records = VersionedRecord::decode_all(&batch.payload)?;
                    loader.apply_committed(&[batch.with_payload(records).into()])?;
                }
            }
        }

        // After a restart, this node's own log may still name a primary that has been replaced.
        loader.update_leader_high_watermark(node.stored.raft().leader_high_watermark());
        loader.publish(&mut |delta: &Delta, image: &MetadataImage, end| {
            if delta.partitions().next().is_some() {
                tracing::info!("routes: {:?}", routes(image));
            }
            broker.publish_image(node.now(), image.clone(), end);
        })?;

        if let Some(snapshot) = loader.snapshot()
            && snapshot.end.offset - node.stored.snapshot_end() >= RECORDS_PER_SNAPSHOT
        {
            node.stored.save_snapshot(snapshot.end, &encode_snapshot(&snapshot)?)?;
        }
        Ok(())
    }

    fn run_broker(&mut self, input: BrokerInput) -> Result<()> {
        self.broker.handle(self.node.now(), input);

        // If your storage blocks, run its jobs on another thread, so that the heartbeats continue.
        while let Some(job) = self.broker.poll_storage_job() {
            self.broker.on_storage_job_done(self.node.now(), job.run(&mut self.replicas));
        }

        while let Some(output) = self.broker.poll() {
            match output {
                BrokerOutput::Send { id, request } => {
                    // While some controllers run an older release, choose an older version here.
                    let bytes = request.encode_with_key(request.key().latest_version())?;
                    let call = self.node.call_leader(bytes.into(), id.timeout());
                    self.calls.spawn(async move {
                        let response =
                            call.await.and_then(|bytes| Ok(Response::decode_with_key(&bytes)?.0));
                        let response =
                            response.inspect_err(|error| tracing::debug!("{id:?}: {error}"));
                        BrokerInput::Response { id, response: response.ok() }
                    });
                }
                BrokerOutput::Lifecycle(LifecycleOutput::Stopped(reason)) => {
                    self.stop_reason = Some(reason)
                }
                BrokerOutput::Lifecycle(LifecycleOutput::RegistrationRejected(code)) => {
                    let details = format!(
                        "{code:?}. After a crash, this ends when the old session expires. Otherwise \
                         check --id, and see the log of the active controller"
                    );
                    self.node.warnings.warn(self.node.now(), "registration rejected", &details);
                }
                BrokerOutput::Lifecycle(event) => tracing::info!("{event:?}"),
                BrokerOutput::Warning(warning) => tracing::warn!("{warning}"),
            }
        }
        Ok(())
    }

    /// A stop is clean if the data is durable, whether a controller has granted it or not.
    fn finish(&self, reason: ShutdownReason) -> Result<()> {
        if let Some(epoch) = self.broker.clean_shutdown_epoch() {
            let directory = &self.data_directory;
            data_directory::write_clean_shutdown(directory, epoch, self.broker.closed_replicas())
                .with_context(|| format!("cannot record the clean stop in {}", directory.display()))?;
        } else if self.broker.lifecycle().epoch().is_some() {
            bail!("the broker has stopped, but not cleanly: {reason:?}");
        }

        ensure!(self.node.is_stop_requested, "the broker has stopped: {reason:?}");
        tracing::info!("the broker has stopped: {reason:?}");
        Ok(())
    }

    /// A real standby reports only when it has all of its primary's data.
    fn report_to_primaries(&self) -> Result<()> {
        let mut reports: BTreeMap<String, Vec<CaughtUp>> = BTreeMap::new();
        for replica in self.replicas.0.values() {
            if let ReplicaRole::Follower(primary) = &replica.role
                && let Some(address) = primary.address.clone()
            {
                reports.entry(address).or_default().push(CaughtUp {
                    topic: replica.partition.topic,
                    leader_epoch: replica.leader_epoch,
                    standby: primary.follower,
                    epoch: primary.follower_epoch,
                });
            }
        }

        // Each concurrent call needs a connection. So there is one call for each broker, however
        // many databases it leads, and the call ends before the next reports are due.
        for (address, reports) in reports {
            let message = Message::Application(encode(&AgentRequest::CaughtUp(reports))?);
            tokio::spawn(self.node.transport.clone().call(address, message, INTERVAL));
        }
        Ok(())
    }

    fn handle_requests(&mut self) {
        for (bytes, responder) in self.node.take_requests() {
            match self.handle_request(&bytes) {
                Ok(response) => responder.send(response),
                Err(error) => responder.refuse(error),
            }
        }
    }

    fn handle_request(&self, bytes: &[u8]) -> Result<Bytes> {
        match decode(bytes)? {
            AgentRequest::Routes => encode(&routes(self.broker.metadata_cache().image())),
            AgentRequest::CaughtUp(reports) => {
                reports.into_iter().for_each(|report| self.on_caught_up(report));
                Ok(Bytes::new())
            }
        }
    }

    fn on_caught_up(&self, CaughtUp { topic, leader_epoch, standby, epoch }: CaughtUp) {
        if let Some(replica) = self.replicas.0.get(&PartitionId::new(topic, 0))
            && let ReplicaRole::Leader(isr) = &replica.role
        {
            // This fails while one of the two has old metadata. A later report succeeds.
            let now = self.node.now();
            let _ = isr.on_follower_caught_up(now, standby, epoch, leader_epoch, Offset::ZERO);
        }
    }
}

fn routes(image: &MetadataImage) -> Routes {
    let routes = image.topics().iter().filter_map(|topic| {
        let partition = topic.partition(0)?;
        Some((topic.name().to_string(), (partition.leader.map(|id| id.0), partition.isr.len())))
    });
    routes.collect()
}

#[derive(Default)]
struct Replicas(BTreeMap<PartitionId, AssignedReplica>);

impl ReplicaStorage for Replicas {
    /// A real agent lists the databases that its server has.
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        expected: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        data_directory::remove_clean_shutdown(directory.path())?;
        Ok(expected.iter().copied().collect())
    }

    /// A real agent promotes its server here, or points it at the new primary. The servers must
    /// reject a primary with an older leader epoch, which may not know that it has been replaced.
    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
        }
        self.0.insert(replica.partition, replica.clone());
        Ok(())
    }

    /// A real agent deletes a database only if the reason says that it was deleted or moved. After
    /// a recovery, an unknown database may be the only copy.
    fn remove(
        &mut self,
        id: PartitionId,
        _: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        self.0.remove(&id);
        Ok(())
    }

    /// A real agent stops its server here, and waits until all its data is durable.
    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}
