//! Properties files: the syntax, the values of all keys, listeners, voters, JAAS, inline keys and
//! certificates, and `meta.properties`. Any input is accepted or refused without a panic.

use std::path::Path;

use quorate_storage::MetaProperties;
use quorate_storage::properties::{Property, parse_properties};
use quorate_types::WallTime;

/// Checks one input.
pub fn check(data: &[u8]) {
    // Version 0 may lack the ids. Files are written in version 1, which needs them.
    if let Ok(meta) = MetaProperties::decode(data)
        && meta.cluster_id.is_some()
        && meta.node.is_some()
    {
        assert_eq!(MetaProperties::decode(&meta.encode(WallTime(0))), Ok(meta));
    }

    if parse_properties(data).is_ok_and(|properties| properties.iter().any(causes_io)) {
        return;
    }
    let _ = quorate_cli::validate_config(Path::new("fuzz.properties"), data);
}

/// Whether a setting makes the validation read a file or ask a name server. A fuzzer must not
/// choose those.
fn causes_io(Property { key, value, .. }: &Property) -> bool {
    key.ends_with("store.location")
        || key.ends_with("max.connections.per.ip.overrides")
        || value.contains("FileConfigProvider")
        || value.contains("DirectoryConfigProvider")
}
