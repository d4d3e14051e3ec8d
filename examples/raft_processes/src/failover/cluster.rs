//! Three controllers and three brokers on this machine, and a client for them.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use quorate_controller::manager::{decode_response, encode_request, is_transient};
use quorate_protocol::messages::{Request, Response};

use super::broker::{AgentRequest, Routes};
use super::databases::{DatabaseRequest, Databases};
use crate::encoding::{decode, encode};
use crate::processes::{Processes, REQUEST_TIMEOUT, VOTERS, retry};

/// The node ids of the brokers.
pub const BROKERS: [i32; 3] = [11, 12, 13];

/// Dropping the cluster kills its nodes.
pub struct Cluster {
    /// The processes of all nodes.
    pub processes: Processes,
    /// The controllers that the client tries. The one that has responded last is first.
    pub controllers: Vec<i32>,
    /// The version of the program for the nodes that start next.
    pub max_level: i16,
}

impl Cluster {
    /// Creates a cluster, and waits until it has three voters and three unfenced brokers.
    pub async fn start(program: &Path) -> Result<Cluster> {
        let processes = Processes::create(program)?;
        for id in VOTERS.into_iter().skip(1).chain(BROKERS) {
            processes.format(id)?;
        }

        let mut cluster = Cluster { processes, controllers: VOTERS.into(), max_level: 1 };
        cluster.start_nodes(VOTERS.into_iter().chain(BROKERS))?;

        for id in VOTERS {
            cluster.processes.wait_for_line(id, "3 voters").await?;
        }
        for id in BROKERS {
            cluster.processes.wait_for_line(id, "Fenced(false)").await?;
        }
        Ok(cluster)
    }

    /// Starts or restarts controllers and brokers.
    pub fn start_nodes(&mut self, ids: impl IntoIterator<Item = i32>) -> Result<()> {
        for id in ids {
            let role = if BROKERS.contains(&id) {
                &format!("broker --priority={id}")
            } else {
                "controller"
            };
            self.processes.start(id, &format!("--max-level={} {role}", self.max_level))?;
        }
        Ok(())
    }

    /// Creates a database.
    pub async fn create(&mut self, name: &str) -> Result<()> {
        self.call(&DatabaseRequest::Create { name: name.into(), owner: "shop".into() }).await
    }

    /// Sends a request to the manager, and waits until its changes are committed.
    pub async fn call(&mut self, request: &DatabaseRequest) -> Result<()> {
        match self.send(encode_request::<Databases>(request, REQUEST_TIMEOUT)?.into()).await? {
            Response::CallManager(response) => Ok(decode_response::<Databases>(response)?),
            other => bail!("an unexpected response: {other:?}"),
        }
    }

    /// Tries the controllers in turn, until the active one responds.
    pub async fn send(&mut self, request: Request) -> Result<Response> {
        retry(async || {
            let response = self.send_to(self.controllers[0], &request).await;
            response.inspect_err(|_| self.controllers.rotate_left(1))
        })
        .await
    }

    async fn send_to(&self, id: i32, request: &Request) -> Result<Response> {
        let bytes = request.encode_with_key(request.key().latest_version())?;
        let bytes = self.processes.call(id, bytes.into()).await?;
        let (response, _) = Response::decode_with_key(&bytes)?;

        let mut needs_retry = false;
        response.for_each_error_code(|code| needs_retry |= is_transient(code));
        ensure!(!needs_retry, "controller {id} responds {response:?}");
        Ok(response)
    }

    /// Waits until a broker sees this primary and this number of in-sync replicas.
    pub async fn wait_for_primary(&self, name: &str, primary: i32, in_sync: usize) -> Result<()> {
        retry(async || {
            let bytes = self.processes.call(primary, encode(&AgentRequest::Routes)?).await?;
            let routes: Routes = decode(&bytes)?;
            ensure!(
                routes.get(name) == Some(&(Some(primary), in_sync)),
                "broker {primary} sees {routes:?}"
            );
            Ok(())
        })
        .await
    }
}
