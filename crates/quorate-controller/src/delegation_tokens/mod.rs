//! Delegation tokens, with which a client can act for the owner without the owner's credentials
//! (KIP-48, KIP-900).
//!
//! The log has the id of a token, but not its secret, which is derived from the id:
//! `HMAC-SHA512(delegation.token.secret.key, id)`. Controllers and brokers share the key, so each
//! of them can derive the secret. Requests to renew or expire a token identify it by its secret.
//!
//! These requests are rejected, in this order:
//!
//! 1. The client was authenticated by a token, or is anonymous and not forwarded by a broker.
//! 2. The client requests a token for another owner without permission.
//! 3. There is no key.
//! 4. The metadata.version does not support tokens.
//! 5. To create: the type of the owner's or of a renewer's principal is invalid, or these
//!    principals are too long.
//! 6. To renew or expire: there is no such token, the client is neither its owner nor a renewer, or
//!    the token has expired. An expired token can still be removed.

mod token_secrets;

use std::time::Duration;

use bytes::Bytes;
use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::{ClientAuthorizer, Principal};
use quorate_metadata::{AclOperation, DelegationToken, MetadataVersion, ResourceType};
use quorate_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use quorate_protocol::records::{DelegationTokenRecord, RemoveDelegationTokenRecord};
use quorate_types::{ErrorCode, WallTime};

pub(crate) use self::token_secrets::TokenIdsBySecret;
pub use self::token_secrets::token_secret;
use crate::quorum_controller::Proposal;
use crate::records::version_0_record;
use crate::{
    ControllerSoftState, DelegationTokenConfig, ItemError, QuorumController, RequestContext,
};

/// The most tokens that one run of the sweep removes.
const MAX_TOKENS_PER_SWEEP: usize = 1000;

/// The most bytes that the owner and the renewers of a new token may have together. Each renewal
/// writes all of them to the log again, and any user may create and renew tokens.
pub const MAX_TOKEN_PRINCIPAL_BYTES: usize = 16 << 10;

/// The value of a missing time in a response.
const NO_TIMESTAMP: i64 = -1;

/// Handles CreateDelegationToken.
pub(crate) fn create_token(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CreateDelegationTokenRequest,
    context: &RequestContext,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<CreateDelegationTokenResponse, EarlyReturn> {
    let requester = &context.principal;
    let owner = token_owner(request, requester);
    let mut response = CreateDelegationTokenResponse {
        principal_type: owner.kind.clone(),
        principal_name: owner.name.clone(),
        ..Default::default()
    };
    if context.api_version > 2 {
        response.token_requester_principal_type = requester.kind.clone();
        response.token_requester_principal_name = requester.name.clone();
    }

    let denied = if !can_send_token_requests(context) {
        Some(ErrorCode::DelegationTokenRequestNotAllowed)
    } else if owner != *requester && !can_create_token_for(authorizer, &owner) {
        Some(ErrorCode::DelegationTokenAuthorizationFailed)
    } else {
        None
    };
    if let Some(error_code) = denied {
        return Ok(CreateDelegationTokenResponse {
            error_code,
            issue_timestamp_ms: NO_TIMESTAMP,
            expiry_timestamp_ms: NO_TIMESTAMP,
            max_timestamp_ms: NO_TIMESTAMP,
            ..response
        });
    }

    let written = write_new_token(controller, proposal, request, &owner, requester);
    match ItemError::separate(written)? {
        Ok(token) => Ok(CreateDelegationTokenResponse {
            issue_timestamp_ms: token.record.issue_timestamp,
            expiry_timestamp_ms: token.record.expiration_timestamp,
            max_timestamp_ms: token.record.max_timestamp,
            token_id: token.record.token_id,
            hmac: token.secret,
            ..response
        }),
        Err(error) => Ok(CreateDelegationTokenResponse { error_code: error.code, ..response }),
    }
}

/// Handles RenewDelegationToken.
pub(crate) fn renew_token(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &RenewDelegationTokenRequest,
    context: &RequestContext,
) -> Result<RenewDelegationTokenResponse, EarlyReturn> {
    let (error_code, expiry_timestamp_ms) =
        token_expiry_result(apply_token_renewal(controller, proposal, request, context))?;
    Ok(RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() })
}

