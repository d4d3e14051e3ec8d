//! How a process reaches the controllers, and what they allow it to do.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use quorate::client::{Client, ConnectionConfig};
use quorate::metadata::{AclOperation, AclPermission, MetadataImage, PatternType, ResourceType};
use quorate::protocol::messages::CreateAclsRequest;
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::tls::watch_pem_files;
use quorate::types::ErrorCode;
use quorate::{ClientSecurity, ObserverSpec};

/// The files in the directory of `--tls`. `KEY_FILE` contains the key and the certificate of this
/// process.
pub const AUTHORITY_FILE: &str = "ca.pem";
pub const KEY_FILE: &str = "key.pem";

#[derive(Clone, clap::Args)]
pub struct Cluster {
    /// The addresses of controllers 1, 2 and so on, separated by commas
    #[arg(long, env = "CONTROLLERS", default_value = "127.0.0.1:9093")]
    pub controllers: String,
    /// The id of the cluster, so that a controller of another one is ignored
    #[arg(long, env = "CLUSTER_ID", allow_hyphen_values = true)]
    pub cluster_id: Option<String>,
    /// A directory with ca.pem and key.pem, for mutual TLS and ACLs towards the controllers
    #[arg(long, env = "TLS_DIRECTORY")]
    pub tls: Option<PathBuf>,
}

impl Cluster {
    pub fn security(&self) -> anyhow::Result<ClientSecurity> {
        let Some(directory) = &self.tls else {
            return Ok(ClientSecurity::default());
        };
        Ok(watch_pem_files(directory.join(AUTHORITY_FILE), Some(&directory.join(KEY_FILE)))?)
    }

    pub fn observer(&self) -> anyhow::Result<ObserverSpec> {
        let mut spec = ObserverSpec::new(&self.controllers)?.with_client_security(self.security()?);
        if let Some(id) = &self.cluster_id {
            spec = spec.with_cluster_id(id);
        }
        Ok(spec)
    }

    /// Returns the cluster's id, and metadata that includes every change acknowledged before this
    /// call. Waits for the controllers without a timeout.
    pub async fn read_metadata(&self) -> anyhow::Result<(String, MetadataImage)> {
        let mut observer = self.observer()?.start().await?;
        let update = observer.next().await.context("the observer has stopped")??;
        let cluster_id = observer.cluster_id().to_owned();
        observer.shutdown().await?;
        Ok((cluster_id, update.image().clone()))
    }

    /// Lets workers register, and workers and routers read the metadata. Neither can create or
    /// delete a tenant.
    pub async fn create_acls(&self) -> anyhow::Result<()> {
        let allow =
            |name: &str, operation: AclOperation, topic: &str, pattern: PatternType| AclCreation {
                principal: format!("User:CN={name}"),
                host: "*".into(),
                permission_type: AclPermission::ALLOW.0,
                operation: operation.0,
                resource_type: ResourceType::TOPIC.0,
                resource_pattern_type: pattern.0,
                resource_name: topic.into(),
                ..Default::default()
            };
        let creations = vec![
            allow("worker", AclOperation::WRITE, "quorate:worker:", PatternType::PREFIXED),
            allow("worker", AclOperation::READ, "quorate:observer", PatternType::LITERAL),
            allow("router", AclOperation::READ, "quorate:router", PatternType::LITERAL),
        ];
        let request = CreateAclsRequest { creations, ..Default::default() };

        // The controllers may still be starting.
        let client = Client::connect_lazily(&self.controllers, self.config()?)?;
        let response = client
            .send_with_retries(&request, |response| {
                response.results.iter().any(|result| result.error_code == ErrorCode::NotController)
            })
            .await?;
        for result in response.results {
            ensure!(result.error_code.is_none(), "an ACL was refused: {}", result.error_code);
        }
        Ok(())
    }

    fn config(&self) -> anyhow::Result<ConnectionConfig> {
        let mut config = self.security()?.connection_config();
        config.cluster_id.clone_from(&self.cluster_id);
        Ok(config)
    }
}
