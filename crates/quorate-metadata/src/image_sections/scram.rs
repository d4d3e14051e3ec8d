//! SCRAM credentials of users.

use std::sync::Arc;

use im::OrdMap;
use quorate_protocol::records::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};
use quorate_types::{ScramCredential, ScramMechanism};

use super::range_after;
use crate::InvalidRecordKind;
use crate::change::{Change, diff_maps};

/// The credentials of all users.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScramCredentials {
    by_key: OrdMap<ScramCredentialId, Arc<ScramCredential>>,
}

/// A mechanism and a user.
pub(crate) type ScramCredentialId = (ScramMechanism, Arc<str>);

impl ScramCredentials {
    /// The user's credential for that mechanism.
    pub fn get(&self, mechanism: ScramMechanism, user: &str) -> Option<&ScramCredential> {
        let credential = self.by_key.get(&(mechanism, Arc::from(user)))?;
        Some(credential)
    }

    /// All credentials, by mechanism and user.
    pub fn iter(&self) -> impl Iterator<Item = (ScramMechanism, &str, &ScramCredential)> {
        self.by_key
            .iter()
            .map(|((mechanism, user), credential)| (*mechanism, &**user, &**credential))
    }

    /// Whether there are no credentials.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a ScramCredentials,
    ) -> impl Iterator<Item = Change<(ScramMechanism, &'a str), &'a ScramCredential>> {
        diff_maps(&self.by_key, &after.by_key).map(|change| {
            change
                .map_key(|(mechanism, user)| (*mechanism, &**user))
                .map(|credential| &**credential)
        })
    }

    /// Sets a user's credential.
    pub(crate) fn set(&mut self, record: &UserScramCredentialRecord) {
        let credential = ScramCredential {
            salt: record.salt.to_vec(),
            stored_key: record.stored_key.to_vec(),
            server_key: record.server_key.to_vec(),
            iterations: record.iterations,
        };
        let key = (ScramMechanism(record.mechanism), record.name.as_str().into());
        self.by_key.insert(key, Arc::new(credential));
    }

    /// Removes the credential of a user, which must exist.
    pub(crate) fn remove(
        &mut self,
        record: &RemoveUserScramCredentialRecord,
    ) -> Result<(), InvalidRecordKind> {
        let key = (ScramMechanism(record.mechanism), record.name.as_str().into());
        let removed = self.by_key.remove(&key).map(drop);
        removed.ok_or_else(|| InvalidRecordKind::UnknownCredential(record.name.clone()))
    }

    /// The credentials after the id `after`, as records.
    pub(crate) fn to_records(
        &self,
        after: Option<ScramCredentialId>,
    ) -> impl Iterator<Item = (ScramCredentialId, UserScramCredentialRecord)> {
        let credentials = self.by_key.range(range_after(after));
        credentials.map(|(key, credential)| {
            let record = UserScramCredentialRecord::new(&key.1, key.0, credential);
            (key.clone(), record)
        })
    }
}
