//! The commands that create, delete, restore and adopt tenants.
//!
//! Each command changes both the controllers and the storage, and can be interrupted between the
//! two. So the steps are in an order that loses no data, and running a command again completes it.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use quorate::metadata::MetadataImage;
use quorate::types::{ErrorCode, TopicId};
use quorate::{ManagerCallError, ManagerClient};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::database::Location;
use crate::storage::Storage;
use crate::tenants::{Request, STORAGE_ID, Settings, TENANTS, Tenant, Tenants};

const METADATA_TIMEOUT: Duration = Duration::from_secs(30);
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_CREATIONS: usize = 8;

/// How long an adoption waits for the workers to delete an earlier tenant of the same name.
const DELETION_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: Cluster,
    /// s3://BUCKET/PREFIX or a directory, as for the workers
    #[arg(long, env = "STORAGE")]
    pub storage: String,
}

pub struct Admin {
    manager: ManagerClient<Tenants>,
    storage: Storage,
    /// The metadata at the start of the command. Names are looked up only here, so a retry never
    /// affects a later tenant of the same name.
    image: MetadataImage,
}

impl Admin {
    pub async fn connect(options: &Options) -> anyhow::Result<Admin> {
        let admin = Admin::connect_unchecked(options).await?;
        admin.storage.check_at_start(&admin.image).await?;
        Ok(admin)
    }

    /// Binds controllers that have never had a tenant to the storage of lost controllers.
    pub async fn take_over(options: &Options) -> anyhow::Result<()> {
        let admin = Admin::connect_unchecked(options).await?;
        let id = admin.storage.read_id().await?;
        Ok(admin.manager.call(&Request::BindStorage { id }).await?)
    }

    async fn connect_unchecked(options: &Options) -> anyhow::Result<Admin> {
        let metadata = timeout(METADATA_TIMEOUT, options.cluster.read_metadata()).await;
        let (cluster_id, image) = metadata
            .context("the controllers have sent no metadata; `quorate health` says why")??;

        let manager = ManagerClient::new(&options.cluster.controllers)?
            .with_client_security(options.cluster.security()?)
            .with_cluster_id(&cluster_id);
        let storage = Storage::open(&options.storage, cluster_id)?;
        Ok(Admin { manager, storage, image })
    }

    pub async fn create(&self, name: &str, settings: Settings) -> anyhow::Result<()> {
        settings.validate()?;
        if let Some((topic, tenant)) = self.find(name).await? {
            ensure!(
                !self.image.is_being_deleted(topic),
                "{name} is still being deleted; try again later"
            );
            ensure!(
                !self.storage.has_tombstone(tenant.data_id).await?,
                "a backup has brought back the deleted tenant {name}; run `tenant-service adopt` first"
            );
            ensure!(tenant.settings == settings, "{name} exists with {:?}", tenant.settings);
            return self.storage.write_tenant(name, &tenant).await;
        }

        let id = STORAGE_ID.get(&self.image, &())?.unwrap_or_else(Uuid::new_v4);
        self.manager.call(&Request::BindStorage { id }).await?;
        self.storage.write_identity(id).await?;

        // The databases exist before the tenant does. So a worker never has to guess whether a
        // missing database is new or lost.
        let tenant = Tenant { data_id: Uuid::new_v4(), settings };
        stream::iter(0..settings.shards)
            .map(|index| self.create_database(tenant.data_id, index))
            .buffer_unordered(CONCURRENT_CREATIONS)
            .try_collect::<()>()
            .await?;

        // The name is stored last, so that nobody adopts a tenant that the controllers have
        // refused.
        self.manager.call(&Request::Create { name: name.to_owned(), tenant }).await?;
        self.storage.write_tenant(name, &tenant).await
    }

    async fn create_database(&self, data_id: Uuid, index: i32) -> anyhow::Result<()> {
        let location = Location::new(self.storage.clone(), data_id, index);
        let created = timeout(CREATE_TIMEOUT, location.create()).await;
        created
            .context("cannot create a database in time; the log has the errors of the storage")?
    }

    pub async fn delete(&self, name: &str, force: bool) -> anyhow::Result<()> {
        let Some((topic, tenant)) = self.find(name).await? else {
            println!("{name} does not exist");
            return Ok(());
        };

        // The controllers come first, because they check the permission. The workers write the
        // tombstone too, but they may be down, and a restored backup must not undo this command.
        self.manager.call(&Request::Delete { topic, force }).await?;
        self.storage.write_tombstone(tenant.data_id).await
    }

