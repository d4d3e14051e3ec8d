//! Admits only nodes that support the cluster's [program level](MetadataImage::program_level).

use quorate_metadata::__private::quorate_version;
use quorate_metadata::{Features, MetadataImage, ProgramLevels};
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, VersionRange};

use crate::error::ApiError;

/// Checks the features in the registration of a controller, broker or worker.
pub(super) fn check_program_level(
    image: &MetadataImage,
    features: &[Feature],
) -> Result<(), ApiError> {
    // The first level of a new cluster follows from the registrations.
    if !quorate_version::has_program_level(image) {
        return Ok(());
    }

    // Of several entries with one name, the image keeps the last.
    let listed = features.iter().rfind(|feature| feature.name == Features::PROGRAM);
    let supported = listed.map_or(ProgramLevels::default().range(), |feature| VersionRange {
        min: feature.min_supported_version,
        max: feature.max_supported_version,
    });

    let level = image.program_level();
    if supported.contains(level) {
        return Ok(());
    }
    let message =
        format!("{} is finalized at {level}, and the node supports {supported}", Features::PROGRAM);
    Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
}
