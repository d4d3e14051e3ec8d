//! Entries of users' tables that do not fit their types.

/// The reason why an entry of a typed table cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// A key cannot be encoded as JSON.
    #[error("a key of table {table} cannot be encoded as JSON: {reason}")]
    InvalidKey {
        /// The table.
        table: &'static str,
        /// The encoder's message.
        reason: String,
    },
    /// An entry is too large, cannot be encoded as JSON, could not be read again, or would lose a
    /// field of another version of the program.
    #[error("entry {key} of table {table} cannot be stored: {reason}")]
    Unwritable {
        /// The table.
        table: &'static str,
        /// The start of the key's JSON.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// A stored entry does not fit the types of the table.
    #[error(
        "entry {key} of table {table} cannot be decoded: {reason}; the table's types must read what \
         other versions of the program have stored"
    )]
    Unreadable {
        /// The table.
        table: &'static str,
        /// The start of the key's JSON.
        key: String,
        /// The decoder's message.
        reason: String,
    },
}
