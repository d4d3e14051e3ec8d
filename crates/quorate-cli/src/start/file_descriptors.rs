//! The limit on file descriptors. Each connection needs one, and so do the controller's files.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Descriptors that are reserved for files, for connections to other nodes, and for the HTTP
/// listener.
const RESERVED: u64 = 128 + quorate_runtime::http::MAX_CONNECTIONS as u64;

/// Raises the process's limit to the maximum, as Java does. Returns how many descriptors accepted
/// connections may use.
pub fn raise_descriptor_limit() -> usize {
    let Ok((current, max)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return usize::MAX;
    };
    let limit = match setrlimit(Resource::RLIMIT_NOFILE, max, max) {
        Ok(()) => max,
        // Some systems reject the maximum that they report.
        Err(_) => current,
    };
    usize::try_from(limit - RESERVED.min(limit / 2)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_and_some_descriptors_are_reserved() {
        let (_, max) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let usable = raise_descriptor_limit();
        let (current, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(current, max);
        assert!(usable > 0 && (usable as u64) < current);
    }
}
