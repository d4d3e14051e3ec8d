//! The parts of a controller that users can replace.

use std::fmt;
use std::sync::Arc;

use quorate_placement::{ReplicaPlacer, StripedPlacer};

use crate::policy::{AlterConfigPolicy, CreateTopicPolicy};

/// The placer and the policies of a controller. By default replicas are placed like in Kafka, and there are no
/// policies.
///
/// Their results are checked. If one of them panics, the request fails with `UNKNOWN_SERVER_ERROR`, and the
/// controller continues. They run while the controller handles the request, so they must not block.
///
/// All controllers of a cluster should have the same plugins, since any of them can become active.
#[derive(Clone)]
pub struct Plugins {
    pub(crate) placer: Arc<dyn ReplicaPlacer>,
    pub(crate) create_topic_policy: Option<Arc<dyn CreateTopicPolicy>>,
    pub(crate) alter_config_policy: Option<Arc<dyn AlterConfigPolicy>>,
}

impl Default for Plugins {
    fn default() -> Plugins {
        Plugins {
            placer: Arc::new(StripedPlacer),
            create_topic_policy: None,
            alter_config_policy: None,
        }
    }
}

impl Plugins {
    /// Places replicas with `placer`.
    #[must_use]
    pub fn with_placer(self, placer: impl ReplicaPlacer + 'static) -> Plugins {
        Plugins { placer: Arc::new(placer), ..self }
    }

    /// Checks new topics with `policy`.
    #[must_use]
    pub fn with_create_topic_policy(self, policy: impl CreateTopicPolicy + 'static) -> Plugins {
        Plugins { create_topic_policy: Some(Arc::new(policy)), ..self }
    }

    /// Checks changes of configurations with `policy`.
    #[must_use]
    pub fn with_alter_config_policy(self, policy: impl AlterConfigPolicy + 'static) -> Plugins {
        Plugins { alter_config_policy: Some(Arc::new(policy)), ..self }
    }
}

impl fmt::Debug for Plugins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plugins").finish_non_exhaustive()
    }
}
