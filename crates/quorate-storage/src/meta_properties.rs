//! `meta.properties`, which identifies the cluster, the node and the log directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_types::{DirectoryId, NodeId, WallTime};

use crate::error::{IoContext, ParseError, StorageError};
use crate::file_names::{
    LogFileKind, META_PROPERTIES, METADATA_PARTITION_DIR, QUORUM_STATE, parse_file_name,
};
use crate::log::lock_log_dir;
use crate::properties;
use crate::vfs::{Vfs, replace_file};

/// The maximum size of a valid file.
const MAX_BYTES: u64 = 64 * 1024;

/// The content of the file. Version 1 is written. In version 0, which is older than KRaft, every
/// property is optional.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaProperties {
    /// The cluster.
    pub cluster_id: Option<String>,
    /// The node.
    pub node: Option<NodeId>,
    /// The directory.
    pub directory: Option<DirectoryId>,
}

impl MetaProperties {
    /// Reads the file of a log directory.
    ///
    /// # Errors
    /// If the file does not exist, [`StorageError::DirectoryNotFound`],
    /// [`StorageError::MissingMetaProperties`] or [`StorageError::NotFormatted`].
    pub fn read(vfs: &dyn Vfs, log_dir: &Path) -> Result<MetaProperties, StorageError> {
        let path = log_dir.join(META_PROPERTIES);
        let bytes = match vfs.read_all(&path, MAX_BYTES) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(missing_properties_error(vfs, log_dir, path));
            }
            read => read.context("read", &path)?,
        };

        MetaProperties::decode(&bytes).map_err(|error| StorageError::Parse { path, error })
    }

    /// Writes the file of a log directory, atomically, with the time `at` in its comment.
    pub fn write(&self, vfs: &dyn Vfs, log_dir: &Path, at: WallTime) -> Result<(), StorageError> {
        let path = log_dir.join(META_PROPERTIES);
        replace_file(vfs, &path, &self.encode(at)).context("write", &path)
    }

    /// Gives the id `new` to a log directory whose file has none, as Kafka does since 3.7. Returns
    /// the id that the directory has now. The directory is locked meanwhile.
    ///
    /// # Errors
    /// If the directory is in use, belongs to another cluster or node, or cannot be written.
    pub fn add_directory_id(
        vfs: &dyn Vfs,
        log_dir: &Path,
        cluster_id: &str,
        node: NodeId,
        new: DirectoryId,
        at: WallTime,
    ) -> Result<DirectoryId, StorageError> {
        let _lock = lock_log_dir(vfs, log_dir)?;
        let stored = MetaProperties::read(vfs, log_dir)?;
        stored.check_owner(log_dir, cluster_id, node)?;
        if let Some(id) = stored.directory {
            return Ok(id);
        }

        let cluster_id = Some(cluster_id.to_owned());
        MetaProperties { cluster_id, node: Some(node), directory: Some(new) }
            .write(vfs, log_dir, at)?;
        Ok(new)
    }

    /// Returns an error if the directory belongs to another cluster or node.
    pub fn check_owner(
        &self,
        log_dir: &Path,
        cluster_id: &str,
        node: NodeId,
    ) -> Result<(), StorageError> {
        let foreign = |property, found: String, expected: String| StorageError::ForeignDirectory {
            path: log_dir.join(META_PROPERTIES),
            property,
            found,
            expected,
        };

        match (&self.cluster_id, self.node) {
            (Some(found), _) if found != cluster_id => {
                Err(foreign("cluster.id", found.clone(), cluster_id.to_owned()))
            }
            (_, Some(found)) if found != node => {
                Err(foreign("node.id", found.to_string(), node.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// The content of the file, with the properties in the same order as Kafka writes them.
    pub fn encode(&self, WallTime(at): WallTime) -> Vec<u8> {
        let mut text = format!("#\n#{}\n", properties::java_date(at));
        let mut add = |key: &str, value: String| {
            text.push_str(key);
            text.push('=');
            properties::escape_value(&value, &mut text);
            text.push('\n');
        };

        if let Some(node) = self.node {
            add("node.id", node.to_string());
        }
        if let Some(directory) = self.directory {
            add("directory.id", directory.to_string());
        }
        add("version", "1".to_owned());
        if let Some(cluster_id) = &self.cluster_id {
            add("cluster.id", cluster_id.clone());
        }

        text.into_bytes()
    }

    /// Parses the content of the file. Unknown properties are ignored, as by Kafka.
    pub fn decode(bytes: &[u8]) -> Result<MetaProperties, ParseError> {
        let map = properties::parse_properties_to_map(bytes)
            .map_err(|_| ParseError::Syntax("properties file: invalid \\u escape"))?;

        let version: i64 = match map.get("version") {
            None => 0,
            Some(text) => text.parse().map_err(|_| invalid_property("version", text))?,
        };
        let node_key = match version {
            0 => "broker.id",
            1 => "node.id",
            other => return Err(ParseError::Version(other)),
        };

        let meta = MetaProperties {
            cluster_id: map.get("cluster.id").cloned(),
            node: parse_node_id(&map, node_key)?,
            directory: parse_directory_id(&map)?,
        };

        if version == 1 && meta.cluster_id.is_none() {
            return Err(ParseError::Missing("cluster.id"));
        }
        if version == 1 && meta.node.is_none() {
            return Err(ParseError::Missing("node.id"));
        }
        Ok(meta)
    }
}

/// The error for a log directory without `meta.properties`.
fn missing_properties_error(vfs: &dyn Vfs, log_dir: &Path, path: PathBuf) -> StorageError {
    let is_absent =
        vfs.list(log_dir).is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
    if is_absent {
        let dir = log_dir.to_path_buf();
        return StorageError::DirectoryNotFound { dir };
    }

    // An interrupted `format` creates at most the initial snapshot.
    let log = vfs.list(&log_dir.join(METADATA_PARTITION_DIR)).unwrap_or_default();
    let is_used = log.iter().any(|entry| {
        entry.name == QUORUM_STATE
            || matches!(
                parse_file_name(&entry.name),
                Some(LogFileKind::Segment(_) | LogFileKind::DeletedSegment(_))
            )
    });
    if is_used {
        StorageError::MissingMetaProperties { path }
    } else {
        StorageError::NotFormatted { path }
    }
}

fn parse_node_id(
    map: &BTreeMap<String, String>,
    key: &'static str,
) -> Result<Option<NodeId>, ParseError> {
    let Some(text) = map.get(key) else {
        return Ok(None);
    };
    match text.parse() {
        Ok(id) if id >= 0 => Ok(Some(NodeId(id))),
        _ => Err(invalid_property(key, text)),
    }
}

fn parse_directory_id(map: &BTreeMap<String, String>) -> Result<Option<DirectoryId>, ParseError> {
    const KEY: &str = "directory.id";
    let Some(text) = map.get(KEY) else {
        return Ok(None);
    };
    match text.parse().map(DirectoryId) {
        Ok(id) if !id.is_reserved() => Ok(Some(id)),
        _ => Err(invalid_property(KEY, text)),
    }
}

fn invalid_property(field: &'static str, value: &str) -> ParseError {
    let value = value.chars().take(100).collect();
    ParseError::Value { field, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "#\n#Mon Nov 30 19:44:23 UTC 2026\nnode.id=4\n\
        directory.id=v4KfWty8l1FuuXSoQPdELg\nversion=1\ncluster.id=mTGiFOYvQA-l7MVmesF4UQ\n";

    #[test]
    fn the_file_has_kafkas_format() {
        let meta = MetaProperties::decode(FILE.as_bytes()).unwrap();
        assert_eq!(meta.node, Some(NodeId(4)));
        let bytes = meta.encode(WallTime(1_796_067_863_000));
        assert_eq!(String::from_utf8(bytes).unwrap(), FILE);
    }

    #[test]
    fn version_0_has_a_broker_id_and_only_optional_properties() {
        let meta = MetaProperties::decode(b"version=0\nbroker.id=3\n").unwrap();
        assert_eq!(meta.node, Some(NodeId(3)));
        assert!(MetaProperties::decode(b"").is_ok());
    }

    #[test]
    fn an_invalid_property_is_named_in_the_error() {
        for (text, error) in [
            ("version=2\n", ParseError::Version(2)),
            ("version=1\nnode.id=1\n", ParseError::Missing("cluster.id")),
            ("version=1\ncluster.id=a\n", ParseError::Missing("node.id")),
            ("version=1\ncluster.id=a\nnode.id=-1\n", invalid_property("node.id", "-1")),
            (
                "directory.id=AAAAAAAAAAAAAAAAAAAAAQ",
                invalid_property("directory.id", "AAAAAAAAAAAAAAAAAAAAAQ"),
            ),
        ] {
            assert_eq!(MetaProperties::decode(text.as_bytes()), Err(error), "{text}");
        }
    }

    #[test]
    fn a_directory_of_another_cluster_or_node_is_rejected() {
        let meta = MetaProperties::decode(FILE.as_bytes()).unwrap();
        let dir = Path::new("/data");
        assert!(meta.check_owner(dir, "mTGiFOYvQA-l7MVmesF4UQ", NodeId(4)).is_ok());
        assert!(meta.check_owner(dir, "mTGiFOYvQA-l7MVmesF4UQ", NodeId(5)).is_err());
        let other = meta.check_owner(dir, "x", NodeId(4)).unwrap_err().to_string();
        assert!(other.contains("/data/meta.properties contains cluster.id="), "{other}");
    }
}
