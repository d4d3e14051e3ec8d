//! BrokerRegistration registers a new process of a broker, or updates the registration.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::quorate_version;
use quorate_metadata::__private::store_nodes::{LOGS_FEATURE, STATES_FEATURE, kind_of};
use quorate_metadata::__private::store_settings::PEERS_LABEL;
use quorate_metadata::__private::watermarks;
use quorate_metadata::balancing::{
    REGISTERED_LABELS_CONFIG, broker_resource, check_config, check_worker_sizes, parse_labels,
};
use quorate_metadata::shards::WorkerInfo;
use quorate_metadata::{BrokerRegistration, Features, MetadataImage, MetadataVersion};
use quorate_protocol::extensions::{BrokerLabels, Extension, WorkerRegistration};
use quorate_protocol::messages::{ApiKey, BrokerRegistrationRequest, BrokerRegistrationResponse};
use quorate_types::{
    Address, BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, KRaftVersion, NodeId,
};

use super::ClusterControlManager;
use super::broker_settings::{push_config, push_registered_settings, requested_configs};
use super::listeners::check_listener;
use super::program_level::check_program_level;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::records::{RegistrationRecordFields, register_broker_record};
use crate::replication::IsrRemovalReason;

/// Kafka 4.4 has fewer than ten features.
const MAX_FEATURES: usize = 64;

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Handles BrokerRegistration. `version` is the API version of the request, and `kraft_version`
    /// is the quorum's finalized level.
    ///
    /// The request must pass these checks, in this order. If a check fails, nothing is written, the
    /// response contains the error code, and the [`RejectionLog`](crate::RejectionLog) the reason.
    ///
    /// 1. The cluster id is that of this cluster.
    /// 2. No other process with this broker id has an active session, unless that process is fenced
    ///    and the request presents its epoch from the clean-shutdown file.
    /// 3. The broker does not migrate from ZooKeeper.
    /// 4. The broker's directory ids are valid and unique, also among all brokers. A worker has no
    ///    directories. A worker needs the feature for tables, an id that has no replicas, and an
    ///    address that is not a wildcard. Its labels, address and rack have limited sizes.
    /// 5. The broker's listeners are complete, and its own labels and weight are valid.
    /// 6. The broker's range for each feature includes the finalized level, and there is a range
    ///    for `metadata.version`.
    /// 7. Features without a range are not finalized.
    /// 8. A new node of a store has states if the other nodes do, unless a label tells it from
    ///    them.
    ///
    /// A new process starts fenced. Its epoch is the first offset of the batch that registers it.
    /// Before that the previous process leaves the ISRs, which may take several steps. A process
    /// that registers again keeps its epoch and its state.
    pub fn handle_broker_registration(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &BrokerRegistrationRequest,
        version: i16,
        kraft_version: KRaftVersion,
    ) -> Result<BrokerRegistrationResponse, EarlyReturn> {
        proposal.allow_split();
        let id = NodeId(request.broker_id);

        if request.cluster_id == self.cluster_id
            && let Some(registered) = proposal.image().broker(id)
            && registered.incarnation != IncarnationId(request.incarnation_id)
        {
            proposal.managers_mut().assignment_senders.on_new_process(id);
        }

        // Every step checks the request, because the previous process may have returned meanwhile.
        if let Err(error) = self.check_broker_registration(proposal, request, kraft_version) {
            let error_code = reject_registration(proposal, request, error);
            return Ok(BrokerRegistrationResponse { error_code, ..Default::default() });
        }

        let fields = match proposal.image().broker(id) {
            Some(same) if same.incarnation == IncarnationId(request.incarnation_id) => {
                // Kafka accepts this too. The warning needs no rate limit, because each
                // registration also has to write a record.
                if same.in_controlled_shutdown {
                    tracing::warn!(
                        target: "quorate.brokers",
                        "broker {id} has registered with the incarnation id of its controlled \
                         shutdown, so it cannot lead or join an ISR; restart it with a new id"
                    );
                }

                RegistrationRecordFields {
                    epoch: same.epoch,
                    fenced: same.fenced,
                    in_controlled_shutdown: same.in_controlled_shutdown,
                    // Keep the registered session timeout, on which the worker's lease relies.
                    worker: same.worker.as_deref().map(Into::into),
                }
            }
            previous => {
                // A broker remembers its epoch only if it has synced its logs and stopped cleanly.
                let is_clean = version >= 3
                    && previous
                        .is_some_and(|broker| broker.epoch.0 == request.previous_broker_epoch);
                let reason = if is_clean || notices_lost_entries(proposal.image(), request) {
                    IsrRemovalReason::Clean
                } else {
                    IsrRemovalReason::Unclean
                };
                let epoch = BrokerEpoch(proposal.next_offset().0);

                // The new process must not be registered before the last step: it could be elected
                // for a partition whose records it has lost.
                let from = proposal.progress().copied().unwrap_or_default();
                if let Some(cursor) = self.replication.remove_broker(proposal, id, reason, from)? {
                    return Err(proposal.pause(cursor));
                }

                let worker = WorkerRegistration::find_in(&request.unknown_tags).map(|worker| {
                    let mut worker = WorkerInfo::from(worker);
                    worker.session_timeout = proposal.managers().sessions.config().timeout;
                    WorkerRegistration::from(&worker)
                });
                RegistrationRecordFields {
                    epoch,
                    fenced: true,
                    in_controlled_shutdown: false,
                    worker,
                }
            }
        };

        let metadata_version = proposal.image().features().metadata_version();
        let broker_epoch = fields.epoch.0;
        tracing::debug!(
            target: "quorate.requests",
            step = "decided",
            broker = id.0,
            base = proposal.next_offset().0,
            "broker {id} is registered with epoch {broker_epoch}"
        );

        // The previous process stored no watermarks, so the generations are outdated.
        if proposal.image().broker(id).is_some()
            && !watermarks::has_watermarks(proposal.image(), id)
        {
            push_config(proposal, id, watermarks::GENERATIONS_CONFIG, None)?;
        }
        proposal.push_metadata(register_broker_record(request, fields, metadata_version))?;
        push_registered_settings(proposal, request)?;
        proposal.managers_mut().rejections.on_registered(IncarnationId(request.incarnation_id));
        Ok(BrokerRegistrationResponse { broker_epoch, ..Default::default() })
    }

    fn check_broker_registration(
        &self,
        proposal: &Proposal<'_, C>,
        request: &BrokerRegistrationRequest,
        kraft_version: KRaftVersion,
    ) -> Result<(), ApiError> {
        let id = NodeId(request.broker_id);
        let image = proposal.image();

        if request.cluster_id != self.cluster_id {
            let message =
                format!("this is cluster {:?}, not {:?}", self.cluster_id, request.cluster_id);
            return Err(ApiError::new(ErrorCode::InconsistentClusterId, message));
        }
        if request.broker_id < 0 {
            return Err(ApiError::new(ErrorCode::InvalidRequest, "a negative broker id"));
        }

        if let Some(existing) = image.broker(id)
            && existing.incarnation != IncarnationId(request.incarnation_id)
            && proposal.managers().sessions.is_alive(id, existing.epoch, proposal.now())
            && !has_stopped_cleanly(existing, request)
        {
            let message =
                format!("another process with an active session is registered as broker {id}");
            return Err(ApiError::new(ErrorCode::DuplicateBrokerRegistration, message));
        }

        if request.is_migrating_zk_broker {
            let message = "migration from ZooKeeper is not supported";
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message));
        }

        if let Some(worker) = WorkerRegistration::find_in(&request.unknown_tags) {
            check_worker(image, request, &worker)?;
        } else if image.features().metadata_version().has_directories() {
            check_log_dirs(image, request)?;
        }
        for listener in &request.listeners {
            let protocol = listener.security_protocol;
            check_listener(&listener.name, &listener.host, listener.port, protocol)?;
        }
        for (key, value) in requested_configs(request) {
            // A node may keep a value that an earlier release has accepted.
            let stored = image.configs().get(&broker_resource(id), key);
            let Some(value) = value.filter(|value| Some(value.as_str()) != stored) else {
                continue;
            };
            check_config(Some(id), key, &value).map_err(|error| {
                ApiError::new(ErrorCode::InvalidRegistration, format!("{key}: {error}"))
            })?;
        }
        check_supported_features(image, request, kraft_version)?;
        check_store_kind(image, request)
    }
}

