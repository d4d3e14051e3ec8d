//! `quorate users`: sets and deletes SCRAM credentials in a running cluster.

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use quorate::protocol::messages::AlterUserScramCredentialsRequest;
use quorate::protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsResult, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use quorate::sasl::{Mechanism, ScramHash};
use quorate::types::{ErrorCode, ScramMechanism};

use super::{ClientArgs, NO_RESULT, check_error, first_retriable_error};
use crate::format::scram::{DEFAULT_ITERATIONS, check_iterations, parse_mechanism, random_salt};
use crate::output;
use crate::password::PasswordReader;

const ALL_HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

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
    /// Create a user, or replace its password for one mechanism.
    ///
    /// The command asks for the password. In a script, pass the password as one line on the
    /// standard input.
    Set {
        /// The user's name.
        name: String,
        /// SCRAM-SHA-256 or SCRAM-SHA-512. The listener must enable this mechanism.
        #[arg(long, default_value = "SCRAM-SHA-512", value_parser = parse_mechanism)]
        mechanism: ScramHash,
        /// How often the password is hashed, from 4096 to 16384.
        #[arg(long, value_name = "COUNT", default_value_t = DEFAULT_ITERATIONS)]
        iterations: i32,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Delete a user's SCRAM passwords.
    ///
    /// Open connections stay logged in. The user's delegation tokens stay valid, and so does a
    /// password for PLAIN in the nodes' files.
    Delete {
        /// The user's name.
        name: String,
        /// Delete only the password for SCRAM-SHA-256 or for SCRAM-SHA-512 [default: both].
        #[arg(long, value_parser = parse_mechanism)]
        mechanism: Option<ScramHash>,
        #[command(flatten)]
        client: ClientArgs,
    },
}

impl Users {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::Set { name, mechanism, iterations, client } => {
                set_password(client, name, *mechanism, *iterations)?;
            }
            Command::Delete { name, mechanism, client } => {
                delete_passwords(client, name, *mechanism)?
            }
        }
        Ok(true)
    }
}

fn set_password(
    client: &ClientArgs,
    name: &str,
    hash: ScramHash,
    iterations: i32,
) -> anyhow::Result<()> {
    // The syntax of `format --add-scram` would create a user whose name contains the password.
    if name.contains("=[") {
        bail!(
            "give only the user's name; the command asks for the password, or reads it from the standard input"
        );
    }
    check_iterations(iterations)?;
    let mut passwords = PasswordReader::default();
    let password = passwords.read(name)?;
    passwords.finish()?;

    let salt = random_salt();
    let upsertion = ScramCredentialUpsertion {
        name: name.to_owned(),
        mechanism: ScramMechanism::from(hash).0,
        iterations,
        salted_password: hash.pbkdf2(password.as_bytes(), &salt, iterations).into(),
        salt: salt.into(),
        ..Default::default()
    };
    let request =
        AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
    let result = send(client, &request)?;
    check_error(result.error_code, &result.error_message)?;

    // Controllers do not describe credentials, so the command cannot tell whether there is another.
    output::print_progress(format_args!("{} password of {name} set", mechanism_name(hash)));
    for other in ALL_HASHES.into_iter().filter(|other| *other != hash).map(mechanism_name) {
        output::print_progress(format_args!(
            "If the user also has a password for {other}, that one stays valid. Replace or delete it with \
             --mechanism {other}."
        ));
    }
    Ok(())
}

fn delete_passwords(
    client: &ClientArgs,
    name: &str,
    only: Option<ScramHash>,
) -> anyhow::Result<()> {
    // Kafka refuses a request that names a user twice.
    let mut has_deleted = false;
    for hash in ALL_HASHES.into_iter().filter(|hash| only.is_none_or(|only| only == *hash)) {
        let deletion = ScramCredentialDeletion {
            name: name.to_owned(),
            mechanism: ScramMechanism::from(hash).0,
            ..Default::default()
        };
        let request =
            AlterUserScramCredentialsRequest { deletions: vec![deletion], ..Default::default() };

        let mechanism = mechanism_name(hash);
        let failed = || format!("the {mechanism} password of {name} may still be valid");
        let result = send(client, &request).with_context(failed)?;
        if result.error_code != ErrorCode::ResourceNotFound {
            check_error(result.error_code, &result.error_message).with_context(failed)?;
            output::print_progress(format_args!("{mechanism} password of {name} deleted"));
            has_deleted = true;
        }
    }

    // A typing error must not look like a revocation.
    if !has_deleted {
        bail!("{name} has no {} password", only.map_or("SCRAM", mechanism_name));
    }
    Ok(())
}

fn send(
    client: &ClientArgs,
    request: &AlterUserScramCredentialsRequest,
) -> anyhow::Result<AlterUserScramCredentialsResult> {
    let mut response = client.send_with_retries(request, |response| {
        first_retriable_error(response.results.iter().map(|result| result.error_code))
    })?;
    response.results.pop().context(NO_RESULT)
}

fn mechanism_name(hash: ScramHash) -> &'static str {
    Mechanism::Scram(hash).name()
}
