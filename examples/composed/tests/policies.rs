//! A driver's own detectors for crashed and sick brokers, and a manager's own elections.

use quorate_broker::BrokerInput;
use quorate_controller::manager::{Manager, ManagerHarness, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerTask};
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::Cluster;

fn start() -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(1)?;
    cluster.run_for(10)?;
    cluster.create_index("books", "title")?;
    cluster.check_isrs(&[11, 12, 13])?;
    Ok(cluster)
}

#[test]
fn a_reported_crash_fences_the_broker_at_once() -> anyhow::Result<()> {
    let mut cluster = start()?;
    let id = NodeId(11);
    let now = cluster.now;
    cluster.brokers.remove(&id.0);

    for controller in cluster.controllers.nodes.values_mut() {
        if let Some(broker) = controller.image().broker(id).cloned()
            && let Some(soft) = controller.soft_state_mut()
        {
            soft.managers.sessions.on_broker_crashed(&broker, now);
            controller.make_task_due(ControllerTask::FenceStaleBrokers);
        }
    }
    cluster.step()?;
    cluster.check_isrs(&[12, 13])
}

#[test]
fn a_broker_stays_fenced_for_as_long_as_it_wants() -> anyhow::Result<()> {
    let mut cluster = start()?;
    for (is_wanted, isr) in [(true, &[12, 13][..]), (false, &[11, 12, 13])] {
        let broker = &mut cluster.brokers.get_mut(&11).unwrap().broker;
        broker.handle(cluster.now, BrokerInput::WantFence(is_wanted));
        for seconds in [1, 12] {
            cluster.run_for(seconds)?;
            cluster.check_isrs(isr)?;
        }
    }
    Ok(())
}

/// Creates the topics in its first call.
struct Elector;

impl Manager for Elector {
    type Request = (String, i32);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (topic, leader): Self::Request) -> Result<(), ApiError> {
        if tx.image().topics().is_empty() {
            tx.create_topic(
                &TopicSpec::new("t", 1, 3).with_config("unclean.leader.election.enable", "true"),
            )?;
            tx.create_topic(&TopicSpec::single_owner("shards", 1))?;
        }
        tx.elect_leader(&topic, 0, NodeId(leader))
    }
}

#[test]
fn a_manager_elects_only_an_active_in_sync_replica() {
    let partition = |harness: &ManagerHarness<_>| {
        harness.image().topics().by_name("t").unwrap().partition(0).unwrap()
    };
    let mut harness = ManagerHarness::new(Elector, 3);
    harness.add_worker(NodeId(9), &[]);
    for leader in [1, 2, 3] {
        harness.call_with_retry(&("t".into(), leader)).unwrap();
        assert_eq!(partition(&harness).leader, Some(NodeId(leader)));
        assert_eq!(partition(&harness).isr.len(), 3);
    }

    // Broker 1 is fenced, and broker 2 is active but out of sync.
    harness.fence_broker(NodeId(1));
    harness.fence_broker(NodeId(2));
    harness.unfence_broker(NodeId(2));
    let before = partition(&harness);
    for leader in [1, 2, 7] {
        let error = harness.call(&("t".into(), leader)).unwrap_err();
        assert_eq!(error.code, ErrorCode::EligibleLeadersNotAvailable);
    }
    assert_eq!(harness.call(&("shards".into(), 9)).unwrap_err().code, ErrorCode::InvalidRequest);
    assert_eq!(partition(&harness), before);
}
