//! DescribeConfigs returns configured and effective values. The request is read-only.
//!
//! Topics and groups are described from their definitions. A node describes only itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::{ConfigKey, ConfigType, Scope, config_keys};
use quorate_metadata::__private::store_settings::reaches_only_stores;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{
    AclOperation, ConfigKind, ConfigResource, MetadataImage, ResourceType, check_topic_name,
};
use quorate_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use quorate_types::{ErrorCode, NodeId};

use super::describe_node_configs::{self, NodeSetting};
use super::effective_config::{ConfigSource, TopicConfigResolver};
use super::group_configs::{STREAMS_ASSIGNOR_NAME, default_setting};
use super::loggers::{Loggers, describe_log_levels};
use super::stores::StoreDefault;
use super::topic_config_keys::TopicConfigKeys;
use crate::ApiError;
use crate::acls::required_operations::authorization_error;

/// The most configurations in one response of a controller, which builds it on Raft's thread. The
/// limit corresponds to about 2,700 topics.
const MAX_DESCRIBED_CONFIGS: usize = 100_000;

/// The most bytes of stored values that one response reads. A topic's two lists of throttled
/// replicas can have 64 KB, and a request can name that topic again and again.
const MAX_DESCRIBED_BYTES: usize = 4 << 20;

/// A broker has no such thread, and describes about 40,000 topics with 16 MiB of values. That takes
/// hundreds of megabytes, so a repeated topic, or a group that anybody can invent, counts as on a
/// controller.
const BROKER_KEYS_FACTOR: usize = 15;
const BROKER_BYTES_FACTOR: usize = 4;

/// A resource that is denied or unknown has cost a search of the ACLs, and counts like this many
/// configurations.
const KEYS_PER_FAILED_RESOURCE: usize = 5;

/// The work for a response so far.
#[derive(Default)]
struct DescribedWork<'a> {
    is_broker: bool,
    topics: BTreeSet<&'a str>,
    /// The keys of the described resources, including those that the request filters out.
    key_count: usize,
    stored_bytes: usize,
    topic_defaults: DefaultEntries,
    group_defaults: DefaultEntries,
}

impl<'a> DescribedWork<'a> {
    /// The factors of the limits on the keys and on the bytes.
    fn factors(&self) -> (usize, usize) {
        if self.is_broker { (BROKER_KEYS_FACTOR, BROKER_BYTES_FACTOR) } else { (1, 1) }
    }

    fn add(&mut self, kind: ConfigKind, name: &'a str, key_count: usize, stored_bytes: usize) {
        let is_new_topic = kind == ConfigKind::TOPIC && self.topics.insert(name);
        let (key_weight, byte_weight) = if is_new_topic { (1, 1) } else { self.factors() };
        self.key_count += key_weight * key_count;
        self.stored_bytes += byte_weight * stored_bytes;
    }

    fn check_limits(&self) -> Result<(), ApiError> {
        let (keys_factor, bytes_factor) = self.factors();
        let max_configs = MAX_DESCRIBED_CONFIGS * keys_factor;
        let max_bytes = MAX_DESCRIBED_BYTES * bytes_factor;
        if self.key_count < max_configs && self.stored_bytes < max_bytes {
            return Ok(());
        }
        let message = format!(
            "The request names too many resources to be described at a time. A response covers at \
             most {max_configs} configurations and {max_bytes} bytes of values."
        );
        Err(ApiError::new(ErrorCode::PolicyViolation, message))
    }
}

/// The entry of each key for a resource that does not set the key, or `None` if the key is hidden
/// then. Thousands of resources in one request have the same defaults.
type DefaultEntries = BTreeMap<&'static str, Option<DescribeConfigsResourceResult>>;

