//! `quorate settings`: prints the tables of configuration keys in `deploy/settings.md`.

use crate::output;

/// Show all configuration keys of a controller with allowed values, default and effect.
///
/// The keys are Kafka's, except `quorate.…`. Keys that only concern brokers are not listed; they
/// are accepted and have no effect.
#[derive(Debug, clap::Args)]
pub struct ShowSettingKeys {}

impl ShowSettingKeys {
    /// Prints the tables.
    pub fn run(&self) -> anyhow::Result<bool> {
        output::print_text(quorate::settings::keys_to_markdown());
        Ok(true)
    }
}
