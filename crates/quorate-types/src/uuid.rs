//! Kafka's uuids: sixteen bytes, written as 22 characters of url-safe base64 without padding.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// A [`uuid::Uuid`] with Kafka's text form. It converts from and to that type.
///
/// ```
/// use quorate_types::Uuid;
///
/// let id: Uuid = "mgxhF71nQ-fcl4VzmY5oXg".parse()?;
/// assert_eq!(id.to_string(), "mgxhF71nQ-fcl4VzmY5oXg");
/// assert_eq!(Uuid::ZERO.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
/// assert_eq!(uuid::Uuid::from(id).to_string(), "9a0c6117-bd67-43e7-dc97-8573998e685e");
/// # Ok::<(), quorate_types::InvalidUuid>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Uuid(uuid::Uuid);

impl Uuid {
    /// The uuid for "none" in the wire format.
    pub const ZERO: Uuid = Uuid(uuid::Uuid::nil());

    /// The topic id of `__cluster_metadata`.
    pub const METADATA_TOPIC: Uuid = Uuid::reserved(1);

    /// The uuid with these bytes, in the order of the wire format.
    pub const fn from_bytes(bytes: [u8; 16]) -> Uuid {
        Uuid(uuid::Uuid::from_bytes(bytes))
    }

    /// The bytes, in the order of the wire format.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// One of the first hundred uuids, which Kafka reserves.
    pub const fn reserved(n: u8) -> Uuid {
        Uuid(uuid::Uuid::from_u128(n as u128))
    }

    /// Whether this is one of the first hundred uuids.
    pub fn is_reserved(self) -> bool {
        self.0.as_u128() < 100
    }

    /// Whether this is [`Uuid::ZERO`].
    pub fn is_zero(self) -> bool {
        self == Uuid::ZERO
    }

    /// `None` for [`Uuid::ZERO`], which is "none" in the wire format.
    pub fn non_zero(self) -> Option<Uuid> {
        (!self.is_zero()).then_some(self)
    }
}

impl From<uuid::Uuid> for Uuid {
    fn from(uuid: uuid::Uuid) -> Uuid {
        Uuid(uuid)
    }
}

impl From<Uuid> for uuid::Uuid {
    fn from(uuid: Uuid) -> uuid::Uuid {
        uuid.0
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&URL_SAFE_NO_PAD.encode(self.as_bytes()))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a uuid in Kafka's format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no uuid: 22 characters of A-Z, a-z, 0-9, '-' and '_' are wanted")]
pub struct InvalidUuid {
    /// The text.
    pub text: String,
}

impl FromStr for Uuid {
    type Err = InvalidUuid;

    fn from_str(text: &str) -> Result<Uuid, InvalidUuid> {
        let mut bytes = [0; 16];
        match URL_SAFE_NO_PAD.decode_slice(text, &mut bytes) {
            Ok(16) => Ok(Uuid::from_bytes(bytes)),
            _ => Err(InvalidUuid { text: text.chars().take(64).collect() }),
        }
    }
}

/// Kafka's text form in formats such as JSON, and sixteen bytes in binary formats.
#[cfg(feature = "serde")]
impl serde::Serialize for Uuid {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.as_bytes().serialize(serializer)
        }
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Uuid {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Uuid, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 16]>::deserialize(deserializer).map(Uuid::from_bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn reserved_ids_are_known() {
        assert_eq!(Uuid::METADATA_TOPIC.to_string(), "AAAAAAAAAAAAAAAAAAAAAQ");
        assert!(Uuid::reserved(99).is_reserved() && !Uuid::reserved(100).is_reserved());
        assert_eq!(Uuid::ZERO.non_zero(), None);
    }

    #[test]
    fn invalid_uuids_are_rejected() {
        for text in ["", "AAAA", "AAAAAAAAAAAAAAAAAAAAA!", "AAAAAAAAAAAAAAAAAAAAAB", "größe"] {
            assert!(text.parse::<Uuid>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn uuids_round_trip_through_text(bytes: [u8; 16]) {
            let uuid = Uuid::from_bytes(bytes);
            prop_assert_eq!(uuid.to_string().parse::<Uuid>(), Ok(uuid));
        }
    }
}
