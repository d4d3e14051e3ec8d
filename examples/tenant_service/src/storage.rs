//! The object store: what it contains, and the checks that it is the right one and can fence.
//!
//! | Path | Content |
//! |---|---|
//! | `identity.json` | the cluster and the location that this storage belongs to |
//! | `tenants/NAME/DATA_ID` | a copy of the tenant's table entry, for an adoption after a restore |
//! | `databases/DATA_ID/INDEX/` | the database of a shard |
//! | `damaged/DATA_ID/INDEX` | a marker that keeps the database closed until its restore is finished |
//! | `tombstones/DATA_ID` | a permanent marker that the tenant is deleted |

use std::collections::HashSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use quorate::metadata::MetadataImage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use url::Url;
use uuid::Uuid;

use crate::tenants::{STORAGE_ID, TENANTS, Tenant};

const IDENTITY_PATH: &str = "identity.json";

/// How long a request may wait for the next bytes from S3. A lost request stalls its database for
/// this long, however short the outage was. `AWS_READ_TIMEOUT` overrides it.
const READ_TIMEOUT: &str = "8s";

/// SlateDB retries too. More retries here would back off for up to 15 seconds.
const MAX_RETRIES: usize = 3;

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Identity {
    storage_id: Uuid,
    cluster_id: String,
    /// Distinguishes the storage from a copy, which has the same ids but may have outdated data.
    location: String,
}

#[derive(Clone)]
pub struct Storage {
    pub store: Arc<dyn ObjectStore>,
    cluster_id: String,
    location: String,
}

impl Storage {
    /// Opens `s3://BUCKET/PREFIX`, or a directory. S3 is configured by the variables `AWS_*`.
    pub fn open(location: &str, cluster_id: String) -> anyhow::Result<Storage> {
        let (store, location) = open_store(location)?;
        Ok(Storage { store, cluster_id, location })
    }

    /// Checks the identity and the permissions before a worker or a command begins.
    pub async fn check_at_start(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let checks = async {
            self.check_identity_unless_new(image).await?;
            check_conditional_writes(&self.store).await?;

            // S3 has a separate permission for listing.
            self.store.list_with_delimiter(None).await?;
            anyhow::Ok(())
        };
        checks.await.with_context(|| self.error_context())
    }

    /// Fails soon, and with the cause, if the storage is the wrong one or refuses writes. SlateDB
    /// would retry until the call times out.
    pub async fn check(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let checks = async {
            self.check_identity(STORAGE_ID.get(image, &())?).await?;
            check_conditional_writes(&self.store).await
        };
        let checked = timeout(CHECK_TIMEOUT, checks).await;
        checked
            .with_context(|| format!("the storage has not responded within {CHECK_TIMEOUT:?}"))?
            .with_context(|| self.error_context())
    }

    /// Whether the storage has a tenant of this name. Fails if the storage is the wrong one.
    pub async fn has_tenant(&self, image: &MetadataImage, name: &str) -> anyhow::Result<bool> {
        self.check_identity_unless_new(image).await?;
        Ok(!self.read_tenants(Some(name)).await?.is_empty())
    }

    /// Skips the check for a new storage, whose identity is written only with the first tenant.
    async fn check_identity_unless_new(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let has_tenants = TENANTS.iter(image).next().is_some();
        if has_tenants || self.exists(&IDENTITY_PATH.into()).await? {
            self.check_identity(STORAGE_ID.get(image, &())?).await?;
        }
        Ok(())
    }

    fn error_context(&self) -> String {
        format!("cannot use the storage {}", self.location)
    }

    async fn check_identity(&self, bound_id: Option<Uuid>) -> anyhow::Result<()> {
        ensure!(
            Some(self.read_id().await?) == bound_id,
            "it belongs to other controllers with the same cluster id; check STORAGE. Only if those \
             controllers are lost for good, run `tenant-service adopt --take-over`"
        );
        Ok(())
    }

    /// Fails if the storage has no identity, has another cluster id, or is a copy.
    pub async fn read_id(&self) -> anyhow::Result<Uuid> {
        let Storage { cluster_id, location, .. } = self;
        let Some(stored) = self.read::<Identity>(&IDENTITY_PATH.into()).await? else {
            bail!(
                "{location} has no {IDENTITY_PATH}, so it has no tenants of the cluster {cluster_id}; \
                 check STORAGE"
            );
        };

        ensure!(
            stored.cluster_id == *cluster_id,
            "{location} belongs to the cluster {}, not to {cluster_id}; check STORAGE and CLUSTER_ID",
            stored.cluster_id
        );
        ensure!(
            stored.location == *location,
            "{location} is a copy of {}; check STORAGE. If you have moved the data while all workers \
             were stopped, change the location in {IDENTITY_PATH}",
            stored.location
        );
        Ok(stored.storage_id)
    }

