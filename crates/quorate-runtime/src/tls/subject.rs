//! Describes certificates: their validity, and their subject as Java formats it (RFC 2253), the
//! last part first.
//!
//! Example: `CN=alice,OU=people,O=quorate`. Attributes without a keyword in RFC 2253 are formatted
//! as numbers and hexadecimal values.

use std::fmt::Write;
use std::net::IpAddr;

use quorate_node::certificates::{CertificateStore, LoadedCertificate};
use quorate_types::WallTime;
use rustls::pki_types::CertificateDer;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::asn1::BmpString;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::time::Time;

/// The attributes that have a keyword.
const ATTRIBUTE_KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// The signed part of a certificate. As in rustls and Java, its serial number may have any length.
pub(super) type CertificateFields = TbsCertificateInner<Raw>;

pub(super) fn parse_fields(certificate: &CertificateDer<'_>) -> Option<CertificateFields> {
    Some(CertificateInner::<Raw>::from_der(certificate).ok()?.tbs_certificate().clone())
}

/// The subject of a certificate; `None` if it is empty or cannot be read.
pub fn certificate_subject(certificate: &CertificateDer<'_>) -> Option<String> {
    let mut parts: Vec<String> = parse_fields(certificate)?
        .subject()
        .iter_rdn()
        .map(|part| {
            let pairs: Vec<String> = part.iter().map(format_attribute).collect();
            pairs.join("+")
        })
        .collect();
    parts.reverse();
    (!parts.is_empty()).then(|| parts.join(","))
}

/// The description of a certificate, without a listener; `None` if it cannot be read.
pub(super) fn describe_certificate(
    certificate: &CertificateDer<'_>,
    store: CertificateStore,
    is_leaf: bool,
) -> Option<LoadedCertificate> {
    let fields = parse_fields(certificate)?;
    let wall_time = |time: Time| {
        WallTime(i64::try_from(time.to_unix_duration().as_millis()).unwrap_or(i64::MAX))
    };

    let extension = fields.get_extension::<SubjectAltName>().ok().flatten();
    let names = extension.iter().flat_map(|(_, names)| &names.0);

    // As OpenSSL prints it: without the zero byte that keeps the encoded number positive.
    let serial = match fields.serial_number().as_bytes() {
        [0, rest @ ..] if !rest.is_empty() => rest,
        all => all,
    };
    Some(LoadedCertificate {
        listener: None,
        store,
        subject: certificate_subject(certificate).unwrap_or_default(),
        alternative_names: names.map(format_alternative_name).collect(),
        is_leaf,
        serial: format_hex(serial),
        valid_from: wall_time(fields.validity().not_before),
        expires: wall_time(fields.validity().not_after),
    })
}

fn format_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().concat()
}

fn format_alternative_name(name: &GeneralName) -> String {
    let text = match name {
        GeneralName::DnsName(host) => Some(format!("DNS:{host}")),
        GeneralName::UniformResourceIdentifier(uri) => Some(format!("URI:{uri}")),
        GeneralName::Rfc822Name(address) => Some(format!("email:{address}")),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from));
            address.ok().map(|address| format!("IP:{address}"))
        }
        _ => None,
    };
    text.unwrap_or_else(|| format!("#{}", format_hex(&name.to_der().unwrap_or_default())))
}

fn format_attribute(pair: &AttributeTypeAndValue) -> String {
    let oid = pair.oid.to_string();
    let keyword = ATTRIBUTE_KEYWORDS.iter().find(|(number, _)| *number == oid);
    match (keyword, attribute_text(pair)) {
        (Some((_, keyword)), Some(text)) => format!("{keyword}={}", escape_attribute(&text)),
        (keyword, _) => {
            let name = keyword.map_or(&*oid, |(_, keyword)| keyword);
            let mut text = format!("{name}=#");
            for byte in pair.value.to_der().unwrap_or_default() {
                // Writing into a string does not fail.
                let _ = write!(text, "{byte:02x}");
            }
            text
        }
    }
}

/// The value, if it is text.
fn attribute_text(pair: &AttributeTypeAndValue) -> Option<String> {
    let value = &pair.value;
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            String::from_utf8(value.value().to_vec()).ok()
        }
        // Current releases of Java read Latin-1. The decoder of `der` accepts only ASCII.
        Tag::TeletexString => Some(value.value().iter().copied().map(char::from).collect()),
        Tag::BmpString => Some(value.decode_as::<BmpString>().ok()?.to_string()),
        _ => None,
    }
}

fn escape_attribute(text: &str) -> String {
    // Java escapes these two only at the ends of a value.
    const PADDING: [char; 2] = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(PADDING).len()..text.trim_end_matches(PADDING).len();

    let mut escaped = String::with_capacity(text.len());
    for (index, letter) in text.char_indices() {
        if letter == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if !inner.contains(&index) || ",=+<>#;\"\\".contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_teletex_string_is_latin_1() {
        let pair = AttributeTypeAndValue::from_der(b"\x30\x0b\x06\x03\x55\x04\x03\x14\x04J\xf6rg");
        assert_eq!(format_attribute(&pair.unwrap()), "CN=Jörg");
    }
}
