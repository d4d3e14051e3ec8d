//! The filters of DescribeAcls and DeleteAcls.
//!
//! A request can have thousands of filters, and a cluster can have 100,000 ACLs. So the ACLs are
//! visited once, and each ACL looks its filters up in a [`FilterIndex`].

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::{Acl, AclId, AclOperation, AclPermission, Acls, PatternType, ResourceType};
use quorate_protocol::messages::DescribeAclsRequest;
use quorate_protocol::messages::delete_acls::DeleteAclsFilter;
use quorate_types::ErrorCode;

use crate::ApiError;

/// The wildcard for resource names.
const WILDCARD_RESOURCE: &str = "*";

/// The most expanded filters of one request. Each takes about 200 bytes in the index.
const MAX_EXPANDED_FILTERS: usize = 300_000;

/// A filter for ACLs. `None` and ANY match everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

    /// Filters without the pattern type MATCH that together match the same ACLs, each ACL once.
    /// MATCH stands for all patterns that apply to a resource: its name, `*`, and its prefixes.
    fn expand(self, acls: &'a Acls) -> Vec<AclFilter<'a>> {
        let name = match (self.pattern_type, self.resource_name) {
            (PatternType::MATCH, Some(name)) => name,
            (PatternType::MATCH, None) => {
                return vec![AclFilter { pattern_type: PatternType::ANY, ..self }];
            }
            _ => return vec![self],
        };

        let types = match self.resource_type {
            ResourceType::ANY => ResourceType::TOPIC.0..=ResourceType::USER.0,
            ResourceType(code) => code..=code,
        };
        let prefixes = types.flat_map(|code| acls.matching_prefixes(ResourceType(code), name));

        let mut patterns = BTreeSet::from([
            (PatternType::LITERAL, name),
            (PatternType::LITERAL, WILDCARD_RESOURCE),
        ]);
        patterns.extend(prefixes.map(|prefix| (PatternType::PREFIXED, prefix)));

        let with_pattern =
            |(pattern_type, name)| AclFilter { pattern_type, resource_name: Some(name), ..self };
        patterns.into_iter().map(with_pattern).collect()
    }

    /// The filter that has the same wildcards as this one, and otherwise the values of `acl`. An
    /// [expanded](Self::expand) filter matches `acl` exactly if it equals that result.
    fn with_values_of(self, acl: &'a Acl) -> AclFilter<'a> {
        fn unless_any<T: PartialEq>(own: T, any: T, value: T) -> T {
            if own == any { any } else { value }
        }

        AclFilter {
            resource_type: unless_any(self.resource_type, ResourceType::ANY, acl.resource_type),
            resource_name: self.resource_name.and(Some(&acl.resource_name)),
            pattern_type: unless_any(self.pattern_type, PatternType::ANY, acl.pattern_type),
            principal: self.principal.and(Some(&acl.principal)),
            client_host: self.client_host.and(Some(&acl.host)),
            operation: unless_any(self.operation, AclOperation::ANY, acl.operation),
            permission: unless_any(self.permission, AclPermission::ANY, acl.permission),
        }
    }

    /// Which fields match everything.
    fn wildcards(&self) -> [bool; 7] {
        [
            self.resource_type == ResourceType::ANY,
            self.resource_name.is_none(),
            self.pattern_type == PatternType::ANY,
            self.principal.is_none(),
            self.client_host.is_none(),
            self.operation == AclOperation::ANY,
            self.permission == AclPermission::ANY,
        ]
    }
}

/// The filters of one request. An ACL needs one lookup for each combination of wildcards that the
/// request uses, which is usually one, however many filters there are.
pub(super) struct FilterIndex<'a> {
    acls: &'a Acls,
    /// The positions in the request of each expanded filter.
    positions: BTreeMap<AclFilter<'a>, Vec<usize>>,
    /// One filter for each combination of wildcards.
    templates: BTreeMap<[bool; 7], AclFilter<'a>>,
}