/// A node with states and one without cannot replicate to each other. Only a label can keep them in
/// separate pools. A node that has run as this kind before is accepted, or it could not restart.
fn check_store_kind(
    image: &MetadataImage,
    request: &BrokerRegistrationRequest,
) -> Result<(), ApiError> {
    let id = NodeId(request.broker_id);
    let mut features = request.features.iter().map(|feature| feature.name.as_str());
    let Some(kind) = features.find(|name| [LOGS_FEATURE, STATES_FEATURE].contains(name)) else {
        return Ok(());
    };
    let is_other_kind = |node: &&BrokerRegistration| kind_of(node).is_some_and(|it| it != kind);
    if watermarks::has_watermarks(image, id)
        && image.broker(id).is_some_and(|it| !is_other_kind(&it))
    {
        return Ok(());
    }

    let is_in_use = |node: &&BrokerRegistration| {
        !node.fenced || image.topics().broker_counts(node.id).replicas > 0
    };
    let others = Vec::from_iter(image.brokers().filter(is_other_kind).filter(is_in_use));
    let is_separating = |(key, value): (&String, &String)| {
        let has_label = |id| image.broker_settings(id).labels.get(key) == Some(value);
        key != PEERS_LABEL && !others.iter().any(|other| has_label(other.id))
    };
    let labels = BrokerLabels::find_in(&request.unknown_tags).and_then(|own| own.labels);
    let labels = labels.and_then(|text| parse_labels(&text).ok()).unwrap_or_default();
    let Some(other) = others.first().filter(|_| !labels.iter().any(is_separating)) else {
        return Ok(());
    };

    let start = if kind == LOGS_FEATURE { "States::start" } else { "Store::start" };
    let message = format!(
        "{start} has started broker {}, so the two cannot share a partition; start this node in the \
         same way, or give it a label of its own and each topic a quorate.placement.pool",
        other.id
    );
    Err(ApiError::new(ErrorCode::InvalidRegistration, message))
}

