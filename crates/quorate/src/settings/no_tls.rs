//! Without the feature `key-stores`, settings that ask for TLS are an error. A node never falls
//! back to plaintext.

use quorate_runtime::tls::{ClientTls, ServerTls};

pub use self::{read_client_tls as watch_client_tls, read_server_tls as watch_server_tls};
use super::listeners::ListenerSettings;
use super::{ControllerSettings, SecuritySettings, Settings, SettingsError};

pub fn read_server_tls(_: &Settings, _: &ListenerSettings) -> Result<ServerTls, SettingsError> {
    Err(missing_feature())
}

pub fn read_client_tls(_: &Settings) -> Result<ClientTls, SettingsError> {
    Err(missing_feature())
}

pub fn find_certificate_problems(
    _: &Settings,
    _: &ControllerSettings,
    _: &SecuritySettings,
) -> Vec<SettingsError> {
    Vec::new()
}

fn missing_feature() -> SettingsError {
    SettingsError::new(
        "the protocols SSL and SASL_SSL need the feature `key-stores` of the crate quorate",
    )
}
