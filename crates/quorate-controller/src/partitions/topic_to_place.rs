//! A topic as a placer sees it.

use std::cell::Cell;
use std::collections::BTreeMap;

use quorate_metadata::{MetadataImage, Topic};
use quorate_placement::TopicDescriber;
use quorate_types::{NodeId, TopicId};

use crate::configuration::CONFIG_BYTES_PER_BUDGET_UNIT;
use crate::context::ControllerContext;

/// A topic as the placer sees it: its configuration and its replicas in an image.
#[derive(Clone, Copy)]
pub(crate) struct TopicToPlace<'a, F> {
    image: &'a MetadataImage,
    name: &'a str,
    /// The configuration of a topic that is being created, and so is not in the image yet.
    new_configs: Option<&'a BTreeMap<String, String>>,
    existing_topic: Option<Topic<'a>>,
    effective_config: F,
}

impl<'a, F: Fn(&str, Option<&str>) -> Option<String>> TopicToPlace<'a, F> {
    /// The topic with this name. `effective_config` gets a key and the topic's own value, and
    /// applies the defaults like [`ControllerContext::effective_topic_config`].
    pub(crate) fn in_image(image: &'a MetadataImage, name: &'a str, effective_config: F) -> Self {
        let existing_topic = image.topics().by_name(name);
        TopicToPlace { image, name, new_configs: None, existing_topic, effective_config }
    }
}

impl<'a> TopicToPlace<'a, ()> {
    /// A topic that may not exist yet.
    #[allow(clippy::new_ret_no_self, reason = "the type of the closure has no name")]
    pub(crate) fn new<C: ControllerContext>(
        controller: &'a C,
        state: &'a C::State,
        name: &'a str,
        new_configs: &'a BTreeMap<String, String>,
    ) -> impl TopicDescriber + Copy {
        let topic = TopicToPlace::in_image(C::image(state), name, move |key, own| {
            controller.effective_topic_config(state, key, own)
        });
        TopicToPlace { new_configs: Some(new_configs), ..topic }
    }

    /// A topic that is in the image.
    pub(crate) fn existing<C: ControllerContext>(
        controller: &'a C,
        state: &'a C::State,
        id: TopicId,
    ) -> impl TopicDescriber + Copy {
        let image = C::image(state);
        let existing_topic = image.topics().by_id(id);
        TopicToPlace {
            image,
            name: existing_topic.map_or("", |topic| topic.name()),
            new_configs: None,
            existing_topic,
            effective_config: move |key: &str, own: Option<&str>| {
                controller.effective_topic_config(state, key, own)
            },
        }
    }
}

impl<F: Fn(&str, Option<&str>) -> Option<String>> TopicDescriber for TopicToPlace<'_, F> {
    fn name(&self) -> &str {
        self.name
    }

    fn config(&self, name: &str) -> Option<String> {
        let new = self.new_configs.and_then(|configs| configs.get(name)).map(String::as_str);
        let own = new.or_else(|| self.image.configs().topic_config(self.name, name));
        (self.effective_config)(name, own)
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        Some(self.existing_topic?.partition(partition)?.target_replicas().to_vec())
    }
}

/// A topic that counts how much of its configuration the placer reads. A placer parses the rules in
/// every call, so their length multiplies the work of many calls.
pub(crate) struct MeteredTopic<T> {
    topic: T,
    read_bytes: Cell<usize>,
}

impl<T> MeteredTopic<T> {
    pub(crate) fn new(topic: T) -> MeteredTopic<T> {
        MeteredTopic { topic, read_bytes: Cell::new(0) }
    }

    pub(crate) fn read_bytes(&self) -> usize {
        self.read_bytes.get()
    }

    /// The budget for what the placer has read.
    pub(crate) fn into_budget(self) -> usize {
        self.read_bytes.get() / CONFIG_BYTES_PER_BUDGET_UNIT
    }
}

impl<T: TopicDescriber> TopicDescriber for MeteredTopic<T> {
    fn name(&self) -> &str {
        self.topic.name()
    }

    fn config(&self, name: &str) -> Option<String> {
        let value = self.topic.config(name)?;
        self.read_bytes.set(self.read_bytes.get() + value.len());
        Some(value)
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        self.topic.replicas(partition)
    }
}
