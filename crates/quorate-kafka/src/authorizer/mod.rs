//! Authorization: the permissions that requests need.
//!
//! An [`Authorizer`] has the rules, and a [`ClientAuthorizer`] applies them to one client.
//! [`required_cluster_operation`] is the permission on the cluster that an API needs. The handler
//! of a request checks the permissions on its topics, groups and other resources.

mod required_operations;

pub use quorate_metadata::authorizer::{
    Action, AuthorizationResult, Authorizer, CLUSTER_NAME, ClientAuthorizer, StandardAuthorizer,
};
pub(crate) use quorate_metadata::authorizer::{AuthorizerConfig, CidrRange, Principal};
pub(crate) use required_operations::authorization_error;
pub use required_operations::{
    acl_operation_name, cluster_authorization_error, required_cluster_operation,
};
