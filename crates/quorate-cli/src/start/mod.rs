//! `quorate start`: runs a controller with a properties file or environment variables until a signal stops it.
//!
//! 1. Read the configuration, and check that the log directories belong to this node.
//! 2. Read the certificates and open all listeners, including that for metrics, so that a port in use is
//!    reported before the node starts.
//! 3. Without a file, found or find the cluster if the directory is empty. Then start the node and log its events.
//! 4. Reload the certificates when their files change, and after SIGHUP.
//! 5. After SIGTERM or SIGINT, transfer the leadership and close the files. A second signal ends the process
//!    at once.

mod audit_log;
mod certificates;
mod dynamic_quotas;
mod event_log;
mod file_descriptors;
mod founding;
mod log_queue;
mod loggers;
mod logging;
mod process_metrics;
mod signals;
mod systemd;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{ArgAction, Args};
use quorate::RunningNode;
use quorate::kafka::Plugins;
use quorate::node::io::Address;
use quorate::runtime::http::HttpServer;
use quorate::runtime::{Clock, Limits, RuntimeConfig, os_seeded_rng};
use quorate::settings::{
    ControllerSettings, Settings, connection_limits, controller_spec, open_listeners,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use self::certificates::ReloadableCertificates;
use self::dynamic_quotas::DynamicQuotas;
use self::logging::{Log, LogFormat};
use self::process_metrics::ProcessMetrics;
use self::signals::StopSignals;
use self::systemd::Notifier;
use crate::output::error_with_causes;
use crate::settings_source;

/// How often to check whether the node has stopped by itself, and whether quotas have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Run a controller until a signal stops it.
///
/// With a file, its directories must be formatted (`quorate format`).
///
/// Without a file, the settings are the variables KAFKA_* and CLUSTER_ID, as in the image apache/kafka. The
/// controllers in KAFKA_CONTROLLER_QUORUM_VOTERS found a dynamic quorum when all of them run and are empty. If
/// the cluster exists, a controller with an empty directory takes the place of the voter with its id.
///
/// SIGTERM or Ctrl-C transfers the leadership and stops
/// the controller within a second; SIGHUP reloads certificates. It logs to stderr, one line for each event;
/// RUST_LOG selects the level (debug, info, warn).
#[derive(Debug, Args)]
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

    fn load_settings(&self) -> anyhow::Result<Settings> {
        Ok(settings_source::load_settings(self.config.as_deref(), &self.overrides)?)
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

        let mut controller = ControllerSettings::new(&settings)?;
        let cluster_id = match self.config {
            Some(_) => controller.check_log_directories()?,
            None => controller.prepare_log_directories(&settings)?,
        };
        let (security, certificates) = ReloadableCertificates::load(&settings, &controller)?;
        for warning in &security.warnings {
            warn!("{warning}");
        }

        let names = controller.listener_names();
        let limits = Limits {
            max_accepted_connections: file_descriptors::raise_descriptor_limit(),
            ..connection_limits(&settings, &names)?
        };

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
        let mut signals = StopSignals::new(&runtime)?;
        let notifier = Notifier::from_environment();

        let listeners = open_listeners(&mut controller.listeners, &settings)?;
        let http = controller.metrics_address.as_ref().map(start_http_server).transpose()?;

        let mut spec = controller_spec(&settings, controller, security, &cluster_id);
        spec.settings.loggers = Some(log.loggers.clone());
        if plugins.authorizer().is_some() {
            spec.settings.authorizer = Some(quorate::settings::read_authorizer_config(&settings)?);
        }
        spec.settings.plugins = plugins;
        spec.http = http;
        let quotas = DynamicQuotas::new(settings, spec.node, names);

        info!(
            "quorate {} starts as controller {} of cluster {cluster_id} at {}",
            env!("CARGO_PKG_VERSION"),
            spec.node,
            spec.listeners[0].endpoint
        );
        for listener in &spec.listeners[1..] {
            info!("additional listener: {}", listener.endpoint);
        }
        if let Some(topics) = &spec.settings.protected_topics {
            info!(
                "topics whose whole name matches the regular expression {} cannot be deleted",
                topics.pattern()
            );
        }

        let runtime_config = RuntimeConfig { tokio: runtime.handle(), clock: Clock::new(), limits };
        if self.config.is_none()
            && !founding::wait_for_cluster(
                &spec,
                &listeners,
                &runtime_config,
                &mut signals,
                &notifier,
            )?
        {
            runtime.shutdown_background();
            info!("stopped");
            return Ok(true);
        }

        let seed = os_seeded_rng().next_u64();
        let (on_event, writer) = event_log::start_event_log(runtime_config.clock)?;
        notifier.notify_status("looking for the leader");
        let on_event = notifier.with_leader_status(on_event);
        let node = match self.config {
            Some(_) => spec.start_with_listeners(listeners, &runtime_config, seed, on_event)?,
            None => spec.start_member(listeners, &runtime_config, seed, on_event)?,
        };
        notifier.notify_ready();

        let signal = runtime.block_on(self.run_until_stopped(
            &node,
            hangup,
            &mut signals,
            &certificates,
            quotas,
        ));
        if let Some(name) = signal {
            info!("{name}: stopping");
            runtime.spawn(signals.exit_at_next());
        }
        notifier.notify_stopping();
        let result = node.shutdown().map_err(anyhow::Error::from);

        // Logs the remaining events. A panic was logged already.
        let _ = writer.join();
        runtime.shutdown_timeout(Duration::from_millis(50));
        match &result {
            Ok(()) => info!("stopped"),
            Err(error) => error!("{}", error_with_causes(error)),
        }
        Ok(result.is_ok())
    }

    /// Waits for a signal that stops the node, and returns its name; `None` if the node has stopped by itself.
    async fn run_until_stopped(
        &self,
        node: &RunningNode,
        mut hangup: Signal,
        signals: &mut StopSignals,
        certificates: &ReloadableCertificates,
        mut quotas: DynamicQuotas,
    ) -> Option<&'static str> {
        let mut interval = tokio::time::interval(CHECK_INTERVAL);
        loop {
            tokio::select! {
                name = signals.receive() => return Some(name),
                _ = hangup.recv() => match certificates.reload_certificates(self) {
                    Ok(listeners) => info!("SIGHUP: reloaded the certificates of {listeners} listeners"),
                    Err(error) => error!("SIGHUP: the certificates are unchanged: {}", error_with_causes(&error)),
                },
                _ = interval.tick() => {
                    if node.has_ended() {
                        return None;
                    }
                    quotas.update_quotas(node);
                }
            }
        }
    }
}

/// Opens the listener for probes, metrics and the status page.
fn start_http_server(address: &Address) -> std::io::Result<HttpServer> {
    let server = HttpServer::bind(address)?;
    let process = ProcessMetrics::started_now();
    server.add_metrics(move || process.prometheus_text());
    info!("status page at http://{}/, with /metrics, /livez and /readyz", server.address());
    Ok(server)
}
