//! Asks stock brokers for the logs that the controller does not know.

use std::collections::BTreeMap;

use quorate::__private::StockBroker;
use quorate::client::ConnectionConfig;
use quorate::metadata::PartitionId;
use quorate::protocol::messages::describe_offline_partitions::ActiveBroker;
use quorate::types::{LeaderEpoch, NodeId, TopicId};
use quorate_controller::__private::{BrokerLogError, WantedLog};

use super::proposal::{ComparedPartition, Replica};
use crate::output;

const LOGS_PER_READ: usize = 1_000;

/// The logs that one broker is asked for, and the places for the results.
#[derive(Default)]
struct Unread<'a> {
    logs: Vec<WantedLog>,
    replicas: Vec<&'a mut Replica>,
}

/// Reads the unreported logs from the active brokers that have a Kafka listener.
pub fn read_missing_logs(
    partitions: &mut [ComparedPartition],
    brokers: &BTreeMap<i32, ActiveBroker>,
    listener: Option<&str>,
    config: &ConnectionConfig,
) {
    let mut by_broker: BTreeMap<i32, Unread<'_>> = BTreeMap::new();
    for ComparedPartition { state, replicas } in partitions {
        for replica in replicas.iter_mut().filter(|replica| replica.needs_read()) {
            let unread = by_broker.entry(replica.id()).or_default();
            unread.replicas.push(replica);
            unread.logs.push(WantedLog {
                id: PartitionId::new(TopicId(state.topic_id), state.index),
                topic: state.topic.as_str().into(),
                leader_epoch: LeaderEpoch(state.leader_epoch),
            });
        }
    }

    // All frozen brokers together cost one timeout.
    std::thread::scope(|scope| {
        for (id, mut unread) in by_broker {
            let Some(broker) = brokers.get(&id).filter(|broker| !broker.listeners.is_empty())
            else {
                continue;
            };
            scope.spawn(move || {
                if let Err(error) = read_broker(broker, listener, config, &mut unread) {
                    for replica in unread.replicas.into_iter().filter(|it| it.log.is_err()) {
                        replica.log = Err(format!("the request failed: {error}"));
                    }
                }
            });
        }
    });
}

fn read_broker(
    broker: &ActiveBroker,
    listener: Option<&str>,
    config: &ConnectionConfig,
    unread: &mut Unread<'_>,
) -> Result<(), BrokerLogError> {
    let (id, total) = (broker.broker_id, unread.logs.len());
    let show_progress = |done: usize| {
        output::print_status(format_args!("broker {id}: read {done} of {total} logs"))
    };
    show_progress(0);
    let configs = std::slice::from_ref(config);
    let mut broker =
        StockBroker::connect(NodeId(id), &broker.listeners, listener, configs, &unread.logs)?;

    let mut done = 0;
    for batch in unread.logs.chunks(LOGS_PER_READ) {
        for (log, replica) in broker.read(batch)?.into_iter().zip(&mut unread.replicas[done..]) {
            if let Ok(log) = &log {
                replica.state.start = log.start.0;
            }
            replica.log = log.map(|log| log.epochs).map_err(|error| error.to_string());
        }
        done += batch.len();
        show_progress(done);
    }
    Ok(())
}
