//! The topics that must not be deleted (`quorate.protected.topics`).

use std::fmt;
use std::sync::Arc;

use quorate_types::ErrorCode;

use crate::ApiError;

/// The topics that neither a client nor a manager may delete, not even a super user.
///
/// Only the setting of the active controller counts, so all controllers should have the same
/// setting.
#[derive(Clone)]
pub struct ProtectedTopics {
    pattern: String,
    matches: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl ProtectedTopics {
    /// The name of the setting.
    pub const KEY: &'static str = "quorate.protected.topics";

    /// Protects the topics whose names `matches` accepts. `pattern` describes them for comparisons
    /// and `Debug`.
    pub fn new(
        pattern: impl Into<String>,
        matches: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> ProtectedTopics {
        ProtectedTopics { pattern: pattern.into(), matches: Arc::new(matches) }
    }

    /// The pattern that describes the topics.
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// Whether a topic is protected.
    pub fn contains(&self, topic: &str) -> bool {
        (self.matches)(topic)
    }

    /// Rejects the deletion of a protected topic. Clients do not retry after this error, and print
    /// its message.
    pub(crate) fn check_deletion(&self, topic: &str) -> Result<(), ApiError> {
        if !self.contains(topic) {
            return Ok(());
        }

        // The message omits the pattern, which could reveal topics that the client may not
        // describe.
        let message = format!(
            "Topic '{topic}' is protected by {}. To delete it, change that setting and restart the controllers.",
            ProtectedTopics::KEY
        );
        Err(ApiError::new(ErrorCode::PolicyViolation, message))
    }
}

/// Compares the patterns.
impl PartialEq for ProtectedTopics {
    fn eq(&self, other: &ProtectedTopics) -> bool {
        self.pattern == other.pattern
    }
}

impl Eq for ProtectedTopics {}

impl fmt::Debug for ProtectedTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ProtectedTopics").field(&self.pattern).finish()
    }
}
