//! ACLs, SCRAM credentials and delegation tokens.

use bytes::Bytes;
use quorate_types::{ScramCredential, ScramMechanism, Uuid};

use crate::codec::{Message, UnknownTags};

/// An ACL is created.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 18, versions = 0, flexible = 0)]
pub struct AccessControlEntryRecord {
    /// The ACL's id.
    pub id: Uuid,
    /// The resource type: 2 topic, 3 group, 4 cluster, 5 transactional id, 6 delegation token, 7
    /// user.
    pub resource_type: i8,
    /// The resource's name.
    pub resource_name: String,
    /// The pattern type of the resource's name: 3 literal, 4 prefixed.
    pub pattern_type: i8,
    /// The principal, as `type:name`.
    pub principal: String,
    /// The host; `*` for every host.
    pub host: String,
    /// The operation: 1 any, 2 all, 3 read, 4 write, 5 create, 6 delete, 7 alter, 8 describe, 9
    /// cluster action, 10 describe configs, 11 alter configs, 12 idempotent write, 13 create
    /// tokens, 14 describe tokens.
    pub operation: i8,
    /// The permission type: 1 any, 2 deny, 3 allow.
    pub permission_type: i8,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An ACL is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 19, versions = 0, flexible = 0)]
pub struct RemoveAccessControlEntryRecord {
    /// The ACL's id.
    pub id: Uuid,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A user's SCRAM credential is set.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 11, versions = 0, flexible = 0)]
pub struct UserScramCredentialRecord {
    /// The user's name.
    pub name: String,
    /// The mechanism: 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
    pub mechanism: i8,
    /// The salt.
    pub salt: Bytes,
    /// The key with which the server verifies the client.
    pub stored_key: Bytes,
    /// The key with which the server authenticates itself.
    pub server_key: Bytes,
    /// The number of hash iterations.
    pub iterations: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl UserScramCredentialRecord {
    /// Sets a user's credential for that mechanism.
    pub fn new(user: &str, mechanism: ScramMechanism, credential: &ScramCredential) -> Self {
        UserScramCredentialRecord {
            name: user.to_owned(),
            mechanism: mechanism.0,
            salt: credential.salt.clone().into(),
            stored_key: credential.stored_key.clone().into(),
            server_key: credential.server_key.clone().into(),
            iterations: credential.iterations,
            ..Default::default()
        }
    }
}

/// A user's SCRAM credential is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 22, versions = 0, flexible = 0)]
pub struct RemoveUserScramCredentialRecord {
    /// The user's name.
    pub name: String,
    /// The mechanism: 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
    pub mechanism: i8,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A delegation token is created or renewed.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 10, versions = 0, flexible = 0)]
pub struct DelegationTokenRecord {
    /// The token's owner, as `type:name`.
    pub owner: String,
    /// The token's requester, as `type:name`.
    pub requester: String,
    /// The principals that may renew the token besides its owner, as `type:name`.
    pub renewers: Vec<String>,
    /// When the token was created, in milliseconds since 1970.
    pub issue_timestamp: i64,
    /// When the token expires even if it is renewed, in milliseconds since 1970.
    pub max_timestamp: i64,
    /// When the token expires unless it is renewed, in milliseconds since 1970.
    pub expiration_timestamp: i64,
    /// The token's id.
    pub token_id: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A delegation token is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 26, versions = 0, flexible = 0)]
pub struct RemoveDelegationTokenRecord {
    /// The token's id.
    pub token_id: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
