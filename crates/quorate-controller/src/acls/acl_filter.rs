//! The filters of DescribeAcls and DeleteAcls.

use std::sync::Arc;

use quorate_metadata::{Acl, AclId, AclOperation, AclPermission, Acls, PatternType, ResourceType};
use quorate_protocol::messages::DescribeAclsRequest;
use quorate_protocol::messages::delete_acls::DeleteAclsFilter;
use quorate_types::ErrorCode;

use crate::ApiError;

/// The wildcard for resource names.
const WILDCARD_RESOURCE: &str = "*";

/// A filter for ACLs. `None` and ANY match everything.
#[derive(Debug, Clone, Copy)]
pub(super) struct AclFilter<'a> {
    resource_type: ResourceType,
    resource_name: Option<&'a str>,
    pattern_type: PatternType,
    principal: Option<&'a str>,
    client_host: Option<&'a str>,
    operation: AclOperation,
    permission: AclPermission,
}

macro_rules! from_request {
    ($request:ty) => {
        impl<'a> From<&'a $request> for AclFilter<'a> {
            fn from(request: &'a $request) -> AclFilter<'a> {
                AclFilter {
                    resource_type: ResourceType(request.resource_type_filter),
                    resource_name: request.resource_name_filter.as_deref(),
                    pattern_type: PatternType(request.pattern_type_filter),
                    principal: request.principal_filter.as_deref(),
                    client_host: request.host_filter.as_deref(),
                    operation: AclOperation(request.operation),
                    permission: AclPermission(request.permission_type),
                }
            }
        }
    };
}

from_request!(DeleteAclsFilter);
from_request!(DescribeAclsRequest);

impl<'a> AclFilter<'a> {
    /// Checks that the filter's enum values are known. The messages are Kafka's.
    pub(super) fn validate_filter(&self) -> Result<(), ApiError> {
        let reject = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
        if !self.resource_type.is_known() || !self.pattern_type.is_known() {
            return reject("Unknown patternFilter.");
        }
        if !self.operation.is_known() || !self.permission.is_known() {
            return reject("Unknown entryFilter.");
        }
        Ok(())
    }

    /// The matching ACLs. If the filter names a resource, only ACLs of that resource are visited.
    pub(super) fn matching_acls(self, acls: &'a Acls) -> impl Iterator<Item = (AclId, &'a Acl)> {
        self.candidate_acls(acls)
            .filter(move |(_, acl)| self.matches_pattern(acl) && self.matches_entry(acl))
    }

    fn candidate_acls(&self, acls: &'a Acls) -> Box<dyn Iterator<Item = (AclId, &'a Acl)> + 'a> {
        let resource_type = self.resource_type;
        let (Some(name), false) = (self.resource_name, resource_type == ResourceType::ANY) else {
            return Box::new(acls.iter());
        };

        let literal = acls.for_pattern(resource_type, PatternType::LITERAL, name);
        match self.pattern_type {
            PatternType::MATCH => {
                let any = (name != WILDCARD_RESOURCE).then(|| {
                    acls.for_pattern(resource_type, PatternType::LITERAL, WILDCARD_RESOURCE)
                });
                let prefixes = acls.matching_prefixes(resource_type, name);
                let prefixed = prefixes.flat_map(move |prefix| {
                    acls.for_pattern(resource_type, PatternType::PREFIXED, prefix)
                });
                Box::new(literal.chain(any.into_iter().flatten()).chain(prefixed))
            }
            _ => {
                let prefixed = acls.for_pattern(resource_type, PatternType::PREFIXED, name);
                Box::new(literal.chain(prefixed))
            }
        }
    }

    fn matches_pattern(&self, acl: &Acl) -> bool {
        let is_of_type =
            self.resource_type == ResourceType::ANY || self.resource_type == acl.resource_type;
        let is_named = |name: &str| *acl.resource_name == *name;

        is_of_type
            && match (self.pattern_type, self.resource_name) {
                (PatternType::ANY, name) => name.is_none_or(is_named),
                (PatternType::MATCH, None) => true,
                (PatternType::MATCH, Some(name)) => match acl.pattern_type {
                    PatternType::PREFIXED => name.starts_with(&*acl.resource_name),
                    _ => is_named(name) || is_named(WILDCARD_RESOURCE),
                },
                (pattern_type, name) => {
                    acl.pattern_type == pattern_type && name.is_none_or(is_named)
                }
            }
    }

    fn matches_entry(&self, acl: &Acl) -> bool {
        let is =
            |wanted: Option<&str>, text: &Arc<str>| wanted.is_none_or(|wanted| *wanted == **text);
        is(self.principal, &acl.principal)
            && is(self.client_host, &acl.host)
            && (self.operation == AclOperation::ANY || self.operation == acl.operation)
            && (self.permission == AclPermission::ANY || self.permission == acl.permission)
    }
}
