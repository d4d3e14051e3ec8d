//! DescribeClientQuotas (KIP-546), DescribeUserScramCredentials (KIP-554) and
//! DescribeDelegationToken (KIP-48), which only brokers answer.
//!
//! One DescribeDelegationToken request reads about 300,000 renewers. After that, the response lists
//! the tokens that have more than about ten renewers without those renewers, and the request's
//! filter finds such a token only by its owner or its requester.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_controller::__private::{cluster_authorization_error, token_secret};
use quorate_controller::ApiError;
use quorate_metadata::authorizer::{ClientAuthorizer, Principal};
use quorate_metadata::{AclOperation, DelegationToken, MetadataImage, QuotaEntity, ResourceType};
use quorate_protocol::messages::describe_client_quotas::{
    ComponentData, EntityData, EntryData, ValueData,
};
use quorate_protocol::messages::describe_delegation_token::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use quorate_protocol::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use quorate_protocol::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use quorate_types::{ErrorCode, Secret};

use super::ClientRequest;

/// How a component of a filter matches the name of an entity: exactly, only the default, or any.
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// The quotas of the entities that match all components of the filter.
pub(super) fn describe_client_quotas(
    image: &MetadataImage,
    authorizer: &ClientAuthorizer<'_>,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    if let Err(error) = check_quota_request(authorizer, &request.components) {
        return DescribeClientQuotasResponse {
            error_code: error.code,
            error_message: error.message,
            entries: None,
            ..Default::default()
        };
    }

    let quotas = image.client_quotas();
    let entries =
        quotas.entities().filter(|entity| matches_filter(entity, request)).map(|entity| {
            let parts = entity.parts().map(|(kind, name)| EntityData {
                entity_type: kind.to_owned(),
                entity_name: name.map(str::to_owned),
                ..Default::default()
            });
            let values = quotas.limits(entity).map(|(key, value)| ValueData {
                key: key.to_owned(),
                value,
                ..Default::default()
            });
            EntryData { entity: parts.collect(), values: values.collect(), ..Default::default() }
        });
    DescribeClientQuotasResponse { entries: Some(entries.collect()), ..Default::default() }
}

fn check_quota_request(
    authorizer: &ClientAuthorizer<'_>,
    components: &[ComponentData],
) -> Result<(), ApiError> {
    if !authorizer.allows_cluster(AclOperation::DESCRIBE_CONFIGS) {
        return Err(cluster_authorization_error(AclOperation::DESCRIBE_CONFIGS));
    }

    let invalid = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    let mut kinds = BTreeSet::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() {
            return invalid("an entity type is empty".into());
        }
        if !["user", "client-id", "ip"].contains(&kind) {
            let message = format!("the entity type {kind} is not one of user, client-id and ip");
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
        }
        if !kinds.insert(kind) {
            return invalid(format!("the filter contains the entity type {kind} twice"));
        }
        match (component.match_type, &component.match_name) {
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None) => {}
            (other, _) => {
                return invalid(format!("the match type {other} of {kind} does not fit its name"));
            }
        }
    }

    if kinds.contains("ip") && kinds.len() > 1 {
        return invalid("the entity type ip cannot be combined with another".into());
    }
    Ok(())
}

fn matches_filter(entity: &QuotaEntity, request: &DescribeClientQuotasRequest) -> bool {
    let matches = |component: &ComponentData| {
        entity.name(&component.entity_type).is_some_and(|name| {
            component.match_type == MATCH_ANY || name == component.match_name.as_deref()
        })
    };
    let has_other_types = entity.parts().count() > request.components.len();
    request.components.iter().all(matches) && !(request.strict && has_other_types)
}

