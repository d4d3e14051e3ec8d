//! The built-in placer, which follows the labels and weights of brokers and the configurations of
//! topics.

mod settings;
mod weighted;

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::__private::shorten_name;
use quorate_types::{NodeId, Rng};

pub use self::settings::InvalidPlacementConfig;
use self::settings::Settings;
use self::weighted::WeightedPlacement;
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::rules::{RuleCheck, RuleViolations};
use crate::striped::StripedPlacer;
use crate::topic::TopicDescriber;

/// How many labels or values a reason lists.
const MAX_LISTED: usize = 10;

/// Places replicas by the labels and weights of brokers, as the configurations of the topic say.
///
/// | Topic configuration | Example | Rule |
/// |---|---|---|
/// | [`quorate.placement.pool`](Self::POOL_CONFIG) | `disk=ssd,zone!=c` | all replicas are on brokers with these labels |
/// | [`quorate.placement.spread`](Self::SPREAD_CONFIG) | `region:2,zone` | at most 2 replicas are in a region, and 1 in a zone |
/// | [`quorate.placement.leaders`](Self::LEADERS_CONFIG) | `region=eu` | the preferred leader has these labels, and such replicas take over first |
///
/// Within the rules, the placer spreads the replicas of a partition evenly over the failure domains
/// and then over the racks. Within those limits, brokers get replicas and leaders in proportion to
/// their weights. A broker with weight 0 receives only the replicas and leaderships that no other
/// broker can take.
///
/// If a topic has none of the configurations and all weights are equal, the result is the same as
/// with [`StripedPlacer`].
///
/// ```
/// use quorate_placement::{
///     LabelPlacer, PlacementSpec, ReplicaPlacer, TopicDescription, UsableBroker,
/// };
/// use quorate_types::{NodeId, Rng};
///
/// let brokers = [(1, "hdd"), (2, "ssd"), (3, "hdd")]
///     .map(|(id, disk)| UsableBroker::new(id, None).with_label("disk", disk));
/// let topic = TopicDescription::new("orders").with_config(LabelPlacer::POOL_CONFIG, "disk=ssd");
/// let spec = PlacementSpec { start_partition: 0, partitions: 2, replication_factor: 1 };
/// let placed = LabelPlacer.place(&mut Rng::new(1), &topic, spec, &brokers).unwrap();
/// assert_eq!(placed, [[NodeId(2)], [NodeId(2)]]);
/// ```
#[derive(Debug, Clone, Copy, Default)]
pub struct LabelPlacer;

impl LabelPlacer {
    /// The labels that the broker of each replica must have: `label=value`, `label=one|other` or
    /// `label!=value`, separated by commas. All conditions must hold.
    pub const POOL_CONFIG: &'static str = "quorate.placement.pool";

    /// The labels that name failure domains, beginning with the outermost: `label` for at most one
    /// replica of a partition in each domain, or `label:count` for more. A broker without one of
    /// these labels gets no replicas.
    pub const SPREAD_CONFIG: &'static str = "quorate.placement.spread";

    /// The labels of the preferred leader, in the syntax of the pool. While all such brokers are
    /// unavailable, new partitions get another leader.
    pub const LEADERS_CONFIG: &'static str = "quorate.placement.leaders";

    /// The name and the documentation of each topic configuration. The values are strings, and an
    /// empty value counts as unset.
    pub const CONFIGS: [(&'static str, &'static str); 3] = [
        (
            Self::POOL_CONFIG,
            "The labels that the broker of each replica must have, such as disk=ssd,zone=a|b,tier!=test.",
        ),
        (
            Self::SPREAD_CONFIG,
            "The labels that name failure domains, beginning with the outermost. With region:2,zone a partition \
             has at most 2 replicas in a region and 1 in a zone.",
        ),
        (
            Self::LEADERS_CONFIG,
            "The labels of the brokers that are preferred as leaders, such as region=eu.",
        ),
    ];