/// The state that DescribeConfigs depends on.
#[derive(Debug, Clone)]
pub struct DescribeConfigsContext<'a> {
    /// The metadata.
    pub image: &'a MetadataImage,
    /// The node that responds. Its settings are the defaults of topic configurations.
    pub node_id: NodeId,
    /// Whether that node is a broker.
    pub is_broker: bool,
    /// The node's static settings, as in
    /// [`ControllerConfig::static_configs`](crate::ControllerConfig).
    pub static_configs: &'a BTreeMap<String, String>,
    /// The node's settings as DescribeConfigs returns them.
    pub described_settings: &'a [NodeSetting],
    /// The topic configuration keys that the node knows.
    pub topic_config_keys: &'a TopicConfigKeys,
    /// The node's loggers; `None` if their levels cannot be changed.
    pub loggers: Option<&'a dyn Loggers>,
    /// The client's permissions.
    pub authorizer: ClientAuthorizer<'a>,
}

/// Describes the named resources, up to a limit. Resources beyond the limit are rejected.
pub fn describe_configs(
    context: &DescribeConfigsContext<'_>,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut work = DescribedWork { is_broker: context.is_broker, ..DescribedWork::default() };
    let results = request.resources.iter().map(|resource| {
        let operation = AclOperation::DESCRIBE_CONFIGS;
        let name = &resource.resource_name;
        let kind = ConfigKind(resource.resource_type);
        let described = work
            .check_limits()
            .and_then(|()| check_config_permission(&context.authorizer, operation, kind, name))
            .and_then(|()| describe_resource(context, resource, &mut work));

        let (error_code, error_message, configs) = match described {
            Ok(mut configs) => {
                if !request.include_synonyms {
                    configs.iter_mut().for_each(|config| config.synonyms = Vec::new());
                }
                (ErrorCode::None, Some(String::new()), configs)
            }
            Err(error) => {
                work.key_count += KEYS_PER_FAILED_RESOURCE;
                (error.code, error.message, Vec::new())
            }
        };

        DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs,
            ..Default::default()
        }
    });
    DescribeConfigsResponse { results: results.collect(), ..Default::default() }
}

/// Checks the client's permission for an operation on the configuration of a resource.
pub(super) fn check_config_permission(
    authorizer: &ClientAuthorizer<'_>,
    operation: AclOperation,
    kind: ConfigKind,
    name: &str,
) -> Result<(), ApiError> {
    let (is_allowed, code) = match kind {
        ConfigKind::TOPIC => {
            (authorizer.allows_topic(operation, name), ErrorCode::TopicAuthorizationFailed)
        }
        ConfigKind::GROUP => (
            authorizer.allows(operation, ResourceType::GROUP, name),
            ErrorCode::GroupAuthorizationFailed,
        ),
        _ => (authorizer.allows_cluster(operation), ErrorCode::ClusterAuthorizationFailed),
    };

    if is_allowed { Ok(()) } else { Err(authorization_error(code)) }
}

fn describe_resource<'a>(
    context: &DescribeConfigsContext<'_>,
    resource: &'a DescribeConfigsResource,
    work: &mut DescribedWork<'a>,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    let is_wanted = |name: &str| match &resource.configuration_keys {
        Some(keys) if !keys.is_empty() => keys.iter().any(|key| key == name),
        _ => true,
    };
    let name = resource.resource_name.as_str();
    let kind = ConfigKind(resource.resource_type);

    // Topics and groups are filtered first, so that a long value costs nothing unless it is wanted.
    let mut configs = match kind {
        ConfigKind::TOPIC => {
            describe_topic_configs(context, name, is_wanted, &mut work.topic_defaults)?
        }
        ConfigKind::BROKER => describe_node_configs::describe_node_configs(context, name)?,
        ConfigKind::GROUP => {
            describe_group_configs(context, name, is_wanted, &mut work.group_defaults)?
        }
        ConfigKind::CLIENT_METRICS => describe_client_metrics_configs(context, name)?,
        ConfigKind::BROKER_LOGGER => describe_log_levels(context.loggers, context.node_id, name)?,
        _ => {
            let message = format!("Resources of type {} are unknown.", resource.resource_type);
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
    };

    let key_count = match kind {
        ConfigKind::TOPIC => {
            config_keys(Scope::Topic).iter().filter(|key| !key.is_internal).count()
        }
        ConfigKind::GROUP => config_keys(Scope::Group).len(),
        _ => configs.len(),
    };
    let stored = context.image.configs().entries(&ConfigResource::new(kind, name));
    let stored_bytes = stored.filter(|(key, _)| is_wanted(key)).map(|(_, value)| value.len()).sum();
    work.add(kind, name, key_count, stored_bytes);

    configs.retain(|config| is_wanted(&config.name));
    Ok(configs)
}