impl<'a> FilterIndex<'a> {
    /// Indexes filters, each with its position in the request. Fails if so many prefixes match them
    /// that the index would take too much memory.
    pub(super) fn new(
        acls: &'a Acls,
        filters: impl IntoIterator<Item = (usize, AclFilter<'a>)>,
    ) -> Result<FilterIndex<'a>, ApiError> {
        let mut index =
            FilterIndex { acls, positions: BTreeMap::new(), templates: BTreeMap::new() };
        let mut count = 0;
        for (position, filter) in filters {
            let expanded = filter.expand(acls);
            count += expanded.len();
            if count > MAX_EXPANDED_FILTERS {
                let message = "The filters match too many patterns; send fewer in one request.";
                return Err(ApiError::new(ErrorCode::InvalidRequest, message));
            }

            for filter in expanded {
                index.positions.entry(filter).or_default().push(position);
                index.templates.insert(filter.wildcards(), filter);
            }
        }
        Ok(index)
    }

    /// Each ACL with the position of each filter that matches it.
    pub(super) fn matches(&self) -> impl Iterator<Item = (AclId, &'a Acl, usize)> {
        self.candidate_acls().flat_map(move |(id, acl)| {
            let found = self.templates.values().filter_map(move |template| {
                // Only a malformed record has ANY as a value, and it must not match twice.
                let filter = template.with_values_of(acl);
                self.positions.get(&filter).filter(|_| filter.wildcards() == template.wildcards())
            });
            found.flatten().map(move |position| (id, acl, *position))
        })
    }

    /// If all filters name a resource, only the ACLs of those resources are visited.
    fn candidate_acls(&self) -> Box<dyn Iterator<Item = (AclId, &'a Acl)> + 'a> {
        let acls = self.acls;
        let mut resources = BTreeSet::new();
        for filter in self.positions.keys() {
            match filter.resource_name {
                Some(name) if filter.resource_type != ResourceType::ANY => {
                    resources.insert((filter.resource_type, name))
                }
                _ => return Box::new(acls.iter()),
            };
        }

        Box::new(resources.into_iter().flat_map(move |(resource_type, name)| {
            let literal = acls.for_pattern(resource_type, PatternType::LITERAL, name);
            literal.chain(acls.for_pattern(resource_type, PatternType::PREFIXED, name))
        }))
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::ReplicatedState;
    use quorate_metadata::MetadataImage;
    use quorate_types::{Offset, Rng};

    use super::*;
    use crate::QuorumController;
    use crate::records::version_0_record;

    const ANY_FILTER: AclFilter<'_> = AclFilter {
        resource_type: ResourceType::ANY,
        resource_name: None,
        pattern_type: PatternType::ANY,
        principal: None,
        client_host: None,
        operation: AclOperation::ANY,
        permission: AclPermission::ANY,
    };

    const NAMES: [&str; 5] = ["*", "a", "ab", "abc", "b"];

    fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
        values[rng.index(values.len())]
    }

    fn random_acl(rng: &mut Rng, principal: &str) -> Acl {
        Acl {
            resource_type: pick(rng, &[ResourceType::TOPIC, ResourceType::USER]),
            resource_name: pick(rng, &NAMES).into(),
            pattern_type: pick(rng, &[PatternType::LITERAL, PatternType::PREFIXED]),
            principal: principal.into(),
            host: pick(rng, &["*", "h"]).into(),
            operation: pick(rng, &[AclOperation::ALL, AclOperation::READ]),
            permission: pick(rng, &[AclPermission::ALLOW, AclPermission::DENY]),
        }
    }

    fn image_with(rng: &mut Rng, principals: &[String]) -> MetadataImage {
        let mut image = MetadataImage::default();
        for principal in principals {
            let record = random_acl(rng, principal).to_record(AclId(rng.uuid()));
            QuorumController::apply(&mut image, &version_0_record(record), Offset::ZERO).unwrap();
        }
        image
    }

