//! What `quorate recover` tells the operator.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate::metadata::MetadataImage;
use quorate::metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate::metadata::shards::RESERVED_TABLE_PREFIX;
use quorate::recovery::{OldController, RecoveryConflicts, RecoveryPlan, RecoverySource};
use quorate::settings::ControllerSettings;
use quorate::storage::{RepairNote, file_names};
use quorate::types::__private::RecoveryMargins;
use quorate::types::{Address, NodeId, WallTime};

use crate::output::{self, escape_invisible, escape_path};
use crate::remote::format_table;
use crate::shell::{shell_path, shell_quote};

const PAUSE_WARNING: &str = "\
    The ISRs may be outdated, so ALL REPLICATED PARTITIONS PAUSE until the controller has compared the logs of all their\n\
    replicas. If it cannot read stock brokers, for example with SASL, run `quorate topics elect --execute` with their\n\
    login in --broker-config. That command also settles diverged logs, and with --give-up ID a broker that is gone.";

const RETENTION_WARNING: &str = "\
    A retention may be outdated too. A store trims nothing until you run the command that `quorate health` prints.\n\
    Stock brokers and nodes of 0.3 ignore that pause, and DELETE by the recovered retention as soon as they see it.";

const BACKUP_WARNING: &str = "\
WARNING: the cluster goes back to the time of the backup.
- Stop ALL brokers before the controller starts. A running broker deletes the topics that vanish from the
  metadata, so the controller serves no broker that has not been restarted since.
- If a broker still has its __cluster_metadata-0, add its log directory as a source: it is probably newer.
  If that is damaged or older, move it away before the broker starts.
- Newer topics stay on the disks of Kafka's brokers, in directories that end with -stray. A broker built on
  quorate's library tells its storage to set them aside.
- Assignments, configurations, tables, ACLs and credentials are those of the backup. Permissions and passwords
  that were revoked since are valid again.";

const COMBINED_NODES_WARNING: &str = "\
WARNING: old voters are also brokers, so their log directories hold partitions. Do not move or delete those
directories. Give the recovered controller an id and a directory of its own. Move only __cluster_metadata-0
of each such node away, and start it with process.roles=broker.";

