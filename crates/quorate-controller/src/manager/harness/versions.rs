//! Upgrades and rollbacks in a [`ManagerHarness`].

use quorate_metadata::{Features, ProgramLevelError};
use quorate_protocol::messages::{Response, UnregisterBrokerRequest, UpdateFeaturesRequest};
use quorate_types::NodeId;

use super::{ManagerHarness, listed_features, new_controller};
use crate::features::feature_upgrade;
use crate::manager::Manager;
use crate::quorum_controller::command::command_api_error;
use crate::{ApiError, Plugins};

/// Versions of the program.
impl<M: Manager> ManagerHarness<M> {
    /// Makes a controller with these plugins the active one, as a failover during a rolling upgrade
    /// or a rollback does. The metadata stays.
    ///
    /// Running workers keep their version, and those that are [added](Self::add_worker) from now on
    /// have this one. [`call`](Self::call) remains a client of the first version;
    /// [`call_as`](Self::call_as) is one of any other.
    ///
    /// # Errors
    /// If that controller would stop, because it does not support the cluster's level. The previous
    /// one stays active.
    pub fn deploy_controller(&mut self, plugins: Plugins) -> Result<(), ProgramLevelError> {
        let controller = new_controller(plugins);
        let config = controller.config();
        config.program_levels().check(self.image(), true)?;

        self.features = listed_features(config);
        self.node.fail_over_to(controller);
        Ok(())
    }

    /// Stops a worker for good, and removes its registration. Its shards get other owners.
    ///
    /// # Panics
    /// If there is no such worker.
    pub fn remove_worker(&mut self, id: NodeId) {
        self.fence_broker(id);

        let request = UnregisterBrokerRequest { broker_id: id.0, ..Default::default() };
        let response = self.execute(request);
        assert!(self.image().broker(id).is_none(), "worker {id} stays registered: {response:?}");
    }

    /// Finalizes a level of the program, as `quorate features finalize` does.
    ///
    /// # Errors
    /// If the controller, a broker or a worker does not support the level, or if it is lower than
    /// the present one.
    pub fn finalize_program_level(&mut self, level: i16) -> Result<(), ApiError> {
        let feature_updates = vec![feature_upgrade(Features::PROGRAM, level)];
        match self.execute(UpdateFeaturesRequest { feature_updates, ..Default::default() }) {
            Ok(Response::UpdateFeatures(response)) if response.error_code.is_none() => Ok(()),
            Ok(Response::UpdateFeatures(response)) => {
                Err(ApiError::new(response.error_code, response.error_message.unwrap_or_default()))
            }
            Ok(other) => unreachable!("{other:?} is the response to another request"),
            Err(error) => Err(command_api_error(error, None)),
        }
    }
}
