//! Limits the memory of the requests that a router or a worker handles at a time.
//!
//! Before its body is read, a request reserves memory for the largest value that its tenant allows.
//! One tenant can reserve only a part of the total, so its backlog does not delay the other
//! tenants. A worker limits its flushes with a second `Admission`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::body::Body;
use futures::TryStreamExt;
use quorate::metadata::MetadataImage;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::tenants::{MAX_VALUE_BYTES, TENANTS};

const TOTAL_BYTES: usize = 128 << 20;
const BYTES_PER_TENANT: usize = 16 << 20;

/// The buffers that a request needs besides its value.
const MIN_REQUEST_BYTES: usize = 16 << 10;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Admission {
    total: Arc<Semaphore>,
    /// A tenant's semaphore lives as long as the tenant has requests.
    tenants: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Admission {
    pub fn new() -> Admission {
        Admission { total: Arc::new(Semaphore::new(TOTAL_BYTES)), tenants: Mutex::default() }
    }

    /// Waits until there is memory for a request. Dropping the permits frees the memory.
    pub async fn admit(&self, tenant: &str, bytes: usize) -> [OwnedSemaphorePermit; 2] {
        let bytes = bytes.clamp(MIN_REQUEST_BYTES, BYTES_PER_TENANT) as u32;

        // The tenant's limit comes first, so that its backlog stays out of the common queue.
        let of_tenant = self.semaphore_of(tenant).acquire_many_owned(bytes).await;
        let of_total = self.total.clone().acquire_many_owned(bytes).await;
        [of_tenant, of_total].map(|permit| permit.expect("the semaphores are never closed"))
    }

    fn semaphore_of(&self, tenant: &str) -> Arc<Semaphore> {
        let mut tenants = self.tenants.lock().expect("nothing panics under this lock");
        if let Some(semaphore) = tenants.get(tenant).and_then(Weak::upgrade) {
            return semaphore;
        }

        let semaphore = Arc::new(Semaphore::new(BYTES_PER_TENANT));
        tenants.retain(|_, semaphore| semaphore.strong_count() > 0);
        tenants.insert(tenant.to_owned(), Arc::downgrade(&semaphore));
        semaphore
    }
}

/// A tenant's limit on the size of a value, or the global limit if `image` lacks the tenant.
pub fn max_value_bytes(image: &MetadataImage, tenant: &str) -> usize {
    match TENANTS.get(image, tenant) {
        Ok(Some(tenant)) => tenant.settings.value_bytes_max,
        _ => MAX_VALUE_BYTES,
    }
}

/// Reads the body of a refused request without keeping it. Otherwise the connection would be reset,
/// and the sender could not know that nothing has changed.
pub async fn discard(body: Body) {
    let reading = body.into_data_stream().try_for_each(|_| async { Ok(()) });
    let _ = timeout(DISCARD_TIMEOUT, reading).await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_tenant_at_its_limit_waits_and_another_does_not() {
        let admission = Admission::new();
        let try_admit = |tenant| admission.admit(tenant, MAX_VALUE_BYTES).now_or_never();

        let mut running = Vec::from_iter(std::iter::from_fn(|| try_admit("busy")));
        assert_eq!(running.len(), BYTES_PER_TENANT / MAX_VALUE_BYTES);
        assert!(try_admit("other").is_some());

        running.pop();
        assert!(try_admit("busy").is_some());
    }
}
