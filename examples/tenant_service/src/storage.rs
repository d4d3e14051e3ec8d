//! Opens the object store, and checks that it can fence.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, bail};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, PutMode};
use url::Url;

/// Opens `s3://BUCKET/PREFIX`, or a directory. S3 is configured by the variables `AWS_*`.
pub async fn open(location: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let store: Arc<dyn ObjectStore> = match Url::parse(location) {
        Ok(url) if url.scheme() == "s3" => {
            let bucket = AmazonS3Builder::from_env().with_url(location).build()?;
            Arc::new(PrefixStore::new(bucket, Path::from_url_path(url.path())?))
        }
        Ok(_) => bail!("the storage {location} is neither s3://BUCKET/PREFIX nor a directory"),
        Err(_) => {
            fs::create_dir_all(location).with_context(|| format!("cannot create {location}"))?;
            Arc::new(LocalFileSystem::new_with_prefix(location)?.with_fsync(true))
        }
    };

    let checked = check_conditional_writes(&store).await;
    checked.with_context(|| format!("cannot use the storage {location}"))?;
    Ok(store)
}

/// Some servers accept `If-None-Match` and ignore it. Two owners of a shard would then overwrite each other's writes.
async fn check_conditional_writes(store: &dyn ObjectStore) -> anyhow::Result<()> {
    let path = Path::from("conditional-write-check");
    for _ in 0..2 {
        match store.put_opts(&path, "".into(), PutMode::Create.into()).await {
            Ok(_) => {}
            Err(Error::AlreadyExists { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    bail!("it has created the same object twice, so it lacks conditional writes")
}
