//! `quorate info`: shows the log directories like `kafka-storage info`, and problems that would
//! prevent a controller from starting.

use std::path::{Path, PathBuf};

use quorate::metadata::MetadataImage;
use quorate::settings::{ControllerSettings, SecuritySettings, Settings};
use quorate::storage::vfs::OsVfs;
use quorate::storage::{MetaProperties, StorageError, file_names};
use quorate::types::Offset;
use quorate_controller::Plugins;
use quorate_runtime::LogDirectory;

use crate::output;
use crate::settings_source::load_settings;
use crate::snapshot::read_directory;

/// Show whether the directories of a controller are formatted, and for which cluster and node.
///
/// Also shows problems that would prevent the controller from starting: unsupported settings, open
/// access without consent, and metadata that cannot be read, for example because its
/// metadata.version is too new. With TLS, it tries a handshake of the controller with itself.
/// Nothing is changed. The exit code is 1 if there is a problem.
#[derive(Debug, clap::Args)]
pub struct Info {
    /// The controller's configuration (a Kafka properties file) [default: the KAFKA_* variables].
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Info {
    /// Prints the report. Returns false if there are problems.
    pub fn run(&self, plugins: &Plugins) -> anyhow::Result<bool> {
        let settings = load_settings(self.config.as_deref(), &[])?;
        settings.warnings().iter().for_each(output::print_error);
        let controller = ControllerSettings::new(&settings)?;
        settings.ipv4_only_warnings(&controller).iter().for_each(output::print_error);

        let mut problems = Vec::new();
        let mut found = Vec::new();
        let mut first: Option<MetaProperties> = None;
        for dir in &controller.log_dirs {
            match read_meta_properties(dir) {
                Ok(None) => found.push(dir),
                Ok(Some(meta)) => {
                    found.push(dir);
                    match &first {
                        Some(first) if first.cluster_id != meta.cluster_id => problems
                            .push("Mismatched cluster IDs between storage directories.".to_owned()),
                        Some(first) if first.node != meta.node => problems
                            .push("Mismatched node IDs between storage directories.".to_owned()),
                        Some(_) => {}
                        None => first = Some(meta),
                    }
                }
                Err(problem) => problems.push(problem),
            }
            if found.last() == Some(&dir) && !dir.join(file_names::META_PROPERTIES).exists() {
                problems.push(format!("{} is not formatted.", dir.display()));
            }
        }

        // Certificates, keys and credentials are checked when the controller starts.
        match SecuritySettings::new(&settings, &controller) {
            Ok(security) => {
                let failures: Vec<_> =
                    security.certificate_problems.iter().map(ToString::to_string).collect();
                let others = security.warnings.iter().filter(|warning| !failures.contains(warning));
                others.for_each(output::print_error);
                problems.extend(failures);
            }
            Err(error) => problems.push(error.to_string()),
        }
        let (image, unreadable) = read_metadata(&controller.metadata_log_dir);
        problems.extend(unreadable);
        problems.extend(self.open_access_problem(&settings, plugins, &image));
        problems.extend(missing_id_problem(&controller));

        let dirs: Vec<String> = found.iter().map(|dir| dir.display().to_string()).collect();
        print_list("Found log directory:", "Found log directories:", &dirs);
        if let Some(meta) = &first {
            output::print_line(format_args!("Found metadata: {}", describe_meta_properties(meta)));
            output::print_line("");
        }
        print_list("Found problem:", "Found problems:", &problems);
        Ok(problems.is_empty())
    }

    fn open_access_problem(
        &self,
        settings: &Settings,
        plugins: &Plugins,
        image: &MetadataImage,
    ) -> Option<String> {
        // The settings take super users without a class as a sign of a program's own authorizer.
        let has_authorizer = plugins.authorizer().is_some()
            || settings.text_value("authorizer.class.name").is_some();
        let checked = if has_authorizer {
            settings.check_open_access_in(image)
        } else {
            load_settings(self.config.as_deref(), &["super.users=".to_owned()])
                .and_then(|settings| settings.check_open_access_in(image))
        };
        checked.err().map(|error| error.to_string())
    }
}

/// The contents of `meta.properties`; `None` if the directory is not formatted.
fn read_meta_properties(dir: &Path) -> Result<Option<MetaProperties>, String> {
    if !dir.exists() {
        return Err(format!("{} does not exist", dir.display()));
    }
    if !dir.is_dir() {
        return Err(format!("{} is not a directory", dir.display()));
    }
    match MetaProperties::read(&OsVfs, dir) {
        Ok(meta) => Ok(Some(meta)),
        Err(StorageError::NotFormatted { .. }) => Ok(None),
        Err(error) => Err(format!("Error loading {error}")),
    }
}

/// The metadata in a directory, and the problems that prevent the controller from loading it.
fn read_metadata(dir: &Path) -> (MetadataImage, Vec<String>) {
    if !dir.join(file_names::METADATA_PARTITION_DIR).is_dir() {
        return Default::default();
    }
    match read_directory(dir, Offset(i64::MAX)) {
        Ok(found) => (found.image, found.problems),
        Err(error) => (MetadataImage::default(), vec![error.to_string()]),
    }
}

/// The start adds a missing `directory.id`, unless the quorum knows one.
fn missing_id_problem(controller: &ControllerSettings) -> Option<String> {
    let dir = &controller.metadata_log_dir;
    if MetaProperties::read(&OsVfs, dir).ok()?.directory.is_some() {
        return None;
    }
    let error = LogDirectory::check_id_can_be_added(&OsVfs, dir, controller.node).err()?;
    Some(error.to_string())
}

fn describe_meta_properties(meta: &MetaProperties) -> String {
    let mut pairs = Vec::new();
    if let Some(cluster) = &meta.cluster_id {
        pairs.push(format!("cluster.id={cluster}"));
    }
    if let Some(directory) = meta.directory {
        pairs.push(format!("directory.id={directory}"));
    }
    if let Some(node) = meta.node {
        pairs.push(format!("node.id={node}"));
    }
    pairs.push("version=1".into());
    format!("{{{}}}", pairs.join(", "))
}

fn print_list(one: &str, several: &str, items: &[String]) {
    match items.len() {
        0 => return,
        1 => output::print_line(format_args!("{one}")),
        _ => output::print_line(format_args!("{several}")),
    }
    for item in items {
        output::print_line(format_args!("  {item}"));
    }
    output::print_line("");
}
