//! The cluster id of a broker that starts with empty directories, and knows only the addresses of
//! the controllers.

use std::path::Path;

use quorate_client::ClientError;
use quorate_metadata::authorizer::{BROKER_RESOURCE_PREFIX, WORKER_RESOURCE_PREFIX};
use quorate_node::bootstrap::ClusterBootstrap;
use quorate_runtime::{DirectoryError, StartError, empty_cluster_id, read_cluster_id};
use quorate_storage::vfs::OsVfs;
use quorate_types::NodeId;

use super::BrokerSpec;
use crate::nodes::controller::NODE_KIND;
use crate::nodes::format::format_directory;
use crate::nodes::observer::cluster_id_advice;
use crate::nodes::{ObserverError, ObserverSpec, run_blocking};

impl BrokerSpec {
    /// The configured cluster id, or else the one in the directory. Empty directories are formatted
    /// with that of the controllers.
    pub(super) fn find_cluster_id(
        &self,
    ) -> impl Future<Output = Result<String, StartError>> + Send + use<> {
        let requested = self.request_cluster_id();
        let node = self.node;
        let clock = self.clock;
        let configured = Some(self.cluster_id.clone()).filter(|id| !id.is_empty());
        let log_dirs = self.log_dirs.clone();
        let metadata_dir = self.metadata_log_dir.clone();

        async move {
            let path = metadata_dir.clone();
            if let Some(cluster_id) = run_blocking(move || read_broker_cluster_id(&path)).await?? {
                return Ok(configured.unwrap_or(cluster_id));
            }

            let cluster_id = requested.await?;
            run_blocking(move || {
                // The directory of the metadata is the last, so an interrupted start is repeated.
                let others = log_dirs.iter().filter(|path| **path != metadata_dir);
                for path in others.chain([&metadata_dir]) {
                    format_directory(path, &cluster_id, node, clock)?;
                }
                Ok(cluster_id)
            })
            .await?
        }
    }

    /// The cluster id of the controllers, which must be the configured one if there is any.
    pub(crate) fn request_cluster_id(
        &self,
    ) -> impl Future<Output = Result<String, StartError>> + Send + use<> {
        let observer = ObserverSpec::from_servers(self.bootstrap_servers.clone())
            .with_client_security(self.client_security.clone());
        let node = self.node;
        let waiter = self.log_name();
        let configured = Some(self.cluster_id.clone()).filter(|id| !id.is_empty());

        async move {
            let check = |server| observer.check_bootstrap_server(server);
            let reported =
                observer.wait_for_cluster_id(&waiter, configured.as_deref(), check).await;
            choose_cluster_id(node, configured, reported)
        }
    }
}

/// The cluster id for an empty directory. The controllers are asked also if one is configured,
/// because a wrong id would stay in the directory.
fn choose_cluster_id(
    node: NodeId,
    configured: Option<String>,
    reported: Result<String, ObserverError>,
) -> Result<String, StartError> {
    match (configured, reported) {
        (
            Some(configured),
            Ok(reported)
            | Err(ObserverError::Client(ClientError::OtherCluster { found: Some(reported), .. })),
        ) if configured != reported => Err(StartError::WrongCluster { node, configured, reported }),
        (_, Ok(reported)) => Ok(reported),

        // ClusterAction alone does not allow the question.
        (Some(configured), Err(ObserverError::ClusterId { .. })) => Ok(configured),
        (None, Err(ObserverError::ClusterId { address, error })) => {
            let permission = format!(
                "allow a worker Write on the topic {WORKER_RESOURCE_PREFIX}{node}, and a broker Write on the topic \
                 {BROKER_RESOURCE_PREFIX}{node}. With ClusterAction alone, a broker needs BrokerSpec::with_cluster_id"
            );
            let advice = cluster_id_advice(error, &permission);
            let reason = format!("{address} does not return the cluster's id ({error}); {advice}");
            Err(StartError::Rejected(reason.into()))
        }

        (_, Err(ObserverError::Start(error))) => Err(error),
        (
            _,
            Err(
                error @ (ObserverError::Broker { .. }
                | ObserverError::Client(
                    ClientError::OtherCluster { .. } | ClientError::SeveralClusters { .. },
                )),
            ),
        ) => Err(StartError::invalid_config(error)),
        (_, Err(error)) => Err(StartError::Rejected(error.into())),
    }
}

fn read_broker_cluster_id(path: &Path) -> Result<Option<String>, StartError> {
    let Some(cluster_id) = read_cluster_id(&OsVfs, path)? else {
        return Ok(None);
    };

    // The node id does not tell them apart, and a broker would overwrite the controller's vote.
    let is_of_controller = cluster_id == empty_cluster_id(NODE_KIND)
        || ClusterBootstrap::read(&OsVfs, path, &cluster_id).is_ok();
    if is_of_controller {
        return Err(DirectoryError::OfController { directory: path.to_owned() }.into());
    }
    Ok(Some(cluster_id))
}
