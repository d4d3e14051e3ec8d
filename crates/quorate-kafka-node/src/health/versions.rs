//! Whether the nodes run different versions, and whether an upgrade waits for its last step.

use std::collections::BTreeMap;

use quorate_controller::__private::nodes_in_service;
use quorate_metadata::__private::quorate_version;
use quorate_metadata::{Features, MetadataImage, NodeFeatures};
use quorate_types::{NodeId, VersionRange};

/// The nodes and the ranges that one sentence names. The others are counted.
const MAX_NAMED: usize = 5;

/// Sentences about the versions of the user's program and of quorate; none if all nodes support the
/// same levels, and the highest is finalized. These notes do not count as problems, because a
/// rolling upgrade waits for a healthy cluster between its steps.
///
/// Controllers that are not `voters` are left out, because they do not block an upgrade.
pub fn version_notes(image: &MetadataImage, voters: &[NodeId]) -> Vec<String> {
    let awaits_tables = image.has_manager() && !image.features().has_tables();
    if !quorate_version::is_in_use(image) || awaits_tables {
        return Vec::new();
    }

    // An upgraded store must finalize quorate's level first. A new one may wait for a common level.
    let program = note(image, voters, "the program", Features::PROGRAM, image.program_level())
        .filter(|_| {
            quorate_version::has_program_level(image) || quorate_version::is_pending(image)
        });
    let level = image.features().level(Features::VERSION);
    let own = note(image, voters, "quorate", Features::VERSION, level);
    program.into_iter().chain(own).collect()
}

fn note(
    image: &MetadataImage,
    voters: &[NodeId],
    subject: &str,
    feature: &str,
    level: i16,
) -> Option<String> {
    let mut nodes_by_range: BTreeMap<VersionRange, Vec<NodeFeatures<'_>>> = BTreeMap::new();

    // A node that is too old for the cluster's level cannot be running.
    for node in nodes_in_service(image, voters).filter(|node| node.range(feature).max >= level) {
        nodes_by_range.entry(node.range(feature)).or_default().push(node);
    }

    if nodes_by_range.len() > 1 {
        let describe = |(range, nodes): (&VersionRange, &Vec<NodeFeatures<'_>>)| {
            format!("levels {range} on {}", list(nodes.iter().map(ToString::to_string), ", "))
        };
        let groups = list(nodes_by_range.iter().map(describe), "; ");
        let hint = if level == 0 { " Kafka's nodes support only level 0." } else { "" };
        return Some(format!("Mixed versions of {subject} run at level {level}: {groups}.{hint}"));
    }

    let highest = nodes_by_range.keys().next()?.max;
    let option = match feature {
        Features::PROGRAM => String::new(),
        _ => format!(" --feature {feature}"),
    };
    (highest > level).then(|| {
        format!(
            "All nodes in service support level {highest} of {subject}, and the cluster is at level {level}. A \
             rollback is possible until you run `quorate features finalize {highest}{option}`."
        )
    })
}

fn list(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let others = items.len().saturating_sub(MAX_NAMED);
    let named = items.take(MAX_NAMED).collect::<Vec<_>>().join(separator);
    if others == 0 { named } else { format!("{named} and {others} more") }
}
