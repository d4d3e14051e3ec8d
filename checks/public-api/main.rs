//! `public-api-list DOCS LISTS` reads rustdoc's JSON files in the directory `DOCS`, and writes the
//! public items of each crate into the directory `LISTS`. It fails if a signature of a crate that
//! is not internal names a type that users cannot import.
//!
//! The lists are made for diffs:
//!
//! - Paths start in the crate. Types of other crates have no path, so moving them does not change
//!   the list.
//! - The traits that a type implements are on one line. Their methods, blanket implementations and
//!   auto traits are left out.
//! - The fields and methods of a type that has two paths are listed below the first one.
//! - What a crate re-exports from an internal crate is part of its own promise, so its list repeats
//!   those items in full.

mod exports;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use exports::{Crate, ItemId, Workspace, crate_of};

/// The crate that runs nodes. Its users need no other crate of the workspace.
const MAIN_CRATE: &str = "quorate";

/// The crates that are used together with `quorate`, so their signatures may name its types.
const COMPANION_CRATES: &[&str] = &["quorate_cli", "quorate_sim"];

/// The crates of third parties whose types may appear in public signatures. An incompatible upgrade
/// of one of them is a breaking change of quorate.
const PUBLIC_DEPENDENCIES: &[&str] = &[
    "alloc",
    "core",
    "std",
    // Frames, batches and the values of tables are shared without copies.
    "bytes",
    // The strategies of the placers' conformance suite, behind a feature.
    "proptest",
    // Users bring their own keys, certificates and client configurations, behind the feature `tls`.
    "rustls",
    "rustls_pki_types",
    // The traits of serde, for requests, records and tables.
    "serde_core",
    // The replica lists of a partition.
    "smallvec",
    // Sockets. Nodes and clients run on the user's runtime, so the versions have to match anyway.
    "tokio",
];

/// Removes the paths of types of other crates, and `crate_name` from the others:
/// `core::option::Option<own::id::Id>` becomes `Option<id::Id>`.
fn shorten_paths(line: &str, crate_name: &str) -> String {
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let shorten = |path: &str| match path.split_once("::") {
        Some((root, rest)) if root == crate_name => rest.to_owned(),
        Some((root, rest)) if root.starts_with(char::is_lowercase) => {
            rest.rsplit("::").next().unwrap_or(rest).to_owned()
        }
        _ => path.to_owned(),
    };
    let parts = line.split_inclusive(|c| !is_path(c)).map(|part| {
        let path = part.trim_end_matches(|c| !is_path(c));
        shorten(path) + &part[path.len()..]
    });
    parts.collect()
}

/// The trait and the type of `impl Trait for Type`. Implementations with parameters have a line of
/// their own.
fn trait_impl(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("impl ")?.split_once(" for ")
}

/// Lists the items of a crate. `is_selected` chooses among the items of modules by their ids;
/// members follow their item.
fn list(json: &Path, is_selected: impl Fn(u64) -> bool) -> Result<String, Box<dyn Error>> {
    let crate_name = json.file_stem().unwrap_or_default().to_string_lossy();
    let api = public_api::Builder::from_rustdoc_json(json)
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .build()?;
    let items = api.items().map(|item| (item, shorten_paths(&item.to_string(), &crate_name)));
    let items: Vec<_> = items.filter(|(_, line)| !line.contains("StructuralPartialEq")).collect();

    let mut modules = HashSet::new();
    let mut trait_impls = HashSet::new();
    let mut traits_by_type = HashMap::<_, BTreeSet<_>>::new();
    for (item, line) in &items {
        if line.starts_with("pub mod ") {
            modules.insert(item.id());
        } else if line.starts_with("impl") && line.contains(" for ") {
            trait_impls.insert(item.id());
        }
        if let Some((name, implementor)) = trait_impl(line) {
            traits_by_type.entry(implementor).or_default().insert(name);
        }
    }

    let parents = HashMap::<_, _>::from_iter(items.iter().filter_map(|(item, _)| {
        let parent = item.parent_id().filter(|parent| !modules.contains(parent))?;
        Some((item.id(), parent))
    }));
    let is_part_of_selection = |id| {
        let outermost = std::iter::successors(Some(id), |id| parents.get(id).copied()).last();
        outermost.is_some_and(|id| is_selected(id.0.into()))
    };

    let mut text = String::new();
    let mut listed = HashSet::new();
    for (item, line) in &items {
        let parent = item.parent_id();
        let is_in_module = parent.is_none_or(|parent| modules.contains(&parent));
        let is_implied = parent.is_some_and(|parent| trait_impls.contains(&parent));
        if is_implied || !is_part_of_selection(item.id()) {
            continue;
        }
        if !is_in_module && !listed.insert(item.id()) {
            continue;
        }
        if let Some((_, implementor)) = trait_impl(line) {
            if let Some(traits) = traits_by_type.remove(implementor) {
                let traits: Vec<_> = traits.into_iter().collect();
                writeln!(text, "impl {} for {implementor}", traits.join(" + "))?;
            }
        } else if !line.starts_with("impl ") {
            writeln!(text, "{line}")?;
        }
    }
    Ok(text)
}