/// The mechanisms and iterations of the named users, or of all. Salts and keys are never returned.
pub(super) fn describe_scram_credentials(
    image: &MetadataImage,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut known: BTreeMap<&str, Vec<CredentialInfo>> = BTreeMap::new();
    for (mechanism, user, credential) in image.scram().iter() {
        let mechanism = mechanism.0;
        let iterations = credential.iterations;
        let info = CredentialInfo { mechanism, iterations, ..Default::default() };
        known.entry(user).or_default().push(info);
    }

    // How often each user is requested.
    let mut requested: BTreeMap<&str, usize> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        *requested.entry(&user.name).or_default() += 1;
    }
    if requested.is_empty() {
        requested.extend(known.keys().map(|user| (*user, 1)));
    }

    let results = requested.into_iter().map(|(user, count)| {
        let (error_code, credential_infos) = match known.remove(user) {
            _ if count > 1 => (ErrorCode::DuplicateResource, Vec::new()),
            Some(infos) => (ErrorCode::None, infos),
            None => (ErrorCode::ResourceNotFound, Vec::new()),
        };
        DescribeUserScramCredentialsResult {
            user: user.to_owned(),
            error_code,
            credential_infos,
            ..Default::default()
        }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

/// The size of the renewers that one request describes or searches, after which long lists of
/// renewers are left out. Any user can store thousands of renewers in each of many tokens, and name
/// other users among them. A refusal would then keep those users from listing their own tokens.
const MAX_DESCRIBED_RENEWER_BYTES: usize = 32 << 20;

/// A list of renewers that takes at most this much memory is always described.
const MAX_SHORT_RENEWER_BYTES: usize = 1024;

/// The tokens of the named principals, or all, as far as the client may see them. A token includes
/// its secret.
pub(super) fn describe_delegation_tokens(
    request: &ClientRequest,
    body: &DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let Some(key) = &request.router.config.token_key else {
        let error_code = ErrorCode::DelegationTokenAuthDisabled;
        return DescribeDelegationTokenResponse { error_code, ..Default::default() };
    };

    let named: Option<BTreeSet<String>> = body.owners.as_ref().map(|owners| {
        owners
            .iter()
            .map(|owner| format!("{}:{}", owner.principal_type, owner.principal_name))
            .collect()
    });
    let client = request.principal().to_string();
    let authorizer = request.authorizer();
    let is_visible = |(id, token): &(&str, &DelegationToken)| {
        [&token.owner, &token.requester]
            .into_iter()
            .chain(&token.renewers)
            .any(|name| *name == client)
            || authorizer.allows(AclOperation::DESCRIBE, ResourceType::DELEGATION_TOKEN, id)
            || authorizer.allows(AclOperation::DESCRIBE_TOKENS, ResourceType::USER, &token.owner)
    };

    let is_named = |name: &String| named.as_ref().is_none_or(|named| named.contains(name));

    // The tokens that can match only by a renewer have a limit of their own, so a filter still
    // returns the complete tokens of the named owners.
    let mut described_bytes = 0;
    let mut searched_bytes = 0;

    let mut tokens = Vec::new();
    for (id, token) in request.metadata().delegation_tokens().iter().filter(is_visible) {
        let is_match = is_named(&token.owner) || is_named(&token.requester);
        let used_bytes = if is_match { &mut described_bytes } else { &mut searched_bytes };
        let renewers = affordable_renewers(token, used_bytes);
        if is_match || renewers.iter().any(is_named) {
            tokens.extend(describe_token(key, id, token, renewers));
        }
    }
    DescribeDelegationTokenResponse { tokens, ..Default::default() }
}

/// The token's renewers, which are added to `used_bytes`; none if a long list exceeds the limit.
fn affordable_renewers<'a>(token: &'a DelegationToken, used_bytes: &mut usize) -> &'a [String] {
    let size = |renewer: &String| size_of::<DescribedDelegationTokenRenewer>() + renewer.len();
    let own_bytes: usize = token.renewers.iter().map(size).sum();
    if *used_bytes + own_bytes <= MAX_DESCRIBED_RENEWER_BYTES {
        *used_bytes += own_bytes;
    } else if own_bytes > MAX_SHORT_RENEWER_BYTES {
        return &[];
    }
    &token.renewers
}

/// `None` if the owner or the requester is not a principal, which no controller writes.
fn describe_token(
    key: &Secret,
    id: &str,
    token: &DelegationToken,
    renewers: &[String],
) -> Option<DescribedDelegationToken> {
    let owner: Principal = token.owner.parse().ok()?;
    let requester: Principal = token.requester.parse().ok()?;
    let renewers = renewers.iter().filter_map(|renewer| renewer.parse::<Principal>().ok());
    let renewers = renewers.map(|renewer| DescribedDelegationTokenRenewer {
        principal_type: renewer.kind,
        principal_name: renewer.name,
        ..Default::default()
    });

    Some(DescribedDelegationToken {
        principal_type: owner.kind,
        principal_name: owner.name,
        token_requester_principal_type: requester.kind,
        token_requester_principal_name: requester.name,
        issue_timestamp: token.issue_timestamp.0,
        expiry_timestamp: token.expiration_timestamp.0,
        max_timestamp: token.max_timestamp.0,
        token_id: id.to_owned(),
        hmac: Bytes::copy_from_slice(&token_secret(key, id)),
        renewers: renewers.collect(),
        ..Default::default()
    })
}
