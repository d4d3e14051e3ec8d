//! The cluster that all connections of a command belong to.

use std::sync::{Arc, OnceLock};

use clap::Args;

/// The cluster of `--cluster-id`, or else the first one that the command has found. Clones share
/// what was found, so a command cannot read one cluster and change another.
#[derive(Debug, Clone, Args)]
pub struct ExpectedCluster {
    /// Use only servers of the cluster with this id. Without this option, it is an error if the
    /// addresses belong to different clusters.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    cluster_id: Option<String>,
    #[arg(skip)]
    found: Arc<OnceLock<String>>,
}

impl ExpectedCluster {
    /// The id, once it is known.
    pub fn id(&self) -> Option<String> {
        self.cluster_id.as_ref().or(self.found.get()).cloned()
    }

    /// Lets later connections expect this cluster.
    pub fn on_found(&self, cluster_id: &str) {
        self.found.get_or_init(|| cluster_id.to_owned());
    }
}