    /// Deletes a tenant that only the storage has. The workers remove its data in their next
    /// cleanup.
    pub async fn delete_stored(&self, name: &str, data_id: Uuid) -> anyhow::Result<()> {
        let is_known =
            TENANTS.get(&self.image, name)?.is_some_and(|tenant| tenant.data_id == data_id);
        ensure!(!is_known, "the controllers know this tenant; delete it without --data-id");

        let stored = self.storage.read_tenants(Some(name)).await?;
        let exists = stored.iter().any(|(_, tenant)| tenant.data_id == data_id);
        ensure!(exists, "the storage has no tenant {name} with the data id {data_id}");
        self.storage.write_tombstone(data_id).await
    }

    /// Makes the workers close the databases of a tenant, and keep them closed.
    pub async fn begin_restore(&self, name: &str) -> anyhow::Result<()> {
        for location in self.locations(name).await? {
            location.mark_damaged().await?;
        }
        Ok(())
    }

    pub async fn finish_restore(&self, name: &str) -> anyhow::Result<()> {
        // One database that is lost for good must not keep the others closed.
        let mut failures = Vec::new();
        for location in self.locations(name).await? {
            if let Err(error) = location.finish_restore().await {
                failures.push(format!("{error:#}"));
            }
        }
        ensure!(failures.is_empty(), "some databases stay closed:\n{}", failures.join("\n"));
        Ok(())
    }

    async fn locations(&self, name: &str) -> anyhow::Result<Vec<Location>> {
        let (_, tenant) =
            self.find(name).await?.with_context(|| format!("{name} does not exist"))?;
        let indexes = 0..tenant.settings.shards;
        Ok(indexes
            .map(|index| Location::new(self.storage.clone(), tenant.data_id, index))
            .collect())
    }

    /// Looks up a name. Fails if the storage has a tenant of that name that the controllers lack:
    /// a new tenant would hide its data, and a deletion would leave its data behind.
    async fn find(&self, name: &str) -> anyhow::Result<Option<(TopicId, Tenant)>> {
        let known = TENANTS.get(&self.image, name)?;
        for (_, stored) in self.storage.read_tenants(Some(name)).await? {
            ensure!(
                Some(stored) == known,
                "the storage has a tenant {name} that the controllers do not know, probably because \
                 they were restored from a backup; run `tenant-service adopt` first. If that tenant was \
                 deleted, run `tenant-service delete {name} --data-id {}` instead",
                stored.data_id
            );
        }

        let topic = self.image.topics().by_name(name).map(|topic| topic.id());
        Ok(topic.zip(known))
    }

    /// Repeats the deletions and creations that the controllers have lost in a restore.
    pub async fn adopt(&self) -> anyhow::Result<()> {
        self.storage.check(&self.image).await?;

        for topic in self.image.topics().iter() {
            let name: &str = topic.name();
            if let Some(tenant) = TENANTS.get(&self.image, name)?
                && self.storage.has_tombstone(tenant.data_id).await?
            {
                self.manager.call(&Request::Delete { topic: topic.id(), force: false }).await?;
                println!("{name}: deleted again");
            }
        }

        // One tenant that fails must not keep the others offline.
        let mut failures = Vec::new();
        for (name, tenant) in self.storage.read_tenants(None).await? {
            if TENANTS.get(&self.image, &name)? == Some(tenant) {
                continue;
            }
            match self.register(&name, tenant).await {
                Ok(()) => println!("{name}: adopted"),
                Err(error) => failures.push(format!("{name}: {error:#}")),
            }
        }
        ensure!(failures.is_empty(), "these tenants were not adopted:\n{}", failures.join("\n"));
        Ok(())
    }

    /// Creates a topic for stored data. The epochs of the topic's grants restart at zero. That is
    /// safe because fencing uses SlateDB's writer epoch, which continues from its stored value.
    async fn register(&self, name: &str, tenant: Tenant) -> anyhow::Result<()> {
        let request = Request::Create { name: name.to_owned(), tenant };
        let deadline = Instant::now() + DELETION_TIMEOUT;
        while Instant::now() < deadline {
            let refusal = match self.manager.call(&request).await {
                Err(ManagerCallError::Refused(refusal)) => refusal,
                result => return Ok(result?),
            };
            match refusal.code {
                ErrorCode::ReassignmentInProgress => sleep(Duration::from_millis(500)).await,
                ErrorCode::TopicAlreadyExists => bail!(
                    "the name is taken; to adopt the data under another name, change the name in the \
                     path of the object tenants/{name}/{}",
                    tenant.data_id
                ),
                _ => bail!(refusal),
            }
        }
        bail!(
            "the earlier tenant of this name is still being deleted; check the workers, and try again"
        )
    }
}
