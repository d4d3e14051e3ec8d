//! The manager, which runs in the controllers. A tenant is a single-owner topic with an entry in a table.

use quorate::manager::{ApiError, ErrorCode, Manager, Table, TopicSpec, Tx};
use serde::{Deserialize, Serialize};

/// The tenants, by name.
pub const TENANTS: Table<String, Tenant> = Table::new("tenants");

/// The largest value of any tenant.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// Each shard is a database with its own background tasks and requests to the object store.
const SHARDS_MAX: i32 = 64;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, clap::Args)]
pub struct Tenant {
    /// The number of databases. It cannot change, because nothing moves keys between them
    #[arg(long, default_value_t = Tenant::DEFAULT.shards)]
    pub shards: i32,
    /// The size of the largest value
    #[arg(long, default_value_t = Tenant::DEFAULT.value_bytes_max)]
    pub value_bytes_max: usize,
}

impl Tenant {
    pub const DEFAULT: Tenant = Tenant { shards: 4, value_bytes_max: 64 * 1024 };
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    Create { name: String, tenant: Tenant },
    Delete { name: String },
}

pub struct Tenants;

/// Requests are delivered at least once, so both succeed if their work is done already.
impl Manager for Tenants {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::Create { name, tenant } => create(tx, &name, &tenant),
            Request::Delete { name } if tx.get(TENANTS, &name)?.is_none() => Ok(()),
            Request::Delete { name } => tx.delete_topic(&name),
        }
    }
}

fn create(tx: &mut Tx<'_>, name: &str, tenant: &Tenant) -> Result<(), ApiError> {
    if !(1..=SHARDS_MAX).contains(&tenant.shards) || tenant.value_bytes_max > VALUE_BYTES_MAX {
        let limits =
            format!("1 to {SHARDS_MAX} shards, and values of at most {VALUE_BYTES_MAX} bytes");
        return Err(ApiError::new(ErrorCode::InvalidRequest, format!("a tenant has {limits}")));
    }
    if tx.get(TENANTS, name)?.as_ref() == Some(tenant) {
        return Ok(());
    }

    let topic = tx.create_topic(&TopicSpec::single_owner(name, tenant.shards))?;
    tx.put_for_topic(TENANTS, topic, name, tenant)
}

/// Whether a key can be a segment of a URL's path as it is.
pub fn is_valid_key(key: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    (1..=256).contains(&key.len()) && key.bytes().all(is_allowed) && !key.starts_with('.')
}
