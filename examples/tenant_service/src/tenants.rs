//! The manager, which runs in the controllers. A tenant is a single-owner topic with an entry in a
//! table.

use quorate::controller::ApiError;
use quorate::controller::manager::{Manager, TopicSpec, Tx};
use quorate::metadata::Table;
use quorate::types::{ErrorCode, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The tenants, by name.
pub const TENANTS: Table<String, Tenant> = Table::new("tenants");

/// The random id of the storage. It distinguishes clusters that have the same cluster id, for
/// example because they were deployed from the same Kubernetes manifest.
pub const STORAGE_ID: Table<(), Uuid> = Table::new("storage-id");

/// The largest value of any tenant.
pub const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The limit per tenant. Each shard is a database with its own background tasks and storage
/// requests.
const MAX_SHARDS: i32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Tenant {
    /// Names the tenant's objects in the storage. Unlike the topic id, it exists before the topic,
    /// and stays the same if the tenant is adopted after a restore.
    pub data_id: Uuid,
    pub settings: Settings,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, clap::Args)]
pub struct Settings {
    /// The number of databases. It cannot change, because nothing moves keys between them
    #[arg(long, default_value_t = Settings::DEFAULT.shards)]
    pub shards: i32,
    /// The size of the largest value
    #[arg(long, default_value_t = Settings::DEFAULT.value_bytes_max)]
    pub value_bytes_max: usize,
}

impl Settings {
    pub const DEFAULT: Settings = Settings { shards: 4, value_bytes_max: 64 * 1024 };

    pub fn validate(&self) -> Result<(), ApiError> {
        if !(1..=MAX_SHARDS).contains(&self.shards) || self.value_bytes_max > MAX_VALUE_BYTES {
            let limits =
                format!("1 to {MAX_SHARDS} shards, and values of at most {MAX_VALUE_BYTES} bytes");
            return Err(ApiError::new(ErrorCode::InvalidRequest, format!("a tenant has {limits}")));
        }
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The first such request decides which storage the cluster uses.
    BindStorage {
        id: Uuid,
    },
    Create {
        name: String,
        tenant: Tenant,
    },
    /// Deletes a tenant by id. By name, a late retry could delete a newer tenant of the same name.
    Delete {
        topic: TopicId,
        force: bool,
    },
}

pub struct Tenants;

/// Requests are delivered at least once, so they succeed if their work is done already.
impl Manager for Tenants {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::BindStorage { id } => bind_storage(tx, id),
            Request::Create { name, tenant } => create(tx, &name, &tenant),
            Request::Delete { topic, force: false } => tx.delete_topic(topic),
            Request::Delete { topic, force: true } => tx.force_delete_topic(topic),
        }
    }
}

fn bind_storage(tx: &mut Tx<'_>, id: Uuid) -> Result<(), ApiError> {
    if tx.get(STORAGE_ID, &())?.is_some_and(|bound| bound != id) {
        let message = "the cluster uses another storage; check STORAGE, and try again";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    tx.put(STORAGE_ID, &(), &id)
}

fn create(tx: &mut Tx<'_>, name: &str, tenant: &Tenant) -> Result<(), ApiError> {
    tenant.settings.validate()?;
    if tx.get(TENANTS, name)?.as_ref() == Some(tenant) {
        return Ok(());
    }

    let topic = tx.create_topic(&TopicSpec::single_owner(name, tenant.settings.shards))?;
    tx.put_for_topic(TENANTS, topic, name, tenant)
}

/// Whether a key can be a segment of a URL's path as it is.
pub fn is_valid_key(key: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    (1..=256).contains(&key.len()) && key.bytes().all(is_allowed) && !key.starts_with('.')
}
