//! The command with which an operator chooses the primary of databases that have none.
//!
//! These agents report no logs, so the controller cannot compare them after a recovery.

use anyhow::{Result, bail, ensure};
use clap::Args;
use quorate_protocol::messages::elect_replicas::ReplicaElection;
use quorate_protocol::messages::{
    DescribeOfflinePartitionsRequest, ElectReplicasRequest, Request, Response,
};

use crate::processes::REQUEST_TIMEOUT;
use crate::transport::{Message, Transport};

/// The options of the command.
#[derive(Args)]
pub struct ElectArgs {
    /// The database [default: all that have no primary].
    database: Option<String>,
    /// The server with the newest data. The others discard whatever it lacks.
    #[arg(long)]
    server: i32,
    /// The id of the cluster.
    #[arg(long)]
    cluster_id: String,
    /// The address of the active controller.
    #[arg(long)]
    controller: String,
}

/// Elects the server for each selected database that has no primary.
pub async fn run(args: &ElectArgs) -> Result<()> {
    let mut request =
        DescribeOfflinePartitionsRequest { topic: args.database.clone(), ..Default::default() };
    loop {
        let Response::DescribeOfflinePartitions(page) = send(args, request.clone().into()).await?
        else {
            bail!("the controller has sent another response");
        };
        ensure!(page.error_code.is_none(), "the controller responds {}", page.error_code);

        for partition in page.partitions {
            let server = partition.replicas.iter().find(|replica| replica.broker_id == args.server);
            let Some(server) = server else {
                bail!("server {} has no copy of {}", args.server, partition.topic);
            };

            // The epochs make the election fail if the database or the server has changed since.
            let election = ReplicaElection {
                topic_id: partition.topic_id,
                index: partition.index,
                leader_epoch: partition.leader_epoch,
                broker_id: server.broker_id,
                broker_epoch: server.broker_epoch,
                ..Default::default()
            };
            let elect = ElectReplicasRequest { elections: vec![election], ..Default::default() };
            let response = send(args, elect.into()).await?;

            let mut has_failed = false;
            response.for_each_error_code(|code| has_failed |= !code.is_none());
            ensure!(!has_failed, "{} has no primary: {response:?}", partition.topic);
        }

        if page.next_cursor == -1 {
            return Ok(());
        }
        request.cursor = page.next_cursor;
    }
}

async fn send(args: &ElectArgs, request: Request) -> Result<Response> {
    let message = Message::Application(request.encode_with_key(0)?.into());
    let transport = Transport::new(&args.cluster_id);
    let bytes = transport.call(args.controller.clone(), message, REQUEST_TIMEOUT).await?;
    Ok(Response::decode_with_key(&bytes)?.0)
}
