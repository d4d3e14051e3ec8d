//! Refuses keys whose spelling would silently switch a protection off.
//!
//! An unknown key causes only a warning, because plugins have keys of their own. That is too little
//! if the key was meant to close something that is open by default.

use quorate_controller::ProtectedTopics;

use super::{Settings, SettingsError, environment};

const PROTOCOL_MAP: &str = "listener.security.protocol.map";

/// The protections that are off by default, and that a listener can set for itself.
const LISTENER_PROTECTIONS: [&str; 2] = ["ssl.client.auth", "ssl.principal.mapping.rules"];

/// The other protections that are off by default.
const NODE_PROTECTIONS: [&str; 4] =
    [ProtectedTopics::KEY, PROTOCOL_MAP, "authorizer.class.name", "delete.topic.enable"];

/// A key with at most this many wrong letters counts as misspelt.
const MAX_WRONG_LETTERS: usize = 2;

/// The UTF-8 byte order mark, read as Latin-1.
const BYTE_ORDER_MARK: &str = "\u{ef}\u{bb}\u{bf}";

/// Checks that no key is behind a byte order mark, and that no protection is misspelt.
pub(super) fn check_hidden_keys(settings: &Settings) -> Result<(), SettingsError> {
    let mut protections =
        Vec::from_iter(NODE_PROTECTIONS.into_iter().chain(LISTENER_PROTECTIONS).map(str::to_owned));
    for (listener, _) in
        settings.list_value(PROTOCOL_MAP).iter().filter_map(|pair| pair.rsplit_once(':'))
    {
        let listener = settings.for_listener(listener.trim());
        protections.extend(LISTENER_PROTECTIONS.map(|key| listener.listener_key(key)));
    }

    for (key, entry) in settings.entries.iter().filter(|(key, _)| !protections.contains(key)) {
        // The message has no value, which may be a secret.
        let refuse = |problem: &str| {
            Err(SettingsError::new(format!("{}: {problem}", settings.setting_location(key))))
        };

        // Java reads the mark as a part of the first key, or as the key of an indented line. A mark
        // before a comment or an empty line hides nothing.
        if let Some(rest) = key.strip_prefix(BYTE_ORDER_MARK) {
            let line = if rest.is_empty() { &entry.value } else { rest };
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            return refuse(
                "the line begins with a byte order mark; save the file without it, as ASCII",
            );
        }

        let distance = |known: &String| strsim::levenshtein(&letters(key), &letters(known));
        let nearest = protections.iter().min_by_key(|known| distance(known));
        if let Some(known) = nearest.filter(|known| distance(known) <= max_wrong_letters(key)) {
            let meant = match settings.is_from_environment() {
                true => environment::variable_of_key(known),
                false => known.clone(),
            };
            return refuse(&format!(
                "the key {key:?} would protect nothing; did you mean {meant}?"
            ));
        }
    }
    Ok(())
}

/// A well-formed key may be for a listener of other nodes that share the file. Short and numbered
/// names, such as `mtls` and `tls`, are often one letter apart.
fn max_wrong_letters(key: &str) -> usize {
    let listener = LISTENER_PROTECTIONS
        .iter()
        .find_map(|protection| key.strip_prefix("listener.name.")?.strip_suffix(protection));
    listener.map_or(MAX_WRONG_LETTERS, |name| {
        usize::from(name.len() > 8 && !name.contains(|letter: char| letter.is_ascii_digit()))
    })
}

/// A key without its case, its separators, and any quotes or invisible characters.
fn letters(key: &str) -> String {
    key.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}
