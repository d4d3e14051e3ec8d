//! Passes each request to the manager of its API.

use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::{Request, Response};
use quorate_types::ErrorCode;

use super::error_responses::{error_response, no_authorizer_error};
use super::{Proposal, topics};
use crate::{
    ApiError, ControllerCommand, QuorumController, acls, client_quotas, configuration,
    delegation_tokens, features, manager, producer_ids, scram,
};

pub(super) fn handle_request(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    command: &ControllerCommand,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<Response, EarlyReturn> {
    let context = &command.context;
    if let Some(response) = controller.cluster().route(proposal, command, controller.node_id)? {
        return Ok(response);
    }

    Ok(match &command.request {
        Request::CreateTopics(request) => {
            topics::create_topics(controller, proposal, request, command, authorizer)?.into()
        }
        Request::DeleteTopics(request) => {
            topics::delete_topics(controller, proposal, request, command, authorizer)?.into()
        }
        Request::CreatePartitions(request) => {
            topics::create_partitions(controller, proposal, request, command, authorizer)?.into()
        }

        Request::AllocateProducerIds(request) => {
            producer_ids::allocate_producer_ids(proposal, request)?.into()
        }

        Request::AlterConfigs(request) => {
            configuration::legacy_alter_configs(controller, proposal, request, context, authorizer)?
                .into()
        }
        Request::IncrementalAlterConfigs(request) => configuration::incremental_alter_configs(
            controller, proposal, request, context, authorizer,
        )?
        .into(),
        Request::UpdateFeatures(request) => {
            features::update_features(controller, proposal, request, context)?.into()
        }

        Request::AlterClientQuotas(request) => {
            client_quotas::alter_client_quotas(proposal, request, context)?.into()
        }
        Request::AlterUserScramCredentials(request) => {
            scram::alter_scram_credentials(proposal, request)?.into()
        }
        Request::CreateDelegationToken(request) => {
            delegation_tokens::create_token(controller, proposal, request, context, authorizer)?
                .into()
        }
        Request::RenewDelegationToken(request) => {
            delegation_tokens::renew_token(controller, proposal, request, context)?.into()
        }
        Request::ExpireDelegationToken(request) => {
            delegation_tokens::expire_token(controller, proposal, request, context)?.into()
        }

        Request::DescribeAcls(_) | Request::CreateAcls(_) | Request::DeleteAcls(_)
            if !controller.config.has_authorizer() =>
        {
            reject(proposal, command, &no_authorizer_error(command.request.key()))?
        }
        Request::DescribeAcls(request) => {
            acls::describe_acls(proposal.state().acls(), request).into()
        }
        Request::CreateAcls(request) => acls::create_acls(proposal, request)?.into(),
        Request::DeleteAcls(request) => acls::delete_acls(proposal, request)?.into(),

        Request::CallManager(request) => {
            manager::handle_call(controller, proposal, request, context).into()
        }
        _ => reject(proposal, command, &ErrorCode::UnsupportedVersion.into())?,
    })
}

/// Rejects a request as a whole. The command fails if its API is not one of the controller's.
pub(super) fn reject(
    proposal: &mut Proposal<'_>,
    command: &ControllerCommand,
    error: &ApiError,
) -> Result<Response, EarlyReturn> {
    error_response(&command.request, error).ok_or_else(|| {
        proposal.abandon(format_args!(
            "a QuorumController does not handle {}; its documentation lists the supported APIs",
            command.request.key().name()
        ))
    })
}
