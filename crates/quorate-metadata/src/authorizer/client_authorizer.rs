//! The permissions of one client, in one metadata image.

use std::collections::BTreeSet;

use super::node_permissions::is_reserved_resource;
use super::plugin::{Action, AuthorizationResult, Authorizer, AuthorizerPlugin};
use super::principal::Principal;
use super::standard_authorizer::StandardAuthorizer;
use crate::{AclOperation, AclPermission, MetadataImage, ResourceType};

/// The name of the only resource of type CLUSTER.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// The operations on the cluster that responses can list.
const CLUSTER_OPERATIONS: [AclOperation; 7] = [
    AclOperation::CREATE,
    AclOperation::ALTER,
    AclOperation::DESCRIBE,
    AclOperation::CLUSTER_ACTION,
    AclOperation::DESCRIBE_CONFIGS,
    AclOperation::ALTER_CONFIGS,
    AclOperation::IDEMPOTENT_WRITE,
];

/// The operations on a topic that responses can list.
const TOPIC_OPERATIONS: [AclOperation; 8] = [
    AclOperation::READ,
    AclOperation::WRITE,
    AclOperation::CREATE,
    AclOperation::DELETE,
    AclOperation::ALTER,
    AclOperation::DESCRIBE,
    AclOperation::DESCRIBE_CONFIGS,
    AclOperation::ALTER_CONFIGS,
];

/// The settings that apply with every [`Authorizer`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthorizerConfig {
    /// `super.users`: the principals that may do everything.
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`: whether everyone may access resources that no rule covers.
    pub allow_everyone_if_no_acl_found: bool,
}

impl AuthorizerConfig {
    /// Creates settings in which `super_users` may do everything. All other principals need an ACL.
    pub fn new(super_users: impl IntoIterator<Item = Principal>) -> AuthorizerConfig {
        AuthorizerConfig { super_users: super_users.into_iter().collect(), ..Default::default() }
    }
}

/// Checks the permissions of one client.
#[derive(Debug, Clone)]
pub struct ClientAuthorizer<'a> {
    pub(super) restricted_client: Option<RestrictedClient<'a>>,
}

/// The rules for a client that may not do everything.
#[derive(Debug, Clone)]
pub(super) struct RestrictedClient<'a> {
    allow_everyone_if_no_acl_found: bool,
    plugin: Option<&'a AuthorizerPlugin>,
    pub(super) image: &'a MetadataImage,
    pub(super) principal: String,
    host: &'a str,
}

impl<'a> ClientAuthorizer<'a> {
    /// The permissions of `principal` at `host`, an address in the form that ACLs use.
    ///
    /// `plugin` replaces the [`StandardAuthorizer`]. Everything is allowed only if there is neither
    /// a configuration nor a plugin, so that a missing setting does not disable a plugin.
    pub fn new(
        config: Option<&AuthorizerConfig>,
        plugin: Option<&'a AuthorizerPlugin>,
        image: &'a MetadataImage,
        principal: &Principal,
        host: &'a str,
    ) -> ClientAuthorizer<'a> {
        let is_super_user = config.is_some_and(|config| config.super_users.contains(principal));
        if is_super_user || (config.is_none() && plugin.is_none()) {
            return ClientAuthorizer::allow_all();
        }

        let client = RestrictedClient {
            allow_everyone_if_no_acl_found: config
                .is_some_and(|config| config.allow_everyone_if_no_acl_found),
            plugin,
            image,
            principal: principal.to_string(),
            host,
        };
        ClientAuthorizer { restricted_client: Some(client) }
    }

    /// An authorizer that allows everything.
    pub fn allow_all() -> ClientAuthorizer<'a> {
        ClientAuthorizer { restricted_client: None }
    }

    /// Whether the client may do everything, regardless of any ACL. The caller can then skip the
    /// checks of single resources.
    pub fn is_unrestricted(&self) -> bool {
        self.restricted_client.is_none()
    }

    /// Whether the client may perform `operation` on the resource.
    pub fn allows(&self, operation: AclOperation, resource_type: ResourceType, name: &str) -> bool {
        let Some(client) = &self.restricted_client else {
            return true;
        };

        let action = Action::new(&client.principal, client.host, operation, resource_type, name);
        let result = match client.plugin {
            Some(plugin) if !is_reserved_resource(resource_type, name) => {
                plugin.authorize(&action, client.image)
            }
            _ => StandardAuthorizer.authorize(&action, client.image),
        };

        match result {
            AuthorizationResult::Allowed => true,
            AuthorizationResult::Denied => false,
            AuthorizationResult::NoMatchingRule => client.allow_everyone_if_no_acl_found,
        }
    }

    /// Whether the client may perform `operation` on the cluster.
    pub fn allows_cluster(&self, operation: AclOperation) -> bool {
        self.allows(operation, ResourceType::CLUSTER, CLUSTER_NAME)
    }

    /// Whether the client may perform `operation` on the topic.
    pub fn allows_topic(&self, operation: AclOperation, topic: &str) -> bool {
        self.allows(operation, ResourceType::TOPIC, topic)
    }

    /// Whether the client may perform `operation` on at least one topic (KIP-679).
    pub fn allows_any_topic(&self, operation: AclOperation) -> bool {
        let Some(client) = &self.restricted_client else {
            return true;
        };
        let is_allowed = |name| self.allows_topic(operation, name);

        // The topic need not exist yet, so the names and prefixes of the ACLs are tried. No topic
        // has the empty name, so that name stands for the topics that only `*` or no ACL covers.
        let acls = client.image.acls().iter().map(|(_, acl)| acl);
        let names = acls
            .filter(|acl| acl.resource_type == ResourceType::TOPIC)
            .filter(|acl| acl.permission == AclPermission::ALLOW)
            .map(|acl| &*acl.resource_name);
        if [""].into_iter().chain(names).any(is_allowed) {
            return true;
        }

        // The rules of a plugin are unknown, so the plugin is asked about the topics that exist.
        client.plugin.is_some()
            && client.image.topics().iter().any(|topic| is_allowed(topic.name()))
    }

    /// The operations that the client may perform on the cluster, encoded as in responses: bit *n*
    /// stands for operation *n*. 0 if the client may not describe the cluster.
    pub fn cluster_operations(&self) -> i32 {
        if !self.allows_cluster(AclOperation::DESCRIBE) {
            return 0;
        }
        operation_bits(
            CLUSTER_OPERATIONS.into_iter().filter(|operation| self.allows_cluster(*operation)),
        )
    }

    /// The operations that the client may perform on a topic, encoded like
    /// [the operations on the cluster](Self::cluster_operations).
    pub fn topic_operations(&self, topic: &str) -> i32 {
        operation_bits(
            TOPIC_OPERATIONS.into_iter().filter(|operation| self.allows_topic(*operation, topic)),
        )
    }
}

fn operation_bits(operations: impl Iterator<Item = AclOperation>) -> i32 {
    operations.fold(0, |bits, operation| bits | 1 << operation.0)
}
