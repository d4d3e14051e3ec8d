//! The permissions of one client, by the ACLs of one metadata image.

use std::collections::BTreeSet;

use super::principal::Principal;
use super::standard_authorizer::{AuthorizationResult, RequestedAction, authorize};
use crate::{AclOperation, Acls, MetadataImage, ResourceType};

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

/// The settings of Kafka's StandardAuthorizer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthorizerConfig {
    /// `super.users`: the principals that may do everything.
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`: whether everyone may access resources without ACLs.
    pub allow_everyone_if_no_acl_found: bool,
}

/// Checks the permissions of one client.
#[derive(Debug, Clone)]
pub struct ClientAuthorizer<'a> {
    pub(super) restricted_client: Option<RestrictedClient<'a>>,
}

/// The rules for a client that may not do everything.
#[derive(Debug, Clone)]
pub(super) struct RestrictedClient<'a> {
    config: &'a AuthorizerConfig,
    pub(super) acls: Acls,
    /// Whether ACLs can have a network as host.
    has_network_acls: bool,
    pub(super) principal: String,
    host: &'a str,
}

impl<'a> ClientAuthorizer<'a> {
    /// The permissions of `principal` at `host`, an address in the form that ACLs use.
    pub fn new(
        config: Option<&'a AuthorizerConfig>,
        image: &MetadataImage,
        principal: &Principal,
        host: &'a str,
    ) -> ClientAuthorizer<'a> {
        let config = config.filter(|config| !config.super_users.contains(principal));
        ClientAuthorizer {
            restricted_client: config.map(|config| RestrictedClient {
                config,
                acls: image.acls().clone(),
                has_network_acls: image.features().metadata_version().has_network_acls(),
                principal: principal.to_string(),
                host,
            }),
        }
    }

    /// An authorizer that allows everything.
    pub fn allow_all() -> ClientAuthorizer<'a> {
        ClientAuthorizer { restricted_client: None }
    }

    /// Whether everything is allowed, regardless of ACLs.
    pub fn is_unrestricted(&self) -> bool {
        self.restricted_client.is_none()
    }

    /// Whether the client may perform `operation` on the resource.
    pub fn allows(&self, operation: AclOperation, resource_type: ResourceType, name: &str) -> bool {
        let Some(rules) = &self.restricted_client else {
            return true;
        };
        let action = RequestedAction {
            principal: &rules.principal,
            host: rules.host,
            operation,
            resource_type,
            resource_name: name,
        };
        match authorize(&rules.acls, rules.has_network_acls, action) {
            AuthorizationResult::Allowed => true,
            AuthorizationResult::Denied => false,
            AuthorizationResult::NoMatchingAcl => rules.config.allow_everyone_if_no_acl_found,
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

    /// The operations that the client may perform on the cluster, encoded as in responses: bit *n*
    /// stands for operation *n*. 0 if the client may not describe the cluster.
    pub fn cluster_operations(&self) -> i32 {
        if !self.allows_cluster(AclOperation::DESCRIBE) {
            return 0;
        }
        CLUSTER_OPERATIONS
            .into_iter()
            .filter(|operation| self.allows_cluster(*operation))
            .fold(0, |bits, operation| bits | 1 << operation.0)
    }
}
