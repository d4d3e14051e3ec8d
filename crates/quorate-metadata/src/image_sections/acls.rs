//! Access control entries.

use std::sync::Arc;

use im::OrdMap;
use quorate_protocol::records::{AccessControlEntryRecord, RemoveAccessControlEntryRecord};
use quorate_types::Uuid;

use super::acl_index::AclIndex;
use super::range_after;
use crate::InvalidRecordKind;
use crate::change::{Change, diff_maps};

macro_rules! code {
    ($(#[$doc:meta])* $name:ident { $($(#[$const_doc:meta])* $const:ident = $code:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub i8);

        impl $name {
            $($(#[$const_doc])* pub const $const: $name = $name($code);)*

            /// Whether this is one of the constants. A request can contain any number.
            pub fn is_known(self) -> bool {
                [$($name::$const),*].contains(&self)
            }
        }
    };
}

code! {
    /// The type of a resource, with Kafka's number.
    ResourceType {
        /// Matches every type in a filter.
        ANY = 1,
        /// A topic.
        TOPIC = 2,
        /// A consumer group.
        GROUP = 3,
        /// The cluster.
        CLUSTER = 4,
        /// A transactional id.
        TRANSACTIONAL_ID = 5,
        /// A delegation token.
        DELEGATION_TOKEN = 6,
        /// A user.
        USER = 7,
    }
}
code! {
    /// How the resource name is matched, with Kafka's number.
    PatternType {
        /// Matches every pattern type in a filter.
        ANY = 1,
        /// Matches all patterns that apply to a name, in a filter.
        MATCH = 2,
        /// The name itself, or `*`.
        LITERAL = 3,
        /// All names with that prefix.
        PREFIXED = 4,
    }
}
code! {
    /// The operation that is allowed or denied, with Kafka's number.
    AclOperation {
        /// Matches every operation in a filter.
        ANY = 1,
        /// Every operation.
        ALL = 2,
        /// Read.
        READ = 3,
        /// Write.
        WRITE = 4,
        /// Create.
        CREATE = 5,
        /// Delete.
        DELETE = 6,
        /// Alter.
        ALTER = 7,
        /// Describe.
        DESCRIBE = 8,
        /// Requests between brokers and controllers.
        CLUSTER_ACTION = 9,
        /// Describe configuration.
        DESCRIBE_CONFIGS = 10,
        /// Alter configuration.
        ALTER_CONFIGS = 11,
        /// Produce idempotently.
        IDEMPOTENT_WRITE = 12,
        /// Create delegation tokens.
        CREATE_TOKENS = 13,
        /// Describe delegation tokens.
        DESCRIBE_TOKENS = 14,
        /// Use two-phase commit.
        TWO_PHASE_COMMIT = 15,
    }
}
code! {
    /// Whether the operation is allowed or denied, with Kafka's number.
    AclPermission {
        /// Matches both in a filter.
        ANY = 1,
        /// Denied.
        DENY = 2,
        /// Allowed.
        ALLOW = 3,
    }
}

/// The id of an access control entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AclId(pub Uuid);

/// One access control entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The type of the resource.
    pub resource_type: ResourceType,
    /// The name of the resource.
    pub resource_name: Arc<str>,
    /// How the name is matched.
    pub pattern_type: PatternType,
    /// The principal, such as `User:alice`.
    pub principal: Arc<str>,
    /// The host; `*` for all.
    pub host: Arc<str>,
    /// The operation.
    pub operation: AclOperation,
    /// Allowed or denied.
    pub permission: AclPermission,
}

/// All access control entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acls {
    by_id: OrdMap<AclId, Arc<Acl>>,
    pub(super) index: AclIndex,
}

impl Acl {
    /// The record that adds the entry with that id.
    pub fn to_record(&self, id: AclId) -> AccessControlEntryRecord {
        AccessControlEntryRecord {
            id: id.0,
            resource_type: self.resource_type.0,
            resource_name: self.resource_name.to_string(),
            pattern_type: self.pattern_type.0,
            principal: self.principal.to_string(),
            host: self.host.to_string(),
            operation: self.operation.0,
            permission_type: self.permission.0,
            ..Default::default()
        }
    }
}

impl Acls {
    /// The entry of that id.
    pub fn get(&self, id: AclId) -> Option<&Acl> {
        self.by_id.get(&id).map(|acl| &**acl)
    }

    /// All entries by id.
    pub fn iter(&self) -> impl Iterator<Item = (AclId, &Acl)> {
        self.by_id.iter().map(|(id, acl)| (*id, &**acl))
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Acls,
    ) -> impl Iterator<Item = Change<AclId, &'a Acl>> {
        diff_maps(&self.by_id, &after.by_id)
            .map(|change| change.map_key(|id| *id).map(|acl| &**acl))
    }

    /// Adds an entry or replaces it.
    pub(crate) fn add(&mut self, record: &AccessControlEntryRecord) {
        let acl = Acl {
            resource_type: ResourceType(record.resource_type),
            resource_name: record.resource_name.as_str().into(),
            pattern_type: PatternType(record.pattern_type),
            principal: record.principal.as_str().into(),
            host: record.host.as_str().into(),
            operation: AclOperation(record.operation),
            permission: AclPermission(record.permission_type),
        };
        let id = AclId(record.id);
        let acl = Arc::new(acl);
        if let Some(replaced) = self.by_id.insert(id, Arc::clone(&acl)) {
            self.index.remove(id, replaced);
        }
        self.index.insert(id, acl);
    }

    /// Removes an entry, which must exist.
    pub(crate) fn remove(
        &mut self,
        record: &RemoveAccessControlEntryRecord,
    ) -> Result<(), InvalidRecordKind> {
        let id = AclId(record.id);
        let removed = self.by_id.remove(&id);
        let acl = removed.ok_or(InvalidRecordKind::UnknownAcl(record.id))?;
        self.index.remove(id, acl);
        Ok(())
    }

    /// The entries after that id, as records.
    pub(crate) fn to_records(
        &self,
        after: Option<AclId>,
    ) -> impl Iterator<Item = (AclId, AccessControlEntryRecord)> {
        self.by_id.range(range_after(after)).map(|(id, acl)| (*id, acl.to_record(*id)))
    }
}
