//! The permissions of observers, workers and data nodes, which Kafka does not have.
//!
//! In Kafka every reader of the metadata log needs CLUSTER_ACTION, which equals a super user.
//! `kafka-acls` accepts no new operations or resource types, so the smaller permissions are ACLs on
//! topic names that no topic can have:
//!
//! | Node | Operation | Topic |
//! |---|---|---|
//! | a router | READ | `quorate:router` |
//! | an observer | READ | `quorate:observer` |
//! | the backup of a store's topic | READ | `quorate:backup` |
//! | its restore | WRITE | `quorate:backup` |
//! | the worker with id 7 | WRITE | `quorate:worker:7` |
//! | the broker with id 7 | WRITE | `quorate:broker:7` |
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

/// The topic on which a router needs READ, for the metadata without its secrets.
pub const ROUTER_RESOURCE: &str = "quorate:router";

/// A worker needs WRITE on the topic with this name, followed by its id.
pub const WORKER_RESOURCE_PREFIX: &str = "quorate:worker:";

/// A broker without CLUSTER_ACTION needs WRITE on the topic with this name, followed by its id.
pub const BROKER_RESOURCE_PREFIX: &str = "quorate:broker:";

/// Whether a name stands for one of quorate's own permissions.
pub(crate) fn is_reserved_resource(resource_type: ResourceType, name: &str) -> bool {
    resource_type == ResourceType::TOPIC && name.starts_with("quorate:")
}

impl ClientAuthorizer<'_> {
    /// Whether the client has the permission of an observer, or of any worker or broker. All of
    /// them may read the metadata log, a worker only without its secrets.
    pub fn allows_observer(&self) -> bool {
        self.allows_topic(AclOperation::READ, OBSERVER_RESOURCE)
            || self.allows_any_worker()
            || self.allows_any_broker()
    }

    /// Whether the client may read the metadata log without its secrets.
    pub fn allows_router(&self) -> bool {
        self.allows_observer() || self.allows_topic(AclOperation::READ, ROUTER_RESOURCE)
    }

    /// Whether the client has the permission of the worker with that id.
    pub fn allows_worker(&self, id: NodeId) -> bool {
        self.allows_topic(AclOperation::WRITE, &format!("{WORKER_RESOURCE_PREFIX}{id}"))
    }

    /// Whether the client has the permission of the broker with that id. CLUSTER_ACTION does not
    /// count here.
    pub fn allows_broker(&self, id: NodeId) -> bool {
        self.allows_topic(AclOperation::WRITE, &format!("{BROKER_RESOURCE_PREFIX}{id}"))
    }

    /// Whether the client has the permission of at least one worker.
    pub fn allows_any_worker(&self) -> bool {
        self.allows_any_id(WORKER_RESOURCE_PREFIX)
    }

    /// Whether the client has the permission of at least one broker.
    pub fn allows_any_broker(&self) -> bool {
        self.allows_any_id(BROKER_RESOURCE_PREFIX)
    }

    fn allows_any_id(&self, prefix: &str) -> bool {
        let Some(client) = &self.restricted_client else {
            return true;
        };

        let principals = [client.principal.as_str(), WILDCARD_PRINCIPAL];
        let acls = principals
            .into_iter()
            .flat_map(|principal| client.image.acls().reserved_for_principal(principal));
        let mut names = acls.filter_map(|acl| node_resource(acl, prefix));
        names.any(|name| self.allows_topic(AclOperation::WRITE, &name))
    }
}

/// A name that stands for the nodes with that prefix that an ACL covers; `None` if it covers none.
fn node_resource(acl: &Acl, prefix: &str) -> Option<String> {
    let name = &*acl.resource_name;
    let is_prefix = acl.pattern_type == PatternType::PREFIXED;

    // The `*` matches no literal ACL, so the denial of one node does not affect the other nodes
    // that the prefix covers.
    if is_prefix && prefix.starts_with(name) {
        return Some(format!("{prefix}*"));
    }

    let digits = name.strip_prefix(prefix)?;
    let is_id = digits.parse::<i32>().is_ok_and(|id| id >= 0 && id.to_string() == digits);
    is_id.then(|| if is_prefix { format!("{name}*") } else { name.to_owned() })
}
