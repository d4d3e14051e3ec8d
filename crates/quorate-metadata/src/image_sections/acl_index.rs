//! An index of the access control entries by resource and principal.
//!
//! A pattern is a resource type, a pattern type and a name. One request can need 100,000 checks, so
//! a check finds its patterns by comparing only names, and then searches only their entries.
//!
//! The prefix patterns of a name are found from the longest to the shortest. The last pattern
//! before the name is either a prefix of the name, or shares a beginning with the name that bounds
//! the length of any matching prefix. So there is at most one step for each letter of the name, for
//! any number of entries.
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

/// The entries by their pattern. No inner map or set is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AclIndex {
    patterns: OrdMap<(ResourceType, PatternType), OrdMap<Arc<str>, AclSet>>,
    /// The entries of quorate's own permissions, by their principal.
    reserved_entries: OrdMap<Arc<str>, AclSet>,
}

/// Entries in the order of their principals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AclSet(OrdSet<AclEntry>);

/// One entry. It is a single pointer, because even the smallest set has room for 16 entries.
#[derive(Debug, Clone)]
struct AclEntry(Arc<(AclId, Arc<Acl>)>);

/// A position in a set: at an entry, or before entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AclPosition<'a> {
    principal: &'a str,
    host: &'a str,
    operation: AclOperation,
    permission: AclPermission,
    id: AclId,
}

impl<'a> AclPosition<'a> {
    /// The position before all entries for a principal.
    fn before(principal: &'a str) -> AclPosition<'a> {
        AclPosition {
            principal,
            host: "",
            operation: AclOperation(i8::MIN),
            permission: AclPermission(i8::MIN),
            id: AclId(Uuid::ZERO),
        }
    }

    /// The position before all entries with the same content as `acl`.
    fn of(acl: &'a Acl) -> AclPosition<'a> {
        AclPosition {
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
        let (id, acl) = self.get();
        AclPosition { id, ..AclPosition::of(acl) }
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

impl AclEntry {
    fn get(&self) -> (AclId, &Acl) {
        (self.0.0, &self.0.1)
    }
}

impl AclSet {
    /// The entries with exactly that principal.
    pub(crate) fn for_principal<'a>(&'a self, principal: &'a str) -> impl Iterator<Item = &'a Acl> {
        let acls = self.iter_from(AclPosition::before(principal)).map(|(_, acl)| acl);
        acls.take_while(move |acl| *acl.principal == *principal)
    }

    fn iter_from(&self, place: AclPosition<'_>) -> impl Iterator<Item = (AclId, &Acl)> {
        let range: (Bound<&dyn HasAclPosition>, Bound<&dyn HasAclPosition>) =
            (Bound::Included(&place), Bound::Unbounded);
        self.0.range::<_, dyn HasAclPosition>(range).map(AclEntry::get)
    }
}

impl AclIndex {
    pub(super) fn insert(&mut self, id: AclId, acl: Arc<Acl>) {
        let entry = AclEntry(Arc::new((id, acl.clone())));
        if is_reserved_resource(acl.resource_type, &acl.resource_name) {
            self.reserved_entries.entry(acl.principal.clone()).or_default().0.insert(entry.clone());
        }
        let names = self.patterns.entry((acl.resource_type, acl.pattern_type)).or_default();
        names.entry(acl.resource_name.clone()).or_default().0.insert(entry);
    }

    pub(super) fn remove(&mut self, id: AclId, acl: Arc<Acl>) {
        let entry = AclEntry(Arc::new((id, acl.clone())));
        remove_entry(&mut self.reserved_entries, &acl.principal, &entry);

        let types = (acl.resource_type, acl.pattern_type);
        if let Some(names) = self.patterns.get_mut(&types) {
            remove_entry(names, &acl.resource_name, &entry);
            if names.is_empty() {
                self.patterns.remove(&types);
            }
        }
    }
}

fn remove_entry(sets: &mut OrdMap<Arc<str>, AclSet>, key: &str, entry: &AclEntry) {
    if let Some(AclSet(entries)) = sets.get_mut(key) {
        entries.remove(entry);
        if entries.is_empty() {
            sets.remove(key);
        }
    }
}

/// Queries by resource and principal.
impl Acls {
    /// The id of an entry with the same content.
    pub fn find(&self, acl: &Acl) -> Option<AclId> {
        let (_, entries) = self.pattern(acl.resource_type, acl.pattern_type, &acl.resource_name)?;
        let (id, first) = entries.iter_from(AclPosition::of(acl)).next()?;
        (first == acl).then_some(id)
    }

    /// The entries of a pattern.
    pub fn for_pattern<'a>(
        &'a self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &'a str,
    ) -> impl Iterator<Item = (AclId, &'a Acl)> {
        let pattern = self.pattern(resource_type, pattern_type, name);
        pattern.into_iter().flat_map(|(_, entries)| &entries.0).map(AclEntry::get)
    }

    /// The name and the entries of a pattern, if it has any.
    pub(crate) fn pattern(
        &self,
        resource_type: ResourceType,
        pattern_type: PatternType,
        name: &str,
    ) -> Option<(&str, &AclSet)> {
        let names = self.index.patterns.get(&(resource_type, pattern_type))?;
        names.get_key_value(name).map(|(name, entries)| (&**name, entries))
    }

    /// The entries of quorate's own permissions with exactly that principal.
    pub(crate) fn reserved_for_principal(&self, principal: &str) -> impl Iterator<Item = &Acl> {
        let entries = self.index.reserved_entries.get(principal);
        entries.into_iter().flat_map(|entries| &entries.0).map(|entry| entry.get().1)
    }

    /// The resource names of the `PREFIXED` ACLs that match `name`, from the longest to the
    /// shortest. For example, `orders-` and `ord` both match `orders-eu`.
    pub fn matching_prefixes<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        self.prefix_patterns(resource_type, name).map(|(prefix, _)| prefix)
    }

    /// The [matching prefixes](Self::matching_prefixes), each with its entries.
    pub(crate) fn prefix_patterns<'a>(
        &'a self,
        resource_type: ResourceType,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a AclSet)> {
        let prefixes = self.index.patterns.get(&(resource_type, PatternType::PREFIXED));
        let mut longest = Some(name);

        iter::from_fn(move || {
            loop {
                let (last, entries) = prefixes?.get_prev(longest.take()?)?;
                let shared = common_prefix(last, name);
                if shared.len() == last.len() {
                    longest = shared.char_indices().next_back().map(|(at, _)| &shared[..at]);
                    return Some((shared, entries));
                }
                longest = Some(shared);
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
