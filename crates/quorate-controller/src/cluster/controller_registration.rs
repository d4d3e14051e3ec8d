//! The registrations of controllers.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::{Features, MetadataImage, MetadataVersion};
use quorate_protocol::messages::{
    ApiKey, ControllerRegistrationRequest, ControllerRegistrationResponse,
    UnregisterControllerRequest, UnregisterControllerResponse,
};
use quorate_protocol::records::UnregisterControllerRecord;
use quorate_types::{ErrorCode, NodeId};

use super::ClusterControlManager;
use super::listeners::check_listener;
use super::program_level::check_program_level;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::records::{register_controller_record, version_0_record};

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Handles ControllerRegistration: stores the listeners and supported features of a controller.
    pub fn handle_controller_registration(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &ControllerRegistrationRequest,
    ) -> Result<ControllerRegistrationResponse, EarlyReturn> {
        if let Err(error) = check_controller_registration(proposal.image(), request) {
            let id = NodeId(request.controller_id);
            return Ok(ControllerRegistrationResponse {
                error_message: error.message.clone(),
                error_code: proposal.reject(ApiKey::ControllerRegistration, id, error),
                ..Default::default()
            });
        }

        proposal.push_metadata(register_controller_record(request))?;
        let error_message = Some(String::new());
        Ok(ControllerRegistrationResponse { error_message, ..Default::default() })
    }

    /// Handles UnregisterController: removes a controller that will not return. A running
    /// controller registers again.
    pub fn handle_unregister_controller(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &UnregisterControllerRequest,
    ) -> Result<UnregisterControllerResponse, EarlyReturn> {
        let response = |error_code, message: String| UnregisterControllerResponse {
            error_code,
            error_message: Some(message),
            ..Default::default()
        };

        let version = proposal.image().features().metadata_version();
        if !version.has_controller_unregistration() {
            let message = format!(
                "The current MetadataVersion is too old to support controller unregistration: it is \
                 {version}, and {} is needed.",
                MetadataVersion::V4_4_IV2
            );
            return Ok(response(ErrorCode::UnsupportedVersion, message));
        }

        let id = NodeId(request.controller_id);
        if proposal.image().controller(id).is_none() {
            let message = format!("Controller ID {id} is not currently registered.");
            return Ok(response(ErrorCode::ControllerIdNotRegistered, message));
        }

        let record = UnregisterControllerRecord { controller_id: id.0, ..Default::default() };
        proposal.push_metadata(version_0_record(record))?;
        Ok(response(ErrorCode::None, String::new()))
    }
}

fn check_controller_registration(
    image: &MetadataImage,
    request: &ControllerRegistrationRequest,
) -> Result<(), ApiError> {
    let version = image.features().metadata_version();
    if !version.has_controller_registration() {
        let message = format!("controllers do not register at metadata.version {version}");
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    if request.controller_id < 0 {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "a negative controller id"));
    }

    // Kafka accepts any ranges here. But its controllers cannot read the record of a table.
    let level = image.features().level(Features::TABLES);
    let supports_tables = request.features.iter().any(|feature| {
        let levels = feature.min_supported_version..=feature.max_supported_version;
        feature.name == Features::TABLES && levels.contains(&level)
    });
    if level > 0 && !supports_tables {
        let message = format!(
            "{} is finalized at {level}; only a controller with the cluster's manager can register",
            Features::TABLES
        );
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }

    check_program_level(image, &request.features)?;

    request.listeners.iter().try_for_each(|listener| {
        let protocol = listener.security_protocol;
        check_listener(&listener.name, &listener.host, listener.port, protocol)
    })
}
