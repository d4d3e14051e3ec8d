//! `quorate start`: runs a controller with a properties file until a signal stops it.
//!
//! 1. Read the configuration, and check that the log directories belong to this node.
//! 2. Read the certificates and open all listeners, including that for metrics, so that a port in use is
//!    reported before the node starts.
//! 3. Start the node and log its events.
//! 4. After SIGHUP, reload the certificates.
//! 5. After SIGTERM or SIGINT, transfer the leadership and close the files. A second signal ends the process
//!    at once.

mod certificates;
mod dynamic_quotas;
mod event_log;
mod file_descriptors;
mod log_queue;
mod log_rate_limit;
mod loggers;
mod logging;
mod process_metrics;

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
    ControllerSettings, SecuritySettings, Settings, connection_limits, controller_spec,
    open_listeners,
};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use self::certificates::ReloadableCertificates;
use self::dynamic_quotas::DynamicQuotas;
use self::logging::{Log, LogFormat};
use self::process_metrics::ProcessMetrics;
use crate::output::error_with_causes;

/// How often to check whether the node has stopped by itself, and whether quotas have changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Run a controller until a signal stops it.
///
/// Its directories must be formatted (`quorate format`). SIGTERM or Ctrl-C transfers the leadership and stops
/// the controller within a second; SIGHUP reloads certificates. It logs to stderr, one line for each event;
/// RUST_LOG selects the level (debug, info, warn).
#[derive(Debug, Args)]
pub struct Start {
    /// The controller's configuration (a Kafka properties file).
    #[arg(value_name = "FILE")]
    config: PathBuf,
    /// A setting that overrides the file's; may be repeated.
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

    fn run_controller(&self, log: &Log, plugins: Plugins) -> anyhow::Result<bool> {
        let settings = Settings::load_file(&self.config, &self.overrides)?;
        for warning in settings.warnings() {
            warn!("{warning}");
        }

        let mut controller = ControllerSettings::new(&settings)?;
        let cluster_id = controller.check_log_directories()?;
        let security = SecuritySettings::new(&settings, &controller)?;
        for warning in &security.warnings {
            warn!("{warning}");
        }
        let certificates = ReloadableCertificates::new(&controller, &security);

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

        let listeners = open_listeners(&mut controller.listeners, &settings)?;
        let http = controller.metrics_address.as_ref().map(start_http_server).transpose()?;

        let mut spec = controller_spec(&settings, controller, security, &cluster_id);
        spec.settings.loggers = Some(log.loggers.clone());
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

        let runtime_config = RuntimeConfig { tokio: runtime.handle(), clock: Clock::new(), limits };
        let seed = os_seeded_rng().next_u64();
        let (on_event, writer) = event_log::start_event_log(runtime_config.clock)?;
        let node = spec.start_with_listeners(listeners, &runtime_config, seed, on_event)?;

        let result = self.run_until_shutdown(node, hangup, &certificates, quotas, &runtime);

        // Logs the remaining events. A panic was logged already.
        let _ = writer.join();
        runtime.shutdown_timeout(Duration::from_millis(50));
        match &result {
            Ok(()) => info!("stopped"),
            Err(error) => error!("{}", error_with_causes(error)),
        }
        Ok(result.is_ok())
    }

    /// Waits until there is a signal or the node has stopped by itself, and shuts it down.
    fn run_until_shutdown(
        &self,
        node: RunningNode,
        mut hangup: Signal,
        certificates: &ReloadableCertificates,
        mut quotas: DynamicQuotas,
        runtime: &Runtime,
    ) -> anyhow::Result<()> {
        let stop_signal = runtime.block_on(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut interval = tokio::time::interval(CHECK_INTERVAL);
            loop {
                tokio::select! {
                    _ = terminate.recv() => return anyhow::Ok(Some("SIGTERM")),
                    _ = interrupt.recv() => return anyhow::Ok(Some("SIGINT")),
                    _ = hangup.recv() => match certificates.reload_certificates(self) {
                        Ok(listeners) => info!("SIGHUP: reloaded the certificates of {listeners} listeners"),
                        Err(error) => error!("SIGHUP: the certificates are unchanged: {}", error_with_causes(&error)),
                    },
                    _ = interval.tick() => {
                        if node.has_ended() {
                            return Ok(None);
                        }
                        quotas.update_quotas(&node);
                    }
                }
            }
        })?;

        if let Some(signal_name) = stop_signal {
            info!("{signal_name}: stopping");
            runtime.spawn(exit_on_signal());
        }
        Ok(node.shutdown()?)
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

/// Ends the process at the next signal.
async fn exit_on_signal() {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    std::process::exit(130);
}