/// Handles ExpireDelegationToken.
pub(crate) fn expire_token(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &ExpireDelegationTokenRequest,
    context: &RequestContext,
) -> Result<ExpireDelegationTokenResponse, EarlyReturn> {
    let (error_code, expiry_timestamp_ms) =
        token_expiry_result(apply_token_expiry(controller, proposal, request, context))?;
    Ok(ExpireDelegationTokenResponse { error_code, expiry_timestamp_ms, ..Default::default() })
}

/// Removes expired tokens. Returns whether there may be more.
pub(crate) fn sweep_expired_tokens(proposal: &mut Proposal<'_>) -> Result<bool, EarlyReturn> {
    let now = proposal.wall_time();
    let tokens = proposal.state().delegation_tokens();
    let expired: Vec<String> = tokens
        .iter()
        .filter(|(_, token)| is_token_expired(token, now))
        .map(|(id, _)| id.to_string())
        .take(MAX_TOKENS_PER_SWEEP)
        .collect();

    let more = expired.len() == MAX_TOKENS_PER_SWEEP;
    for id in expired {
        proposal.push(remove_token_record(id))?;
    }
    Ok(more)
}

/// Whether the client may use tokens. Clients that were authenticated by a token may not. An
/// anonymous client may only if a broker has forwarded the request.
fn can_send_token_requests(context: &RequestContext) -> bool {
    let is_anonymous = context.principal == Principal::anonymous();
    !context.is_token_authenticated && (context.is_forwarded || !is_anonymous)
}

/// Whether the client may create tokens for `owner`.
fn can_create_token_for(authorizer: &ClientAuthorizer<'_>, owner: &Principal) -> bool {
    authorizer.allows(AclOperation::CREATE_TOKENS, ResourceType::USER, &owner.to_string())
}

/// The owner of a new token: the named principal, else the client.
fn token_owner(request: &CreateDelegationTokenRequest, requester: &Principal) -> Principal {
    match request.owner_principal_name.as_deref() {
        None | Some("") => requester.clone(),
        Some(name) => Principal {
            kind: request.owner_principal_type.clone().unwrap_or_default(),
            name: name.to_string(),
        },
    }
}

/// A new token with its secret.
struct CreatedToken {
    record: DelegationTokenRecord,
    secret: Bytes,
}

fn write_new_token(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CreateDelegationTokenRequest,
    owner: &Principal,
    requester: &Principal,
) -> Result<CreatedToken, ItemError> {
    let config = enabled_token_config(controller, proposal)?;

    // The log stores principals as `type:name`, so a type with a colon could not be parsed.
    if owner.kind.is_empty() || owner.kind.contains(':') {
        return Err(ErrorCode::InvalidPrincipalType.into());
    }
    let mut renewers = Vec::with_capacity(request.renewers.len());
    for renewer in &request.renewers {
        let principal = Principal::user(renewer.principal_name.clone());
        if renewer.principal_type != principal.kind {
            return Err(ErrorCode::InvalidPrincipalType.into());
        }
        renewers.push(principal.to_string());
    }

    let owner = owner.to_string();
    if owner.len() + renewers.iter().map(String::len).sum::<usize>() > MAX_TOKEN_PRINCIPAL_BYTES {
        return Err(ErrorCode::InvalidRequest.into());
    }

    let now = proposal.wall_time();
    let max_timestamp = end_of_lifetime(now, config.max_lifetime, request.max_lifetime_ms);
    let token_id = proposal.rng().uuid().to_string();
    let record = DelegationTokenRecord {
        owner,
        requester: requester.to_string(),
        renewers,
        issue_timestamp: now.0,
        max_timestamp,
        expiration_timestamp: end_of_lifetime(now, config.expiry_time, -1).min(max_timestamp),
        token_id,
        ..Default::default()
    };

    proposal.push(version_0_record(record.clone()))?;
    let secret = token_secret(&config.secret_key, &record.token_id);
    Ok(CreatedToken { secret: Bytes::copy_from_slice(&secret), record })
}

fn apply_token_renewal(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &RenewDelegationTokenRequest,
    context: &RequestContext,
) -> Result<i64, ItemError> {
    let (id, token, config) = find_token(controller, proposal, &request.hmac, context)?;
    let now = proposal.wall_time();
    if is_token_expired(&token, now) {
        return Err(ErrorCode::DelegationTokenExpired.into());
    }
    check_renewer(&token, context)?;

    let until = end_of_lifetime(now, config.expiry_time, request.renew_period_ms);
    set_token_expiry(proposal, id, &token, until)
}

