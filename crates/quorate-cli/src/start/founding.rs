//! Founds or finds the cluster of a controller whose directory is empty, until a signal stops it.

use std::net::TcpListener;

use quorate::ControllerSpec;
use quorate::runtime::RuntimeConfig;
use tracing::info;

use super::signals::StopSignals;
use super::systemd::Notifier;

/// Waits until the directory belongs to a cluster. Returns `false` if a signal came first.
pub fn wait_for_cluster(
    spec: &ControllerSpec,
    listeners: &[TcpListener],
    runtime: &RuntimeConfig<'_>,
    signals: &mut StopSignals,
    notifier: &Notifier,
) -> anyhow::Result<bool> {
    let Some(mut discovery) = spec.start_discovery(listeners, runtime)? else {
        return Ok(true);
    };

    let status = format!(
        "{} is empty; asking the other controllers whether the cluster exists",
        spec.metadata_log_dir.display()
    );
    info!("{status}");
    notifier.notify_status(&status);
    notifier.notify_ready();

    let signal = runtime.tokio.block_on(async {
        tokio::select! {
            () = discovery.ended() => None,
            name = signals.receive() => Some(name),
        }
    });
    if let Some(name) = signal {
        info!("{name}: stopping");
        notifier.notify_stopping();
    }

    discovery.shutdown()?;
    Ok(signal.is_none())
}
