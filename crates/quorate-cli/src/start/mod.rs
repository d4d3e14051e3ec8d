//! `quorate start`: runs a controller with a properties file or environment variables until a
//! signal stops it.
//!
//! 1. Read the configuration, and check that the log directories belong to this node.
//! 2. Read the certificates and open all listeners, including that for metrics, so that a port in
//!    use is reported before the node starts.
//! 3. Start the node. Without a file, it bootstraps or joins the cluster if the directory is empty.
//! 4. Read the configuration again after SIGHUP, and reload the certificates.
//! 5. After SIGTERM or SIGINT, transfer the leadership and close the files. A second signal ends
//!    the process at once.

mod file_descriptors;
mod log_queue;
mod loggers;
mod logging;
mod process_metrics;
pub(crate) mod signals;
mod systemd;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{ArgAction, Args};
use quorate::controller::Plugins;
use quorate::settings::{Settings, SettingsError};
use quorate::{ControllerSpec, RunningController};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use self::logging::{Log, LogFormat};
use self::process_metrics::ProcessMetrics;
use self::signals::StopSignals;
use self::systemd::Notifier;
use crate::output::error_with_causes;
use crate::settings_source;

/// Run a controller until a signal stops it.
///
/// With a configuration file, format the controller's directories first (`quorate format`).
///
/// Without a file, the settings come from the environment variables KAFKA_* and CLUSTER_ID, as in
/// the container image apache/kafka. For a new cluster, start the controller with the lowest id
/// once with KAFKA_QUORATE_BOOTSTRAP_ENABLE=true. The controllers in KAFKA_CONTROLLER_QUORUM_VOTERS
/// then bootstrap a dynamic quorum once all of them are running with empty directories. If the
/// cluster already exists, a controller with an empty directory replaces the voter that has the
/// same id.
///
/// SIGTERM or Ctrl-C shuts the controller down gracefully: it transfers the leadership and stops
/// within a second. SIGHUP reloads certificates. The controller logs to stderr, one line per event;
/// RUST_LOG selects the level (debug, info, warn).
#[derive(Debug, Clone, Args)]
pub struct Start {
    /// The controller's configuration (a Kafka properties file) [default: the KAFKA_* variables].
    #[arg(value_name = "FILE")]
    config: Option<PathBuf>,
    /// A setting that overrides the file or the variables; may be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE", action = ArgAction::Append)]
    overrides: Vec<String>,
    /// The format of log lines.
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    log_format: LogFormat,
}

impl Start {
    /// Runs the controller until it is stopped. Returns whether there was no error.
    pub fn run(&self, plugins: Plugins) -> anyhow::Result<bool> {
        let log = logging::start_logging(self.log_format)?;
        quorate::types::silence_caught_panics();
        match self.run_controller(&log, plugins) {
            Err(error) => {
                error!("cannot start: {}", error_with_causes(&error));
                Ok(false)
            }
            result => result,
        }
    }

    fn load_settings(&self) -> Result<Settings, SettingsError> {
        settings_source::load_settings(self.config.as_deref(), &self.overrides)
    }

    fn log_setting_warnings(&self, settings: &Settings) {
        for warning in settings.warnings() {
            warn!("{warning}");
        }

        // The image apache/kafka would append them to the file.
        let ignored = settings_source::environment().known_variables().join(", ");
        if self.config.is_some() && !ignored.is_empty() {
            warn!(
                "with a properties file these variables have no effect: {ignored}; use --override"
            );
        }
    }

    fn run_controller(&self, log: &Log, plugins: Plugins) -> anyhow::Result<bool> {
        let settings = self.load_settings()?;
        self.log_setting_warnings(&settings);

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .context("cannot start the network threads")?;
        // From here on, SIGHUP does not end the process.
        let hangup = {
            let _entered = runtime.enter();
            signal(SignalKind::hangup())?
        };

        // Files and DNS can hang, so until they are read a signal ends the process at once.
        let spec = controller_spec(&settings, log, plugins)?;
        let mut signals = StopSignals::new(&runtime)?;
        let notifier = Notifier::from_environment();
        log_start(&spec);
        let directory = spec.metadata_log_dir.clone();

        notifier.notify_starting("looking for the leader");
        let node = runtime.block_on(spec.with_event_handler(notifier.leader_status()).start())?;
        if node.cluster_id().is_none() {
            notifier.notify_starting(&format!(
                "{} was empty; waiting for the other controllers, to bootstrap or join the cluster",
                directory.display()
            ));
        }
        notifier.notify_ready();

        if let Some(name) = runtime.block_on(self.run_until_stopped(&node, hangup, &mut signals)) {
            info!("{name}: stopping");
            runtime.spawn(signals.exit_at_next());
        }
        notifier.notify_stopping();
        let result = runtime.block_on(node.shutdown());

        runtime.shutdown_timeout(Duration::from_millis(50));
        match &result {
            Ok(()) => info!("stopped"),
            Err(error) => error!("{error}"),
        }
        Ok(result.is_ok())
    }

    /// Waits for a signal that stops the node, and returns its name; `None` if the node has stopped
    /// by itself.
    async fn run_until_stopped(
        &self,
        node: &RunningController,
        mut hangup: Signal,
        signals: &mut StopSignals,
    ) -> Option<&'static str> {
        loop {
            tokio::select! {
                name = signals.receive() => return Some(name),
                () = node.stopped() => return None,
                _ = hangup.recv() => self.reload_certificates(node).await,
            }
        }
    }

    async fn reload_certificates(&self, node: &RunningController) {
        let start = self.clone();
        match node.reload_certificates(move || start.load_settings()).await {
            Ok(listeners) => info!("SIGHUP: reloaded the certificates of {listeners} listeners"),
            Err(error) => error!("SIGHUP: the certificates are unchanged: {error}"),
        }
    }
}

/// The controller of these settings, with its listeners open.
fn controller_spec(
    settings: &Settings,
    log: &Log,
    plugins: Plugins,
) -> Result<ControllerSpec, SettingsError> {
    let mut spec = ControllerSpec::from_settings(settings)?;
    spec.limits.max_accepted_connections = file_descriptors::raise_descriptor_limit();

    if let Some(server) = spec.http_server() {
        let process = ProcessMetrics::started_now();
        server.add_metrics(move || process.prometheus_text());
        info!("status page at http://{}/, with /metrics, /livez and /readyz", server.address());
    }
    spec.config.plugins = plugins;
    spec.config.loggers = Some(log.loggers.clone());
    Ok(spec)
}

fn log_start(spec: &ControllerSpec) {
    info!(
        "quorate {} starts as controller {} of cluster {} at {}",
        env!("CARGO_PKG_VERSION"),
        spec.id(),
        spec.cluster_id().unwrap_or_default(),
        spec.listeners[0].endpoint
    );
    for listener in &spec.listeners[1..] {
        info!("additional listener: {}", listener.endpoint);
    }
    if let Some(topics) = &spec.config.protected_topics {
        info!(
            "topics whose whole name matches the regular expression {} cannot be deleted",
            topics.pattern()
        );
    }
}
