//! Backups of a topic, and their restore into another topic.
//!
//! A leader [exports](export) its partition as [records], in steps of about 1 MiB. A command only
//! carries them: into a [file](mod@file), and from there to the node that [imports](import) them.
//! The [protocol](crate::backup_messages) between a command and a node runs on the node's port for
//! peers.

mod export;
mod file;
mod import;
mod records;

pub(crate) use self::export::{Cursor, STEP_BYTES};
pub use self::file::{
    BackupContents, BackupHeader, BackupPart, TopicBackupReader, TopicBackupWriter,
};
pub(crate) use self::import::Imports;
pub use self::records::PartitionBackup;
