//! The parts of a controller that users can replace.

pub(crate) mod policy;
pub(crate) mod timer;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quorate_config::ConfigKey;
use quorate_metadata::ProgramLevels;
use quorate_metadata::authorizer::{Authorizer, AuthorizerPlugin};
use quorate_placement::balancer::{Balancer, DefaultBalancer};
use quorate_placement::{LabelPlacer, ReplicaPlacer};

use crate::manager::{InstalledManager, RawManager};
use crate::{AlterConfigPolicy, CreateTopicPolicy, TopicConfigKeys};

/// The placer, the balancer, the policies, the authorizer and the manager of a controller. By
/// default replicas are placed and clients are authorized like in Kafka, and there are no policies
/// and no manager.
///
/// The controller checks the results of plugins. If a plugin panics, the request fails, and the
/// controller continues. Plugins run while the controller handles the request, so they must not
/// block.
///
/// All controllers of a cluster should have the same plugins, since any of them can become active.
#[derive(Clone)]
pub struct Plugins {
    pub(crate) placer: Arc<dyn ReplicaPlacer>,
    pub(crate) balancer: Arc<dyn Balancer>,
    pub(crate) create_topic_policy: Option<Arc<dyn CreateTopicPolicy>>,
    pub(crate) alter_config_policy: Option<Arc<dyn AlterConfigPolicy>>,
    authorizer: Option<AuthorizerPlugin>,
    pub(crate) manager: Option<InstalledManager>,
    manager_acl_topic: Option<String>,
    topic_config_keys: TopicConfigKeys,
    program_levels: Option<ProgramLevels>,
}

impl Default for Plugins {
    fn default() -> Plugins {
        Plugins {
            placer: Arc::new(LabelPlacer),
            balancer: Arc::new(DefaultBalancer),
            create_topic_policy: None,
            alter_config_policy: None,
            authorizer: None,
            manager: None,
            manager_acl_topic: None,
            topic_config_keys: TopicConfigKeys::default(),
            program_levels: None,
        }
    }
}

impl Plugins {
    /// Chooses the replicas of new partitions with `placer` instead of the [`LabelPlacer`]. Its
    /// [rules](ReplicaPlacer::check_rules) also apply to manual assignments and to reassignments.
    #[must_use]
    pub fn with_placer(self, placer: impl ReplicaPlacer + 'static) -> Plugins {
        Plugins { placer: Arc::new(placer), ..self }
    }

    /// Plans the moves of shards and leaders with `balancer`.
    ///
    /// The balancer runs on a thread of its own, so it may take some seconds. If it panics, takes
    /// more than 30 seconds or proposes moves that are not allowed, only that plan or those moves
    /// are lost. Its view contains replicated partitions only while a marked broker leads
    /// partitions, or if `quorate.balancer.leader.return.enable` is set.
    ///
    /// While four calls hang, the controller makes no further call. `quorate health` reports the
    /// failures of a balancer.
    #[must_use]
    pub fn with_balancer(self, balancer: impl Balancer + 'static) -> Plugins {
        Plugins { balancer: Arc::new(balancer), ..self }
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

    /// Decides with `authorizer` what clients may do, in place of the ACLs. This enables
    /// authorization.
    ///
    /// Name the controllers as super users in
    /// [`ControllerConfig::authorizer`](crate::ControllerConfig::authorizer), or they cannot form a
    /// quorum. Brokers check the requests that they do not forward, so they need the same rules.
    #[must_use]
    pub fn with_authorizer(self, authorizer: impl Authorizer + 'static) -> Plugins {
        Plugins { authorizer: Some(AuthorizerPlugin::new(authorizer)), ..self }
    }

    /// Runs a [`Manager`](crate::manager::Manager), replacing any manager that was set before.
    ///
    /// The cluster enables tables as soon as all its nodes support them. That cannot be undone:
    /// from then on every controller needs a manager, and Kafka's own brokers and controllers
    /// cannot join.
    #[must_use]
    pub fn with_manager(self, manager: impl RawManager) -> Plugins {
        Plugins { manager: Some(InstalledManager::new(manager)), ..self }
    }

    /// Declares the [levels](ProgramLevels) that this version of your program supports; only level
    /// 1 by default. The controller stops if the cluster is at another level. Program levels
    /// require a manager, shards or a store.
    ///
    /// # Panics
    /// If the range is empty or begins below 1.
    #[must_use]
    #[track_caller]
    pub fn with_program_levels(self, levels: RangeInclusive<i16>) -> Plugins {
        Plugins { program_levels: Some(ProgramLevels::new(levels)), ..self }
    }

    /// Lets clients with WRITE on this topic call the manager. Otherwise they need ALTER on the
    /// cluster, which makes them administrators. The topic need not exist.
    ///
    /// The manager acts with the controller's authority, so it must check what each request names,
    /// for example with [`Tx::authorize_topic`](crate::manager::Tx::authorize_topic).
    ///
    /// Choose a name that begins with `quorate:`, such as `quorate:manager`. With any other name,
    /// ACLs for all topics and `allow.everyone.if.no.acl.found` admit clients too.
    #[must_use]
    pub fn with_manager_acl_topic(self, topic: impl Into<String>) -> Plugins {
        Plugins { manager_acl_topic: Some(topic.into()), ..self }
    }

    /// Lets topics have a configuration of your own. The key is validated, described and changed
    /// like Kafka's keys, and placers see its value or its default. Brokers need the key too, or
    /// else they omit it from DescribeConfigs.
    ///
    /// # Panics
    /// See [`TopicConfigKeys::add`].
    #[must_use]
    #[track_caller]
    pub fn with_topic_config(mut self, key: ConfigKey) -> Plugins {
        self.topic_config_keys.add(key);
        self
    }

    /// The [placer](Self::with_placer).
    pub fn placer(&self) -> &dyn ReplicaPlacer {
        &*self.placer
    }

    /// The [authorizer](Self::with_authorizer) that replaces the standard authorizer.
    pub fn authorizer(&self) -> Option<&AuthorizerPlugin> {
        self.authorizer.as_ref()
    }

    /// Whether there is a manager.
    pub fn has_manager(&self) -> bool {
        self.manager.is_some()
    }

    /// The [topic whose writers may call the manager](Self::with_manager_acl_topic).
    pub fn manager_acl_topic(&self) -> Option<&str> {
        self.manager_acl_topic.as_deref()
    }

    /// The [levels of the program](Self::with_program_levels), if it has declared any.
    pub fn program_levels(&self) -> Option<ProgramLevels> {
        self.program_levels
    }

    /// The keys that topics can have.
    pub fn topic_config_keys(&self) -> &TopicConfigKeys {
        &self.topic_config_keys
    }
}

impl fmt::Debug for Plugins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plugins").finish_non_exhaustive()
    }
}
