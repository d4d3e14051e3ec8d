//! Compares the metadata with what this broker has registered.
//!
//! Kafka's controller ignores the labels, the weight and the address in a registration, and lets
//! any tool change them. So while the metadata differs, each heartbeat carries them again, and the
//! next active controller of quorate stores them.

use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::{broker_resource, registered_configs};
use quorate_protocol::extensions::Extension;
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::MonoTime;

use crate::lifecycle::LifecycleConfig;

/// How often a warning is repeated while its cause lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct RegistrationCheck {
    last_warning: Option<(String, MonoTime)>,
}

impl RegistrationCheck {
    /// Completes a heartbeat, and returns a warning if one is due.
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        config: &LifecycleConfig,
        image: &MetadataImage,
        heartbeat: &mut BrokerHeartbeatRequest,
    ) -> Option<String> {
        // Until the image has this registration, it describes the previous process.
        let id = config.node_id;
        image.broker(id).filter(|broker| broker.epoch.0 == heartbeat.broker_epoch)?;

        let mut problems = Vec::new();
        let own = config.own_labels();
        for (key, value) in registered_configs(own.clone()) {
            let stored = image.configs().get(&broker_resource(id), key);
            if stored != value.as_deref() {
                let [stored, value] = [stored, value.as_deref()].map(Option::unwrap_or_default);
                problems.push(format!("other nodes see {key}={stored:?} instead of {value:?}"));
            }
        }
        if !problems.is_empty() {
            own.add_to(&mut heartbeat.unknown_tags);
            problems.push(
                "Kafka's controllers do not store this, so let a voter of quorate lead".to_owned(),
            );
        }

        if image.controller(id).is_some() && !config.has_own_controller {
            problems.push(format!(
                "node.id={id} is also the id of a controller; give this broker another id, or remove \
                 a retired controller with `quorate quorum unregister`"
            ));
        }

        let text = problems.join("; ");
        self.last_warning.take_if(|(last, at)| *last != text || now.since(*at) >= WARNING_INTERVAL);
        if text.is_empty() || self.last_warning.is_some() {
            return None;
        }
        self.last_warning = Some((text.clone(), now));
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::extensions::BrokerLabels;
    use quorate_types::{IncarnationId, NodeId, Uuid};

    use super::*;
    use crate::testing::TestMetadataLog;

    #[test]
    fn a_missing_address_is_sent_in_every_heartbeat_and_logged_once() {
        let mut log = TestMetadataLog::new();
        log.add_broker(1);
        let mut config =
            LifecycleConfig::new(NodeId(1), "cluster", IncarnationId(Uuid::ZERO), Vec::new());
        let mut check = RegistrationCheck::default();

        for (address, warns) in [(None, false), (Some("here:1"), true), (Some("here:1"), false)] {
            config.address = address.map(str::to_owned);
            let mut heartbeat =
                BrokerHeartbeatRequest { broker_epoch: log.broker_epoch(1), ..Default::default() };
            let warning = check.on_heartbeat(MonoTime::ZERO, &config, &log.image, &mut heartbeat);

            assert_eq!(warning.is_some(), warns);
            assert_eq!(
                BrokerLabels::find_in(&heartbeat.unknown_tags).map(|sent| sent.address),
                config.address
            );
        }
    }
}