    /// Binds a new storage to the cluster.
    pub async fn write_identity(&self, storage_id: Uuid) -> anyhow::Result<()> {
        let identity = Identity {
            storage_id,
            cluster_id: self.cluster_id.clone(),
            location: self.location.clone(),
        };
        self.write_once(&IDENTITY_PATH.into(), &identity).await?;
        self.check_identity(Some(storage_id)).await
    }

    pub async fn write_tenant(&self, name: &str, tenant: &Tenant) -> anyhow::Result<()> {
        let path = Path::from_iter(["tenants", name, &tenant.data_id.to_string()]);
        self.write_once(&path, tenant).await
    }

    /// The stored tenants without a tombstone: all of them, or those with one name.
    pub async fn read_tenants(&self, name: Option<&str>) -> anyhow::Result<Vec<(String, Tenant)>> {
        let prefix = Path::from_iter(["tenants"].into_iter().chain(name));
        let mut objects = self.store.list(Some(&prefix));

        let mut tenants = Vec::new();
        while let Some(object) = objects.try_next().await? {
            if let Some(tenant) = self.read::<Tenant>(&object.location).await?
                && !self.has_tombstone(tenant.data_id).await?
                && let Some(name) = object.location.parts().nth(1)
            {
                tenants.push((name.as_ref().to_owned(), tenant));
            }
        }
        Ok(tenants)
    }

    pub async fn write_tombstone(&self, data_id: Uuid) -> anyhow::Result<()> {
        self.store.put(&format!("tombstones/{data_id}").into(), "".into()).await?;
        Ok(())
    }

    pub async fn has_tombstone(&self, data_id: Uuid) -> anyhow::Result<bool> {
        self.exists(&format!("tombstones/{data_id}").into()).await
    }

    /// Removes what is left of deleted tenants: the shards that a forced deletion has given up, and
    /// late writes of a worker that died before it could remove them.
    pub async fn remove_deleted_data(&self) -> anyhow::Result<()> {
        let tombstones = self.store.list_with_delimiter(Some(&"tombstones".into())).await?.objects;
        let deleted: HashSet<_> =
            tombstones.iter().map(|tombstone| tombstone.location.filename()).collect();

        let databases = self.store.list_with_delimiter(Some(&"databases".into())).await?;
        for prefix in databases.common_prefixes {
            if deleted.contains(&prefix.filename()) {
                self.remove_all(&prefix).await?;
            }
        }
        Ok(())
    }

    pub async fn remove_all(&self, prefix: &Path) -> anyhow::Result<()> {
        let paths = self.store.list(Some(prefix)).map_ok(|object| object.location);
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            match result {
                // Another worker may remove the same objects.
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub async fn exists(&self, path: &Path) -> anyhow::Result<bool> {
        match self.store.head(path).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn read<T: DeserializeOwned>(&self, path: &Path) -> anyhow::Result<Option<T>> {
        let bytes = match self.store.get(path).await {
            Ok(object) => object.bytes().await?,
            Err(Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        serde_json::from_slice(&bytes).with_context(|| format!("the object {path} is invalid"))
    }

    /// Writes an object unless it exists.
    async fn write_once(&self, path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
        // MinIO drops the connection when it refuses a write with a body, which fails the next
        // request too.
        if self.exists(path).await? {
            return Ok(());
        }

        let bytes = serde_json::to_vec(value)?;
        match self.store.put_opts(path, bytes.into(), PutMode::Create.into()).await {
            Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the store, and its location in a form that does not depend on the spelling.
fn open_store(location: &str) -> anyhow::Result<(Arc<dyn ObjectStore>, String)> {
    match Url::parse(location) {
        Ok(url) if url.scheme() == "s3" => {
            let prefix = Path::from_url_path(url.path())?;
            let canonical = format!("s3://{}/{prefix}", url.authority());
            Ok((Arc::new(PrefixStore::new(open_bucket(location)?, prefix)), canonical))
        }
        Ok(_) => bail!("the storage {location} is neither s3://BUCKET/PREFIX nor a directory"),
        Err(_) => {
            fs::create_dir_all(location).with_context(|| format!("cannot create {location}"))?;
            let canonical = fs::canonicalize(location)?.display().to_string();
            Ok((Arc::new(LocalFileSystem::new_with_prefix(location)?.with_fsync(true)), canonical))
        }
    }
}

fn open_bucket(url: &str) -> object_store::Result<AmazonS3> {
    let retry = RetryConfig { max_retries: MAX_RETRIES, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);

    let key = AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout);
    let read_timeout = builder.get_config_value(&key).unwrap_or(READ_TIMEOUT.to_owned());
    builder.with_config(key, read_timeout).build()
}

/// Checks that the store enforces `If-None-Match`. Some servers silently ignore the header, and two
/// owners of a shard would then overwrite each other's writes.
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
