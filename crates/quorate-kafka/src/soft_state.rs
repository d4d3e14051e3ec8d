//! The state of the active controller that is not replicated. It is lost with the leadership.

use quorate_controller::__private::UserLeaderState;
use quorate_controller::ManagerState;
use quorate_metadata::MetadataImage;
use quorate_types::MonoTime;

use crate::balancer::BalancerState;
use crate::config::ControllerConfig;
use crate::security::{ControllerMutationQuotaManager, TokenIdsBySecret};

/// The soft state of an active controller.
#[derive(Debug)]
pub struct SoftState {
    /// The state of the managers, such as the sessions of brokers.
    pub managers: ManagerState,
    /// The mutation quotas of users and clients.
    pub mutation_quota: ControllerMutationQuotaManager,
    /// The ids of delegation tokens by their secrets.
    pub token_secrets: TokenIdsBySecret,
    /// The balancer.
    pub balancer: BalancerState,
    pub(crate) user_state: UserLeaderState,
}

impl SoftState {
    /// The soft state of a new active controller.
    pub(crate) fn new(
        image: &MetadataImage,
        config: &ControllerConfig,
        now: MonoTime,
    ) -> SoftState {
        SoftState {
            managers: ManagerState::new(image, config.session_config(), now),
            mutation_quota: ControllerMutationQuotaManager::new(config.mutation_quota_window),
            token_secrets: TokenIdsBySecret::from_image(
                image,
                config.delegation_tokens.as_ref().map(|tokens| &tokens.secret_key),
            ),
            balancer: BalancerState::default(),
            user_state: UserLeaderState::new(now),
        }
    }
}
