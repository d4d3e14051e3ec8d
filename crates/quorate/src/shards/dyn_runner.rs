//! Hides the type of the user's [`ShardOwner`] from a worker's threads and tasks, so that their
//! code is compiled once, and not again for each owner.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_broker::__private::{ShardCall, ShardCallResult, ShardRunner};
use quorate_broker::shards::ShardOwner;
use quorate_metadata::PartitionId;

use crate::box_future::BoxFuture;

/// The methods of a [`ShardRunner`] that the worker itself calls. Requests do not pass through it.
pub(super) trait DynRunner: Send + Sync {
    fn run(self: Arc<Self>, call: ShardCall) -> BoxFuture<'static, ShardCallResult>;

    fn measure_loads(&self) -> BTreeMap<PartitionId, u64>;
}

impl<O: ShardOwner> DynRunner for ShardRunner<O> {
    fn run(self: Arc<Self>, call: ShardCall) -> BoxFuture<'static, ShardCallResult> {
        Box::pin(ShardRunner::run(self, call))
    }

    fn measure_loads(&self) -> BTreeMap<PartitionId, u64> {
        ShardRunner::measure_loads(self)
    }
}
