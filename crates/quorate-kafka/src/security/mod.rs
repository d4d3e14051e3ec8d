//! Client quotas, controller mutation quotas, SCRAM credentials, delegation tokens and ACLs.

mod acl_filter;
mod acls;
mod client_quotas;
mod delegation_tokens;
mod mutation_quota;
mod scram;
mod token_secrets;

pub use acls::describe_acls;
pub(crate) use acls::{create_acls, delete_acls};
pub(crate) use client_quotas::alter_client_quotas;
pub use client_quotas::hosts_to_resolve;
pub(crate) use delegation_tokens::{create_token, expire_token, renew_token, sweep_expired_tokens};
pub(crate) use mutation_quota::ControllerMutationQuota;
pub use mutation_quota::ControllerMutationQuotaManager;
pub(crate) use scram::alter_scram_credentials;
pub use token_secrets::{TokenIdsBySecret, TokenSecret, token_secret};
