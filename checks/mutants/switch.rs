//! The switch of the mutants. `checks/mutants/run` adds this module to its scratch copy of
//! `quorate-types`.

use std::sync::LazyLock;

static ENABLED: LazyLock<String> =
    LazyLock::new(|| std::env::var("QUORATE_MUTANT").unwrap_or_default());

/// Whether this process runs with the mutant of that name.
pub fn mutant(name: &str) -> bool {
    *ENABLED == name
}
