//! An index of the access control entries by resource and principal.
//!
//! The index is one ordered set, sorted by resource type, pattern type, resource name, principal
//! and the other fields. Queries are ranges:
//!
//! - all entries of a pattern, or those for a principal;
//! - the prefix patterns of a name, from the longest to the shortest. The last pattern before the
//!   name in this order is either a prefix of the name, or shares a beginning with the name that
//!   bounds the length of any matching prefix. So there are at most two steps for each letter of
//!   the name, for any number of entries.
//!
//! The entries of quorate's own permissions are also indexed by their principal, because a fetch
//! need not name a worker.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::iter;
use std::ops::Bound;
use std::sync::Arc;

use im::{OrdMap, OrdSet};
use quorate_types::Uuid;

use super::acls::{Acl, AclId, AclOperation, AclPermission, Acls, PatternType, ResourceType};
use crate::authorizer::is_reserved_resource;

/// The entries in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AclIndex {
    entries: OrdSet<AclEntry>,
    /// The entries of quorate's own permissions, by their principal. No set is empty.
    reserved_entries: OrdMap<Arc<str>, OrdSet<AclEntry>>,
}

/// One entry.
#[derive(Debug, Clone)]
struct AclEntry {
    acl: Arc<Acl>,
    id: AclId,
}

/// A position in the order: at an entry, or before or after entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AclPosition<'a> {
    resource_type: ResourceType,
    pattern_type: PatternType,
    name: &'a str,
    /// Whether the position is after all entries with that name.
    is_after_name: bool,
    principal: &'a str,
    host: &'a str,
    operation: AclOperation,
    permission: AclPermission,
    id: AclId,
}

impl<'a> AclPosition<'a> {
    /// The position before all entries of a pattern for a principal.
    fn before(
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &'a str,
        principal: &'a str,
    ) -> AclPosition<'a> {
        AclPosition {
            resource_type,
            pattern_type,
            name,
            is_after_name: false,
            principal,
            host: "",
            operation: AclOperation(i8::MIN),
            permission: AclPermission(i8::MIN),
            id: AclId(Uuid::ZERO),
        }
    }

    /// The position after all entries of a pattern.
    fn after(
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &'a str,
    ) -> AclPosition<'a> {
        AclPosition {
            is_after_name: true,
            ..AclPosition::before(resource_type, pattern_type, name, "")
        }
    }

    /// The position before all entries with the same content as `acl`.
    fn of(acl: &'a Acl) -> AclPosition<'a> {
        AclPosition {
            resource_type: acl.resource_type,
            pattern_type: acl.pattern_type,
            name: &acl.resource_name,
            is_after_name: false,
            principal: &acl.principal,
            host: &acl.host,
            operation: acl.operation,
            permission: acl.permission,
            id: AclId(Uuid::ZERO),
        }
    }
}

/// Anything with a position in the order. This trait allows queries with borrowed names.
trait HasAclPosition {
    fn position(&self) -> AclPosition<'_>;
}

impl HasAclPosition for AclEntry {
    fn position(&self) -> AclPosition<'_> {
        AclPosition { id: self.id, ..AclPosition::of(&self.acl) }
    }
}

impl HasAclPosition for AclPosition<'_> {
    fn position(&self) -> AclPosition<'_> {
        *self
    }
}

impl<'a> Borrow<dyn HasAclPosition + 'a> for AclEntry {
    fn borrow(&self) -> &(dyn HasAclPosition + 'a) {
        self
    }
}

impl PartialEq for dyn HasAclPosition + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.position() == other.position()
    }
}

impl Eq for dyn HasAclPosition + '_ {}

impl PartialOrd for dyn HasAclPosition + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for dyn HasAclPosition + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        self.position().cmp(&other.position())
    }
}

impl PartialEq for AclEntry {
    fn eq(&self, other: &Self) -> bool {
        self.position() == other.position()
    }
}

impl Eq for AclEntry {}

impl PartialOrd for AclEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for AclEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.position().cmp(&other.position())
    }
}

