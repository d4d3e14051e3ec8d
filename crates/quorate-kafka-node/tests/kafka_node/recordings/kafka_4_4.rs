//! Adds the API versions, features and topic configurations of Kafka 4.3 and 4.4 to recorded
//! messages of 4.2.

use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::create_topics::{CreatableTopicConfigs, CreatableTopicResult};
use quorate_protocol::messages::{ApiKey, ApiVersionsResponse, ControllerRegistrationRequest};

/// The new configurations of topics, with their defaults.
const NEW_TOPIC_CONFIGS: [(&str, &str); 4] = [
    ("errors.deadletterqueue.group.enable", "false"),
    ("max.decompressed.message.bytes", "2147483639"),
    ("remote.copy.lag.bytes", "-1"),
    ("remote.copy.lag.ms", "0"),
];

/// The source of a default value.
const DEFAULT_CONFIG: i8 = 5;

/// Updates the configurations of a created topic, if the response has any.
pub fn update_created_topic(topic: &mut CreatableTopicResult) {
    let Some(configs) = topic.configs.as_mut().filter(|configs| !configs.is_empty()) else {
        return;
    };
    configs.extend(NEW_TOPIC_CONFIGS.map(|(name, default)| CreatableTopicConfigs {
        name: name.to_owned(),
        value: Some(default.to_owned()),
        config_source: DEFAULT_CONFIG,
        ..Default::default()
    }));
    configs.sort_by(|one, other| one.name.cmp(&other.name));
}

/// Updates an ApiVersions response. Only controllers list BrokerHeartbeat and UnregisterController.
pub fn update_api_versions(response: &mut ApiVersionsResponse) {
    let listed = |key: ApiKey| move |api: &&mut ApiVersion| api.api_key == key.code();
    if let Some(api_versions) = response.api_keys.iter_mut().find(listed(ApiKey::ApiVersions)) {
        api_versions.max_version = 5;
    }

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

    // A controller without metadata no longer reports the lowest levels (KAFKA-19964).
    if response.finalized_features_epoch == -1 {
        response.finalized_features.clear();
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
