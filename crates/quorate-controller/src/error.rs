//! Errors of single items of a request.

use quorate_engine::EarlyReturn;
use quorate_metadata::{PartitionId, TableError};
use quorate_types::__private::shorten;
use quorate_types::ErrorCode;

/// The maximum length of a message. Messages can contain long names from the request, but strings
/// in older responses have at most 32767 bytes.
const MAX_ERROR_MESSAGE_BYTES: usize = 8 * 1024;

/// An error code with a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}{}{}", if message.is_some() { ": " } else { "" }, message.as_deref().unwrap_or(""))]
pub struct ApiError {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// The explanation; `None` if the code is sufficient.
    pub message: Option<String>,
}

impl ApiError {
    /// An error with a message, which is truncated if it is very long.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        let mut message = message.into();
        if message.len() > MAX_ERROR_MESSAGE_BYTES {
            message = shorten(&message, MAX_ERROR_MESSAGE_BYTES).into_owned();
        }
        ApiError { code, message: Some(message) }
    }

    /// An error with Kafka's default message for the code. In contrast, `ApiError::from(code)` has
    /// no message.
    pub(crate) fn with_default_message(code: ErrorCode) -> ApiError {
        ApiError::new(code, code.message())
    }

    /// The same error, with a message that begins with the partition that the error is about.
    pub(crate) fn for_partition(self, id: PartitionId) -> ApiError {
        let reason = self.message.as_deref().unwrap_or(self.code.message());
        ApiError::new(self.code, format!("partition {id}: {reason}"))
    }
}

/// An error without a message.
impl From<ErrorCode> for ApiError {
    fn from(code: ErrorCode) -> ApiError {
        ApiError { code, message: None }
    }
}

/// The error of a manager that cannot read or write an entry.
impl From<TableError> for ApiError {
    fn from(error: TableError) -> ApiError {
        let code = match error {
            TableError::Unreadable { .. } => ErrorCode::UnknownServerError,
            _ => ErrorCode::InvalidRequest,
        };
        ApiError::new(code, error.to_string())
    }
}

/// Why the handling of an item has ended. An item is one topic of a request, for example, or a
/// command of a [`ControllerExtension`](crate::extension::ControllerExtension).
#[derive(Debug, thiserror::Error)]
pub enum ItemError {
    /// The item is rejected. The other items continue.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The whole proposal ends here, because it failed or continues in a later step. Pass this
    /// error on with `?`. The engine knows the reason, and reports it.
    #[error(transparent)]
    Aborted(#[from] EarlyReturn),
}

impl ItemError {
    /// Separates the result of an item from the end of the whole proposal.
    ///
    /// # Errors
    /// The [`EarlyReturn`], which the caller passes on with `?`.
    pub(crate) fn separate<T>(
        result: Result<T, ItemError>,
    ) -> Result<Result<T, ApiError>, EarlyReturn> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(ItemError::Api(error)) => Ok(Err(error)),
            Err(ItemError::Aborted(halt)) => Err(halt),
        }
    }
}

impl From<ErrorCode> for ItemError {
    fn from(code: ErrorCode) -> ItemError {
        ItemError::Api(code.into())
    }
}

/// Converts the result of one item of a request, such as a topic, to the error code and the message
/// in its response.
///
/// # Errors
/// The [`EarlyReturn`], which the caller passes on with `?`.
pub(crate) fn error_code_and_message(
    result: Result<(), ItemError>,
) -> Result<(ErrorCode, Option<String>), EarlyReturn> {
    Ok(match ItemError::separate(result)? {
        Ok(()) => (ErrorCode::None, None),
        Err(error) => (error.code, error.message),
    })
}

/// The error of a policy or a user's manager. Clients would read an error without an error code as
/// a success, so such an error becomes POLICY_VIOLATION.
pub(crate) fn policy_error(error: ApiError) -> ApiError {
    let code = match error.code {
        ErrorCode::None => ErrorCode::PolicyViolation,
        code => code,
    };
    ApiError { code, ..error }
}
