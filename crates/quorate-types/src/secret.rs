//! Passwords and keys in memory.

use std::fmt;

use zeroize::Zeroizing;

/// A password or a key. The debug output hides it, and its memory is overwritten when it is
/// dropped.
///
/// `==` is for comparing configurations. The comparison takes longer the more characters match, so
/// it must not check what a client has sent; `quorate-sasl` does that in constant time.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps a password.
    pub fn new(password: impl Into<String>) -> Secret {
        Secret(Zeroizing::new(password.into()))
    }

    /// The password as plain text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
