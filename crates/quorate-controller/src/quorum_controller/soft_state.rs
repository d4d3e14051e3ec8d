//! The state of the active controller that is not replicated. It is lost with the leadership.

use quorate_metadata::MetadataImage;
use quorate_types::MonoTime;

use crate::balancer::BalancerState;
use crate::client_quotas::ControllerMutationQuotaManager;
use crate::delegation_tokens::TokenIdsBySecret;
use crate::manager::applied_calls::AppliedCalls;
use crate::manager::leader_state::UserLeaderState;
use crate::mover::MoverState;
use crate::replication::log_reads::LogReads;
use crate::{ControllerConfig, ManagerState};

/// The state that a controller has only while it is active. Read it with
/// [`Engine::soft_state`](quorate_engine::Engine::soft_state).
#[derive(Debug)]
pub struct ControllerSoftState {
    /// The state of the managers, such as the sessions of brokers.
    pub managers: ManagerState,
    /// The mutation quotas of users and clients.
    pub(crate) mutation_quota: ControllerMutationQuotaManager,
    /// The ids of delegation tokens by their secrets.
    pub(crate) token_secrets: TokenIdsBySecret,
    /// The balancer.
    pub balancer: BalancerState,
    pub(crate) mover: MoverState,
    pub(crate) user_state: UserLeaderState,
    pub(crate) applied_calls: AppliedCalls,
    pub(crate) log_reads: LogReads,
}

impl ControllerSoftState {
    /// The soft state of a new active controller.
    pub(crate) fn new(
        image: &MetadataImage,
        config: &ControllerConfig,
        now: MonoTime,
    ) -> ControllerSoftState {
        ControllerSoftState {
            managers: ManagerState::new(image, config.session_config(), now),
            mutation_quota: ControllerMutationQuotaManager::new(config.mutation_quota_window),
            token_secrets: TokenIdsBySecret::from_image(
                image,
                config.delegation_tokens.as_ref().map(|tokens| &tokens.secret_key),
            ),
            balancer: BalancerState::default(),
            mover: MoverState::default(),
            user_state: UserLeaderState::new(now),
            applied_calls: AppliedCalls::from_image(image, now),
            log_reads: LogReads::default(),
        }
    }
}
