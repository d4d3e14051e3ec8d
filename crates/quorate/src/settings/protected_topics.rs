//! Reads `quorate.protected.topics`.
//!
//! Nobody notices a pattern that protects nothing until a topic is gone. So a pattern is refused if
//! any of its alternatives can never match the name of a topic.

use quorate_controller::ProtectedTopics;
use quorate_metadata::check_topic_name;
use regex_syntax::hir::{Class, ClassUnicode, Hir, HirKind, Look};

use super::config_providers::compile_name_pattern;
use super::{Settings, SettingsError};

pub(super) fn read_protected_topics(
    settings: &Settings,
) -> Result<Option<ProtectedTopics>, SettingsError> {
    let Some(pattern) = settings.text_value(ProtectedTopics::KEY) else {
        return Ok(None);
    };
    let invalid = |problem: &str| settings.setting_error(ProtectedTopics::KEY, problem);

    if pattern.contains(['"', '\'']) {
        return Err(invalid("remove the quotes, which would be a part of the names"));
    }

    // No topic has a comma in its name, so a list would silently protect nothing.
    let outside_braces = |part: &str| part.split('{').next().unwrap_or_default().contains(',');
    if pattern.split('}').any(outside_braces) {
        return Err(invalid("it is a regular expression, not a list; separate names with |"));
    }

    // A list in brackets, as a template prints it, is a class that matches a single character.
    if pattern.trim().strip_circumfix('[', ']').is_some_and(|inner| !inner.contains(']')) {
        return Err(invalid("remove the brackets, which match only names of one character"));
    }

    // As a regular expression, the glob `payments*` does not match `payments.eu`.
    if let Some(star) = find_glob_star(pattern) {
        let (before, after) = pattern.split_at(star);
        return Err(invalid(&format!(
            "it is a regular expression, in which * only repeats the character before it; write {before}.{after}"
        )));
    }

    let names = compile_name_pattern(pattern).map_err(|problem| invalid(&problem))?;
    let parsed = regex_syntax::parse(pattern).map_err(|error| invalid(&error.to_string()))?;
    if parsed.properties().maximum_len() == Some(0) {
        return Err(invalid("it matches no name; to protect no topic, remove the setting"));
    }
    check_can_match(&parsed).map_err(|problem| invalid(&problem))?;
    Ok(Some(ProtectedTopics::new(pattern, move |topic| names.is_match(topic))))
}

/// The position of the first `*` after a plain character of a name. A class such as `\d` is not
/// plain.
fn find_glob_star(pattern: &str) -> Option<usize> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    pattern.match_indices('*').map(|(star, _)| star).find(|star| {
        pattern[..*star].strip_suffix(is_plain).is_some_and(|rest| !rest.ends_with('\\'))
    })
}

/// Checks that each part of a pattern can match a part of a topic's name. The parser limits the
/// depth of the recursion.
fn check_can_match(pattern: &Hir) -> Result<(), String> {
    let min_length = |part: &Hir| part.properties().minimum_len().unwrap_or(0);
    let is_allowed = |letter: &char| check_topic_name(&format!("a{letter}")).is_ok();
    let refuse = |letter: char| {
        Err(format!("no topic has {letter:?} in its name; separate names with | and no spaces"))
    };
    check_topic_name(&"a".repeat(min_length(pattern).clamp(1, 256)))
        .map_err(|_| "it requires a longer name than a topic can have")?;

    match pattern.kind() {
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            text.chars().find(|letter| !is_allowed(letter)).map_or(Ok(()), refuse)
        }
        HirKind::Class(class) => {
            let class = match class {
                Class::Unicode(class) => class.clone(),
                Class::Bytes(class) => class.to_unicode_class().unwrap_or_else(ClassUnicode::empty),
            };
            let mut ascii = class.iter().flat_map(|range| range.start()..=range.end().min('z'));
            if ascii.any(|letter| is_allowed(&letter)) {
                return Ok(());
            }
            refuse(class.iter().next().map_or('\0', |range| range.start()))
        }

        // An optional character, as in `orders\s*`, hides no name.
        HirKind::Repetition(optional)
            if optional.min == 0
                && optional.sub.kind().subs().is_empty()
                && min_length(&optional.sub) == 1 =>
        {
            Ok(())
        }

        HirKind::Concat(parts) => {
            for (at, part) in parts.iter().enumerate() {
                let needs_text = |others: &[Hir]| others.iter().any(|other| min_length(other) > 0);
                let anchors = part.properties();
                if anchors.look_set_prefix().contains(Look::Start) && needs_text(&parts[..at])
                    || anchors.look_set_suffix().contains(Look::End) && needs_text(&parts[at + 1..])
                {
                    return Err(
                        "^ matches only at the start of a name, and $ only at its end".into()
                    );
                }
            }
            parts.iter().try_for_each(check_can_match)
        }
        other => other.subs().iter().try_for_each(check_can_match),
    }
}
