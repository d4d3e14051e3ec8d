//! The permissions of observers and workers, which Kafka does not have.
//!
//! In Kafka every reader of the metadata log needs CLUSTER_ACTION, which equals a super user.
//! `kafka-acls` accepts no new operations or resource types, so the smaller permissions are ACLs on
//! topic names that no topic can have:
//!
//! | Node | Operation | Topic |
//! |---|---|---|
//! | an observer | READ | `quorate:observer` |
//! | the worker with id 7 | WRITE | `quorate:worker:7` |
//!
//! Only an ACL whose name begins with `quorate:` grants these permissions. ACLs for `*`, shorter
//! prefixes and `allow.everyone.if.no.acl.found` are meant for real topics, and the log contains
//! credentials. Every denial counts.

use quorate_types::NodeId;

use super::ClientAuthorizer;
use super::standard_authorizer::WILDCARD_PRINCIPAL;
use crate::{Acl, AclOperation, PatternType, ResourceType};

/// The topic on which an observer needs READ.
pub const OBSERVER_RESOURCE: &str = "quorate:observer";

/// A worker needs WRITE on the topic with this name, followed by its id.
pub const WORKER_RESOURCE_PREFIX: &str = "quorate:worker:";

/// Whether a name stands for one of quorate's own permissions.
pub(crate) fn is_reserved_resource(resource_type: ResourceType, name: &str) -> bool {
    resource_type == ResourceType::TOPIC && name.starts_with("quorate:")
}

impl ClientAuthorizer<'_> {
    /// Whether the client has the permission of an observer or of any worker. Both may read the
    /// metadata log.
    pub fn allows_observer(&self) -> bool {
        self.allows_topic(AclOperation::READ, OBSERVER_RESOURCE) || self.allows_any_worker()
    }

    /// Whether the client has the permission of the worker with that id.
    pub fn allows_worker(&self, id: NodeId) -> bool {
        self.allows_topic(AclOperation::WRITE, &format!("{WORKER_RESOURCE_PREFIX}{id}"))
    }

    /// Whether the client has the permission of at least one worker.
    pub fn allows_any_worker(&self) -> bool {
        let Some(client) = &self.restricted_client else {
            return true;
        };

        let principals = [client.principal.as_str(), WILDCARD_PRINCIPAL];
        let acls = principals
            .into_iter()
            .flat_map(|principal| client.image.acls().reserved_for_principal(principal));
        acls.filter_map(worker_resource).any(|name| self.allows_topic(AclOperation::WRITE, &name))
    }
}

/// A name that stands for the workers that an ACL covers; `None` if it covers none.
fn worker_resource(acl: &Acl) -> Option<String> {
    let name = &*acl.resource_name;
    let is_prefix = acl.pattern_type == PatternType::PREFIXED;

    // The `*` matches no literal ACL, so the denial of one worker does not affect the other workers
    // that the prefix covers.
    if is_prefix && WORKER_RESOURCE_PREFIX.starts_with(name) {
        return Some(format!("{WORKER_RESOURCE_PREFIX}*"));
    }

    let digits = name.strip_prefix(WORKER_RESOURCE_PREFIX)?;
    let is_id = digits.parse::<i32>().is_ok_and(|id| id >= 0 && id.to_string() == digits);
    is_id.then(|| if is_prefix { format!("{name}*") } else { name.to_owned() })
}