/// Whether the earlier process has left watermarks, with which the new one compares its logs.
fn notices_lost_entries(image: &MetadataImage, request: &BrokerRegistrationRequest) -> bool {
    let id = NodeId(request.broker_id);
    request.features.iter().any(|feature| feature.name == watermarks::FEATURE)
        && watermarks::has_watermarks(image, id)
        && !watermarks::stored_generations(image, id).is_empty()
}

/// Records why a registration is rejected, and returns the error code for the response.
fn reject_registration<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerRegistrationRequest,
    error: ApiError,
) -> ErrorCode {
    let id = NodeId(request.broker_id);
    let now = proposal.now();
    if error.code == ErrorCode::DuplicateBrokerRegistration {
        proposal.managers_mut().shards.on_duplicate_registration(id, now);
    }

    // Our brokers list the feature for tables only after they have found a manager in the log, and
    // a worker can arrive before a new cluster has finalized that feature.
    let lists_tables = request.features.iter().any(|feature| feature.name == Features::TABLES);
    let is_early = if WorkerRegistration::find_in(&request.unknown_tags).is_some() {
        !proposal.image().features().has_tables()
    } else {
        !lists_tables && quorate_version::has_program_level(proposal.image())
    };
    if error.code == ErrorCode::UnsupportedVersion && is_early {
        let process = IncarnationId(request.incarnation_id);
        return proposal.managers_mut().rejections.record_expected(now, id, process, error);
    }
    proposal.reject(ApiKey::BrokerRegistration, id, error)
}

/// Whether the request proves that the registered process is gone, although its session is active.
///
/// A broker writes its epoch to the clean-shutdown file only after it has stopped serving, so a
/// copy of a running broker's directory lacks that epoch. The proof works once, because the
/// registration changes the epoch. A worker has no such file, and its lease relies on the session.
///
/// `in_controlled_shutdown` is not required: a broker that leads nothing stops without that flag.
fn has_stopped_cleanly(existing: &BrokerRegistration, request: &BrokerRegistrationRequest) -> bool {
    existing.fenced
        && existing.holds_replicas()
        && existing.epoch.0 == request.previous_broker_epoch
}

