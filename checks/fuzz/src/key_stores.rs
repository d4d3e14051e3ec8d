//! Key stores in the formats JKS and PKCS#12, which the crates `jks` and `p12-keystore` parse. A
//! running controller reloads these files, so no content may cause a panic.

use std::fs;

use quorate::settings::{SettingsError, load_client_security};
use sha1::{Digest, Sha1};

/// The password of all seeds.
const PASSWORD: &str = "store-secret";

const AUTHORITY: &[u8] = include_bytes!("../../../crates/quorate-runtime/tests/data/tls/ca.pem");

/// Reads `data` as a JKS file, with a correct checksum in place of its last bytes. Otherwise no
/// changed file would reach the decryption of its key.
pub fn check_jks(data: &[u8]) {
    let data = with_jks_checksum(data);
    let _ = read("keystore", "JKS", &data);
    let _ = read("truststore", "JKS", &data);
}

/// Reads `data` as a PKCS#12 file. Its checksum is optional, and some seeds have none.
pub fn check_pkcs12(data: &[u8]) {
    let _ = read("keystore", "PKCS12", data);
    let _ = read("truststore", "PKCS12", data);
}

/// Replaces the checksum at the end of a JKS file.
pub fn with_jks_checksum(data: &[u8]) -> Vec<u8> {
    let content = &data[..data.len().saturating_sub(Sha1::output_size())];
    let password = Vec::from_iter(PASSWORD.encode_utf16().flat_map(u16::to_be_bytes));
    let checksum = Sha1::digest([&password[..], b"Mighty Aphrodite", content].concat());
    [content, &checksum[..]].concat()
}

/// Loads the settings of a client whose `keystore` or `truststore` has this content.
///
/// # Errors
/// If the store is refused.
pub fn read(store: &str, format: &str, data: &[u8]) -> Result<(), SettingsError> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let write = |name, content: &[u8]| {
        let path = directory.path().join(name);
        fs::write(&path, content).expect("a temporary file");
        path
    };

    let mut properties = format!(
        "security.protocol=SSL\nssl.{store}.type={format}\nssl.{store}.password={PASSWORD}\n\
         ssl.{store}.location={}\n",
        write("store", data).display()
    );

    // A client reads its key store only if it has a trust store.
    if store == "keystore" {
        let path = write("authority.pem", AUTHORITY);
        properties +=
            &format!("ssl.truststore.type=PEM\nssl.truststore.location={}\n", path.display());
    }
    load_client_security(&write("client.properties", properties.as_bytes())).map(drop)
}
