//! Upgrades of `kraft.version`: UpdateFeatures requests them, but Raft executes them.
//!
//! 1. Raft validates the upgrade. If it rejects it, nothing is changed.
//! 2. The engine updates the other features, all or none.
//! 3. If that succeeds, Raft appends the version and the voters to the log.
//! 4. The response is sent when they are committed, or with NOT_CONTROLLER if the leadership
//!    changes before.

use std::collections::BTreeMap;

use quorate_controller::__private::{
    DOWNGRADE_TO_NEWER_MESSAGE, UNKNOWN_UPGRADE_TYPE_MESSAGE, UPGRADE_TO_OLDER_MESSAGE,
    check_feature_support, invalid_feature_update, take_kraft_version_update,
};
use quorate_controller::ApiError;
use quorate_engine::CommandId;
use quorate_metadata::Features;
use quorate_node::io::Now;
use quorate_node::replica::Replica;
use quorate_node::responder::Responder;
use quorate_protocol::messages::Response;
use quorate_protocol::messages::update_features::{
    FeatureUpdateKey, UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use quorate_raft::UpgradeError;
use quorate_types::{Epoch, ErrorCode, KRaftVersion, Offset};

use super::published_state::ControllerView;
use crate::codec::KafkaCodec;

/// The upgrade type that may only raise a level.
const UPGRADE: i8 = 1;

/// The valid upgrade types: upgrade, safe downgrade, unsafe downgrade.
const UPGRADE_TYPES: std::ops::RangeInclusive<i8> = UPGRADE..=3;

/// An upgrade that waits for the engine's response to the other features.
#[derive(Debug, Clone, Copy)]
struct KRaftVersionUpgrade {
    epoch: Epoch,
    version: KRaftVersion,
    validate_only: bool,
    /// The number of updates of `kraft.version` in the request. Up to API version 1 each has a
    /// result.
    update_count: usize,
}

/// A response that waits for its commit.
#[derive(Debug)]
struct PendingResponse {
    end: Offset,
    to: Responder,
    response: UpdateFeaturesResponse,
}

/// The upgrades in progress.
#[derive(Debug, Default)]
pub(super) struct KRaftVersionUpgrades {
    waiting_for_engine: BTreeMap<CommandId, KRaftVersionUpgrade>,
    waiting_for_commit: Vec<PendingResponse>,
}

impl KRaftVersionUpgrades {
    /// Removes the update of `kraft.version` from a request and validates it. It continues when the
    /// engine has responded to command `id`.
    ///
    /// # Errors
    /// The response if Raft rejects the upgrade.
    pub(super) fn begin(
        &mut self,
        now: Now,
        id: CommandId,
        request: &mut UpdateFeaturesRequest,
        replica: &mut Replica<KafkaCodec>,
    ) -> Result<(), UpdateFeaturesResponse> {
        // The engine rejects the whole request if it is not active.
        let Some(epoch) = replica.engine.active_epoch() else {
            return Ok(());
        };

        let updates = request.feature_updates.len();
        let Some(update) = take_kraft_version_update(request) else {
            return Ok(());
        };

        let to = KRaftVersion(update.max_version_level);
        let upgrade = KRaftVersionUpgrade {
            epoch,
            version: to,
            validate_only: request.validate_only,
            update_count: updates - request.feature_updates.len(),
        };
        check_upgrade(now, upgrade, &update, replica)?;
        self.waiting_for_engine.insert(id, upgrade);
        Ok(())
    }

    /// Continues the upgrade after the engine's response. Returns the response unless it has to
    /// wait.
    ///
    /// # Errors
    /// The response if Raft rejects the upgrade now.
    pub(super) fn on_engine_response(
        &mut self,
        now: Now,
        id: CommandId,
        to: &Responder,
        response: Response,
        replica: &mut Replica<KafkaCodec>,
    ) -> Result<Option<Response>, UpdateFeaturesResponse> {
        let Some(upgrade) = self.waiting_for_engine.remove(&id) else {
            return Ok(Some(response));
        };
        let Response::UpdateFeatures(mut response) = response else {
            return Ok(Some(response));
        };
        if !response.error_code.is_none() {
            return Ok(Some(response.into()));
        }

        if to.api_version() <= 1 {
            let result = UpdatableFeatureResult {
                feature: Features::KRAFT.to_owned(),
                ..Default::default()
            };
            response.results.extend(std::iter::repeat_n(result, upgrade.update_count));
        }

        if upgrade.validate_only || replica.quorum.raft().kraft_version() == upgrade.version {
            return Ok(Some(response.into()));
        }

        let KRaftVersionUpgrade { epoch, version, .. } = upgrade;
        let upgraded = replica.quorum.upgrade_kraft_version(now, epoch, version, false);
        if let Err(error) = upgraded {
            return Err(kraft_version_upgrade_error(&error, version));
        }

        // The response waits for the commit, because a new leader may not have the record.
        self.waiting_for_commit.push(PendingResponse {
            end: replica.quorum.raft().log_end(),
            to: to.clone(),
            response,
        });
        Ok(None)
    }

    /// The engine has rejected the other features.
    pub(super) fn cancel(&mut self, id: CommandId) {
        self.waiting_for_engine.remove(&id);
    }

    /// Takes the responses of the upgrades whose records are before `high_watermark`.
    pub(super) fn take_committed(&mut self, high_watermark: Offset) -> Vec<(Responder, Response)> {
        let committed =
            self.waiting_for_commit.extract_if(.., |upgrade| upgrade.end <= high_watermark);
        committed.map(|pending| (pending.to, pending.response.into())).collect()
    }

    /// Takes the clients of all upgrades that wait for their commit.
    pub(super) fn take_uncommitted(&mut self) -> Vec<Responder> {
        self.waiting_for_commit.drain(..).map(|pending| pending.to).collect()
    }
}

fn check_upgrade(
    now: Now,
    upgrade: KRaftVersionUpgrade,
    update: &FeatureUpdateKey,
    replica: &mut Replica<KafkaCodec>,
) -> Result<(), UpdateFeaturesResponse> {
    let KRaftVersionUpgrade { epoch, version: to, .. } = upgrade;
    let from = replica.quorum.raft().kraft_version();
    let reject =
        |reason: &str| Err(error_response(invalid_feature_update(Features::KRAFT, to.0, reason)));

    let is_upgrade = update.upgrade_type == UPGRADE;
    if !UPGRADE_TYPES.contains(&update.upgrade_type) {
        return reject(UNKNOWN_UPGRADE_TYPE_MESSAGE);
    }

    let view = ControllerView { replica, image: replica.engine.state() };
    check_feature_support(view.controller(), view.image, &view.voter_ids(), &update.feature, to.0)
        .or_else(|error| reject(&error.to_string()))?;

    if to < from {
        return reject(if is_upgrade {
            UPGRADE_TO_OLDER_MESSAGE
        } else {
            "Can't downgrade the version of this feature."
        });
    }
    if to > from && !is_upgrade {
        return reject(DOWNGRADE_TO_NEWER_MESSAGE);
    }

    replica
        .quorum
        .upgrade_kraft_version(now, epoch, to, true)
        .map_err(|error| kraft_version_upgrade_error(&error, to))
}

fn error_response(error: ApiError) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse {
        error_code: error.code,
        error_message: error.message,
        ..Default::default()
    }
}

fn kraft_version_upgrade_error(error: &UpgradeError, to: KRaftVersion) -> UpdateFeaturesResponse {
    error_response(match error {
        UpgradeError::NotLeader => ErrorCode::NotController.into(),
        other => invalid_feature_update(
            Features::KRAFT,
            to.0,
            &format!("The quorum rejects it: {other}."),
        ),
    })
}