fn check_worker(
    image: &MetadataImage,
    request: &BrokerRegistrationRequest,
    worker: &WorkerRegistration,
) -> Result<(), ApiError> {
    // Kafka's controllers would mistake a worker for a broker, and honour no lease.
    if !image.features().has_tables() {
        let message = format!("a worker needs the feature {}", Features::TABLES);
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }

    let id = NodeId(request.broker_id);
    let has_replicas = !image.is_worker(id) && image.topics().broker_counts(id).replicas > 0;
    if has_replicas || !request.log_dirs.is_empty() {
        let message = format!("broker {id} has replicas or directories, so it cannot be a worker");
        return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    }

    // A router that connects to a wildcard reaches its own machine.
    if Address::is_wildcard(&worker.address) {
        let message = format!("the address of worker {id} is a wildcard");
        return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    }

    // A process that registers again keeps its first address and labels, whatever it requests.
    let incarnation = IncarnationId(request.incarnation_id);
    let same_process = image.broker(id).filter(|broker| broker.incarnation == incarnation);
    let info = match same_process.and_then(|broker| broker.worker.as_deref()) {
        Some(stored) => stored.clone(),
        None => WorkerInfo::from(worker.clone()),
    };

    // A worker may keep what an earlier release has accepted.
    let own = BrokerLabels::find_in(&request.unknown_tags).unwrap_or_default();
    let stored_labels = image.configs().get(&broker_resource(id), REGISTERED_LABELS_CONFIG);
    let is_unchanged = image.broker(id).zip(image.worker(id)).is_some_and(|(broker, stored)| {
        (&stored.labels, &stored.address) == (&info.labels, &info.address)
            && stored_labels == own.labels.as_deref()
            && broker.rack.as_deref() == request.rack.as_deref()
    });
    if is_unchanged {
        return Ok(());
    }

    check_worker_sizes(&info, &own, request.rack.as_deref()).map_err(|error| {
        ApiError::new(ErrorCode::InvalidRegistration, format!("worker {id}: {error}"))
    })
}

/// Partitions name the directories of their replicas by id, so each id must mean one directory in
/// the whole cluster (KIP-858).
fn check_log_dirs(
    image: &MetadataImage,
    request: &BrokerRegistrationRequest,
) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    if request.log_dirs.is_empty() {
        return reject("the registration has no log directory".to_string());
    }

    let mut seen = BTreeSet::new();
    for directory in &request.log_dirs {
        if directory.is_reserved() || DirectoryId(*directory).is_placeholder() {
            return reject(format!("directory id {directory} is reserved"));
        }
        if !seen.insert(directory) {
            return reject(format!("directory {directory} is listed twice"));
        }
    }

    for other in image.brokers().filter(|broker| broker.id.0 != request.broker_id) {
        if let Some(shared) = other.directories.iter().find(|known| seen.contains(&known.0)) {
            return reject(format!("directory {shared} belongs to broker {}", other.id));
        }
    }
    Ok(())
}

/// A broker that does not support a finalized level could not read the log.
fn check_supported_features(
    image: &MetadataImage,
    request: &BrokerRegistrationRequest,
    kraft_version: KRaftVersion,
) -> Result<(), ApiError> {
    let finalized = |name: &str| match name {
        MetadataVersion::FEATURE => image.features().metadata_version().level(),
        Features::KRAFT => kraft_version.0,
        other => image.features().level(other),
    };

    // Features that the cluster does not know are stored too, and copied with the registration.
    if request.features.len() > MAX_FEATURES {
        let message = format!("the registration has more than {MAX_FEATURES} features");
        return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    }

    let mut missing: BTreeSet<&str> = image.features().iter().map(|(name, _)| name).collect();
    missing.insert(Features::KRAFT);

    check_program_level(image, &request.features)?;
    missing.remove(Features::PROGRAM);

    // Kafka's brokers can run at any level, and an earlier release of ours stops when it reads it.
    missing.remove(Features::VERSION);

    for feature in request.features.iter().filter(|feature| feature.name != Features::PROGRAM) {
        let min = feature.min_supported_version;
        let max = feature.max_supported_version;
        check_finalized_level(&feature.name, finalized(&feature.name), min..=max)?;
        missing.remove(feature.name.as_str());
    }

    if !request.features.iter().any(|feature| feature.name == MetadataVersion::FEATURE) {
        let message = "the registration has no range for metadata.version";
        return Err(ApiError::new(ErrorCode::InvalidRegistration, message));
    }

    // A broker that does not know a feature supports only its level 0, which is "off".
    missing.into_iter().try_for_each(|name| check_finalized_level(name, finalized(name), 0..=0))
}

fn check_finalized_level(
    name: &str,
    level: i16,
    supported: RangeInclusive<i16>,
) -> Result<(), ApiError> {
    if supported.contains(&level) {
        return Ok(());
    }

    let min = supported.start();
    let max = supported.end();
    let message = format!("{name} is finalized at {level}, the broker supports {min} to {max}");
    Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
}
