//! A controller must not lead at a level whose rules it does not know, for example after a rollback
//! of its program. A standby also stops at such a level, as Kafka's controller does.

use quorate_metadata::{Features, MetadataImage, ProgramLevelError};

use crate::ControllerConfig;

/// A finalized level that this controller does not support.
#[derive(Debug, thiserror::Error)]
pub enum UnsupportedLevel {
    #[error(
        "the cluster has finalized {name} at level {level}, and this controller supports it up to level \
         {max}; start a later version of quorate that supports that level"
    )]
    Feature { name: String, level: i16, max: i16 },
    #[error(transparent)]
    Program(#[from] ProgramLevelError),
    #[error(
        "this cluster has the tables of a manager or shards (the feature {} is finalized), and this \
         controller has no manager; start the program that has it, or set quorate.shards.enable if the \
         cluster has none",
        Features::TABLES
    )]
    Tables,
}

/// Checks Kafka's features and the program level. `is_caught_up` says that no newer record is
/// committed. The levels of quorate's own format are checked when their records are decoded.
pub fn check_finalized_levels(
    config: &ControllerConfig,
    image: &MetadataImage,
    is_caught_up: bool,
) -> Result<(), UnsupportedLevel> {
    let is_kafkas = |(name, _): &(&str, i16)| !Features::is_own(name);
    for (name, level) in image.features().iter().filter(is_kafkas) {
        let max = config.supported_features.get(name).map_or(0, |range| range.max);
        if level > max {
            return Err(UnsupportedLevel::Feature { name: name.to_owned(), level, max });
        }
    }
    config.program_levels().check(image, is_caught_up)?;

    // This controller would refuse all requests to the manager, and maintain no shards.
    if image.features().has_tables() && !config.supports_tables() {
        return Err(UnsupportedLevel::Tables);
    }
    Ok(())
}
