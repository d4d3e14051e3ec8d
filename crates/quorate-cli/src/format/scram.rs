//! `--add-scram`: creates a SCRAM credential from a password (RFC 5802, RFC 7677).

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use base64::alphabet;
use base64::engine::{DecodePaddingMode, Engine, GeneralPurpose, GeneralPurposeConfig};
use quorate::metadata::MetadataVersion;
use quorate::protocol::records::{UserScramCredentialRecord, VersionedRecord};
use quorate::sasl::{Mechanism, ScramHash};
use quorate_runtime::os_seeded_rng;

/// The default number of iterations and the allowed range.
pub const DEFAULT_ITERATIONS: i32 = 4096;
const ALLOWED_ITERATIONS: std::ops::RangeInclusive<i32> = 4096..=16_384;

/// The records for the given credentials, in the given order. `read_password` provides the
/// password of a user whose credential has none.
pub fn scram_records(
    given: &[String],
    version: MetadataVersion,
    mut read_password: impl FnMut(&str) -> anyhow::Result<String>,
) -> anyhow::Result<Vec<VersionedRecord>> {
    if !given.is_empty() && !version.has_scram() {
        bail!("SCRAM is only supported in metadata.version {} or later", MetadataVersion::V3_5_IV2);
    }
    given
        .iter()
        .map(|text| {
            // The error message must not contain the password.
            let name = text.split('=').next().unwrap_or_default();
            let data = parse_scram_credential(text, &mut read_password)
                .with_context(|| format!("--add-scram {name}=…"))?;
            Ok(VersionedRecord { version: 0, data: data.into() })
        })
        .collect()
}

pub fn check_iterations(iterations: i32) -> anyhow::Result<()> {
    if !ALLOWED_ITERATIONS.contains(&iterations) {
        bail!("iterations must be {} to {}", ALLOWED_ITERATIONS.start(), ALLOWED_ITERATIONS.end());
    }
    Ok(())
}

pub fn parse_mechanism(name: &str) -> anyhow::Result<ScramHash> {
    match Mechanism::from_name(name) {
        Some(Mechanism::Scram(hash)) => Ok(hash),
        _ => bail!("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512"),
    }
}

fn parse_scram_credential(
    text: &str,
    mut read_password: impl FnMut(&str) -> anyhow::Result<String>,
) -> anyhow::Result<UserScramCredentialRecord> {
    let (name, fields) =
        text.split_once('=').context("expected MECHANISM=[name=USER,password=PASSWORD]")?;
    let hash = parse_mechanism(name)?;
    let list = fields
        .strip_prefix('[')
        .and_then(|fields| fields.strip_suffix(']'))
        .context("the fields must be enclosed in [ and ]")?;
    let mut fields = split_fields(list)?;

    let user = fields.remove("name").context("name is missing")?;
    let iterations = match fields.remove("iterations") {
        Some(text) => text.parse().context("iterations must be a number")?,
        None => DEFAULT_ITERATIONS,
    };
    check_iterations(iterations)?;
    let salt = fields
        .remove("salt")
        .map(|text| decode_base64(text).context("salt must be base64"))
        .transpose()?;

    let given = (fields.remove("password"), fields.remove("saltedpassword"));
    if let Some(unknown) = fields.keys().next() {
        bail!("unknown field {unknown}");
    }

    // Like Kafka, this ignores `saltedpassword` if there is a `password`.
    let (salt, salted) = match given {
        (Some(""), _) | (None, Some("")) => bail!("the password must not be empty"),
        (password @ Some(_), _) | (password @ None, None) => {
            let password = password.map_or_else(|| read_password(user), |text| Ok(text.into()))?;
            let salt = salt.unwrap_or_else(random_salt);
            let salted = hash.pbkdf2(password.as_bytes(), &salt, iterations);
            (salt, salted)
        }
        (None, Some(salted)) => (
            salt.context("saltedpassword requires salt")?,
            decode_base64(salted).context("saltedpassword must be base64")?,
        ),
    };

    if salted.len() != hash.output_len() {
        bail!("saltedpassword must have {} bytes for {name}, before base64", hash.output_len());
    }

    let credential = hash.credential_from_salted_password(&salted, &salt, iterations);
    Ok(UserScramCredentialRecord::new(user, hash.into(), &credential))
}

/// The fields by name. Trailing commas are ignored, as in Kafka.
fn split_fields(fields: &str) -> anyhow::Result<BTreeMap<&str, &str>> {
    let mut by_name = BTreeMap::new();
    for field in fields.trim_end_matches(',').split(',') {
        let (name, value) =
            field.split_once('=').context("fields must have the form NAME=VALUE")?;
        let quoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));

        // Kafka takes the last one, so there the password `x,name=admin` sets that of admin.
        if by_name.insert(name, quoted.unwrap_or(value)).is_some() {
            bail!("a field is given twice; for a password with a comma, omit the field `password`");
        }
    }
    Ok(by_name)
}

pub fn random_salt() -> Vec<u8> {
    let mut rng = os_seeded_rng();
    [*rng.uuid().as_bytes(), *rng.uuid().as_bytes()].concat()
}

