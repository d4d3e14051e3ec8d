//! Recognizes the subject of a certificate in a form that is never a principal.
//!
//! The principal of a certificate is its subject as Java formats it, such as
//! `CN=billing,O=Example,C=GB`. openssl and keytool print other spaces, keywords and escapes, and
//! often the opposite order. Any order is that of some certificate, so a wrong text cannot be
//! corrected without the certificate.

/// Java's keywords, and the object identifiers that they stand for.
const KEYWORDS: [(&str, &str); 9] = [
    ("CN", "2.5.4.3"),
    ("C", "2.5.4.6"),
    ("L", "2.5.4.7"),
    ("ST", "2.5.4.8"),
    ("STREET", "2.5.4.9"),
    ("O", "2.5.4.10"),
    ("OU", "2.5.4.11"),
    ("DC", "0.9.2342.19200300.100.1.25"),
    ("UID", "0.9.2342.19200300.100.1.1"),
];

/// Words that other tools print before an equals sign, in any case.
const OTHER_KEYWORDS: [&str; 8] = [
    "subject",
    "commonName",
    "countryName",
    "organizationName",
    "organizationalUnitName",
    "domainComponent",
    "emailAddress",
    "serialNumber",
];

/// The tags of the string types, whose values Java prints as text behind a keyword.
const STRING_TAGS: [&str; 5] = ["0c", "13", "14", "16", "1e"];

pub(super) const PRINT_PRINCIPAL: &str =
    "`quorate acls principal FILE` prints the principal of a certificate";

/// A subject in a form that no client has as its principal.
#[derive(Debug, thiserror::Error)]
#[error(
    "no client has the principal User:{name}, which is not how Kafka writes the subject of a \
     certificate; {PRINT_PRINCIPAL}"
)]
#[non_exhaustive]
pub struct MisspeltSubject {
    name: String,
}

/// Checks the name of a user, if that name looks like the subject of a certificate.
///
/// # Errors
/// If Java formats no subject in this way.
pub fn check_subject(name: &str) -> Result<(), MisspeltSubject> {
    // A mapping rule may have removed the first keyword, as in `billing,O=Example`.
    let attributes = split_attributes(name);
    let rest = attributes.iter().skip_while(|attribute| !attribute.contains('='));
    if has_keyword(name) && !rest.copied().all(is_attribute) {
        return Err(MisspeltSubject { name: name.to_owned() });
    }
    Ok(())
}

/// Whether the type of an attribute stands before an equals sign. The name of a SASL user, such as
/// `tenant=a`, is no subject.
fn has_keyword(name: &str) -> bool {
    name.match_indices('=').any(|(position, _)| {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '.';
        let word = name[..position].trim_end().rsplit(is_separator).next().unwrap_or_default();

        let mut keywords = KEYWORDS.iter().map(|(keyword, _)| keyword).chain(&OTHER_KEYWORDS);
        keywords.any(|keyword| keyword.eq_ignore_ascii_case(word)) || is_object_identifier(word)
    })
}

fn is_object_identifier(text: &str) -> bool {
    text.contains('.') && text.split('.').all(|number| number.parse::<u128>().is_ok())
}

/// Splits at each comma and plus sign that is not escaped.
fn split_attributes(name: &str) -> Vec<&str> {
    let mut is_escaped = false;
    let is_separator = |letter: char| {
        let separates = !is_escaped && matches!(letter, ',' | '+');
        is_escaped = !is_escaped && letter == '\\';
        separates
    };
    name.split(is_separator).collect()
}

fn is_attribute(attribute: &str) -> bool {
    let Some((kind, value)) = attribute.split_once('=') else { return false };
    let is_keyword = KEYWORDS.iter().any(|(keyword, _)| *keyword == kind);
    let Some(digits) = value.strip_prefix('#') else {
        return is_keyword && is_escaped_text(value);
    };

    // Any other value is its encoding in hexadecimal digits, which begins with its tag.
    let is_hex = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if is_keyword {
        is_hex && !STRING_TAGS.iter().any(|tag| digits.starts_with(tag))
    } else {
        is_hex && is_object_identifier(kind) && KEYWORDS.iter().all(|(_, oid)| *oid != kind)
    }
}

/// Whether exactly those characters of a value are escaped that Java escapes.
fn is_escaped_text(value: &str) -> bool {
    const SPECIAL: &str = ",=+<>#;\"\\";
    const PADDING: [char; 2] = [' ', '\r'];

    let mut letters = value.chars();
    while let Some(letter) = letters.next() {
        let is_valid = match letter {
            '\\' => match letters.next() {
                Some('0') => letters.next() == Some('0'),
                Some(escaped) => SPECIAL.contains(escaped) || PADDING.contains(&escaped),
                None => false,
            },
            _ if PADDING.contains(&letter) => {
                !value.starts_with(letter) && !letters.as_str().is_empty()
            }
            _ => !SPECIAL.contains(letter),
        };
        if !is_valid {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subjects_that_java_formats_pass() {
        for name in [
            "CN=billing,O=Example Inc.,C=GB",
            "C=GB,O=Example,CN=billing",
            "CN=*.example.com",
            "CN=a+UID=b,DC=example",
            "CN=a/b,O=",
            r#"CN=\ \#Jörg\+\=\<\>\;\"\\\,\ ,2.5.4.5=#130137,DC=org"#,
            r"CN=a\00b\\,O=c",
            "CN=#03020007",
        ] {
            assert!(check_subject(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn a_subject_with_other_escapes_or_separators_is_refused() {
        for name in [
            "CN=a=b",
            "CN=a#1",
            "CN= a",
            "CN=a,",
            "CN=a + UID=b",
            r"CN=a\",
            r"CN=J\xC3\xB6rg",
            "CN=a,E=a@b.c",
            "CN=a,OID.2.5.4.97=b",
            "2.5.4.5=7,CN=a",
            "cn=a,O=b",
        ] {
            assert!(check_subject(name).is_err(), "{name}");
        }
    }
}
