//! What the controller does with a broker's reports about its storage.
//!
//! 1. **A hung broker is fenced,** because it takes no roles. It stays so until its storage
//!    returns. A measurement that hangs counts only once a role waits for it, and the jobs of a
//!    store's single topics do not count, because rule 6 covers them.
//! 2. **It is not fenced while another broker with replicas hangs or is down, even a dead one.**
//!    One bad topic can hang all storages, whose other partitions still work. The other brokers
//!    get a few seconds to report that.
//! 3. **It is not fenced if it is the only ISR member of a partition,** which would go offline.
//! 4. **A lack of space is stored in the metadata.** The leaders of the broker's replicas must know
//!    of it, or their commits would wait for a follower that stores nothing.
//! 5. **The [generations](watermarks) of a store's directories are stored before the node is
//!    unfenced, and then at most once in each session timeout.** A disk that is restored from an
//!    earlier snapshot is noticed.
//! 6. **A store's node loses its leaderships while it is [sick](crate::heartbeat::Sickness).** It
//!    can also offer a partition to followers whose states are further.
//!
//! Elections avoid a broker that hangs, is sick or is out of space. No shutdown waits for a hung or
//! sick broker.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::store_settings::{TRIMMING_PAUSED_CONFIG, is_trimming_paused};
use quorate_metadata::__private::watermarks;
use quorate_metadata::ConfigResource;
use quorate_metadata::balancing::OUT_OF_SPACE_CONFIG;
use quorate_protocol::extensions::{DiskReport, Extension, StoreReport};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{DirectoryId, MonoTime, NodeId, Offset};

use super::broker_settings::push_config;
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::config_record;
use crate::replication::hand_over;

/// Rule 2.
const FENCING_DELAY: Duration = Duration::from_secs(5);

/// Records the report of a valid heartbeat, and applies rule 4.
pub(super) fn handle_disk_report<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerHeartbeatRequest,
    received_at: MonoTime,
) -> Result<(), EarlyReturn> {
    let id = NodeId(request.broker_id);
    let report = DiskReport::find_in(&request.unknown_tags);
    let image = proposal.image().clone();
    proposal.managers_mut().disks.on_heartbeat(&image, id, report.as_ref(), received_at);

    let directories = report.iter().flat_map(|report| &report.out_of_space);
    let directories = directories.take(DiskReport::MAX_DIRECTORIES).map(ToString::to_string);
    let value = Vec::from_iter(directories).join(",");
    push_config(proposal, id, OUT_OF_SPACE_CONFIG, Some(&*value).filter(|ids| !ids.is_empty()))
}

/// Records what a node of a store reports, and applies rules 5 and 6.
pub(super) fn handle_store_report<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerHeartbeatRequest,
    received_at: MonoTime,
    is_fenced: bool,
) -> Result<(), EarlyReturn> {
    let id = NodeId(request.broker_id);
    let report = StoreReport::find_in(&request.unknown_tags);
    let Some(report) = report.filter(|_| watermarks::has_watermarks(proposal.image(), id)) else {
        return Ok(());
    };

    for request in report.hand_overs.iter().take(StoreReport::MAX_HAND_OVERS) {
        hand_over(proposal, id, request)?;
    }

    if report.doubts_metadata && !is_trimming_paused(proposal.image()) {
        let record =
            config_record(&ConfigResource::cluster(), TRIMMING_PAUSED_CONFIG, Some("true"));
        proposal.push_metadata(record)?;
    }

    // A late heartbeat must not lower a generation. An absent directory may return.
    let stored = watermarks::stored_generations(proposal.image(), id);
    let mut generations = stored.clone();
    for reported in report.generations.iter().take(StoreReport::MAX_ITEMS) {
        let directory = DirectoryId(reported.directory_id);
        match generations.iter_mut().find(|(known, _)| *known == directory) {
            Some((_, generation)) => *generation = reported.generation.max(*generation),
            None => generations.insert(0, (directory, reported.generation)),
        }
    }
    generations.truncate(StoreReport::MAX_ITEMS);

    let (image, now) = (proposal.image().clone(), proposal.now());
    let interval = proposal.managers().sessions.config().timeout;
    let time = (now, proposal.wall_time());
    let committed = proposal.stable_end();
    let stores = &mut proposal.managers_mut().disks.stores;
    stores.on_report(&image, id, &report, received_at, time);
    let applied = Offset::from_wire(request.current_metadata_offset);
    stores.judge(&image, id, applied, committed);

    let stored_at = stores.stored_at(id);
    let is_due = is_fenced || stored_at.is_none_or(|at| now.since(at) >= interval);
    if generations == stored || !is_due {
        return Ok(());
    }

    *stored_at = Some(now);
    let value = watermarks::format_generations(&generations);
    push_config(proposal, id, watermarks::GENERATIONS_CONFIG, Some(&value))
}

/// Rules 1 to 3.
pub(super) fn must_fence_hung_broker<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: NodeId,
    is_fenced: bool,
) -> bool {
    let (image, managers) = (proposal.image(), proposal.managers());
    let Some(hang_time) = managers.disks.harmful_hang_time(id, proposal.now()) else {
        return false;
    };

    let is_down = |other: NodeId| match image.broker(other) {
        Some(broker) if broker.is_worker() => false,
        Some(broker) => {
            broker.fenced
                || managers.isr_removals.is_leaving_isrs(other)
                || managers.disks.is_hung(other, proposal.now())
        }
        None => true,
    };
    let topics = image.topics();
    is_fenced
        || !(hang_time < FENCING_DELAY
            || topics.replica_holders().any(|other| other != id && is_down(other))
            || topics.leaders_on(id).any(|(_, partition)| partition.isr.len() == 1))
}