    /// Checks the syntax of a topic configuration. Any value is accepted for a name that is not in
    /// [`Self::CONFIGS`].
    ///
    /// # Errors
    /// If the placer could not parse the value.
    pub fn validate_config(name: &str, value: &str) -> Result<(), InvalidPlacementConfig> {
        match Self::CONFIGS.into_iter().find(|(known, _)| *known == name) {
            Some((name, _)) => Settings::default().set(name, value),
            None => Ok(()),
        }
    }
}

impl ReplicaPlacer for LabelPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let settings = Settings::from_topic(topic)
            .map_err(|invalid| PlacementError::refused(invalid.to_string()))?;
        if settings.is_empty() && brokers.windows(2).all(|pair| pair[0].weight == pair[1].weight) {
            return StripedPlacer.place(rng, topic, spec, brokers);
        }

        let replicas = spec.validate(brokers)?;
        let pool = select_pool(&settings, brokers, replicas).map_err(PlacementError::refused)?;

        let mut placement = WeightedPlacement::new(rng, &settings, &pool, replicas);
        let place_partition = |_| match placement.place(rng) {
            placed if placed.len() == replicas => Ok(placed),
            placed => Err(PlacementError::refused(format!(
                "{} permits only {} replica(s) of a partition on the available brokers. Add brokers in other \
                 failure domains, or allow more replicas in each with label:count.",
                Self::SPREAD_CONFIG,
                placed.len()
            ))),
        };
        (0..spec.partitions).map(place_partition).collect()
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        self.read_rules(topic)(replicas)
    }

    fn read_rules<'a>(&'a self, topic: &'a dyn TopicDescriber) -> RuleCheck<'a> {
        let settings = Settings::from_topic(topic);
        Box::new(move |replicas| {
            let mut violations = RuleViolations::default();
            match &settings {
                Ok(settings) if settings.is_empty() => return None,
                Ok(settings) => count_violations(settings, replicas, &mut violations),
                Err(invalid) => violations.add(invalid),
            }
            Some(violations)
        })
    }

    fn count_owner_violations(
        &self,
        topic: &dyn TopicDescriber,
        workers: &[UsableBroker],
    ) -> Vec<u32> {
        let Ok(settings) = Settings::from_topic(topic) else {
            return vec![1; workers.len()];
        };
        let is_in_pool = settings.pool.matcher();
        let is_preferred = settings.leaders.matcher();

        // A single replica shares no failure domain, so it can only lack the label of a level.
        let count = |worker: &UsableBroker| {
            let levels = settings.spread.iter();
            let missing_labels = levels.filter(|level| worker.label(&level.label).is_none());
            let others = u32::from(!is_in_pool(worker)) + missing_labels.count() as u32;
            if settings.leaders.is_empty() {
                return others;
            }
            2 * others + u32::from(!is_preferred(worker))
        };
        workers.iter().map(count).collect()
    }
}

fn count_violations(
    settings: &Settings,
    replicas: &[&UsableBroker],
    violations: &mut RuleViolations,
) {
    violations.keeps_rack_spread = settings.spread.is_empty();
    violations.domain_counts = vec![0; settings.spread.len()];

    // The number and the replicas so far of each domain, by its outer domain and its label.
    let mut domains = BTreeMap::new();

    for broker in replicas {
        let id = broker.id;
        if let Some(condition) = settings.pool.unmet_condition(broker) {
            let config = LabelPlacer::POOL_CONFIG;
            violations.add(format_args!("Broker {id} does not match {condition} of {config}."));
        }

        let config = LabelPlacer::SPREAD_CONFIG;
        let mut outer_domain = None;
        for (depth, level) in settings.spread.iter().enumerate() {
            let label = &level.label;
            let max = level.replicas_max;
            let value = broker.label(label);

            let unused = domains.len();
            let (domain, count) = domains.entry((outer_domain, value)).or_insert((unused, 0));
            let neighbours = *count;
            *count += 1;
            outer_domain = Some(*domain);

            let Some(value) = value else {
                violations.add(format_args!("Broker {id} lacks the label {label} of {config}."));
                continue;
            };
            violations.domain_counts[depth] += usize::from(neighbours == 0);
            if neighbours >= max {
                violations.add(format_args!(
                    "{config} permits {max} replica(s) with {label}={value}, and broker {id} is one more."
                ));
            }
        }
    }

    if let Some(leader) = replicas.first()
        && !settings.leaders.is_empty()
    {
        // The other rules count twice, so that the planner never violates one of them to gain a
        // preferred leader.
        violations.count = violations.count.saturating_mul(2);
        if let Some(condition) = settings.leaders.unmet_condition(leader) {
            violations.add(format_args!(
                "The first replica is on broker {}, which does not match {condition} of {}.",
                leader.id,
                LabelPlacer::LEADERS_CONFIG
            ));
        }
    }
}