/// A table of the sources, and what was left out of them.
pub fn sources_text(sources: &[RecoverySource], now: WallTime) -> String {
    let head = ["Source", "Of", "End", "Epoch", "Last record", "Brokers", "Topics", "Partitions"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(sources.iter().map(|source| {
        vec![
            source.path.display().to_string(),
            owner_text(source),
            source.log.end().offset.to_string(),
            source.log.end().epoch.to_string(),
            source.last_record_at.map_or_else(|| "–".to_owned(), |at| age_text(at, now)),
            source.brokers.len().to_string(),
            source.topic_count.to_string(),
            source.partition_count.to_string(),
        ]
    }));

    let notes = sources.iter().flat_map(|source| &source.log.state().notes);
    let notes: String = notes
        .filter_map(damage_text)
        .map(|text| format!("Note: {}\n", escape_invisible(&text)))
        .collect();
    format!("\n{}{notes}", format_table(&rows))
}

/// Which source is taken, why, and with which consequences.
pub fn plan_text(
    plan: &RecoveryPlan,
    source_count: usize,
    controller: &ControllerSettings,
) -> String {
    let chosen = plan.chosen();
    let margins = RecoveryMargins::of(plan.point());
    let reason = match source_count {
        _ if plan.replaced().is_some() => {
            "it has records that an earlier recovery lacks, which this one replaces"
        }
        1 => "it is the only source",
        _ => "no source has a higher epoch, or more records in the same one",
    };
    let mut paragraphs = vec![
        format!("Taking {}: {reason}.", escape_path(&chosen.path)),
        missing_text(plan),
        format!(
            "Controller {} at {} becomes the only voter of cluster {}.\n\
             The log continues at offset {} in epoch {}. So that no number is used twice, these jump:\n\
             - the epochs of the quorum, of leaders and of partitions by {}\n\
             - log offsets, and so broker epochs, by {}\n\
             - producer ids by {}",
            controller.node,
            controller.endpoint(),
            escape_invisible(chosen.log.cluster_id()),
            plan.point().start.offset,
            plan.point().start.epoch,
            margins.epochs,
            margins.offsets,
            margins.producer_ids
        ),
    ];

    let own = controller.endpoint();
    if !chosen.controller_addresses(&own.name).contains(&Address::new(own.host.clone(), own.port)) {
        paragraphs.push(
            "The source does not know this address. Brokers find the controller only if it is in their\n\
             controller.quorum.bootstrap.servers; otherwise change that setting and restart them."
                .to_owned(),
        );
    }
    if chosen.has_combined_nodes {
        paragraphs.push(COMBINED_NODES_WARNING.to_owned());
    }
    if plan.point().is_from_backup {
        paragraphs.push(BACKUP_WARNING.to_owned());
    }
    paragraphs.join("\n\n") + "\n"
}

/// The records that the replacement of an earlier recovery costs.
pub fn conflicts_text(conflicts: &RecoveryConflicts) -> String {
    let mut text = String::new();
    if !conflicts.topics.is_empty() {
        text += &format!(
            "CONFLICT: both logs have created these topics: {}\n\
             The ones of the earlier recovery stay. A running broker of Kafka's DELETES its replicas of the others. Stop\n\
             the brokers that hold them before the controller starts; they then keep the replicas as stray.\n",
            escape_invisible(&conflicts.topics.join(", "))
        );
    }
    if !conflicts.dropped_topics.is_empty() {
        text += &format!(
            "CONFLICT: the earlier recovery has these topics, and the chosen log does not: {}\n\
             They are dropped, although they may never have been deleted, and Kafka's brokers DELETE their replicas.\n\
             Unless they were deleted on purpose, copy their directories first.\n",
            escape_invisible(&conflicts.dropped_topics.join(", "))
        );
    }
    if !conflicts.partitions.is_empty() {
        text += &format!(
            "CONFLICT: no replica of these partitions is known to have the records of both logs: {}\n\
             Their replicas discard the records that the leader lacks. Copy their directories first.\n",
            escape_invisible(&conflicts.partitions.join(", "))
        );
    }
    text
}

pub fn program_level_text(plan: &RecoveryPlan) -> Option<String> {
    Some(format!(
        "The recovered cluster is at level {} of its program. If a higher level was finalized after the\n\
         sources ended, pass it with --program-level.\n",
        plan.program_level()?
    ))
}

pub fn print_old_controllers(found: &[(Address, OldController)]) {
    output::print_progress("Old controllers:");
    for (address, controller) in found {
        let finding = match controller {
            OldController::Unreachable(reason) => format!("no answer ({reason})"),
            OldController::OtherServer => "no controller of this cluster".to_owned(),
            OldController::AssumedStopped => {
                "accepts connections, but is assumed to be stopped".to_owned()
            }
            OldController::PossiblyRunning(error) => format!("POSSIBLY RUNNING ({error})"),
            _ => "RUNNING".to_owned(),
        };
        output::print_progress(format_args!("  {address}: {finding}"));
    }

    if !found.iter().any(|(_, controller)| controller.may_run()) {
        output::print_report(
            "Make sure that they are stopped, and not only cut off from this machine. Their directories must \
             never be started again.\n",
        );
    }
}

/// The old controllers that forbid the recovery.
pub fn obstacles_text(found: &[(Address, OldController)]) -> String {
    let running = found.iter().filter(|(_, controller)| controller.may_run());
    let obstacles = running.map(|(address, controller)| match controller {
        OldController::PossiblyRunning(_) => format!(
            "{address} accepts connections, so a controller may still run there (if none does, add \
             --assume-stopped {})",
            shell_quote(&address.to_string())
        ),
        _ => format!("a controller of this cluster still runs at {address}"),
    });
    Vec::from_iter(obstacles).join("; ")
}

pub fn repair_text(plan: &RecoveryPlan, controller: &ControllerSettings) -> Option<String> {
    let delay = plan.repair_delay()?.as_millis();
    let address = shell_quote(&Address::from(controller.endpoint()).to_string());
    Some(format!(
        "The repair of replicas is switched off, because the recovered ISRs may be stale. When all brokers\n\
         that still exist follow the recovered log, run this, with --command-config if the listener is secured:\n  \
         quorate configs --cluster --set {REPLACE_AFTER_CONFIG}={delay} --bootstrap-controller {address}"
    ))
}

/// What to do after the directories are written.
pub fn next_steps_text(config: Option<&Path>, plan: &RecoveryPlan, has_manager: bool) -> String {
    let brokers = if plan.point().is_from_backup {
        "Start all brokers, in any order. None may still be running."
    } else {
        "Running brokers go on. If the controller logs that one has a newer log, recover again with its directory."
    };

    let cluster_id = shell_quote(&escape_invisible(plan.cluster_id()));
    if has_manager {
        return format!(
            "\nRecovered. The cluster has a manager or workers, so all controllers must run in your program. If it has no\n\
             manager, `quorate start` with quorate.shards.enable=true is enough. Next:\n\
             1. Start this controller.\n\
             2. {brokers}\n   \
                Workers need no restart. They close their shards as lost, and open them again after one session.\n\
             3. Start each other controller with an empty directory. With ControllerSpec::new it becomes a voter by itself.\n   \
                Otherwise format it with --cluster-id {cluster_id} --no-initial-controllers, and run `quorate quorum add`.\n\
             Do not run `quorate recover` for them: each would be a quorum of its own."
        );
    }
    let Some(config) = config else {
        return format!(
            "\nRecovered. Next:\n\
             1. Start this controller.\n\
             2. {brokers}\n\
             3. Start each other controller with an empty directory, and run with its variables:\n     \
                  quorate quorum add --bootstrap-controller HOST:PORT\n\
             Do not run `quorate recover` for them: each would be a quorum of its own."
        );
    };
    format!(
        "\nRecovered. Next:\n\
         1. quorate start {}\n\
         2. {brokers}\n\
         3. For each other controller (quorate, not Kafka's), with an empty directory:\n     \
              quorate format --config FILE --cluster-id {cluster_id} --no-initial-controllers\n     \
              quorate start FILE\n     \
              quorate quorum add --config FILE --bootstrap-controller HOST:PORT\n\
         Do not run `quorate recover` for them: each would be a quorum of its own.\n\
         If your program embeds the controllers, start that program instead, with empty directories for the others.",
        escape_invisible(&shell_path(config))
    )
}

/// Who can read the new files. A controller of another user would fail with them.
pub fn owner_of_files_text(directory: &Path) -> String {
    let user = fs::metadata(directory.join(file_names::META_PROPERTIES)).map(|file| file.uid());
    let user =
        user.map_or_else(|_| "this user".to_owned(), |id| format!("the user with the id {id}"));
    let directory = shell_path(directory);
    format!(
        "Only {user} can read the files. If the controller runs as another one: chown -R USER: {directory}"
    )
}

/// What the controller of a rehearsal has.
pub fn rehearsal_text(source: &RecoverySource, image: &MetadataImage) -> String {
    // The recovery itself writes to the controller's own tables.
    let entries =
        image.tables().iter().filter(|(key, _)| !key.table.starts_with(RESERVED_TABLE_PREFIX));
    format!(
        "A controller was recovered in memory from {}, and has committed. Nothing was written.\n\
         Cluster {}: {} brokers, {} topics, {} partitions, {} table entries.",
        escape_path(&source.path),
        escape_invisible(source.log.cluster_id()),
        image.brokers().count(),
        image.topics().len(),
        image.topics().partition_count(),
        entries.count()
    )
}

fn missing_text(plan: &RecoveryPlan) -> String {
    let coverage = plan.coverage();
    let voters = format!("{} of the {} voters", coverage.voter_count, plan.chosen().voters.len());

    let mut lines = Vec::new();
    if coverage.is_complete {
        lines.push(format!(
            "No acknowledged change is missing, unless the directories are old or cut copies: the sources include {voters}."
        ));
    } else {
        lines.push(format!(
            "May be missing: changes that were acknowledged after offset {}. The sources include {voters}.",
            plan.chosen().log.end().offset
        ));
        if plan.chosen().voters.len() == 1 {
            lines.push("Nothing shows whether the directory of an only voter is current.".into());
        }
        if let damaged @ 1.. = coverage.damaged_voter_count {
            lines.push(format!("In {damaged} of them, the end of the log is damaged or missing."));
        }
        if !coverage.absent_brokers.is_empty() {
            let ids =
                Vec::from_iter(coverage.absent_brokers.iter().map(NodeId::to_string)).join(", ");
            lines.push(format!("These brokers are no sources, and may have a newer log: {ids}."));
        }
        lines.push(PAUSE_WARNING.to_owned());
        lines.push(RETENTION_WARNING.to_owned());
    }

    if let Some(replaced) = plan.replaced() {
        lines.push(format!(
            "Of the changes in {}, which has followed an earlier recovery, new topics and registrations are kept.\n\
             Its other changes are undone: ACLs, configurations, quotas, credentials, deletions of topics.\n\
             A manager's tables keep the entries of both logs. Where both have a key, the chosen log wins, unless the\n\
             entry belongs to a new topic.",
            escape_path(&replaced.path)
        ));
    }
    lines.extend(coverage.missed_sources.iter().map(|source| {
        format!(
            "WARNING: {} has records that an earlier recovery has missed. This recovery lacks them too, so its\n\
             node is refused. Within a day of the earlier recovery, recover once more with the new directory and\n\
             this source. Later the records can only be given up, by deleting its __cluster_metadata-0.",
            escape_path(&source.path)
        )
    }));
    lines.push("Changes that were never acknowledged may take effect.".to_owned());
    lines.join("\n")
}

fn owner_text(source: &RecoverySource) -> String {
    match source.log.owner() {
        None => "backup".to_owned(),
        Some(owner) if source.voters.contains(owner) => format!("controller {}", owner.id),
        Some(owner) if source.brokers.contains(&owner.id) => format!("broker {}", owner.id),
        Some(owner) if source.voters.contains_id(owner.id) => format!("controller {}", owner.id),
        Some(owner) => format!("node {}", owner.id),
    }
}

fn age_text(at: WallTime, now: WallTime) -> String {
    match now.0.saturating_sub(at.0) / 1000 {
        ..0 => "in the future".to_owned(),
        seconds @ 0..120 => format!("{seconds} s ago"),
        seconds @ 120..7_200 => format!("{} min ago", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h ago", seconds / 3_600),
        seconds => format!("{} days ago", seconds / 86_400),
    }
}

/// The notes speak of repairs, but a source is only read.
fn damage_text(note: &RepairNote) -> Option<String> {
    Some(match note {
        RepairNote::TornTail { path, bytes, found, .. } => format!(
            "the last {bytes} bytes of {} are no whole batch ({found}), and are left out",
            path.display()
        ),
        RepairNote::DamageBeforeSnapshot { path, found, snapshot, .. } => {
            format!("{} is damaged ({found}), but snapshot {snapshot} covers that", path.display())
        }
        RepairNote::InvalidSnapshot { .. } => note.to_string(),
        RepairNote::LostTail { path, end, previous_end } => format!(
            "{} shows that the log once ended at {previous_end}, but it ends at {end}",
            path.display()
        ),
        _ => return None,
    })
}
