//! Reads the logs of stock brokers for the active controller's elections, on threads of their own.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_controller::__private::{LogRead, LogReadResult, LogReader};
use quorate_runtime::ClientSecurity;

use crate::stock_logs::StockBroker;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A reader that connects with the `configured` security, with the controller's `own` certificate,
/// or in plaintext. The controller's own password is for its peers, so no broker receives it.
pub(super) fn log_reader(own: &ClientSecurity, configured: Option<ClientSecurity>) -> LogReader {
    let with_certificate = own.tls().map(|tls| ClientSecurity::default().with_tls(tls.clone()));
    let choices = [configured, with_certificate, Some(ClientSecurity::default())];
    let choices: Arc<[ClientSecurity]> = choices.into_iter().flatten().collect();

    Arc::new(move |read: LogRead| {
        let choices = choices.clone();
        let thread = thread::Builder::new().name(format!("read-logs-{}", read.broker));

        // Without a thread the read is dropped, which counts as a failure.
        let _ = thread.spawn(move || read.result.set(run(&read, &choices)).is_ok());
    })
}

fn run(read: &LogRead, choices: &[ClientSecurity]) -> LogReadResult {
    let configs = choices.iter().map(|security| {
        let mut config = security.connection_config();
        config.client_id = "quorate-controller".to_owned();
        config.cluster_id = Some(read.cluster_id.clone());
        config.connect_timeout = CONNECT_TIMEOUT;
        config.request_timeout = REQUEST_TIMEOUT;
        config
    });
    let configs: Vec<_> = configs.collect();
    let mut broker =
        StockBroker::connect(read.broker, &read.listeners, None, &configs, &read.logs)?;

    if read.is_probe {
        return broker.probe(&read.logs).map(|()| Vec::new());
    }
    let logs = broker.read(&read.logs)?.into_iter();
    Ok(logs.map(|log| log.map(|log| log.epochs)).collect())
}
