//! The trait for authorizers, and the containment of their panics.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_types::{MonoTime, Panic, catch_panic};

use crate::{AclOperation, MetadataImage, ResourceType};

/// Decides what clients may do (`authorizer.class.name`). The default is the
/// [`StandardAuthorizer`](super::StandardAuthorizer), to which your authorizer can delegate any
/// action.
///
/// The authorizer is bypassed in two cases:
///
/// - **Super users** may do everything. Make controllers and brokers super users, so that a wrong
///   policy cannot stop the quorum. Until a node has loaded its metadata, it serves only super
///   users.
/// - **Topic names that begin with `quorate:`** stand for the permissions of
///   [observers](super::OBSERVER_RESOURCE) and workers, and only ACLs grant these permissions. A
///   rule for all topics would otherwise reveal the credentials in the log.
///
/// A request can cause many calls, such as one for each topic of the cluster, and a controller
/// makes the calls on the thread that also runs Raft. So an authorizer must not block: load
/// policies in the background, and decide from memory. A panic denies the action, and the node
/// reports the panic.
///
/// # Pitfalls
///
/// - **Deny all actions until your first policies have arrived,** if they come from a server.
/// - **CLUSTER_ACTION on the cluster is equivalent to being a super user.** Make sure that a broad
///   rule, such as "allow everything on all resources", does not grant it by accident.
/// - **CREATE on the cluster allows a client to create any topic,** as in Kafka. If a client may
///   create only certain topics, deny it CREATE on the cluster.
/// - **No operation implies another.** Whenever you allow READ, WRITE or DELETE, allow DESCRIBE.
/// - **An idempotent producer needs WRITE on at least one topic,** and Kafka's producers are
///   idempotent by default. The broker asks about each existing topic, and about each topic name in
///   an ACL, so the check can fail for a producer that starts before its topic exists. Allow such a
///   producer IDEMPOTENT_WRITE on the cluster instead.
/// - **Clients can still create and list ACLs.** The ACLs affect only the decisions that you
///   delegate to `StandardAuthorizer`.
/// - **A broker with a custom `principal.builder.class` must serialize principals in Kafka's
///   default format,** which is a type and a name. Otherwise the requests that the broker forwards
///   fail, and the controller logs a warning that mentions this setting.
pub trait Authorizer: Send + Sync {
    /// Decides whether a client may perform an action. `metadata` is the current image of this
    /// node, which includes the ACLs and your manager's tables.
    fn authorize(&self, action: &Action<'_>, metadata: &MetadataImage) -> AuthorizationResult;
}

/// An operation that a client requests on a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Action<'a> {
    /// The client, written as in ACLs: `User:alice`. For a forwarded request the principal is the
    /// broker's client.
    pub principal: &'a str,
    /// The client's IP address, written as in ACLs: `10.0.0.1` or `0:0:0:0:0:0:0:1`.
    pub host: &'a str,
    /// The operation. No operation implies another: a producer needs DESCRIBE on its topic too.
    pub operation: AclOperation,
    /// The type of the resource.
    pub resource_type: ResourceType,
    /// The name of the resource, which need not exist or be valid. The cluster is
    /// [`CLUSTER_NAME`](super::CLUSTER_NAME).
    pub resource_name: &'a str,
}

impl<'a> Action<'a> {
    /// An action, for example to test an authorizer.
    pub fn new(
        principal: &'a str,
        host: &'a str,
        operation: AclOperation,
        resource_type: ResourceType,
        resource_name: &'a str,
    ) -> Action<'a> {
        Action { principal, host, operation, resource_type, resource_name }
    }
}

/// The decision of an [`Authorizer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthorizationResult {
    /// The client may perform the action.
    Allowed,
    /// The client may not perform the action.
    Denied,
    /// No rule covers the resource. The action is denied, unless `allow.everyone.if.no.acl.found`
    /// is set.
    NoMatchingRule,
}

/// Wraps your [`Authorizer`] for use in a node. If the authorizer panics, the wrapper denies the
/// action and keeps the panic for [`take_fault`](Self::take_fault). Clones share the authorizer.
#[derive(Clone)]
pub struct AuthorizerPlugin {
    authorizer: Arc<dyn Authorizer>,
    panics: Arc<Mutex<Panics>>,
}

/// Any client may be able to cause panics. So only the latest panic is kept, and reports are rate
/// limited.
#[derive(Default)]
struct Panics {
    unreported: Option<Panic>,
    next_report: MonoTime,
}

impl AuthorizerPlugin {
    /// Wraps an authorizer.
    pub fn new(authorizer: impl Authorizer + 'static) -> AuthorizerPlugin {
        AuthorizerPlugin { authorizer: Arc::new(authorizer), panics: Arc::default() }
    }

    /// Returns a message to log if the authorizer has panicked. Returns at most one message in ten
    /// seconds.
    pub fn take_fault(&self, now: MonoTime) -> Option<String> {
        let mut panics = self.panics();
        if now < panics.next_report {
            return None;
        }

        let panic = panics.unreported.take()?;
        panics.next_report = now + Duration::from_secs(10);
        Some(format!("an action was denied because the authorizer {panic}"))
    }

    fn panics(&self) -> MutexGuard<'_, Panics> {
        self.panics.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Authorizer for AuthorizerPlugin {
    fn authorize(&self, action: &Action<'_>, metadata: &MetadataImage) -> AuthorizationResult {
        catch_panic(|| self.authorizer.authorize(action, metadata)).unwrap_or_else(|panic| {
            self.panics().unreported = Some(panic);
            AuthorizationResult::Denied
        })
    }
}

impl fmt::Debug for AuthorizerPlugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthorizerPlugin").finish_non_exhaustive()
    }
}
