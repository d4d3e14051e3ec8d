//! The topic configurations of the label placer, and their syntax.

use std::collections::BTreeSet;
use std::fmt;

use super::LabelPlacer;
use crate::placer::UsableBroker;
use crate::topic::TopicDescriber;

/// The most labels in one configuration. Each one costs time for every replica that is placed or
/// checked.
const MAX_LABELS: usize = 16;

/// A topic configuration of [`LabelPlacer`] has a value that it cannot parse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Invalid value {value} for configuration {name}: {problem}.")]
#[non_exhaustive]
pub struct InvalidPlacementConfig {
    /// The configuration's name.
    pub name: &'static str,
    /// The invalid value.
    pub value: String,
    /// What is wrong, and the expected form.
    pub problem: String,
}

/// The parsed configurations of a topic.
#[derive(Default)]
pub(super) struct Settings {
    pub pool: Selector,
    /// The levels of failure domains, beginning with the outermost.
    pub spread: Vec<SpreadLevel>,
    pub leaders: Selector,
}

impl Settings {
    pub fn from_topic(topic: &dyn TopicDescriber) -> Result<Settings, InvalidPlacementConfig> {
        let mut settings = Settings::default();
        for (name, _) in LabelPlacer::CONFIGS {
            if let Some(value) = topic.config(name) {
                settings.set(name, &value)?;
            }
        }
        Ok(settings)
    }

    /// Parses one of [`LabelPlacer::CONFIGS`].
    pub fn set(&mut self, name: &'static str, value: &str) -> Result<(), InvalidPlacementConfig> {
        let invalid = |problem| InvalidPlacementConfig { name, value: value.to_owned(), problem };
        match name {
            LabelPlacer::POOL_CONFIG => self.pool = Selector::parse(value).map_err(invalid)?,
            LabelPlacer::LEADERS_CONFIG => {
                self.leaders = Selector::parse(value).map_err(invalid)?
            }
            _ => self.spread = parse_list(value, SpreadLevel::parse).map_err(invalid)?,
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.pool.is_empty() && self.spread.is_empty() && self.leaders.is_empty()
    }

    /// A label of the spread that the broker lacks. Such a broker could be in the same failure
    /// domain as any other.
    pub fn missing_spread_label(&self, broker: &UsableBroker) -> Option<&str> {
        let mut labels = self.spread.iter().map(|level| level.label.as_str());
        labels.find(|label| broker.label(label).is_none())
    }
}

/// Conditions on labels that must all hold. Without any, every broker matches.
#[derive(Default)]
pub(super) struct Selector(pub Vec<Condition>);

impl Selector {
    fn parse(text: &str) -> Result<Selector, String> {
        parse_list(text, Condition::parse).map(Selector)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn unmet_condition(&self, broker: &UsableBroker) -> Option<&Condition> {
        self.0.iter().find(|condition| !condition.matches(broker))
    }

    /// A test of whether a broker meets all conditions, for many brokers.
    pub fn matcher(&self) -> impl Fn(&UsableBroker) -> bool {
        let conditions: Vec<_> = self.0.iter().map(Condition::matcher).collect();
        move |broker| conditions.iter().all(|matches| matches(broker))
    }
}

/// `label=value` or `label!=value`, where the value may have alternatives: `zone=a|b`.
pub(super) struct Condition {
    pub label: String,
    alternatives: String,
    is_negated: bool,
}

impl Condition {
    fn parse(text: &str) -> Result<Condition, String> {
        let invalid = || format!("'{text}' is not label=value, label=one|other or label!=value");
        let (label, alternatives) = text.split_once('=').ok_or_else(invalid)?;
        let is_negated = label.ends_with('!');
        let label = label.strip_suffix('!').unwrap_or(label).trim();

        let has_empty_value = split_alternatives(alternatives).any(str::is_empty);
        if label.is_empty() || has_empty_value || alternatives.contains('=') {
            return Err(invalid());
        }
        let alternatives = alternatives.trim().to_owned();
        Ok(Condition { label: label.to_owned(), alternatives, is_negated })
    }

    fn matches(&self, broker: &UsableBroker) -> bool {
        self.matches_by(broker, |value| {
            split_alternatives(&self.alternatives).any(|listed| listed == value)
        })
    }

    /// The same test for many brokers. It splits the alternatives only once.
    pub fn matcher(&self) -> impl Fn(&UsableBroker) -> bool {
        let listed: BTreeSet<&str> = split_alternatives(&self.alternatives).collect();
        move |broker| self.matches_by(broker, |value| listed.contains(value))
    }

    fn matches_by(&self, broker: &UsableBroker, is_listed: impl FnOnce(&str) -> bool) -> bool {
        broker.label(&self.label).is_some_and(is_listed) != self.is_negated
    }
}

fn split_alternatives(text: &str) -> impl Iterator<Item = &str> {
    text.split(['|']).map(str::trim)
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.is_negated { "!=" } else { "=" };
        write!(f, "{}{operator}{}", self.label, self.alternatives)
    }
}

/// `label` or `label:count`: a level of failure domains.
pub(super) struct SpreadLevel {
    pub label: String,
    /// The most replicas of a partition in one domain.
    pub replicas_max: usize,
}

impl SpreadLevel {
    fn parse(text: &str) -> Result<SpreadLevel, String> {
        let (label, count) = text.split_once(':').unwrap_or((text, "1"));
        let label = label.trim();
        match count.trim().parse() {
            Ok(replicas_max @ 1..) if !label.is_empty() && !label.contains('=') => {
                Ok(SpreadLevel { label: label.to_owned(), replicas_max })
            }
            _ => Err(format!("'{text}' is not label or label:count, with a count of at least 1")),
        }
    }
}

/// Parses items between commas. An empty text has none.
fn parse_list<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    if text.split(',').count() > MAX_LABELS {
        return Err(format!("it names more than {MAX_LABELS} labels"));
    }
    text.split(',').map(|item| parse(item.trim())).collect()
}
