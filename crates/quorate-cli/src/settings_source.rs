//! Reads a controller's settings from a properties file or, without one, from the environment.

use std::path::Path;

use clap::error::ErrorKind;
use quorate::settings::{Environment, Settings, SettingsError};

/// The variables of this process.
pub fn environment() -> Environment {
    Environment::new(std::env::vars_os())
}

/// Reads the settings. With a file, variables set no keys, so those of other programs cannot change
/// it.
///
/// If there is neither a file nor a variable, the usage is wrong, and the process ends with 2.
pub fn load_settings(file: Option<&Path>, overrides: &[String]) -> Result<Settings, SettingsError> {
    if let Some(file) = file {
        return Settings::load_file(file, overrides);
    }

    let environment = environment();
    if environment.known_variables().is_empty() {
        let message = "name a properties file, or set variables such as KAFKA_NODE_ID\n\n\
                       For more information, try '--help'.\n";
        clap::Error::raw(ErrorKind::MissingRequiredArgument, message).exit();
    }
    Settings::from_environment(&environment, overrides)
}
