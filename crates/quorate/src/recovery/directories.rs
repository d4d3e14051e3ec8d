//! Checks and writes the directories of the recovered controller.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use quorate_kafka_node::recovery::recovered_snapshot;
use quorate_node::quorum::KRAFT_VERSIONS;
use quorate_node::recovery::{check_target, write_directory};
use quorate_runtime::{Clock, os_seeded_rng};
use quorate_storage::{MetaProperties, file_names};
use quorate_types::{DirectoryId, Voter, VoterSet};

use super::RecoveryPlan;
use crate::ControllerSpec;

pub(super) fn check(plan: &RecoveryPlan, spec: &ControllerSpec) -> Result<(), Box<dyn Error>> {
    check_target(&*spec.vfs, &spec.metadata_log_dir)?;
    for dir in other_directories(plan, spec) {
        check_has_no_data(dir, spec, &plan.options.log_dirs)?;
        if spec.vfs.exists(&dir.join(file_names::META_PROPERTIES)) {
            MetaProperties::read(&*spec.vfs, dir)?.check_owner(
                dir,
                plan.cluster_id(),
                spec.node,
            )?;
        }
    }
    Ok(())
}

/// `meta.properties` of the metadata log comes last, so nothing starts from an interrupted run.
pub(super) fn write(
    plan: &RecoveryPlan,
    spec: &ControllerSpec,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Box<dyn Error>> {
    // The directory id is new, so no old directory is a voter, not even one of this node.
    let mut rng = os_seeded_rng();
    let mut new_properties = || MetaProperties {
        cluster_id: Some(plan.cluster_id().to_owned()),
        node: Some(spec.node),
        directory: Some(DirectoryId(rng.uuid())),
    };
    let properties = new_properties();

    // Brokers may use any of the listeners.
    let endpoints = spec.listeners.iter().map(|listener| listener.endpoint.clone()).collect();
    let voter =
        Voter { directory: properties.directory, endpoints, kraft_versions: KRAFT_VERSIONS };
    let voters = VoterSet::default().with_voter(spec.node, voter);
    let RecoveryPlan { continuation, image, replaced_image, .. } = plan;
    let mut content =
        recovered_snapshot(continuation, image, replaced_image.as_ref(), Some(voters))?;

    let vfs = &*spec.vfs;
    let now = Clock::new().now().wall;
    for dir in other_directories(plan, spec) {
        vfs.create_dir_all(dir)
            .map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
        if !vfs.exists(&dir.join(file_names::META_PROPERTIES)) {
            new_properties().write(vfs, dir, now)?;
        }
    }

    let id = continuation.point.start;
    Ok(write_directory(vfs, &spec.metadata_log_dir, &properties, id, &mut *content, now, progress)?)
}

fn other_directories<'a>(
    plan: &'a RecoveryPlan,
    spec: &ControllerSpec,
) -> impl Iterator<Item = &'a PathBuf> {
    plan.options.log_dirs.iter().filter(|dir| **dir != spec.metadata_log_dir)
}

/// A controller stores nothing in its other directories. They may be formatted, also by an
/// interrupted run.
fn check_has_no_data(dir: &Path, spec: &ControllerSpec, all: &[PathBuf]) -> Result<(), String> {
    let entries = match spec.vfs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| format!("cannot read {}: {error}", dir.display()))?,
    };

    let is_harmless = |name: &str| {
        name.starts_with(file_names::META_PROPERTIES)
            || [file_names::BOOTSTRAP_CHECKPOINT, file_names::LOCK, "lost+found"].contains(&name)
            || all.iter().any(|other| other.starts_with(dir.join(name)))
    };
    match entries.iter().find(|entry| !is_harmless(&entry.name)) {
        Some(entry) => Err(format!(
            "{} holds data ({}); keep it, and recover into empty directories",
            dir.display(),
            entry.name
        )),
        None => Ok(()),
    }
}
