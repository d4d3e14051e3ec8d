//! Opens the object store, and checks that it can fence.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, PutMode, RetryConfig};
use tokio::time::timeout;
use url::Url;

/// How long a request may wait for the next bytes from S3. A lost request stalls its database for
/// this long, however short the outage was. `AWS_READ_TIMEOUT` overrides it.
const READ_TIMEOUT: &str = "8s";

/// SlateDB retries too. More retries here would back off for up to 15 seconds.
const MAX_RETRIES: usize = 3;

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens `s3://BUCKET/PREFIX`, or a directory. S3 is configured by the variables `AWS_*`.
pub async fn open(location: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let store: Arc<dyn ObjectStore> = match Url::parse(location) {
        Ok(url) if url.scheme() == "s3" => {
            let bucket = open_bucket(location)?;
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

fn open_bucket(url: &str) -> object_store::Result<AmazonS3> {
    let retry = RetryConfig { max_retries: MAX_RETRIES, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);

    let key = AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout);
    let read_timeout = builder.get_config_value(&key).unwrap_or(READ_TIMEOUT.to_owned());
    builder.with_config(key, read_timeout).build()
}

/// Fails soon if this worker cannot write. SlateDB would retry until the call times out.
pub async fn check_writable(store: &dyn ObjectStore) -> anyhow::Result<()> {
    let checked = timeout(CHECK_TIMEOUT, check_conditional_writes(store)).await;
    checked.with_context(|| format!("the storage has not responded within {CHECK_TIMEOUT:?}"))?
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
