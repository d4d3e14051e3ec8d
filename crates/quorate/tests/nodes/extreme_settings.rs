//! Every setting at zero and at its maximum: the node works, or its start names the setting.

use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::{Client, ConnectionConfig};
use quorate::health::HealthCheck;
use quorate::protocol::messages::ApiVersionsRequest;
use quorate::shards::WorkerSpec;
use quorate::types::NodeId;
use quorate::{BrokerSpec, ControllerSpec, ManagerClient, StartError};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::common::{DatalessBroker, StandaloneController, TIMEOUT};
use crate::manager::Claims;

trait Extremes: Sized {
    const BOTH: [Self; 2];
}

macro_rules! extremes {
    ($($kind:ty),*) => {
        $(impl Extremes for $kind {
            const BOTH: [$kind; 2] = [0, <$kind>::MAX];
        })*
    };
}
extremes!(u8, i16, i32, u32, i64, u64, usize);

impl Extremes for Duration {
    const BOTH: [Duration; 2] = [Duration::ZERO, Duration::MAX];
}

impl<T: Extremes + Copy> Extremes for Option<T> {
    const BOTH: [Option<T>; 2] = [Some(T::BOTH[0]), Some(T::BOTH[1])];
}

/// Gives a spec the extreme with an index.
type Setter<S> = fn(S, usize) -> S;

