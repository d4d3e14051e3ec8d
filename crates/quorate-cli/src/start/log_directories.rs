//! Checks the log directories before the controller starts. All must belong to this node, and the metadata
//! log must be in the configured one.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use quorate::storage::vfs::OsVfs;
use quorate::storage::{MetaProperties, file_names};

use crate::settings::ControllerSettings;

/// Checks the directories, and returns the cluster id that they were formatted with.
pub fn check_log_directories(controller: &ControllerSettings) -> anyhow::Result<String> {
    let read = |dir: &Path| {
        MetaProperties::read(&OsVfs, dir)
            .with_context(|| format!("{} cannot be used", dir.display()))
    };
    let properties = read(&controller.metadata_log_dir)?;
    let cluster_id = properties.cluster_id.with_context(|| {
        let dir = controller.metadata_log_dir.display();
        format!(
            "{dir}/meta.properties contains no cluster.id; restore the file, or empty the directory, \
             format it, and let the node join the quorum again"
        )
    })?;
    let mut by_id = BTreeMap::new();
    for dir in &controller.log_dirs {
        let properties = read(dir)?;
        properties.check_owner(dir, &cluster_id, controller.node)?;
        let Some(id) = properties.directory else {
            continue;
        };
        if let Some(other) = by_id.insert(id, dir) {
            bail!(
                "{} and {} have the same directory.id={id}: one is a copy of the other; restore its \
                 own meta.properties, or empty and format it",
                other.display(),
                dir.display()
            );
        }
    }
    check_for_other_metadata_log(controller)?;
    Ok(cluster_id)
}

/// Returns an error if there is a metadata log in another directory, since the controller would start without
/// it.
fn check_for_other_metadata_log(controller: &ControllerSettings) -> anyhow::Result<()> {
    let others = controller.log_dirs.iter().filter(|dir| **dir != controller.metadata_log_dir);
    for dir in others {
        let log = dir.join(file_names::METADATA_PARTITION_DIR);
        if log.is_dir() {
            bail!(
                "{} contains a metadata log, but the metadata log directory is {}; set \
                 metadata.log.dir={}, or move the log away if it is obsolete",
                log.display(),
                controller.metadata_log_dir.display(),
                dir.display()
            );
        }
    }
    Ok(())
}
