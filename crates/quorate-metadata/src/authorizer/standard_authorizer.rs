//! The algorithm of Kafka's StandardAuthorizer.
//!
//! An ACL applies if it is for the principal or `User:*`, for the host, its network or `*`, and for
//! the resource: its literal name, `*`, or a prefix of its name. `*` does not cover names that
//! begin with `*` themselves. A stored network applies at every metadata.version, as in Kafka 4.4.
//! Hosts are compared as addresses; see `acl_host.rs`.
//!
//! 1. An ACL that denies the operation, or all operations, denies it.
//! 2. Otherwise an ACL that allows the operation, or all operations, allows it. READ, WRITE, DELETE
//!    and ALTER include DESCRIBE, and ALTER_CONFIGS includes DESCRIBE_CONFIGS. Denials include
//!    nothing else.
//! 3. Otherwise the operation is denied, unless no ACL matches the resource, for any principal.
//!    Then `allow.everyone.if.no.acl.found` decides.
//!
//! Unlike in Kafka, a topic name that begins with `quorate:` is allowed only by an ACL whose name
//! has the same prefix. No real topic has such a name; see `node_permissions.rs`.

use std::iter;

use super::acl_host::{host_covers, without_interface_and_brackets};
use super::node_permissions::is_reserved_resource;
use super::plugin::{Action, AuthorizationResult, Authorizer};
use crate::{Acl, AclOperation, AclPermission, Acls, MetadataImage, PatternType};

/// The wildcard for hosts and resource names.
const WILDCARD: &str = "*";

/// The wildcard for principals.
pub(super) const WILDCARD_PRINCIPAL: &str = "User:*";

/// Kafka's authorizer, which decides by the ACLs in the metadata. A denial wins over a permission.
#[derive(Debug, Clone, Copy, Default)]
pub struct StandardAuthorizer;

impl Authorizer for StandardAuthorizer {
    fn authorize(&self, action: &Action<'_>, metadata: &MetadataImage) -> AuthorizationResult {
        authorize(metadata.acls(), *action)
    }
}

/// Authorizes an action.
pub(super) fn authorize(acls: &Acls, action: Action<'_>) -> AuthorizationResult {
    let Action { principal, resource_type, resource_name: name, .. } = action;

    let any = (!name.starts_with(WILDCARD)).then_some(WILDCARD);
    let literals = iter::once(name).chain(any);
    let literals =
        literals.filter_map(|name| acls.pattern(resource_type, PatternType::LITERAL, name));

    let is_reserved = is_reserved_resource(resource_type, name);

    // A denial wins, so the search goes on after an ACL that allows.
    let mut is_allowed = false;
    let mut has_acls = false;
    for (name, pattern) in literals.chain(acls.prefix_patterns(resource_type, name)) {
        has_acls = true;

        let can_allow = !is_reserved || is_reserved_resource(resource_type, name);
        for principal in [principal, WILDCARD_PRINCIPAL] {
            for acl in pattern.for_principal(principal) {
                match matching_permission(acl, action) {
                    Some(AclPermission::ALLOW) => is_allowed |= can_allow,
                    Some(_) => return AuthorizationResult::Denied,
                    None => {}
                }
            }
        }
    }

    match (is_allowed, has_acls || is_reserved) {
        (true, _) => AuthorizationResult::Allowed,
        (false, true) => AuthorizationResult::Denied,
        (false, false) => AuthorizationResult::NoMatchingRule,
    }
}

/// The effect on the action of an ACL for this resource and principal, if it applies.
fn matching_permission(acl: &Acl, action: Action<'_>) -> Option<AclPermission> {
    let matches_operation = acl.operation == AclOperation::ALL
        || acl.operation == action.operation
        || acl.permission == AclPermission::ALLOW
            && operation_implies(acl.operation, action.operation);
    (matches_operation && matches_host(acl, action.host)).then_some(acl.permission)
}

fn matches_host(acl: &Acl, client: &str) -> bool {
    if *acl.host == *WILDCARD || host_covers(&acl.host, client) {
        return true;
    }

    // Kafka can match a network that names an interface, such as `fe80::%eth0/64`, and never
    // matches `[::1]`. A denial that applied to nobody would leave the access open.
    acl.permission == AclPermission::DENY
        && acl.host.contains(':')
        && acl.host.contains(['%', '['])
        && host_covers(&without_interface_and_brackets(&acl.host), client)
}

/// Whether permission for `allowed` includes `wanted`.
fn operation_implies(allowed: AclOperation, wanted: AclOperation) -> bool {
    match wanted {
        AclOperation::DESCRIBE => {
            [AclOperation::READ, AclOperation::WRITE, AclOperation::DELETE, AclOperation::ALTER]
                .contains(&allowed)
        }
        AclOperation::DESCRIBE_CONFIGS => allowed == AclOperation::ALTER_CONFIGS,
        _ => false,
    }
}