    /// Kafka's rules, one field after the other.
    fn is_match(filter: &AclFilter<'_>, acl: &Acl) -> bool {
        let has_name = filter.resource_name.is_none_or(|name| *name == *acl.resource_name);
        let has_pattern = match (filter.pattern_type, filter.resource_name, acl.pattern_type) {
            (PatternType::MATCH, Some(name), PatternType::PREFIXED) => {
                name.starts_with(&*acl.resource_name)
            }
            (PatternType::MATCH, ..) => has_name || *acl.resource_name == *"*",
            (wanted, _, actual) => has_name && [PatternType::ANY, actual].contains(&wanted),
        };

        has_pattern
            && [ResourceType::ANY, acl.resource_type].contains(&filter.resource_type)
            && [None, Some(&*acl.principal)].contains(&filter.principal)
            && [None, Some(&*acl.host)].contains(&filter.client_host)
            && [AclOperation::ANY, acl.operation].contains(&filter.operation)
            && [AclPermission::ANY, acl.permission].contains(&filter.permission)
    }

    #[test]
    fn the_index_finds_each_match_of_random_filters_once() {
        let rng = &mut Rng::new(1);
        let principals: Vec<String> = (0..100).map(|index| format!("U:{}", index % 2)).collect();
        let image = image_with(rng, &principals);

        for _ in 0..500 {
            let count = 1 + rng.index(4);
            let mut random_filter = || AclFilter {
                resource_type: ResourceType(pick(rng, &[1, 2, 2, 7])),
                resource_name: (!rng.one_in(5)).then(|| pick(rng, &NAMES)),
                pattern_type: PatternType(pick(rng, &[1, 2, 3, 4])),
                principal: pick(rng, &[None, None, Some("U:1")]),
                client_host: pick(rng, &[None, None, Some("*")]),
                operation: AclOperation(pick(rng, &[1, 1, 2, 3])),
                permission: AclPermission(pick(rng, &[1, 1, 2, 3])),
            };
            let filters: Vec<_> = (0..count).map(|position| (position, random_filter())).collect();

            let index = FilterIndex::new(image.acls(), filters.iter().copied()).unwrap();
            let mut found: Vec<_> =
                index.matches().map(|(id, _, position)| (id, position)).collect();
            let mut expected = Vec::new();
            for (id, acl) in image.acls().iter() {
                let matching = filters.iter().filter(|(_, filter)| is_match(filter, acl));
                expected.extend(matching.map(|(position, _)| (id, *position)));
            }
            found.sort();
            expected.sort();
            assert_eq!(found, expected, "{filters:?}");
        }
    }

    #[test]
    fn the_size_of_the_index_is_limited() {
        let acls = Acls::default();
        let filter =
            AclFilter { pattern_type: PatternType::MATCH, resource_name: Some("a"), ..ANY_FILTER };
        let filters = |count| (0..count).map(|position| (position, filter));

        assert!(FilterIndex::new(&acls, filters(100_000)).is_ok());
        assert!(FilterIndex::new(&acls, filters(150_001)).is_err());
    }

    #[test]
    fn the_lookups_do_not_grow_with_the_number_of_filters() {
        let principals: Vec<String> = (0..2_000).map(|index| format!("U:{index}")).collect();
        let image = image_with(&mut Rng::new(1), &principals);
        let count_lookups = |template: AclFilter<'_>| {
            let filters = principals.iter().take(500);
            let filters = filters.map(|name| AclFilter { principal: Some(name), ..template });
            let index = FilterIndex::new(image.acls(), filters.enumerate()).unwrap();
            index.candidate_acls().count() * index.templates.len()
        };

        let on_topic = AclFilter {
            resource_type: ResourceType::TOPIC,
            resource_name: Some("b"),
            ..ANY_FILTER
        };
        let on_topic_count =
            image.acls().iter().filter(|(_, acl)| is_match(&on_topic, acl)).count();
        assert_eq!(count_lookups(ANY_FILTER), 2_000);
        assert_eq!(count_lookups(on_topic), on_topic_count);
    }
}
