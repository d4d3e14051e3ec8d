//! `quorate quorum add` and `remove`: change the voters of a dynamic quorum.

use std::cell::Cell;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use quorate::client::{ClientError, RetryBudget};
use quorate::protocol::control::VoterEndpoint;
use quorate::protocol::messages::{
    AddRaftVoterRequest, ApiKey, ApiRequest, RemoveRaftVoterRequest,
};
use quorate::raft::rpc::VoterChangeResponse;
use quorate::settings::ControllerSettings;
use quorate::storage::MetaProperties;
use quorate::storage::vfs::OsVfs;
use quorate::types::{ErrorCode, Uuid};
use serde::Serialize;

use super::{ClientArgs, error_text, reject_retriable_error};
use crate::output;
use crate::settings_source::load_settings;

/// Make a running controller a voter.
///
/// The controller must have been formatted with --no-initial-controllers and have caught up with
/// the metadata log (`quorate quorum replication` shows it as an observer). Run this command on its
/// machine, since the ids of the controller and of its directory are read from its files.
#[derive(Debug, Args)]
pub struct AddVoter {
    #[command(flatten)]
    client: ClientArgs,
    /// The configuration of the new voter [default: the KAFKA_* variables].
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Remove a controller from the voters.
///
/// If the controller is running, it continues as an observer until it is stopped.
/// `quorate quorum replication` shows ids and directory ids. The removal is rejected unless a
/// majority of the remaining voters runs.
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
        let controller = ControllerSettings::new(&load_settings(self.config.as_deref(), &[])?)?;
        let meta = MetaProperties::read(&OsVfs, &controller.metadata_log_dir)?;
        let directory = meta.directory.with_context(|| {
            let dir = controller.metadata_log_dir.display();
            format!("{dir}/meta.properties contains no directory.id; start the controller, which adds it")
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

        let outcome = send_voter_change(&self.client, &request, |response| VoterChangeResponse {
            error: response.error_code,
            message: response.error_message,
        })?;
        Ok(outcome.print(controller.node.0, directory.into(), "added", self.json))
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

        let outcome = send_voter_change(&self.client, &request, |response| VoterChangeResponse {
            error: response.error_code,
            message: response.error_message,
        })?;
        Ok(outcome.print(self.id, self.directory_id, "removed", self.json))
    }
}

/// The outcome of a voter change.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    /// Nothing has changed, for this reason.
    Rejected(String),
    /// The change may have taken effect, or may still do so. This is the last error.
    Unknown(String),
}

/// Sends a voter change until the leader has responded. After an error nothing has changed.
fn send_voter_change<R: ApiRequest>(
    client: &ClientArgs,
    request: &R,
    convert: impl Fn(R::Response) -> VoterChangeResponse,
) -> anyhow::Result<Outcome> {
    // A refusal of the last attempt says nothing about the attempts before it.
    let may_take_effect = Cell::new(false);
    let budget = RetryBudget::default();
    let result = client.retry_until_success(|client| {
        let response = client.send_with_budget(request, &budget).inspect_err(|error| {
            may_take_effect.set(may_take_effect.get() || may_have_been_handled(error));
        })?;
        let response = convert(response);
        may_take_effect.set(may_take_effect.get() || !response.is_refusal());
        reject_retriable_error(response.error)?;
        Ok(response)
    });

    Outcome::new(result, may_take_effect.get())
}

/// Whether the leader may have received the voter change. The client also sends other requests, to
/// find it.
fn may_have_been_handled(error: &ClientError) -> bool {
    match error {
        ClientError::Disconnected { api, .. } | ClientError::TimedOut { api, .. } => {
            matches!(api, ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter)
        }
        ClientError::Protocol { .. } | ClientError::OutcomeUnknown { .. } => true,
        _ => false,
    }
}

/// An [`Outcome`] in JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OutcomeJson<'a> {
    directory_id: String,
    error: Option<String>,
    id: i32,
    outcome: &'a str,
}

impl Outcome {
    /// The outcome from the result of the last attempt, and from whether any attempt may take
    /// effect.
    fn new(
        result: anyhow::Result<VoterChangeResponse>,
        may_take_effect: bool,
    ) -> anyhow::Result<Outcome> {
        let response = match result {
            Ok(response) => response,
            Err(error) if may_take_effect => return Ok(Outcome::Unknown(format!("{error:#}"))),
            Err(error) => return Err(error),
        };
        if response.error == ErrorCode::None {
            return Ok(Outcome::Done);
        }

        let text = error_text(response.error, &response.message);
        Ok(if may_take_effect { Outcome::Unknown(text) } else { Outcome::Rejected(text) })
    }

    /// Prints the outcome. Returns whether the change has succeeded.
    fn print(&self, voter: i32, directory: Uuid, done: &str, as_json: bool) -> bool {
        let (outcome, error) = match self {
            Outcome::Done => (done, None),
            Outcome::Rejected(reason) => {
                ("rejected", Some(format!("voter {voter} was not {done}: {reason}")))
            }
            Outcome::Unknown(error) => {
                let text = format!(
                    "outcome unknown: voter {voter} may be {done}, now or later; `quorate quorum status` \
                     shows the voters. The last error: {error}"
                );
                ("unknown", Some(text))
            }
        };

        if as_json {
            let json =
                OutcomeJson { id: voter, directory_id: directory.to_string(), outcome, error };
            output::print_json(&json);
        } else if let Some(error) = error {
            output::print_error(error);
        } else {
            output::print_line(format_args!("voter {voter} {done}"));
        }
        *self == Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_after_an_attempt_that_may_take_effect_has_an_unknown_outcome() {
        let not_found = || Ok(VoterChangeResponse::from_error(ErrorCode::VoterNotFound));
        assert!(matches!(Outcome::new(not_found(), false), Ok(Outcome::Rejected(_))));
        assert!(matches!(Outcome::new(not_found(), true), Ok(Outcome::Unknown(_))));

        let no_leader = || Err(anyhow::anyhow!("no leader"));
        assert!(Outcome::new(no_leader(), false).is_err());
        assert!(matches!(Outcome::new(no_leader(), true), Ok(Outcome::Unknown(_))));

        let done = Ok(VoterChangeResponse::from_error(ErrorCode::None));
        assert!(matches!(Outcome::new(done, true), Ok(Outcome::Done)));
    }
}
