//! Requests to a user's manager during a run with data.

use std::time::Duration;

use quorate_controller::manager::{Manager, encode_request};
use quorate_controller::{ApiError, ControllerConfig};
use quorate_metadata::MetadataImage;
use quorate_protocol::messages::CallManagerRequest;
use quorate_types::Rng;

use super::Replication;
use super::simulation::{DataEvent, DataSimulation};
use crate::faults::CrashKind;
use crate::violation::{CheckResult, InvariantViolation};

/// How long a request may wait in the controller's queue.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A manager, its clients and its invariants, for [`run_with_manager`](super::run_with_manager).
///
/// The producers' topic `records` exists beside the manager's topics, and must stay as it is.
pub trait ManagerWorkload {
    /// The manager.
    type Manager: Manager;

    /// The configuration of all controllers. The simulator overrides the timing of sessions and
    /// recoveries, and the detection of crashes.
    fn controller_config(&self) -> ControllerConfig;

    /// The next request, given the committed metadata. The request may be lost or arrive twice, and
    /// nobody reads its response.
    fn next_request(
        &mut self,
        rng: &mut Rng,
        image: &MetadataImage,
    ) -> <Self::Manager as Manager>::Request;

    /// Checks the manager's invariants whenever more metadata is committed.
    ///
    /// # Errors
    /// The violation, which ends the run.
    fn check(&mut self, image: &MetadataImage) -> CheckResult {
        let _ = image;
        Ok(())
    }
}

/// A [`ManagerWorkload`] without the type of its manager.
pub(super) trait AnyWorkload {
    fn next_message(
        &mut self,
        rng: &mut Rng,
        image: &MetadataImage,
    ) -> Result<CallManagerRequest, ApiError>;

    fn check_image(&mut self, image: &MetadataImage) -> CheckResult;
}

impl<W: ManagerWorkload> AnyWorkload for W {
    fn next_message(
        &mut self,
        rng: &mut Rng,
        image: &MetadataImage,
    ) -> Result<CallManagerRequest, ApiError> {
        encode_request::<W::Manager>(&self.next_request(rng, image), REQUEST_TIMEOUT)
    }

    fn check_image(&mut self, image: &MetadataImage) -> CheckResult {
        self.check(image)
    }
}

impl<R: Replication> DataSimulation<R> {
    /// Sends the next request to the manager, if there is one.
    pub(super) fn call_manager(&mut self) -> CheckResult {
        let Some(workload) = &mut self.workload else {
            return Ok(());
        };
        let image = self.nodes.cluster.invariants.committed_image();
        let message = workload.next_message(&mut self.nodes.rng, image).map_err(|error| {
            InvariantViolation::new("requests to the manager can be encoded", error.to_string())
        })?;

        // The retry arrives after other requests, perhaps at another controller.
        if self.nodes.rng.one_in(4) {
            let delay = self.pause() * 8;
            self.schedule(delay, DataEvent::RetryManagerCall(message.clone()));
        }
        let pause = self.pause() * 4;
        self.schedule(pause, DataEvent::CallManager);
        self.nodes.send_to_controller(message)
    }

    /// The other faults seldom end a leadership, which is what a manager has to survive.
    pub(super) fn inject_manager_fault(&mut self) {
        let Some(active) = self.nodes.active_controller().filter(|_| self.workload.is_some())
        else {
            return;
        };
        match self.nodes.rng.below(8) {
            0 => self.nodes.crash(active, CrashKind::Killed),
            1 => self.nodes.isolate(active),
            _ => {}
        }
    }
}
