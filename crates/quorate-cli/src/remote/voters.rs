//! `quorate quorum add` and `remove`: change the voters of a dynamic quorum.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use quorate::protocol::control::VoterEndpoint;
use quorate::protocol::messages::{AddRaftVoterRequest, RemoveRaftVoterRequest};
use quorate::storage::MetaProperties;
use quorate::storage::vfs::OsVfs;
use quorate::types::{ErrorCode, Uuid};
use serde_json::json;

use super::{ClientArgs, error_text};
use crate::output;
use crate::settings::{ControllerSettings, Settings};

/// Make a running controller a voter.
///
/// The controller must have been formatted with --no-initial-controllers and have caught up with the
/// metadata log (`quorate quorum replication` shows it as an observer). Run this command on its machine,
/// since the ids of the controller and of its directory are read from its files.
#[derive(Debug, Args)]
pub struct AddVoter {
    #[command(flatten)]
    client: ClientArgs,
    /// The configuration of the new voter.
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Remove a controller from the voters.
///
/// If the controller is running, it continues as an observer until it is stopped. `quorate quorum
/// replication` shows ids and directory ids.
#[derive(Debug, Args)]
pub struct RemoveVoter {
    #[command(flatten)]
    client: ClientArgs,
    /// The controller's id.
    #[arg(long, value_name = "ID")]
    id: i32,
    /// The id of its metadata directory.
    #[arg(long, value_name = "DIR", allow_hyphen_values = true)]
    directory_id: Uuid,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl AddVoter {
    /// Sends the request and prints the result.
    pub fn run(&self) -> anyhow::Result<bool> {
        let controller = ControllerSettings::new(&Settings::load_file(&self.config, &[])?)?;
        let meta = MetaProperties::read(&OsVfs, &controller.metadata_log_dir)?;
        let directory = meta.directory.with_context(|| {
            let dir = controller.metadata_log_dir.display();
            format!("{dir}/meta.properties contains no directory.id")
        })?;
        let request = AddRaftVoterRequest {
            cluster_id: meta.cluster_id,
            timeout_ms: self.client.timeout_ms(),
            voter_id: controller.node.0,
            voter_directory_id: directory.into(),
            listeners: controller
                .listeners
                .iter()
                .map(|listener| VoterEndpoint::from(&listener.endpoint))
                .collect(),
            ..Default::default()
        };
        let response = self.client.send_with_retries(&request, |response| response.error_code)?;
        Ok(VoterOutcome {
            voter: controller.node.0,
            directory: directory.into(),
            code: response.error_code,
            message: &response.error_message,
        }
        .print_voter_outcome(self.json, "added"))
    }
}

impl RemoveVoter {
    /// Sends the request and prints the result.
    pub fn run(&self) -> anyhow::Result<bool> {
        let request = RemoveRaftVoterRequest {
            voter_id: self.id,
            voter_directory_id: self.directory_id,
            ..Default::default()
        };
        let response = self.client.send_with_retries(&request, |response| response.error_code)?;
        Ok(VoterOutcome {
            voter: self.id,
            directory: self.directory_id,
            code: response.error_code,
            message: &response.error_message,
        }
        .print_voter_outcome(self.json, "removed"))
    }
}

/// The result for a voter.
struct VoterOutcome<'a> {
    voter: i32,
    directory: Uuid,
    code: ErrorCode,
    message: &'a Option<String>,
}

impl VoterOutcome<'_> {
    /// Prints the result. Returns whether the request has succeeded.
    fn print_voter_outcome(&self, as_json: bool, done: &str) -> bool {
        let is_done = self.code == ErrorCode::None;
        if as_json {
            let outcome = json!({
                "id": self.voter,
                "directoryId": self.directory.to_string(),
                "outcome": is_done.then_some(done),
                "error": (!is_done).then(|| error_text(self.code, self.message)),
            });
            output::print_line(format_args!("{outcome:#}"));
        } else if is_done {
            output::print_line(format_args!("voter {} {done}", self.voter));
        } else {
            output::print_error(error_text(self.code, self.message));
        }
        is_done
    }
}