type Setting<S> = (&'static str, Setter<S>);

macro_rules! fields {
    ($spec:ty: $($($field:ident).+),* $(,)?) => {
        Vec::<Setting<$spec>>::from([$((stringify!($($field).+), (|mut spec, index| {
            spec.$($field).+ = Extremes::BOTH.into_iter().nth(index).unwrap();
            spec
        }) as fn($spec, usize) -> $spec)),*])
    };
}

macro_rules! shared_fields {
    ($spec:ty) => {
        fields!($spec:
            raft.election_timeout, raft.fetch_timeout, raft.request_timeout, raft.retry_backoff,
            raft.max_election_backoff, raft.fetch_max_wait, raft.failover_election_delay,
            raft.fetch_window, raft.leader_search_interval, raft.observer_session_timeout,
            raft.max_unpaced_replicas, raft.max_unflushed_appends, raft.max_fetch_bytes,
            raft.max_snapshot_fetch_bytes, log.segment_bytes, log.segment_ms,
            snapshots.max_bytes_between_snapshots, snapshots.expansion_factor,
            snapshots.max_interval, snapshots.retention.bytes, snapshots.retention.age_ms,
            snapshots.clean_every, limits.max_frame_bytes, limits.max_login_frame_bytes,
            limits.max_in_flight_per_connection, limits.max_unanswered_requests,
            limits.max_memory_bytes, limits.initial_response_bytes, limits.connect_timeout,
            limits.tls_handshake_timeout, limits.login_timeout, limits.idle_timeout,
            limits.tls_failure_delay, limits.max_accepted_connections,
            limits.quotas.max_connections, limits.quotas.max_creation_rate, limits.quotas.max_per_ip,
        )
    };
}

macro_rules! methods {
    ($spec:ty: $($name:literal => $method:ident),* $(,)?) => {
        Vec::<Setting<$spec>>::from([$(($name, (|spec, index| {
            spec.$method(Extremes::BOTH.into_iter().nth(index).unwrap())
        }) as fn($spec, usize) -> $spec)),*])
    };
}

/// `run` starts a node with one extreme setting, uses it and stops it.
async fn check_all<S: 'static, F>(settings: Vec<Setting<S>>, run: fn(Setter<S>, usize) -> F)
where
    F: Future<Output = Result<(), StartError>> + Send + 'static,
{
    let mut failures = Vec::new();
    for some in settings.chunks(4) {
        let mut cases = JoinSet::new();
        for (setting, index) in some.iter().flat_map(|setting| [(*setting, 0), (*setting, 1)]) {
            let name = setting.0.rsplit('.').next().unwrap().trim();
            let case = tokio::spawn(timeout(TIMEOUT, run(setting.1, index)));
            cases.spawn(async move {
                match case.await {
                    Ok(Ok(Ok(()))) => None,
                    Ok(Ok(Err(error))) if error.to_string().contains(name) => None,
                    other => {
                        Some(format!("{name} at {}: {other:?}", ["zero", "its maximum"][index]))
                    }
                }
            });
        }
        failures.extend(cases.join_all().await.into_iter().flatten());
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_of_a_controller() {
    let own = fields!(ControllerSpec:
        config.num_partitions, config.default_replication_factor, config.max_program_level,
        config.broker_session_timeout, config.broker_heartbeat_interval, config.max_idle_interval,
        config.leader_imbalance_check_interval, config.unclean_election_interval,
        config.unclean_recovery_timeout, config.replace_after, config.mutation_quota_window,
    );

    check_all(
        [shared_fields!(ControllerSpec), own].concat(),
        |set: Setter<ControllerSpec>, index| async move {
            let data = tempfile::tempdir().unwrap();
            let spec = ControllerSpec::standalone(data.path().join("controller"), "127.0.0.1:0")?;
            let controller = set(spec, index).start().await?;

            let address = controller.address().to_string();
            let broker = BrokerSpec::new(NodeId(11), data.path().join("broker"), &address)?;
            let broker = DatalessBroker::start(broker.with_address("broker")).await.unwrap();
            AdminClient::new(&address).unwrap().pause_balancer().await.unwrap();

            broker.shutdown().await.unwrap();
            controller.shutdown().await.unwrap();
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_of_a_broker() {
    let own = fields!(BrokerSpec: directory_failure_timeout, max_replica_lag_time);
    let methods = methods!(BrokerSpec:
        "heartbeat interval" => with_heartbeat_interval,
        "shutdown timeout" => with_shutdown_timeout,
        "weight" => with_weight,
    );

    check_all(
        [shared_fields!(BrokerSpec), own, methods].concat(),
        |set: Setter<BrokerSpec>, index| async move {
            let controller = StandaloneController::start(|spec| spec).await;
            let directory = controller.directory.path().join("broker");
            let spec = BrokerSpec::new(NodeId(11), directory, &controller.address)?;
            let broker = DatalessBroker::start(set(spec.with_address("broker"), index)).await?;

            AdminClient::new(&controller.address).unwrap().pause_balancer().await.unwrap();

            // Without any time, a stop cannot be clean, and says so.
            if let Err(error) = broker.shutdown().await {
                assert!(index == 0 && error.to_string().contains("closed in time"), "{error}");
            }
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_of_a_worker() {
    let methods = methods!(WorkerSpec:
        "weight" => with_weight,
        "max_shards" => with_max_shards,
        "call timeout" => with_call_timeout,
        "prepare timeout" => with_prepare_timeout,
        "leave timeout" => with_leave_timeout,
        "max_concurrent_calls" => with_max_concurrent_calls,
    );

    check_all(methods, |set: Setter<WorkerSpec>, index| async move {
        let controller = StandaloneController::start(|spec| spec).await;
        let spec = WorkerSpec::new(&controller.address)?.with_address("worker");
        let worker = set(spec, index).start(crate::shards::Recorder::faultless("worker")).await?;

        let admin = AdminClient::new(&controller.address).unwrap();
        admin.create_single_owner_topic("t", 2).await.unwrap();
        drop(worker.leave().await);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_timeout_of_a_client() {
    let controller = StandaloneController::start(|spec| spec).await;
    let address = &controller.address;

    for limit in Duration::BOTH {
        // A call with no time may fail, but must end.
        let admin = AdminClient::new(address).unwrap().with_timeout(limit);
        let paused = admin.pause_balancer().await;
        let _ = admin.transfer_leader(None).await;
        let backup =
            admin.backup(controller.directory.path().join(limit.as_secs().to_string())).await;

        let client =
            Client::connect_lazily(address, ConnectionConfig::with_timeout(limit)).unwrap();
        let versions = client.send_with_retries(&ApiVersionsRequest::default(), |_| false).await;
        let _ = client.metadata().await;
        let _ = client.committed_metadata_end(client.cluster_id().unwrap_or(""), limit).await;

        let manager = ManagerClient::<Claims>::new(address).unwrap().with_timeout(limit);
        assert!(manager.call(&"name".to_owned()).await.is_err(), "there is no manager");

        let check = HealthCheck::new(address).with_timeout(limit);
        let health = check.with_certificate_warning_period(limit).cluster().await;

        let works = [paused.is_ok(), backup.is_ok(), versions.is_ok(), health.cluster_id.is_some()];
        assert!(limit.is_zero() || works == [true; 4], "{works:?}");
    }
}