/// The list of a crate, followed by the items that it re-exports from internal crates.
fn promised_list(workspace: &Workspace, docs: &Path, name: &str) -> Result<String, Box<dyn Error>> {
    let mut text = list(&json_file(docs, name), |_| true)?;
    if workspace.0[name].is_internal {
        return Ok(text);
    }

    let exports = workspace.exports(name);
    for origin in BTreeSet::from_iter(exports.iter().map(|(origin, _)| *origin)) {
        if workspace.0[origin].is_internal {
            let items = list(&json_file(docs, origin), |id| exports.contains(&(origin, id)))?;
            write!(text, "\n// Re-exported from {origin}\n{items}")?;
        }
    }
    Ok(text)
}

/// Describes each type in the public signatures of a crate that its users cannot import.
fn unimportable_types(workspace: &Workspace, name: &str) -> BTreeSet<String> {
    let exports = workspace.exports(name);
    let mut importable = exports.clone();
    if name != MAIN_CRATE {
        // The other crates are parts, which users combine. A lower part must be usable without the
        // crates above it.
        let is_available = |other: &str| match other {
            MAIN_CRATE => COMPANION_CRATES.contains(&name),
            "quorate_service" => false,
            _ => !COMPANION_CRATES.contains(&other),
        };
        let parts =
            workspace.0.iter().filter(|(other, part)| !part.is_internal && is_available(other));
        importable.extend(parts.flat_map(|(part, _)| workspace.exports(part)));
    }
    let paths = HashSet::<_>::from_iter(importable.iter().filter_map(|item| workspace.path(*item)));
    let is_importable =
        |path: &str| paths.contains(path) || PUBLIC_DEPENDENCIES.contains(&crate_of(path));

    let problems = |item: &ItemId<'_>| workspace.unimportable_types(*item, &is_importable);
    let describe = |(path, item)| format!("{name}: users cannot import {path}, which {item} names");
    exports.iter().flat_map(problems).map(describe).collect()
}

fn json_file(docs: &Path, name: &str) -> PathBuf {
    docs.join(name).with_extension("json")
}

/// Loads the crates in `crates/`. The description of an internal one ends with "(internal)".
fn load_workspace(docs: &Path) -> Result<Workspace, Box<dyn Error>> {
    let mut workspace = Workspace(Default::default());
    for directory in std::fs::read_dir("crates")? {
        let directory = directory?;
        if !directory.path().is_dir() {
            continue;
        }

        let name = directory.file_name().to_string_lossy().replace('-', "_");
        let manifest = std::fs::read_to_string(directory.path().join("Cargo.toml"))?;
        let json = serde_json::from_slice(&std::fs::read(json_file(docs, &name))?)?;
        let krate = Crate::new(json, manifest.contains("(internal)\""))?;
        workspace.0.insert(name, krate);
    }
    Ok(workspace)
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args_os().skip(1).map(PathBuf::from));
    let [docs, lists] = &arguments[..] else {
        return Err("usage: public-api-list DOCS LISTS".into());
    };

    let workspace = load_workspace(docs)?;
    let mut problems = BTreeSet::new();
    for (name, krate) in &workspace.0 {
        let file = lists.join(name.replace('_', "-")).with_extension("txt");
        std::fs::write(file, promised_list(&workspace, docs, name)?)?;
        if !krate.is_internal {
            problems.extend(unimportable_types(&workspace, name));
        }
    }

    if problems.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    for problem in problems {
        eprintln!("{problem}");
    }
    eprintln!(
        "\nExport these types, or remove them from the signatures. A type of a third party needs its crate in \
         PUBLIC_DEPENDENCIES in checks/public-api/main.rs."
    );
    Ok(ExitCode::FAILURE)
}