fn apply_token_expiry(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &ExpireDelegationTokenRequest,
    context: &RequestContext,
) -> Result<i64, ItemError> {
    let (id, token, _) = find_token(controller, proposal, &request.hmac, context)?;
    check_renewer(&token, context)?;

    // A negative period removes the token at once, even if the token has expired.
    let now = proposal.wall_time();
    if request.expiry_time_period_ms < 0 {
        proposal.push(remove_token_record(id))?;
        return Ok(now.0);
    }

    if is_token_expired(&token, now) {
        return Err(ErrorCode::DelegationTokenExpired.into());
    }
    let until = now.0.saturating_add(request.expiry_time_period_ms);
    set_token_expiry(proposal, id, &token, until)
}

/// The configuration of tokens, if they are enabled and supported.
fn enabled_token_config<'a>(
    controller: &'a QuorumController,
    proposal: &Proposal<'_>,
) -> Result<&'a DelegationTokenConfig, ErrorCode> {
    let config = controller
        .config()
        .delegation_tokens
        .as_ref()
        .ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
    let version: MetadataVersion = proposal.state().features().metadata_version();
    if version.has_delegation_tokens() { Ok(config) } else { Err(ErrorCode::UnsupportedVersion) }
}

/// The id of the token with this secret, which only the active controller can look up.
pub fn find_token_id<'a>(soft: &'a ControllerSoftState, secret: &[u8]) -> Option<&'a str> {
    soft.token_secrets.find_token_id(secret)
}

/// Finds a token by its secret.
fn find_token<'a>(
    controller: &'a QuorumController,
    proposal: &Proposal<'_>,
    secret: &Bytes,
    context: &RequestContext,
) -> Result<(String, DelegationToken, &'a DelegationTokenConfig), ErrorCode> {
    if !can_send_token_requests(context) {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let config = enabled_token_config(controller, proposal)?;

    let id = find_token_id(proposal.soft_state(), secret);
    let token = id.and_then(|id| Some((id, proposal.state().delegation_tokens().get(id)?)));
    let (id, token) = token.ok_or(ErrorCode::DelegationTokenNotFound)?;
    Ok((id.to_string(), token.clone(), config))
}

fn check_renewer(token: &DelegationToken, context: &RequestContext) -> Result<(), ErrorCode> {
    let principal = context.principal.to_string();
    if token.owner == principal || token.renewers.contains(&principal) {
        Ok(())
    } else {
        Err(ErrorCode::DelegationTokenOwnerMismatch)
    }
}

/// Sets when the token expires: at `until`, or at the end of its maximum lifetime.
fn set_token_expiry(
    proposal: &mut Proposal<'_>,
    token_id: String,
    token: &DelegationToken,
    until: i64,
) -> Result<i64, ItemError> {
    let expiration_timestamp = until.min(token.max_timestamp.0);
    proposal.push(version_0_record(DelegationTokenRecord {
        owner: token.owner.clone(),
        requester: token.requester.clone(),
        renewers: token.renewers.clone(),
        issue_timestamp: token.issue_timestamp.0,
        max_timestamp: token.max_timestamp.0,
        expiration_timestamp,
        token_id,
        ..Default::default()
    }))?;
    Ok(expiration_timestamp)
}

/// The end of a lifetime from `now` on: `wanted_ms` if that is positive, but at most `max`.
fn end_of_lifetime(now: WallTime, max: Duration, wanted_ms: i64) -> i64 {
    let max = i64::try_from(max.as_millis()).unwrap_or(i64::MAX);
    let span = if wanted_ms > 0 { max.min(wanted_ms) } else { max };
    now.0.saturating_add(span)
}

fn is_token_expired(token: &DelegationToken, now: WallTime) -> bool {
    token.max_timestamp < now || token.expiration_timestamp < now
}

fn remove_token_record(token_id: String) -> quorate_protocol::records::VersionedRecord {
    version_0_record(RemoveDelegationTokenRecord { token_id, ..Default::default() })
}

/// The error code and the expiry time of a response. The time is −1 if the client may not use
/// tokens, and 0 after other errors.
fn token_expiry_result(result: Result<i64, ItemError>) -> Result<(ErrorCode, i64), EarlyReturn> {
    match result {
        Ok(until) => Ok((ErrorCode::None, until)),
        Err(ItemError::Api(error)) if error.code == ErrorCode::DelegationTokenRequestNotAllowed => {
            Ok((error.code, NO_TIMESTAMP))
        }
        Err(ItemError::Api(error)) => Ok((error.code, 0)),
        Err(ItemError::Aborted(halt)) => Err(halt),
    }
}
