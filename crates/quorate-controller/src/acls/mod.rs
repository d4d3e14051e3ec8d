//! CreateAcls, DeleteAcls and DescribeAcls.
//!
//! Each ACL of a CreateAcls request is checked independently. Creating an existing ACL succeeds
//! without a record. DeleteAcls deletes all ACLs that its filters match, or none if there are more
//! than 10,000.

mod acl_filter;
pub(crate) mod node_identity;
pub(crate) mod required_operations;
pub(crate) mod spelling;
pub(crate) mod subject_form;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::{CLUSTER_NAME, CidrRange};
use quorate_metadata::{
    Acl, AclId, AclOperation, AclPermission, Acls, MetadataVersion, PatternType, ResourceType,
};
use quorate_protocol::messages::create_acls::{AclCreation, AclCreationResult};
use quorate_protocol::messages::delete_acls::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use quorate_protocol::messages::describe_acls::{AclDescription, DescribeAclsResource};
use quorate_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use quorate_protocol::records::{RemoveAccessControlEntryRecord, VersionedRecord};
use quorate_types::ErrorCode;

use self::acl_filter::{AclFilter, FilterIndex};
use crate::ApiError;
use crate::quorum_controller::Proposal;
use crate::records::version_0_record;

/// The most ACLs that one request may delete.
const MAX_DELETED_ACLS: usize = 10_000;

/// The most ACLs that the response may list. Each filter lists all that it matches, so overlapping
/// filters could otherwise make the response larger than the controller's memory.
const MAX_LISTED_ACLS: usize = 10 * MAX_DELETED_ACLS;

/// Handles CreateAcls.
pub(crate) fn create_acls(
    proposal: &mut Proposal<'_>,
    request: &CreateAclsRequest,
) -> Result<CreateAclsResponse, EarlyReturn> {
    let version = proposal.state().features().metadata_version();
    let mut results = Vec::with_capacity(request.creations.len());
    for creation in &request.creations {
        let (error_code, error_message) = match validate_new_acl(creation, version) {
            Ok(acl) => {
                create_acl(proposal, &acl)?;
                // Kafka sends an empty message here, not null.
                (ErrorCode::None, Some(String::new()))
            }
            Err(error) => (error.code, error.message),
        };
        results.push(AclCreationResult { error_code, error_message, ..Default::default() });
    }
    Ok(CreateAclsResponse { results, ..Default::default() })
}

/// Handles DeleteAcls.
pub(crate) fn delete_acls(
    proposal: &mut Proposal<'_>,
    request: &DeleteAclsRequest,
) -> Result<DeleteAclsResponse, EarlyReturn> {
    let (filter_results, deleted_ids) = match find_deletions(proposal.state().acls(), request) {
        Ok(found) => found,
        Err(error) => {
            let filter_results = vec![delete_acls_error_result(&error); request.filters.len()];
            return Ok(DeleteAclsResponse { filter_results, ..Default::default() });
        }
    };

    // The records come last, so every filter sees the same ACLs and lists all that it matches.
    for id in deleted_ids {
        proposal.push(remove_acl_record(id))?;
    }
    Ok(DeleteAclsResponse { filter_results, ..Default::default() })
}

/// The result of each filter, and all ACLs that match. An error fails the whole request.
fn find_deletions(
    acls: &Acls,
    request: &DeleteAclsRequest,
) -> Result<(Vec<DeleteAclsFilterResult>, BTreeSet<AclId>), ApiError> {
    let mut results = Vec::with_capacity(request.filters.len());
    let mut valid_filters = Vec::new();
    for (position, filter) in request.filters.iter().map(AclFilter::from).enumerate() {
        match filter.validate_filter() {
            Ok(()) => {
                valid_filters.push((position, filter));
                results.push(DeleteAclsFilterResult::default());
            }
            Err(error) => results.push(delete_acls_error_result(&error)),
        }
    }

    let index = FilterIndex::new(acls, valid_filters)?;
    let mut deleted_ids = BTreeSet::new();
    for (listed_count, (id, acl, position)) in (1..).zip(index.matches()) {
        deleted_ids.insert(id);
        check_deletion_size(deleted_ids.len(), listed_count)?;
        results[position].matching_acls.push(acl_to_wire(acl));
    }
    Ok((results, deleted_ids))
}

fn check_deletion_size(deleted_count: usize, listed_count: usize) -> Result<(), ApiError> {
    let message = if deleted_count > MAX_DELETED_ACLS {
        format!("Cannot remove more than {MAX_DELETED_ACLS} acls in a single delete operation.")
    } else if listed_count > MAX_LISTED_ACLS {
        format!(
            "The filters overlap so much that the response would list more than {MAX_LISTED_ACLS} \
             acls; remove the repeated filters."
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::InvalidRequest, message))
}

