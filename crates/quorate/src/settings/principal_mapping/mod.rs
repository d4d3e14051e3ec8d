//! Kafka's `ssl.principal.mapping.rules`, which derive the name of a principal from the subject of
//! a certificate.
//!
//! For example, `RULE:^CN=([^,]+),OU=ops$/$1/L,DEFAULT` maps `CN=Alice,OU=ops` to `alice`, and
//! leaves other subjects as they are. The first rule whose pattern matches the whole subject
//! applies.
//!
//! The result decides who is a super user, so it is either Kafka's result or a refusal. A rule that
//! might behave differently in Java is an error of the configuration, and a subject that might is
//! not mapped.

mod pattern;

use quorate_config::java;
use regex_automata::Input;
use regex_automata::nfa::thompson::pikevm::PikeVM;

use self::pattern::JavaPattern;
use super::SettingsError;

/// The replacement can take quadratic time, on the thread that performs all handshakes of a
/// listener.
const MAX_SUBJECT_BYTES: usize = 4096;

/// The rules of a listener.
pub(super) struct SslPrincipalMapper {
    rules: Vec<Rule>,
    /// Whether `DEFAULT` follows the rules.
    has_default: bool,
}

struct Rule {
    whole: PikeVM,
    anywhere: PikeVM,
    replacement: Vec<ReplacementPart>,
    case: LetterCase,
}

enum ReplacementPart {
    Letter(char),
    /// The index of a group in the translated pattern.
    Group(usize),
}

enum LetterCase {
    Unchanged,
    Lower,
    Upper,
}

#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error(
        "expected DEFAULT, or RULE:pattern/replacement/ with an optional L or U; separate rules with commas, and put \
         a backslash before any other slash"
    )]
    Malformed,
    #[error(
        "the pattern is not a valid regular expression; in a properties file, write each backslash twice"
    )]
    InvalidPattern,
    #[error(
        "{0} is not supported, because the result could differ from Java's; rewrite the rule with the \
         constructs that docs/compatibility.md lists"
    )]
    Unsupported(&'static str),
}

impl SslPrincipalMapper {
    pub(super) fn parse(mut text: &str) -> Result<SslPrincipalMapper, SettingsError> {
        let mut mapper = SslPrincipalMapper { rules: Vec::new(), has_default: false };
        for number in 1.. {
            text = text
                .trim_start_matches(|letter: char| letter == ',' || letter.is_ascii_whitespace());
            if text.is_empty() {
                break;
            }
            text = mapper
                .parse_rule(text)
                .map_err(|error| SettingsError::new(format!("rule {number}: {error}")))?;
        }
        Ok(mapper)
    }

    /// Adds the rule at the start of the text, and returns the remaining text.
    fn parse_rule<'a>(&mut self, text: &'a str) -> Result<&'a str, RuleError> {
        let Some(text) = text.strip_prefix("RULE:") else {
            let (word, rest) = text.split_once(',').unwrap_or((text, ""));
            if word.trim_ascii_end() != "DEFAULT" {
                return Err(RuleError::Malformed);
            }
            self.has_default = true;
            return Ok(rest);
        };

        // A comma ends the rule only after the second slash.
        let (pattern, text) = split_at_slash(text)?;
        let (replacement, text) = split_at_slash(text)?;
        let (flag, rest) = text.split_once(',').unwrap_or((text, ""));
        let case = match flag.trim_ascii_end() {
            "" => LetterCase::Unchanged,
            "L" => LetterCase::Lower,
            "U" => LetterCase::Upper,
            _ => return Err(RuleError::Malformed),
        };

        let rule = Rule::new(pattern, replacement, case)?;
        if !self.has_default {
            self.rules.push(rule);
        }
        Ok(rest)
    }

    /// The name of the principal; `None` if the client must be rejected.
    pub(super) fn principal_name(&self, subject: &str) -> Option<String> {
        // Skipping the rules would let such a subject reach `DEFAULT`, and escape the ACLs that
        // deny its real name.
        if !self.rules.is_empty()
            && (subject.len() > MAX_SUBJECT_BYTES || subject.contains(is_special_in_java))
        {
            return None;
        }

        match self
            .rules
            .iter()
            .find(|rule| rule.whole.is_match(&mut rule.whole.create_cache(), subject))
        {
            Some(rule) => rule.apply(subject),
            None => self.has_default.then(|| subject.to_owned()),
        }
    }
}

impl Rule {
    fn new(pattern: &str, replacement: &str, case: LetterCase) -> Result<Rule, RuleError> {
        if !java::is_java_pattern(pattern) {
            return Err(RuleError::InvalidPattern);
        }
        if pattern.contains(is_special_in_java) || replacement.contains(is_special_in_java) {
            return Err(RuleError::Unsupported("a line break or a character above U+FFFF"));
        }

        let pattern = JavaPattern::translate(pattern)?;
        Ok(Rule {
            whole: pattern.compile_whole()?,
            anywhere: pattern.compile_anywhere()?,
            replacement: parse_replacement(replacement, &pattern)?,
            case,
        })
    }

    fn apply(&self, subject: &str) -> Option<String> {
        let name = self.replace_all(subject);
        match self.case {
            LetterCase::Unchanged => Some(name),
            // A sigma has another small form at the end of a word, and Java has its own definition
            // of a word.
            LetterCase::Lower if name.contains('Σ') => None,
            LetterCase::Lower => Some(name.to_lowercase()),
            LetterCase::Upper => Some(name.to_uppercase()),
        }
    }

