//! Randomness of the operating system, for seeds and ids.

use quorate_types::Rng;

/// A random number generator that is seeded by the operating system.
///
/// # Panics
/// If the operating system provides no randomness, in which case no id could be trusted.
pub fn os_seeded_rng() -> Rng {
    let seed = getrandom::u64().expect("the operating system provides randomness");
    Rng::new(seed)
}

/// Random bytes for keys.
///
/// # Panics
/// If the operating system provides no randomness, in which case no key would be secret.
pub fn os_random_bytes() -> [u8; 32] {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    bytes
}
