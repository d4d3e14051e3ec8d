//! The security protocols of Kafka's listeners.

/// A security protocol, with Kafka's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SecurityProtocol(pub i16);

impl SecurityProtocol {
    /// No encryption and no authentication.
    pub const PLAINTEXT: SecurityProtocol = SecurityProtocol(0);
    /// TLS.
    pub const SSL: SecurityProtocol = SecurityProtocol(1);
    /// SASL without TLS.
    pub const SASL_PLAINTEXT: SecurityProtocol = SecurityProtocol(2);
    /// SASL over TLS.
    pub const SASL_SSL: SecurityProtocol = SecurityProtocol(3);

    /// Whether this is one of the four protocols that Kafka defines.
    pub fn is_known(self) -> bool {
        (0..=3).contains(&self.0)
    }

    /// The protocol with this name of Kafka's configuration, such as `SASL_SSL`. The case does not
    /// matter.
    pub fn from_name(name: &str) -> Option<SecurityProtocol> {
        match name.to_uppercase().as_str() {
            "PLAINTEXT" => Some(SecurityProtocol::PLAINTEXT),
            "SSL" => Some(SecurityProtocol::SSL),
            "SASL_PLAINTEXT" => Some(SecurityProtocol::SASL_PLAINTEXT),
            "SASL_SSL" => Some(SecurityProtocol::SASL_SSL),
            _ => None,
        }
    }

    /// Whether connections use TLS.
    pub fn has_tls(self) -> bool {
        self == SecurityProtocol::SSL || self == SecurityProtocol::SASL_SSL
    }

    /// Whether clients authenticate with SASL.
    pub fn has_sasl(self) -> bool {
        self == SecurityProtocol::SASL_PLAINTEXT || self == SecurityProtocol::SASL_SSL
    }
}
