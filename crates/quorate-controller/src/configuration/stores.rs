//! Refuses the settings that a store would ignore, and describes those that it obeys.

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{parse_min_isr, store_settings};
use quorate_metadata::{ConfigKind, ConfigResource};
use quorate_types::ErrorCode;

use crate::ApiError;
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::config_record;

/// Checks new values that only stores would receive.
pub(crate) fn check_store_values<'a>(
    resource: &ConfigResource,
    mut values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), ApiError> {
    values.find(|(name, value)| !store_settings::is_obeyed(resource, name, value)).map_or(
        Ok(()),
        |(name, _)| {
            Err(ApiError::new(ErrorCode::InvalidConfig, store_settings::describe_refusal(name)))
        },
    )
}

/// Lets the stored value of `key` take effect in a store, after somebody has set or deleted it.
pub(crate) fn confirm_store_value<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    resource: &ConfigResource,
    key: &str,
) -> Result<(), EarlyReturn> {
    let image = proposal.image();
    let Some(confirmation) = store_settings::confirmation_key(key) else {
        return Ok(());
    };
    let is_store =
        resource.kind == ConfigKind::TOPIC && store_settings::reaches_only_stores(image, resource);
    let value = image.configs().get(resource, key).filter(|_| is_store);
    if image.configs().get(resource, confirmation) == value {
        return Ok(());
    }

    let record = config_record(resource, confirmation, value);
    proposal.push_metadata(record)
}

/// How a store's topic that does not set a key is described.
pub(crate) enum StoreDefault {
    /// Like any other topic.
    Inherited,
    Own(&'static str),
    Hidden,
}

impl StoreDefault {
    /// `inherited` is the value that the topic would have on other brokers.
    pub(crate) fn of(key: &str, inherited: Option<&str>) -> StoreDefault {
        match store_settings::own_default(key) {
            Some(value) => StoreDefault::Own(value),
            None if key == MIN_INSYNC_REPLICAS && inherited.and_then(parse_min_isr) < Some(2) => {
                StoreDefault::Own("2")
            }
            None if store_settings::is_inherited(key) => StoreDefault::Inherited,
            None => StoreDefault::Hidden,
        }
    }
}
