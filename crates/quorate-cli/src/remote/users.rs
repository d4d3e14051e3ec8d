//! `quorate users`: sets and deletes SCRAM credentials in a running cluster.

use anyhow::Context;
use clap::{Args, Subcommand};
use quorate::protocol::messages::AlterUserScramCredentialsRequest;
use quorate::protocol::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use quorate::types::ScramMechanism;

use super::{ClientArgs, NO_RESULT, check_error, first_retriable_error};
use crate::format::scram::{parse_mechanism, parse_salted_password};
use crate::output;

/// Set and delete the passwords of SCRAM users.
///
/// With ACLs, the principal needs Alter on the cluster.
#[derive(Debug, Args)]
pub struct Users {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a user, or replace its password.
    Set {
        /// As for `quorate format --add-scram`: `SCRAM-SHA-256=[name=USER,password=PASSWORD]`.
        credential: String,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a user's password for one mechanism. Open connections stay logged in.
    Delete {
        /// The user's name.
        name: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512.
        #[arg(long)]
        mechanism: String,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl Users {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        let mut request = AlterUserScramCredentialsRequest::default();
        let (client, done) = match &self.command {
            Command::Set { credential, client } => {
                let password = parse_salted_password(credential)?;
                request.upsertions.push(ScramCredentialUpsertion {
                    name: password.user.to_owned(),
                    mechanism: ScramMechanism::from(password.hash).0,
                    iterations: password.iterations,
                    salt: password.salt.into(),
                    salted_password: password.salted.into(),
                    ..Default::default()
                });
                (client, "set")
            }
            Command::Delete { name, mechanism, client } => {
                request.deletions.push(ScramCredentialDeletion {
                    name: name.clone(),
                    mechanism: ScramMechanism::from(parse_mechanism(mechanism)?).0,
                    ..Default::default()
                });
                (client, "deleted")
            }
        };

        let response = client.send_with_retries(&request, |response| {
            first_retriable_error(response.results.iter().map(|result| result.error_code))
        })?;
        let result = response.results.first().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        output::print_line(format_args!("password of {} {done}", result.user));
        Ok(true)
    }
}
