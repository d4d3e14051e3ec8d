//! Finds the files that a database has lost, or that a restore has not copied yet.
//!
//! SlateDB treats a missing file of its write-ahead log as the end of the log. It would open such a
//! database without the later writes, and reuse the names of their files.

use std::collections::HashSet;

use futures::TryStreamExt;
use object_store::path::Path;
use slatedb::admin::Admin;
use slatedb::{PathResolver, VersionedManifest};

use crate::storage::Storage;

/// Returns a file that the database at `root` needs and lacks, or `root` if there is no database.
/// Nothing refers to the newest files of the log, so their loss goes unnoticed.
pub async fn find_missing_file(storage: &Storage, root: &Path) -> anyhow::Result<Option<Path>> {
    // List the files first, because the listing fails at once if access is denied. SlateDB would
    // retry a denied request forever.
    let listing = storage.store.list(Some(root)).map_ok(|object| object.location);
    let listed: HashSet<Path> = listing.try_collect().await?;

    let admin = Admin::builder(root.clone(), storage.store.clone()).build();
    let Some(manifest) =
        admin.read_manifest(None).await?.filter(|manifest| manifest.writer_epoch() > 0)
    else {
        return Ok(Some(root.clone()));
    };

    // The previous owner may still run. It can have written a file after the listing, or have
    // removed a file that its newest manifest no longer needs.
    for file in required_files(root, &manifest, &listed) {
        if listed.contains(&file) || storage.exists(&file).await? {
            continue;
        }
        let newest = admin.read_manifest(None).await?;
        if newest.is_none_or(|newest| required_files(root, &newest, &listed).contains(&file)) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

/// The tables of the manifest, and the log from the last flush to its last known file.
fn required_files(root: &Path, manifest: &VersionedManifest, listed: &HashSet<Path>) -> Vec<Path> {
    let resolver = PathResolver::new(root.clone(), manifest);
    let tables = manifest.all_sst_views().map(|view| resolver.sst_path(&view.sst.id));

    let log = root.clone().join("wal");
    let listed_ids = listed
        .iter()
        .filter(|file| file.prefix_matches(&log))
        .filter_map(|file| file.filename()?.strip_suffix(".sst")?.parse::<u64>().ok());

    // The creation of the database has written the first file.
    let last_id = listed_ids.max().unwrap_or(1).max(manifest.next_wal_sst_id().saturating_sub(1));
    let ids = manifest.replay_after_wal_id() + 1..=last_id;
    tables.chain(ids.map(|id| log.clone().join(format!("{id:020}.sst")))).collect()
}
