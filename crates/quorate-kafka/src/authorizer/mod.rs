//! Authorization: the permissions that requests need.
//!
//! [`ClientAuthorizer`], which is part of `quorate-metadata`, checks one client.
//! [`required_cluster_operation`] is the permission on the cluster that an API needs. The handler of a
//! request checks the permissions on its topics, groups and other resources.

mod required_operations;

pub(crate) use quorate_metadata::authorizer::{AuthorizerConfig, CidrRange, Principal};
pub use quorate_metadata::authorizer::{CLUSTER_NAME, ClientAuthorizer};
pub(crate) use required_operations::authorization_error;
pub use required_operations::{
    acl_operation_name, cluster_authorization_error, required_cluster_operation,
};
