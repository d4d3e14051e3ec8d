//! Adds the API versions and features of Kafka 4.3 and 4.4 to recorded messages of 4.2.

use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::{ApiKey, ApiVersionsResponse, ControllerRegistrationRequest};

/// Updates the ApiVersions response of a controller. Responses of brokers stay as they are.
pub fn update_api_versions(response: &mut ApiVersionsResponse) {
    let listed = |key: ApiKey| move |api: &&mut ApiVersion| api.api_key == key.code();
    let heartbeat = response.api_keys.iter_mut().find(listed(ApiKey::BrokerHeartbeat));
    if let Some(heartbeat) = heartbeat.filter(|api| api.max_version < 2) {
        heartbeat.max_version = 2;
        response.api_keys.push(ApiVersion {
            api_key: ApiKey::UnregisterController.code(),
            ..Default::default()
        });
    }
    for feature in &mut response.supported_features {
        update_feature_level(&feature.name, &mut feature.max_version);
    }
}

/// Updates the registration of a controller.
pub fn update_registration(request: &mut ControllerRegistrationRequest) {
    for feature in &mut request.features {
        update_feature_level(&feature.name, &mut feature.max_supported_version);
    }
}

fn update_feature_level(feature: &str, level: &mut i16) {
    match feature {
        "metadata.version" => *level = 33,
        "share.version" => *level = 2,
        _ => {}
    }
}
