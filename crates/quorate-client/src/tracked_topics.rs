//! The topics whose metadata a client needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_types::MonoTime;

/// The topics that the client uses. A topic is new until a response contains it. Unused topics are
/// dropped after some time.
#[derive(Debug, Clone)]
pub(crate) struct TrackedTopics {
    idle_timeout: Option<Duration>,
    tracks_all: bool,
    topics: BTreeMap<Arc<str>, TrackedTopic>,
}

#[derive(Debug, Clone)]
struct TrackedTopic {
    last_used: MonoTime,
    is_new: bool,
}

impl TrackedTopics {
    pub(crate) fn new(idle_timeout: Option<Duration>) -> TrackedTopics {
        TrackedTopics { idle_timeout, tracks_all: false, topics: BTreeMap::new() }
    }

    /// Records the use of a topic. Returns whether its metadata has to be requested.
    pub(crate) fn add(&mut self, now: MonoTime, name: &str) -> bool {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.last_used = now;
            return false;
        }
        let topic = TrackedTopic { last_used: now, is_new: true };
        self.topics.insert(Arc::from(name), topic);
        !self.tracks_all
    }

    /// Switches between all topics and the used ones.
    pub(crate) fn set_track_all(&mut self, all: bool) {
        self.tracks_all = all;
    }

    pub(crate) fn tracks_all(&self) -> bool {
        self.tracks_all
    }

    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics.keys()
    }

    pub(crate) fn new_topic_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.topics.iter().filter(|(_, topic)| topic.is_new).map(|(name, _)| name)
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.tracks_all || self.topics.contains_key(topic)
    }

    /// A response contained the topic.
    pub(crate) fn mark_known(&mut self, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.is_new = false;
        }
    }

    /// Drops unused topics, except new ones.
    pub(crate) fn drop_idle(&mut self, now: MonoTime) {
        if let Some(idle_timeout) = self.idle_timeout {
            self.topics.retain(|_, topic| topic.is_new || topic.last_used + idle_timeout > now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_topics_are_dropped_unless_they_are_new() {
        let mut topics = TrackedTopics::new(Some(Duration::from_secs(300)));
        let seconds = |n: u64| MonoTime(n * 1_000_000);
        assert!(topics.add(seconds(0), "old"));
        assert!(topics.add(seconds(0), "used"));
        assert!(topics.add(seconds(0), "new"));
        topics.mark_known("old");
        topics.mark_known("used");
        assert!(!topics.add(seconds(200), "used"));
        topics.drop_idle(seconds(300));
        let names: Vec<&str> = topics.topic_names().map(|name| &**name).collect();
        assert_eq!(names, ["new", "used"]);
        assert!(topics.add(seconds(301), "old"), "it is new again");
    }
}
