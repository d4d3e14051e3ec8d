//! What can be wrong with the DNS lookup of a host name.

/// What is wrong with the DNS lookup of a host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LookupProblem {
    /// The lookup takes more than a second. The host itself may be healthy.
    Slow,
    /// The lookup has ended without a response of a name server. The host itself may be healthy.
    Failed,
    /// A name server has responded that the host has no address.
    UnknownHost,
}

impl LookupProblem {
    /// Describes the problem for an operator, for example "the DNS lookup of one.example.com finds
    /// no address".
    pub fn describe(self, host: &str) -> String {
        let predicate = match self {
            LookupProblem::Slow => "is slow (more than 1 s)",
            LookupProblem::Failed => "fails (no name server gives a result)",
            LookupProblem::UnknownHost => "finds no address",
        };
        format!("the DNS lookup of {host} {predicate}")
    }
}
