//! The results of audited requests, from the error codes in their responses.

use std::fmt;

use quorate_types::ErrorCode;

/// The result of a request for one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuditResult {
    /// The change is committed.
    Succeeded,
    /// The controller has lost its leadership, stopped, or timed out before the commit. The change
    /// may have taken effect, or may still do so.
    Unknown,
    /// The client lacks a permission, or a policy forbids the change. Nothing was changed.
    Denied(ErrorCode),
    /// The request was rejected for another reason. Nothing was changed.
    Failed(ErrorCode),
}

impl AuditResult {
    /// `None` if the client has only asked the wrong controller.
    pub(super) fn from_error_code(code: ErrorCode) -> Option<AuditResult> {
        match code {
            ErrorCode::None => Some(AuditResult::Succeeded),
            ErrorCode::NotController | ErrorCode::NotLeaderOrFollower => None,
            ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
            | ErrorCode::DelegationTokenAuthorizationFailed
            | ErrorCode::DelegationTokenOwnerMismatch
            | ErrorCode::TopicDeletionDisabled
            | ErrorCode::PolicyViolation => Some(AuditResult::Denied(code)),
            _ => Some(AuditResult::Failed(code)),
        }
    }

    /// `succeeded`, `unknown`, `denied` or `failed`.
    pub fn name(self) -> &'static str {
        match self {
            AuditResult::Succeeded => "succeeded",
            AuditResult::Unknown => "unknown",
            AuditResult::Denied(_) => "denied",
            AuditResult::Failed(_) => "failed",
        }
    }

    /// The error with which the request was rejected.
    pub fn error(self) -> Option<ErrorCode> {
        match self {
            AuditResult::Succeeded | AuditResult::Unknown => None,
            AuditResult::Denied(error) | AuditResult::Failed(error) => Some(error),
        }
    }
}

/// How many items of a request have each result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ResultCounts {
    pub(super) succeeded: usize,
    pub(super) unknown: usize,
    pub(super) denied: usize,
    pub(super) failed: usize,
}

impl ResultCounts {
    pub(super) fn add_result(&mut self, result: Option<AuditResult>) {
        match result {
            Some(AuditResult::Succeeded) => self.succeeded += 1,
            Some(AuditResult::Unknown) => self.unknown += 1,
            Some(AuditResult::Denied(_)) => self.denied += 1,
            Some(AuditResult::Failed(_)) => self.failed += 1,
            None => {}
        }
    }

    pub(super) fn changes(self) -> usize {
        self.succeeded + self.unknown
    }

    pub(super) fn rejections(self) -> usize {
        self.denied + self.failed
    }

    pub(super) fn total(self) -> usize {
        self.changes() + self.rejections()
    }
}

impl fmt::Display for ResultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            (self.succeeded, "succeeded"),
            (self.unknown, "unknown"),
            (self.denied, "denied"),
            (self.failed, "failed"),
        ];
        let mut separator = "";
        for (count, name) in counts.into_iter().filter(|(count, _)| *count > 0) {
            write!(f, "{separator}{count} {name}")?;
            separator = ", ";
        }
        Ok(())
    }
}