/// The brokers that may have replicas, sorted by id, or why they are not enough.
fn select_pool(
    settings: &Settings,
    brokers: &[UsableBroker],
    replicas: usize,
) -> Result<Vec<UsableBroker>, String> {
    let is_in_pool = settings.pool.matcher();
    let is_allowed = |broker: &&UsableBroker| {
        is_in_pool(broker) && settings.missing_spread_label(broker).is_none()
    };
    let mut pool: Vec<UsableBroker> = brokers.iter().filter(is_allowed).cloned().collect();
    pool.sort_unstable_by_key(|broker| broker.id);
    if pool.len() >= replicas && pool.iter().any(|broker| !broker.fenced) {
        return Ok(pool);
    }

    // A condition or a label that fits no broker at all is probably mistyped.
    for condition in &settings.pool.0 {
        if !brokers.iter().any(condition.matcher()) {
            let config = LabelPlacer::POOL_CONFIG;
            let known = describe(brokers, &condition.label);
            return Err(format!("No available broker matches {condition} of {config}. {known}"));
        }
    }
    for label in settings.spread.iter().map(|level| &level.label) {
        if brokers.iter().all(|broker| broker.label(label).is_none()) {
            let config = LabelPlacer::SPREAD_CONFIG;
            let known = describe(brokers, label);
            return Err(format!("No available broker has the label {label} of {config}. {known}"));
        }
    }

    let configs = match (settings.pool.is_empty(), settings.spread.is_empty()) {
        (_, true) => LabelPlacer::POOL_CONFIG.to_owned(),
        (true, _) => LabelPlacer::SPREAD_CONFIG.to_owned(),
        _ => format!("{} and {}", LabelPlacer::POOL_CONFIG, LabelPlacer::SPREAD_CONFIG),
    };
    let count = pool.len();
    if count < replicas {
        return Err(format!(
            "Only {count} available broker(s) have the labels of {configs}. Label more brokers, or use fewer replicas."
        ));
    }
    Err(format!("All {count} broker(s) with the labels of {configs} are currently fenced."))
}

/// A sentence with the values that the brokers have for a label, or else with the labels that they
/// have.
fn describe(brokers: &[UsableBroker], label: &str) -> String {
    let values = brokers.iter().filter_map(|broker| broker.label(label));
    if let Some(values) = list_first(values) {
        return format!("The values of {label} are: {values}.");
    }

    // The labels of a broker are sorted, so its later ones cannot be among the first.
    let names = brokers.iter().flat_map(|broker| broker.labels.keys().take(MAX_LISTED + 1));
    match list_first(names.map(String::as_str)) {
        Some(names) => format!("The labels of the brokers are: {names}."),
        None => "The brokers have no labels.".to_owned(),
    }
}

/// The first few of the distinct items in alphabetical order; `None` if there are no items.
fn list_first<'a>(items: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut first = BTreeSet::new();
    for item in items {
        if first.insert(item) && first.len() > MAX_LISTED + 1 {
            first.pop_last();
        }
    }

    let mut listed = Vec::from_iter(first);
    if let Some(further) = listed.get_mut(MAX_LISTED) {
        *further = "...";
    }
    (!listed.is_empty()).then(|| shorten_name(&listed.join(", ")).into_owned())
}
