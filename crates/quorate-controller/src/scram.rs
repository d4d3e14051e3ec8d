//! AlterUserScramCredentials stores the keys that verify a password, but never the password.
//!
//! A request contains the salted password. The two stored keys are derived from it (RFC 5802):
//! `StoredKey = H(HMAC(salted, "Client Key"))` and `ServerKey = HMAC(salted, "Server Key")`.

use std::collections::BTreeMap;

use quorate_engine::EarlyReturn;
use quorate_metadata::MetadataImage;
use quorate_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use quorate_protocol::records::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};
use quorate_sasl::ScramHash;
use quorate_types::{ErrorCode, ScramMechanism};

use crate::ApiError;
use crate::quorum_controller::Proposal;
use crate::records::version_0_record;

/// The accepted numbers of iterations.
const SCRAM_ITERATIONS: std::ops::RangeInclusive<i32> = 4096..=16_384;

/// A change of one user's credential.
enum CredentialChange<'a> {
    Delete(&'a ScramCredentialDeletion),
    Set(ScramHash, &'a ScramCredentialUpsertion),
}

/// Deletes and sets credentials, each user independently. Deletions are written first.
pub(crate) fn alter_scram_credentials(
    proposal: &mut Proposal<'_>,
    request: &AlterUserScramCredentialsRequest,
) -> Result<AlterUserScramCredentialsResponse, EarlyReturn> {
    let checked = check_credential_changes(proposal.state(), request);
    let mut results = Vec::with_capacity(checked.len());
    let valid = || checked.iter().filter_map(|(user, result)| Some((user, result.as_ref().ok()?)));

    for (user, change) in valid() {
        if let CredentialChange::Delete(deletion) = change {
            proposal.push(version_0_record(RemoveUserScramCredentialRecord {
                name: deletion.name.clone(),
                mechanism: deletion.mechanism,
                ..Default::default()
            }))?;
            results.push(credential_result(user, None));
        }
    }

    for (user, change) in valid() {
        if let CredentialChange::Set(hash, new) = change {
            let credential = hash.credential_from_salted_password(
                &new.salted_password,
                &new.salt,
                new.iterations,
            );
            proposal.push(version_0_record(UserScramCredentialRecord::new(
                user,
                (*hash).into(),
                &credential,
            )))?;
            results.push(credential_result(user, None));
        }
    }

    let rejected = checked.iter().filter_map(|(user, result)| Some((user, result.as_ref().err()?)));
    results.extend(rejected.map(|(user, error)| credential_result(user, Some(error))));
    Ok(AlterUserScramCredentialsResponse { results, ..Default::default() })
}

/// The change of each user, or why it is rejected.
fn check_credential_changes<'a>(
    image: &MetadataImage,
    request: &'a AlterUserScramCredentialsRequest,
) -> BTreeMap<&'a str, Result<CredentialChange<'a>, ApiError>> {
    let mut checked: BTreeMap<&str, Result<CredentialChange<'_>, ApiError>> = BTreeMap::new();
    let deletions = request.deletions.iter().map(|deletion| {
        let result = check_scram_user(image, &deletion.name, deletion.mechanism)
            .and_then(|_| check_credential_exists(image, deletion));
        (deletion.name.as_str(), result.map(|()| CredentialChange::Delete(deletion)))
    });
    let upsertions = request.upsertions.iter().map(|upsertion| {
        let result = check_scram_user(image, &upsertion.name, upsertion.mechanism)
            .and_then(|hash| check_iterations(upsertion.iterations).map(|()| hash));
        (upsertion.name.as_str(), result.map(|hash| CredentialChange::Set(hash, upsertion)))
    });

    for (user, result) in deletions.chain(upsertions) {
        checked
            .entry(user)
            .and_modify(|earlier| {
                if earlier.is_ok() {
                    let message = "A user credential cannot be altered twice in the same request";
                    *earlier = Err(ApiError::new(ErrorCode::DuplicateResource, message));
                }
            })
            .or_insert(result);
    }

    // A duplicate user is rejected as such, regardless of the password.
    for result in checked.values_mut() {
        if let Ok(CredentialChange::Set(hash, upsertion)) = result
            && let Err(error) = check_salted_password(*hash, &upsertion.salted_password)
        {
            *result = Err(error);
        }
    }
    checked
}

fn check_scram_user(
    image: &MetadataImage,
    user: &str,
    mechanism: i8,
) -> Result<ScramHash, ApiError> {
    let version = image.features().metadata_version();
    if !version.has_scram() {
        let message = "The current metadata.version does not support SCRAM";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    if user.is_empty() {
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, "Username must not be empty"));
    }

    ScramHash::of(ScramMechanism(mechanism)).ok_or_else(|| {
        ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism")
    })
}

fn check_credential_exists(
    image: &MetadataImage,
    deletion: &ScramCredentialDeletion,
) -> Result<(), ApiError> {
    match image.scram().get(ScramMechanism(deletion.mechanism), &deletion.name) {
        Some(_) => Ok(()),
        None => Err(ApiError::new(
            ErrorCode::ResourceNotFound,
            "Attempt to delete a user credential that does not exist",
        )),
    }
}

fn check_iterations(iterations: i32) -> Result<(), ApiError> {
    if SCRAM_ITERATIONS.contains(&iterations) {
        return Ok(());
    }
    let message = if iterations < *SCRAM_ITERATIONS.start() {
        "Too few iterations"
    } else {
        "Too many iterations"
    };
    Err(ApiError::new(ErrorCode::UnacceptableCredential, message))
}

/// Rejects a value that no password hashes to. It would replace a credential that works by one with
/// which nobody can log in.
fn check_salted_password(hash: ScramHash, salted: &[u8]) -> Result<(), ApiError> {
    let expected = hash.output_len();
    if salted.len() != expected {
        let message = format!("Salted password must have {expected} bytes for this mechanism");
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, message));
    }
    Ok(())
}

fn credential_result(user: &str, error: Option<&ApiError>) -> AlterUserScramCredentialsResult {
    AlterUserScramCredentialsResult {
        user: user.to_string(),
        error_code: error.map_or(ErrorCode::None, |error| error.code),
        error_message: error.and_then(|error| error.message.clone()),
        ..Default::default()
    }
}
