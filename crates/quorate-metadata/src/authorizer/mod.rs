//! Authorization: the trait [`Authorizer`], and Kafka's [`StandardAuthorizer`] over the ACLs of a
//! metadata image.
//!
//! A [`ClientAuthorizer`] checks the permissions of one client with the standard authorizer or your
//! own. Controllers and brokers use the same rules.
//!
//! ```
//! use quorate_metadata::authorizer::{AuthorizerConfig, ClientAuthorizer, Principal};
//! use quorate_metadata::{AclOperation, MetadataImage};
//!
//! let config = AuthorizerConfig::new([Principal::user("admin")]);
//! let image = MetadataImage::default();
//! let may_read = |user| {
//!     let principal = Principal::user(user);
//!     let client = ClientAuthorizer::new(Some(&config), None, &image, &principal, "10.0.0.1");
//!     client.allows_topic(AclOperation::READ, "orders")
//! };
//! assert!(may_read("admin"));
//! assert!(!may_read("alice"));
//! ```

mod acl_host;
mod cidr_range;
mod client_authorizer;
mod node_permissions;
mod plugin;
mod principal;
mod standard_authorizer;
#[cfg(test)]
mod tests;

pub use cidr_range::CidrRange;
pub use client_authorizer::{AuthorizerConfig, CLUSTER_NAME, ClientAuthorizer};
pub(crate) use node_permissions::is_reserved_resource;
pub use node_permissions::{
    BROKER_RESOURCE_PREFIX, OBSERVER_RESOURCE, ROUTER_RESOURCE, WORKER_RESOURCE_PREFIX,
};
pub use plugin::{Action, AuthorizationResult, Authorizer, AuthorizerPlugin};
pub use principal::{ParsePrincipalError, Principal};
pub use standard_authorizer::StandardAuthorizer;
