//! The handler of each API that the storage does not serve.

use quorate_broker::cache::{ClientContext, find_coordinator};
use quorate_controller::__private::{
    DescribeConfigsContext, cluster_authorization_error, describe_acls, describe_configs,
    is_known_security_key, no_authorizer_error, required_cluster_operation,
};
use quorate_controller::ApiError;
use quorate_metadata::authorizer::{CLUSTER_NAME, Principal};
use quorate_metadata::{AclOperation, ConfigKind, ResourceType};
use quorate_protocol::messages::api_properties::is_forwardable;
use quorate_protocol::messages::{
    ApiKey, DescribeConfigsRequest, DescribeConfigsResponse, Request, RequestHeader, Response,
};
use quorate_types::{ErrorCode, Rng};

use super::denials::report_denials_in_response;
use super::describe_security::{
    describe_client_quotas, describe_delegation_tokens, describe_scram_credentials,
};
use super::{
    ClientRequest, ForwardedRequest, LocalResponse, RequestRoute, SessionError, TopicCreation,
};
use crate::controller::authorization::error_response;

/// Answers a request from the image, or forwards it.
pub(super) fn route_to_broker(
    request: ClientRequest,
    rng: &mut Rng,
) -> Result<RequestRoute, SessionError> {
    let api = request.api();
    if api == ApiKey::ApiVersions {
        return Ok(RequestRoute::Respond(Box::new(api_versions(&request))));
    }

    // A request is decoded before it is forwarded too, so that the controller gets no malformed
    // ones.
    let decoded = request.decode()?;
    if let Some(error) =
        find_rejection(&request).or_else(|| reject_security_change(&request, &decoded))
    {
        let response = error_response(decoded, &error).ok_or_else(|| unsupported(&request))?;
        let local = LocalResponse { header: request.header, response, creation: None };
        return Ok(RequestRoute::Respond(Box::new(local)));
    }
    if is_forwardable(api) {
        return Ok(RequestRoute::Forward(ForwardedRequest(request)));
    }
    Ok(RequestRoute::Respond(Box::new(dispatch_request(&request, decoded, rng)?)))
}

/// The error of a request that is rejected as a whole.
fn find_rejection(request: &ClientRequest) -> Option<ApiError> {
    let check = |operation| {
        let is_allowed = request.authorize(operation, ResourceType::CLUSTER, CLUSTER_NAME);
        (!is_allowed).then(|| cluster_authorization_error(operation))
    };

    let client = &request.client;
    match request.api() {
        ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
            let message = "SaslAuthenticate request received after successful authentication";
            Some(ApiError::new(ErrorCode::IllegalSaslState, message))
        }

        // A token needs an owner, and must not be able to extend its own life (KIP-48).
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken
            if client.is_token_authenticated || client.principal == Principal::anonymous() =>
        {
            Some(ErrorCode::DelegationTokenRequestNotAllowed.into())
        }

        ApiKey::DescribeAcls if !request.router.config.has_authorizer() => {
            Some(no_authorizer_error(ApiKey::DescribeAcls))
        }

        // The controller checks the requests that are forwarded.
        api if is_forwardable(api) => None,
        // The table has no operation for this API, because a controller refuses it for everybody.
        ApiKey::DescribeUserScramCredentials => check(AclOperation::DESCRIBE),
        api => required_cluster_operation(api).and_then(check),
    }
}

/// The error of a request that sets a TLS or SASL setting of this broker, which would have no
/// effect. Only the broker can reject it, because the controller accepts such changes for Kafka's
/// brokers.
fn reject_security_change(request: &ClientRequest, decoded: &Request) -> Option<ApiError> {
    const DELETE: i8 = 1;
    let is_this_broker = |kind: i8, name: &str| {
        ConfigKind(kind) == ConfigKind::BROKER && name.parse() == Ok(request.router.node.0)
    };

    let key = match decoded {
        Request::IncrementalAlterConfigs(body) => body
            .resources
            .iter()
            .filter(|resource| is_this_broker(resource.resource_type, &resource.resource_name))
            .flat_map(|resource| &resource.configs)
            .find(|config| config.config_operation != DELETE && is_known_security_key(&config.name))
            .map(|config| &config.name),
        Request::AlterConfigs(body) => body
            .resources
            .iter()
            .filter(|resource| is_this_broker(resource.resource_type, &resource.resource_name))
            .flat_map(|resource| &resource.configs)
            .find(|config| is_known_security_key(&config.name))
            .map(|config| &config.name),
        _ => None,
    }?;
    let message = format!(
        "Cannot update {key:.100} dynamically: this broker takes TLS and SASL settings only from its own configuration."
    );
    Some(ApiError::new(ErrorCode::InvalidConfig, message))
}

/// Passes a request to the handler of its API.
fn dispatch_request(
    request: &ClientRequest,
    decoded: Request,
    rng: &mut Rng,
) -> Result<LocalResponse, SessionError> {
    let cache = &request.router.cache;
    let image = request.metadata();
    let authorizer = request.authorizer();
    let api_version = request.version();
    let client = ClientContext { listener: request.listener(), api_version, authorizer };

    let mut creation = None;
    let response: Response = match decoded {
        Request::Metadata(body) => {
            let metadata = cache.handle_metadata_request(&client, &body, rng);
            creation = TopicCreation::new(request, metadata.topics_to_create);
            metadata.response.into()
        }
        Request::DescribeCluster(body) => cache.describe_cluster(&client, &body, rng).into(),
        Request::DescribeTopicPartitions(body) => {
            cache.describe_topic_partitions(&client, &body).into()
        }
        Request::DescribeConfigs(body) => describe_broker_configs(request, &body).into(),
        Request::DescribeAcls(body) => describe_acls(image.acls(), &body).into(),
        Request::DescribeClientQuotas(body) => {
            describe_client_quotas(image, &client.authorizer, &body).into()
        }
        Request::DescribeUserScramCredentials(body) => {
            describe_scram_credentials(image, &body).into()
        }
        Request::DescribeDelegationToken(body) => describe_delegation_tokens(request, &body).into(),
        Request::FindCoordinator(body) => find_coordinator(api_version, &body).into(),
        _ => return Err(unsupported(request)),
    };

    report_denials_in_response(request, &client.authorizer, &response);
    Ok(LocalResponse { header: request.header.clone(), response, creation })
}

fn api_versions(request: &ClientRequest) -> LocalResponse {
    let body = match request.decode() {
        Ok(Request::ApiVersions(body)) => Some(body),
        _ => None,
    };
    let router = &request.router;
    let (api_version, response) = router.cache.handle_api_versions_request(
        router.node,
        &router.apis,
        request.version(),
        body.as_ref(),
        router.kraft_version,
    );
    let header = RequestHeader { api_version, ..request.header.clone() };
    LocalResponse { header, response: response.into(), creation: None }
}

fn describe_broker_configs(
    request: &ClientRequest,
    body: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let router = &request.router;
    let context = DescribeConfigsContext {
        image: request.metadata(),
        node_id: router.node,
        is_broker: true,
        static_configs: &router.static_configs,
        described_settings: &router.config.described_settings,
        topic_config_keys: &router.config.topic_config_keys,
        loggers: None,
        authorizer: request.authorizer(),
    };
    describe_configs(&context, body)
}

pub(super) fn unsupported(request: &ClientRequest) -> SessionError {
    SessionError::Unsupported { api: request.api(), version: request.version() }
}
