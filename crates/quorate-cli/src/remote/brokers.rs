//! `quorate brokers`: manages the registrations of brokers and workers.

use clap::{Args, Subcommand};
use quorate::protocol::messages::UnregisterBrokerRequest;
use serde::Serialize;

use super::{ClientArgs, error_text};
use crate::output;

/// Manage brokers and workers.
#[derive(Debug, Args)]
pub struct Brokers {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Unregister(Unregister),
}

/// Remove the registration of a broker or worker that is gone for good.
///
/// Stop its process first. Its replicas stay assigned to its id, and are no longer in sync or eligible to lead.
/// With ACLs, the principal needs Alter on the cluster.
#[derive(Debug, Args)]
struct Unregister {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    #[command(flatten)]
    client: ClientArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The result of [`Unregister`] in JSON.
#[derive(Serialize)]
struct UnregisterJson {
    error: Option<String>,
    id: i32,
}

impl Brokers {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::Unregister(unregister) => unregister.run(),
        }
    }
}

impl Unregister {
    fn run(&self) -> anyhow::Result<bool> {
        let id = self.id;
        let request = UnregisterBrokerRequest { broker_id: id, ..Default::default() };
        let response = self.client.send_with_retries(&request, |response| response.error_code)?;
        let is_done = response.error_code.is_none();
        let error = (!is_done).then(|| error_text(response.error_code, &response.error_message));

        if self.json {
            output::print_verdict_json(&UnregisterJson { error, id });
        } else if let Some(error) = error {
            output::print_error(format_args!("cannot unregister broker {id}: {error}"));
        } else {
            output::print_line(format_args!("broker {id} unregistered"));
        }
        Ok(is_done)
    }
}