    /// Kafka does not use the match of the whole subject. It searches again, and replaces every
    /// match. Unlike Rust's iterators, Java also finds an empty match right after another match, so
    /// `RULE:.*/a/` yields `aa`.
    fn replace_all(&self, subject: &str) -> String {
        let mut cache = self.anywhere.create_cache();
        let mut groups = self.anywhere.create_captures();
        let mut name = String::new();
        let mut copied_end = 0;
        let mut search_start = 0;

        while search_start <= subject.len() {
            self.anywhere.captures(
                &mut cache,
                Input::new(subject).range(search_start..),
                &mut groups,
            );
            let Some(found) = groups.get_match() else {
                break;
            };

            name.push_str(&subject[copied_end..found.start()]);
            for part in &self.replacement {
                match *part {
                    ReplacementPart::Letter(letter) => name.push(letter),
                    ReplacementPart::Group(index) => {
                        name.extend(groups.get_group(index).map(|span| &subject[span]))
                    }
                }
            }

            copied_end = found.end();
            search_start = found.end();
            if found.is_empty() {
                search_start += subject[copied_end..].chars().next().map_or(1, char::len_utf8);
            }
        }
        name + &subject[copied_end..]
    }
}

/// Java's `.` and `$` make exceptions for line breaks, and Java can start a match in the middle of
/// a surrogate pair.
fn is_special_in_java(letter: char) -> bool {
    matches!(letter, '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}' | '\u{10000}'..)
}

/// Splits at the first slash that is not escaped.
fn split_at_slash(text: &str) -> Result<(&str, &str), RuleError> {
    let mut is_escaped = false;
    for (at, letter) in text.char_indices() {
        if letter == '/' && !is_escaped {
            return Ok((&text[..at], &text[at + 1..]));
        }
        is_escaped = letter == '\\' && !is_escaped;
    }
    Err(RuleError::Malformed)
}

fn parse_replacement(text: &str, pattern: &JavaPattern) -> Result<Vec<ReplacementPart>, RuleError> {
    let mut parts = Vec::new();
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        parts.push(match letter {
            '$' => {
                let digits: String =
                    std::iter::from_fn(|| letters.next_if(char::is_ascii_digit)).collect();
                ReplacementPart::Group(pattern.group_index(&digits)?)
            }
            '\\' => match letters.next().ok_or(RuleError::Malformed)? {
                // Kafka looks for references without regard to the backslash, and may add a second
                // one.
                '$' if letters.peek().is_some_and(char::is_ascii_digit) => {
                    return Err(RuleError::Unsupported("an escaped $ before a digit"));
                }
                escaped => ReplacementPart::Letter(escaped),
            },
            letter => ReplacementPart::Letter(letter),
        });
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `checks/interop/scripts/PrincipalVerdicts.java` writes this file, and describes its columns.
    const VERDICTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/principals.tsv");

    #[test]
    fn principals_equal_those_of_kafka() {
        let verdicts = std::fs::read_to_string(VERDICTS).unwrap();
        let mut mapped_count = 0;
        for line in verdicts.lines() {
            let columns = Vec::from_iter(line.split('\t'));
            let mapper = match SslPrincipalMapper::parse(columns[1]) {
                Ok(mapper) => mapper,
                Err(error) => {
                    assert_ne!(columns[0], "usual", "{line}: {error}");
                    continue;
                }
            };

            for pair in columns[2..].chunks(2) {
                let principal = mapper.principal_name(pair[0]).map(|name| format!("User:{name}"));
                assert_eq!(
                    principal.as_deref().unwrap_or("-"),
                    pair[1],
                    "{} for {}",
                    columns[1],
                    pair[0]
                );
                mapped_count += usize::from(principal.is_some());
            }
        }
        println!("{mapped_count} subjects are mapped");
        assert!(mapped_count > verdicts.lines().count());
    }

    #[test]
    fn a_rule_that_could_differ_from_java_is_rejected() {
        let patterns = r"(?!a).* (a)\1 a*+ (?>a) \p{L} \bx [[:alpha:]] [a&&b] (a*)* (?x)a \Qa\E (?i:a) a{999}{999} (a{999}){999}";
        let patterns = patterns.split(' ').map(|pattern| format!("RULE:{pattern}/x/"));
        let replacements = ["RULE:(a)/$2/", "RULE:(a)+/$1/", "RULE:(a)/${a}/", r"RULE:(a)/\$2/"];
        for rule in patterns.chain(replacements.map(String::from)) {
            let error = SslPrincipalMapper::parse(&format!("DEFAULT,{rule}"))
                .err()
                .expect(&rule)
                .to_string();
            assert!(
                error.starts_with("rule 2: ") && error.contains("not supported"),
                "{rule}: {error}"
            );
        }
    }

    #[test]
    fn a_subject_that_could_differ_from_java_does_not_reach_the_default() {
        let rules = SslPrincipalMapper::parse("RULE:^CN=(.*)$/$1/L,DEFAULT").unwrap();
        let default = SslPrincipalMapper::parse("DEFAULT").unwrap();
        for subject in ["CN=admin\n", "CN=a\u{2028}b", "CN=\u{1f600}", "CN=AΣ", &"a".repeat(5000)]
        {
            assert_eq!(rules.principal_name(subject), None);
            assert_eq!(default.principal_name(subject).as_deref(), Some(subject));
        }
    }
}
