//! Recognizes principals and names that can never match, because they are misspelt.
//!
//! Authorizers compare letter by letter, so a denial for `"User:bob"` with its quotes denies
//! nothing. CreateAcls stores any text, as in Kafka, because the plugins of stock brokers may give
//! that text a meaning. These checks are for settings and commands.

use quorate_metadata::authorizer::Principal;

use super::subject_form::{PRINT_PRINCIPAL, check_subject};

/// A principal that no client can have.
#[derive(Debug, thiserror::Error)]
#[error(
    "no client has the principal {text:?}; write User:{meant} for one principal, without quotes or spaces{advice}"
)]
#[non_exhaustive]
pub struct MisspeltPrincipal {
    text: String,
    meant: String,
    advice: String,
}

/// Whether a name has the quotes, spaces or invisible characters that files and scripts leave.
pub fn has_stray_characters(name: &str) -> bool {
    name != name.trim()
        || name.starts_with(['"', '\'', '‘', '“'])
        || name.contains(|letter: char| {
            letter.is_control() || matches!(letter, '\u{200b}' | '\u{feff}')
        })
}

/// Checks that a client can have this principal. Plugins of stock brokers may use other types than
/// `User`.
///
/// # Errors
/// If no client can.
pub fn check_principal(principal: &Principal) -> Result<(), MisspeltPrincipal> {
    let Principal { kind, name } = principal;
    let is_misspelt = |part: &str| part.is_empty() || has_stray_characters(part);
    let is_list = [",User:", ";User:", " User:", "|User:"].iter().any(|next| name.contains(next));
    let has_wrong_case = kind != "User" && kind.eq_ignore_ascii_case("User");
    if !kind.is_ascii() || is_misspelt(kind) || is_misspelt(name) || is_list || has_wrong_case {
        let is_unclear = is_misspelt(name) || is_list || check_subject(name).is_err();
        let name = if is_unclear { "NAME" } else { name };
        let meant = name.trim_end_matches(['"', '\'']).to_owned();
        let advice = if principal.name.contains('=') {
            format!(" ({PRINT_PRINCIPAL})")
        } else {
            String::new()
        };
        return Err(MisspeltPrincipal { text: principal.to_string(), meant, advice });
    }
    Ok(())
}