fn describe_topic_configs(
    context: &DescribeConfigsContext<'_>,
    name: &str,
    is_wanted: impl Fn(&str) -> bool,
    default_entries: &mut DefaultEntries,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    check_topic_name(name)
        .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))?;
    let topic = context.image.topics().by_name(name).ok_or(ErrorCode::UnknownTopicOrPartition)?;

    let resolver = TopicConfigResolver::new(context.image, context.node_id, context.static_configs);
    let own: BTreeMap<&str, &str> =
        context.image.configs().entries(&ConfigResource::topic(name)).collect();

    let describe = |key: &ConfigKey, set: Option<&str>| {
        if key.is_internal && set.is_none() {
            return None;
        }

        // A stored value is shown even if it is no longer valid, so that it can be corrected.
        let inherited = || resolver.effective_config_with_own_value(key, None).value;
        let value = set.map(str::to_owned).or_else(inherited);
        let defaults = key
            .synonyms
            .first()
            .map(|synonym| describe_node_configs::config_synonyms(context, synonym.name));
        Some(described_config(
            key,
            value,
            set.map(|_| ConfigSource::Topic),
            defaults.unwrap_or_default(),
        ))
    };
    let wanted = context.topic_config_keys.iter().filter(|key| is_wanted(key.name));
    let mut configs = describe_keys(wanted, &own, default_entries, describe);
    if reaches_only_stores(context.image, &ConfigResource::topic(name)) {
        configs.retain_mut(|config| own.contains_key(&*config.name) || keep_store_default(config));
    }

    // Nothing else tells Kafka's clients that the partitions are shards.
    let single_owner = topic.is_single_owner().then(|| DescribeConfigsResourceResult {
        name: SINGLE_OWNER_CONFIG.to_owned(),
        value: Some("true".to_owned()),
        read_only: true,
        config_source: ConfigSource::Topic.to_wire(),
        config_type: ConfigType::Boolean.to_wire(),
        ..Default::default()
    });

    configs.extend(single_owner);
    Ok(configs)
}

/// Returns whether a store's topic has this default, after correcting its value.
fn keep_store_default(config: &mut DescribeConfigsResourceResult) -> bool {
    match StoreDefault::of(&config.name, config.value.as_deref()) {
        StoreDefault::Inherited => true,
        StoreDefault::Own(value) => {
            config.value = Some(value.to_owned());
            config.config_source = ConfigSource::Default.to_wire();
            config.synonyms.clear();
            true
        }
        StoreDefault::Hidden => false,
    }
}

fn describe_group_configs(
    context: &DescribeConfigsContext<'_>,
    name: &str,
    is_wanted: impl Fn(&str) -> bool,
    default_entries: &mut DefaultEntries,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    if name.is_empty() {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "Group name must not be empty"));
    }
    let group = ConfigResource::new(ConfigKind::GROUP, name);
    let own: BTreeMap<&str, &str> = context.image.configs().entries(&group).collect();

    let describe = |key: &ConfigKey, set: Option<&str>| {
        let set = set.map(str::to_owned);
        let (default, defaults) = group_config_default(context, key);
        let is_set_on_node =
            defaults.iter().any(|synonym| synonym.source != ConfigSource::Default.to_wire());
        if key.is_internal && set.is_none() && !is_set_on_node {
            return None;
        }
        let source = set.as_ref().map(|_| ConfigSource::Group);
        Some(described_config(key, set.or(default), source, defaults))
    };
    let wanted = config_keys(Scope::Group).iter().filter(|key| is_wanted(key.name));
    Ok(describe_keys(wanted, &own, default_entries, describe))
}