impl AclIndex {
    pub(super) fn insert(&mut self, id: AclId, acl: Arc<Acl>) {
        let entry = AclEntry { acl, id };
        if is_reserved_resource(entry.acl.resource_type, &entry.acl.resource_name) {
            self.reserved_entries
                .entry(entry.acl.principal.clone())
                .or_default()
                .insert(entry.clone());
        }
        self.entries.insert(entry);
    }

    pub(super) fn remove(&mut self, id: AclId, acl: Arc<Acl>) {
        let entry = AclEntry { acl, id };
        self.entries.remove(&entry);

        if let Some(entries) = self.reserved_entries.get_mut(&*entry.acl.principal) {
            entries.remove(&entry);
            if entries.is_empty() {
                self.reserved_entries.remove(&*entry.acl.principal);
            }
        }
    }

    fn iter_from(&self, place: AclPosition<'_>) -> impl Iterator<Item = &AclEntry> {
        let range: (Bound<&dyn HasAclPosition>, Bound<&dyn HasAclPosition>) =
            (Bound::Included(&place), Bound::Unbounded);
        self.entries.range::<_, dyn HasAclPosition>(range)
    }

    fn last_before(&self, place: AclPosition<'_>) -> Option<&AclEntry> {
        let range: (Bound<&dyn HasAclPosition>, Bound<&dyn HasAclPosition>) =
            (Bound::Unbounded, Bound::Excluded(&place));
        self.entries.range::<_, dyn HasAclPosition>(range).next_back()
    }
}

/// Queries by resource and principal.
impl Acls {
    /// The id of an entry with the same content.
    pub fn find(&self, acl: &Acl) -> Option<AclId> {
        let first = self.index.iter_from(AclPosition::of(acl)).next()?;
        (*first.acl == *acl).then_some(first.id)
    }

    /// The entries of a pattern.
    pub fn for_pattern<'a>(
        &'a self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &'a str,
    ) -> impl Iterator<Item = (AclId, &'a Acl)> {
        self.index
            .iter_from(AclPosition::before(resource_type, pattern_type, name, ""))
            .map(|entry| (entry.id, &*entry.acl))
            .take_while(move |(_, acl)| acl.has_pattern(resource_type, pattern_type, name))
    }

    /// The entries of a pattern for exactly that principal.
    pub(crate) fn for_principal<'a>(
        &'a self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &'a str,
        principal: &'a str,
    ) -> impl Iterator<Item = &'a Acl> {
        let place = AclPosition::before(resource_type, pattern_type, name, principal);
        self.index.iter_from(place).map(|entry| &*entry.acl).take_while(move |acl| {
            acl.has_pattern(resource_type, pattern_type, name) && *acl.principal == *principal
        })
    }

    /// The entries of quorate's own permissions with exactly that principal.
    pub(crate) fn reserved_for_principal(&self, principal: &str) -> impl Iterator<Item = &Acl> {
        self.index.reserved_entries.get(principal).into_iter().flatten().map(|entry| &*entry.acl)
    }

    /// The resource names of the `PREFIXED` ACLs that match `name`, from the longest to the
    /// shortest. For example, `orders-` and `ord` both match `orders-eu`.
    pub fn matching_prefixes<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let before = move |end| AclPosition::before(resource_type, PatternType::PREFIXED, end, "");
        let mut end = Some(AclPosition::after(resource_type, PatternType::PREFIXED, name));

        iter::from_fn(move || {
            loop {
                let last = self.index.last_before(end.take()?)?;
                let pattern: &'a str = &last.acl.resource_name;
                if (last.acl.resource_type, last.acl.pattern_type)
                    != (resource_type, PatternType::PREFIXED)
                {
                    return None;
                }

                let shared = common_prefix(pattern, name);
                if shared == pattern {
                    end = Some(before(shared));
                    return Some(shared);
                }
                end = Some(AclPosition::after(resource_type, PatternType::PREFIXED, shared));
            }
        })
    }
}

/// The common beginning of two texts.
fn common_prefix<'a>(one: &'a str, other: &str) -> &'a str {
    let differs = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
    let length = differs.map(|(a, _)| a.len_utf8()).sum();
    one.get(..length).unwrap_or(one)
}