/// Handles DescribeAcls, which is read-only.
pub fn describe_acls(acls: &Acls, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let index = match FilterIndex::new(acls, [(0, AclFilter::from(request))]) {
        Ok(index) => index,
        Err(ApiError { code, message, .. }) => {
            return DescribeAclsResponse {
                error_code: code,
                error_message: message,
                ..Default::default()
            };
        }
    };

    let mut patterns: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (_, acl, _) in index.matches() {
        let pattern = (acl.resource_type, acl.pattern_type, &acl.resource_name);
        let rule = (&acl.principal, &acl.host, acl.operation, acl.permission);
        patterns.entry(pattern).or_default().insert(rule);
    }

    let resources = patterns.into_iter().map(|((resource_type, pattern_type, name), rules)| {
        let shown = |(principal, host, operation, permission): (
            &Arc<str>,
            &Arc<str>,
            AclOperation,
            AclPermission,
        )| AclDescription {
            principal: principal.to_string(),
            host: host.to_string(),
            operation: operation.0,
            permission_type: permission.0,
            ..Default::default()
        };
        DescribeAclsResource {
            resource_type: resource_type.0,
            resource_name: name.to_string(),
            pattern_type: pattern_type.0,
            acls: rules.into_iter().map(shown).collect(),
            ..Default::default()
        }
    });

    DescribeAclsResponse {
        // Kafka sends an empty message here, not null.
        error_message: Some(String::new()),
        resources: resources.collect(),
        ..Default::default()
    }
}

/// Converts an ACL of a request, if it is valid.
fn validate_new_acl(creation: &AclCreation, version: MetadataVersion) -> Result<Acl, ApiError> {
    let acl = Acl {
        resource_type: ResourceType(creation.resource_type),
        resource_name: creation.resource_name.as_str().into(),
        pattern_type: PatternType(creation.resource_pattern_type),
        principal: creation.principal.as_str().into(),
        host: creation.host.as_str().into(),
        operation: AclOperation(creation.operation),
        permission: AclPermission(creation.permission_type),
    };

    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if acl.resource_type == ResourceType::CLUSTER && *acl.resource_name != *CLUSTER_NAME {
        return reject(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}"));
    }
    if acl.resource_name.is_empty() {
        return reject("Invalid empty resource name".to_owned());
    }

    if let Some(element) = invalid_element(&acl) {
        return reject(format!("Invalid {element}"));
    }

    if !acl.principal.contains(':') {
        return reject(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal \
             type from the principal name)",
            acl.principal
        ));
    }

    if acl.host.is_empty() {
        return reject("Host pattern cannot be null or empty".to_owned());
    }

    // Older brokers would mistake a CIDR range for a host name, and so ignore a rule that denies
    // the range.
    if acl.host.contains('/') {
        if !version.has_network_acls() {
            let message = format!(
                "CIDR-based ACL host patterns require metadata version {} or higher.",
                MetadataVersion::V4_4_IV1
            );
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
        }
        if CidrRange::parse(&acl.host).is_none() {
            return reject(format!(
                "Invalid CIDR notation '{}': expected an address and a prefix length, \
                 such as 10.0.0.0/8 or 2001:db8::/32",
                acl.host
            ));
        }
    }
    Ok(acl)
}

/// The first element that is unknown, or valid only in a filter, as Kafka's message names it.
fn invalid_element(acl: &Acl) -> Option<&'static str> {
    match acl.resource_type {
        ResourceType::ANY => return Some("resourceType ANY"),
        other if !other.is_known() => return Some("resourceType UNKNOWN"),
        _ => {}
    }
    match acl.pattern_type {
        PatternType::ANY => return Some("patternType ANY"),
        PatternType::MATCH => return Some("patternType MATCH"),
        other if !other.is_known() => return Some("patternType UNKNOWN"),
        _ => {}
    }
    match acl.operation {
        AclOperation::ANY => return Some("operation ANY"),
        other if !other.is_known() => return Some("operation UNKNOWN"),
        _ => {}
    }
    match acl.permission {
        AclPermission::ANY => Some("permissionType ANY"),
        other if !other.is_known() => Some("permissionType UNKNOWN"),
        _ => None,
    }
}

fn create_acl(proposal: &mut Proposal<'_>, acl: &Acl) -> Result<(), EarlyReturn> {
    if proposal.state().acls().find(acl).is_some() {
        return Ok(());
    }

    let mut id = AclId(proposal.rng().uuid());
    while proposal.state().acls().get(id).is_some() {
        id = AclId(proposal.rng().uuid());
    }
    proposal.push(version_0_record(acl.to_record(id)))
}

fn delete_acls_error_result(error: &ApiError) -> DeleteAclsFilterResult {
    DeleteAclsFilterResult {
        error_code: error.code,
        error_message: error.message.clone(),
        ..Default::default()
    }
}

fn acl_to_wire(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource_type.0,
        resource_name: acl.resource_name.to_string(),
        pattern_type: acl.pattern_type.0,
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
        ..Default::default()
    }
}

fn remove_acl_record(id: AclId) -> VersionedRecord {
    version_0_record(RemoveAccessControlEntryRecord { id: id.0, ..Default::default() })
}