/// Decodes base64 like Java: with full padding or without any, and with any unused bits.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let read = |padding| {
        let config = GeneralPurposeConfig::new()
            .with_decode_allow_trailing_bits(true)
            .with_decode_padding_mode(padding);
        let engine = GeneralPurpose::new(&alphabet::STANDARD, config);
        engine.decode(text).ok()
    };
    read(DecodePaddingMode::RequireCanonical).or_else(|| read(DecodePaddingMode::RequireNone))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn parse_scram_credential(text: &str) -> anyhow::Result<UserScramCredentialRecord> {
        super::parse_scram_credential(text, no_password)
    }

    fn no_password(_user: &str) -> anyhow::Result<String> {
        bail!("no input")
    }

    #[test]
    fn a_password_cannot_name_another_user() {
        let error =
            parse_scram_credential("SCRAM-SHA-256=[name=ann,password=x,name=admin]").unwrap_err();
        assert!(error.to_string().contains("given twice"), "{error}");
    }

    #[test]
    fn base64_is_decoded_like_java() {
        for text in ["", "YQ==", "YWI=", "YWJj", "N3E=", "+/+/"] {
            assert_eq!(STANDARD.encode(decode_base64(text).unwrap()), text);
        }
        assert_eq!(decode_base64("YQ"), Some(b"a".to_vec()));
        for bad in ["Y", "Y-Q=", "YQ=", "YWI==", "YWJj====", "===="] {
            assert_eq!(decode_base64(bad), None, "{bad}");
        }
    }

    #[test]
    fn credentials_equal_those_of_kafka() {
        for (text, stored, server) in [
            (
                "SCRAM-SHA-256=[name=alice,password=alice-secret,salt=\"N3E=\",iterations=5000]",
                "tEYlW3TzKxwsKJZwKSazurRPvGmsgKPpFpv+srzn7rI=",
                "OPUXz9LwK+Ti1bCa2CCHlaaPIqOC5k/YAoD1BJDEDcw=",
            ),
            (
                "SCRAM-SHA-512=[name=alice,password=pencil,salt=\"N3E=\",iterations=8192]",
                "u9sxVg49dXZ1D+CGdpt4ayPZTgEi99aYZF/ZuhlRtb+5nceVYzx2hOe+eZCpX71qYB0oiREkCprd9hwLZtdAmg==",
                "AP7sAPy9+7Eg5A8TGU2AiocwrOtoOTP9/EAm4PMcFTN+AtbzQ3n/U+jTxI8KXr0V8CgiDo6g/nrBIqEvkaKglg==",
            ),
        ] {
            let record = parse_scram_credential(text).unwrap();
            assert_eq!(STANDARD.encode(&record.stored_key), stored, "{text}");
            assert_eq!(STANDARD.encode(&record.server_key), server, "{text}");
        }
    }

    #[test]
    fn a_salted_password_is_ignored_if_there_is_a_password() {
        let credential_with = |more: &str| {
            let fields = format!("name=a,password=secret,salt=\"N3E=\"{more}");
            parse_scram_credential(&format!("SCRAM-SHA-256=[{fields}]")).unwrap()
        };
        for more in [",saltedpassword=c2VjcmV0", ",saltedpassword=?", ",", ",,"] {
            assert_eq!(credential_with(more), credential_with(""), "{more}");
        }
    }

    #[test]
    fn invalid_credentials_are_rejected_without_revealing_the_password() {
        for text in [
            "SCRAM-SHA-256",
            "SCRAM-MD5=[name=a,password=secret]",
            "SCRAM-SHA-256=name=a,password=secret",
            "SCRAM-SHA-256=[password=secret]",
            "SCRAM-SHA-256=[name=a,password=]",
            "SCRAM-SHA-256=[name=a]",
            "SCRAM-SHA-256=[name=a,password=secret,iterations=1]",
            "SCRAM-SHA-256=[name=a,password=secret,iterations=20000]",
            "SCRAM-SHA-256=[name=a,saltedpassword=c2VjcmV0]",
            "SCRAM-SHA-256=[name=a,saltedpassword=c2VjcmV0,salt=N3E=]",
            "SCRAM-SHA-512=[name=a,saltedpassword=tEYlW3TzKxwsKJZwKSazurRPvGmsgKPpFpv+srzn7rI=,salt=N3E=]",
            "SCRAM-SHA-256=[name=a,password=secret,salt=x]",
            "SCRAM-SHA-256=[name=a,password=secret,more=b]",
            "SCRAM-SHA-256=[name=a,,password=secret]",
            "SCRAM-SHA-256=[name=a,password=,saltedpassword=c2VjcmV0,salt=N3E=]",
        ] {
            let error = scram_records(&[text.to_owned()], MetadataVersion::LATEST, no_password)
                .unwrap_err();
            assert!(!format!("{error:#}").contains("secret"), "{error:#}");
        }
        let old = scram_records(
            &["SCRAM-SHA-256=[name=a,password=b]".to_owned()],
            MetadataVersion(10),
            no_password,
        );
        assert!(old.is_err());
    }
}