/// The entries for a resource with the values in `own`. `describe` gets a key and the own value.
fn describe_keys<'a>(
    keys: impl Iterator<Item = &'a ConfigKey>,
    own: &BTreeMap<&str, &str>,
    default_entries: &mut DefaultEntries,
    describe: impl Fn(&ConfigKey, Option<&str>) -> Option<DescribeConfigsResourceResult>,
) -> Vec<DescribeConfigsResourceResult> {
    let entries = keys.filter_map(|key| match own.get(key.name) {
        Some(value) => describe(key, Some(value)),
        None => default_entries.entry(key.name).or_insert_with(|| describe(key, None)).clone(),
    });
    entries.collect()
}

/// The value for a group that does not set the configuration, and the synonyms that it comes from.
fn group_config_default(
    context: &DescribeConfigsContext<'_>,
    key: &ConfigKey,
) -> (Option<String>, Vec<DescribeConfigsSynonym>) {
    let Some(setting) = default_setting(key.name) else {
        let default = key.default.map(str::to_owned);
        return (
            default.clone(),
            vec![described_synonym(key.name, default, ConfigSource::Default)],
        );
    };

    let synonyms = describe_node_configs::config_synonyms(context, setting);
    let mut value = describe_node_configs::effective_node_value(context, setting, &synonyms);
    if key.name == STREAMS_ASSIGNOR_NAME {
        value = value.and_then(|assignors| assignors.split(',').next().map(str::to_owned));
    }
    (value, synonyms)
}

fn describe_client_metrics_configs(
    context: &DescribeConfigsContext<'_>,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    if name.is_empty() {
        let message = "Client metrics subscription name must not be empty";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let subscription = ConfigResource::new(ConfigKind::CLIENT_METRICS, name);
    let own: BTreeMap<&str, &str> = context.image.configs().entries(&subscription).collect();

    let source = ConfigSource::ClientMetrics;
    let known = config_keys(Scope::ClientMetrics).iter().map(|key| {
        let set = own.get(key.name).copied();
        let value = set.or(key.default).map(str::to_owned);
        described_config(key, value, set.map(|_| source), Vec::new())
    });
    Ok(known.collect())
}

fn described_synonym(
    name: &str,
    value: Option<String>,
    source: ConfigSource,
) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym {
        name: name.to_string(),
        value,
        source: source.to_wire(),
        ..Default::default()
    }
}

/// Describes a configuration with its effective value. `own` is the source of the resource's own
/// value, `defaults` are the synonyms with lower precedence.
fn described_config(
    key: &ConfigKey,
    value: Option<String>,
    own: Option<ConfigSource>,
    defaults: Vec<DescribeConfigsSynonym>,
) -> DescribeConfigsResourceResult {
    // Kafka returns internal configurations unparsed.
    let value = value.map(|value| match key.parse(&value) {
        Ok(parsed) if !key.is_internal => parsed,
        _ => value,
    });

    let own_synonym = own.map(|source| described_synonym(key.name, value.clone(), source));
    let synonyms: Vec<_> = own_synonym.into_iter().chain(defaults).collect();
    DescribeConfigsResourceResult {
        name: key.name.to_string(),
        value,
        config_source: synonyms
            .first()
            .map_or(ConfigSource::Default.to_wire(), |first| first.source),
        synonyms,
        config_type: key.config_type.to_wire(),
        ..Default::default()
    }
}
