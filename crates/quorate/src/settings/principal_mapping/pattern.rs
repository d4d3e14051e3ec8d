//! Translates the common subset of Java's regular expressions for the crate `regex-automata`.
//!
//! The two dialects look alike, but read the same text differently. For example, Java's `\w` and
//! `(?i)` know only ASCII, and `[[:alpha:]]` and `\<` are plain characters there. So no text is
//! passed through: each known construct is written out, and every other construct is rejected.
//!
//! | Rejected | What the author of the rule can do |
//! |---|---|
//! | Lookahead and lookbehind | Handle the exception in an earlier rule. |
//! | Named groups | Use `(…)` and `$1`. |
//! | Other escapes such as `\p{Alpha}`, and nested or intersected classes | List the characters, as in `[a-zA-Z]`. |
//! | Flags other than `(?i)`, possessive quantifiers, atomic groups, and backreferences in the pattern | Write the pattern without them. |
//! | A repeated group that can match the empty text, such as `(a*)*` | Write `(a*)`. |
//! | A replacement that refers to a repeated group, such as `(a)+` | Capture the whole repetition, as in `(a+)`. |
//! | A replacement that refers to a group that does not exist | Correct the number. To follow group 1 with the digit 0, write `$1\0`. |

use std::str::Chars;

use regex_automata::nfa::thompson::{self, pikevm::PikeVM};

use super::RuleError;

/// Counted repetitions multiply the size of a compiled pattern, and a search needs memory for each
/// state and group.
const MAX_COMPILED_BYTES: usize = 256 * 1024;
const MAX_GROUPS: usize = 200;

/// A translated pattern.
pub(super) struct JavaPattern {
    text: String,
    /// For each of Java's groups, its index in `text`. That is `None` for a group within a
    /// repetition, for which Java can report the text of an attempt that it has abandoned.
    groups: Vec<Option<usize>>,
}

impl JavaPattern {
    /// The pattern must have passed `is_java_pattern`, which also limits the depth of the recursion
    /// here.
    pub(super) fn translate(pattern: &str) -> Result<JavaPattern, RuleError> {
        let mut translator = Translator {
            letters: pattern.chars(),
            output: JavaPattern { text: String::new(), groups: vec![Some(0)] },
            group_count: 0,
            is_case_insensitive: false,
        };
        translator.translate_alternatives()?;

        if translator.group_count > MAX_GROUPS {
            return Err(RuleError::Unsupported("a pattern with so many groups and alternatives"));
        }
        Ok(translator.output)
    }

    pub(super) fn compile_whole(&self) -> Result<PikeVM, RuleError> {
        compile(&format!("^(?:{})$", self.text))
    }

    pub(super) fn compile_anywhere(&self) -> Result<PikeVM, RuleError> {
        compile(&self.text)
    }

    /// The index in the compiled pattern of the group that has this number in Java.
    pub(super) fn group_index(&self, digits: &str) -> Result<usize, RuleError> {
        let group = digits.parse().ok().and_then(|number: usize| self.groups.get(number));
        let group =
            group.ok_or(RuleError::Unsupported("a $ without the number of an existing group"))?;
        group.ok_or(RuleError::Unsupported("a reference to a repeated group"))
    }
}

/// This engine prefers alternatives in the order of Java's backtracking, and needs only linear
/// time.
fn compile(pattern: &str) -> Result<PikeVM, RuleError> {
    let limit = thompson::Config::new().nfa_size_limit(Some(MAX_COMPILED_BYTES));
    PikeVM::builder()
        .thompson(limit)
        .build(pattern)
        .map_err(|_| RuleError::Unsupported("a pattern of this size"))
}

/// A `translate_` method that returns a boolean says whether its part of the pattern can match the
/// empty text.
struct Translator<'a> {
    letters: Chars<'a>,
    output: JavaPattern,
    /// The number of groups in the output.
    group_count: usize,
    is_case_insensitive: bool,
}

impl Translator<'_> {
    fn translate_alternatives(&mut self) -> Result<bool, RuleError> {
        let mut can_be_empty = false;
        loop {
            // Without a group for each alternative, the library turns `.*a|.*b` into `.*(?:a|b)`,
            // which prefers another match.
            self.open_group();
            can_be_empty |= self.translate_sequence()?;
            self.output.text.push(')');

            if !self.skip("|") {
                return Ok(can_be_empty);
            }
            self.output.text.push('|');
        }
    }

    fn translate_sequence(&mut self) -> Result<bool, RuleError> {
        let mut can_be_empty = true;
        while !matches!(self.letters.clone().next(), None | Some('|' | ')')) {
            if self.skip("(?i)") {
                self.is_case_insensitive = true;
            } else if self.skip("^") {
                self.output.text.push('^');
            } else if self.skip("$") {
                self.output.text.push('$');
            } else {
                can_be_empty &= self.translate_repetition()?;
            }
        }
        Ok(can_be_empty)
    }

    /// Translates an item, and its quantifier if it has one.
    fn translate_repetition(&mut self) -> Result<bool, RuleError> {
        let first_group = self.output.groups.len();
        let can_be_empty = self.translate_item()?;

        let rest = self.letters.as_str();
        let quantifier = match rest.chars().next() {
            Some('?' | '*' | '+') => &rest[..1],
            Some('{') => &rest[..=rest.find('}').ok_or(RuleError::InvalidPattern)?],
            _ => return Ok(can_be_empty),
        };
        self.skip(quantifier);
        self.output.text.push_str(quantifier);
        if self.skip("?") {
            self.output.text.push('?');
        }

        if quantifier != "?" {
            // The engines end such a loop at different times.
            if can_be_empty {
                return Err(RuleError::Unsupported(
                    "a repeated group that can match the empty text",
                ));
            }
            self.output.groups[first_group..].fill(None);
        }
        Ok(quantifier.starts_with(['?', '*']) || quantifier.starts_with("{0"))
    }

    fn translate_item(&mut self) -> Result<bool, RuleError> {
        if self.skip("(") {
            return self.translate_group();
        }

        if self.skip("[") {
            self.translate_class()?;
        } else if self.skip(".") {
            self.output.text.push('.');
        } else if let Some(class) = self.read_predefined_class() {
            self.output.text.push_str(class);
        } else if self.letters.as_str().starts_with(['?', '*', '+', '{']) {
            return Err(RuleError::Unsupported(
                "a quantifier after an anchor or another quantifier",
            ));
        } else {
            let letter = self.read_literal()?;
            self.output.text.push('[');
            self.write_range(letter, letter);
            self.output.text.push(']');
        }
        Ok(false)
    }

    fn translate_group(&mut self) -> Result<bool, RuleError> {
        if self.skip("?:") {
            self.output.text.push_str("(?:");
        } else if self.skip("?") {
            return Err(RuleError::Unsupported(
                "a group that begins with (?, other than (?: and (?i),",
            ));
        } else {
            self.open_group();
            self.output.groups.push(Some(self.group_count));
        }

        // A flag ends with the group that contains it.
        let was_case_insensitive = self.is_case_insensitive;
        let can_be_empty = self.translate_alternatives()?;
        self.is_case_insensitive = was_case_insensitive;

        self.skip(")");
        self.output.text.push(')');
        Ok(can_be_empty)
    }

    fn translate_class(&mut self) -> Result<(), RuleError> {
        let start = if self.skip("^") { "[^" } else { "[" };
        self.output.text.push_str(start);
        loop {
            if let Some(class) = self.read_predefined_class() {
                self.output.text.push_str(class);
            } else {
                let first = self.read_class_literal()?;
                let is_range = !self.letters.as_str().starts_with("-]") && self.skip("-");
                let last = if is_range { self.read_class_literal()? } else { first };
                self.write_range(first, last);
            }

            if self.skip("]") {
                self.output.text.push(']');
                return Ok(());
            }
        }
    }

    fn read_class_literal(&mut self) -> Result<char, RuleError> {
        if ["[", "]", "&&"].iter().any(|token| self.letters.as_str().starts_with(token)) {
            return Err(RuleError::Unsupported("an unescaped [, ] or && in a character class"));
        }
        self.read_literal()
    }

    fn read_literal(&mut self) -> Result<char, RuleError> {
        let is_escaped = self.skip("\\");
        let letter = self.letters.next().ok_or(RuleError::InvalidPattern)?;
        if is_escaped && letter.is_ascii_alphanumeric() {
            return Err(RuleError::Unsupported(
                "a backslash before a digit or a letter other than d, s, w, D, S and W",
            ));
        }
        Ok(letter)
    }

    fn read_predefined_class(&mut self) -> Option<&'static str> {
        const CLASSES: [(&str, &str); 6] = [
            (r"\d", "[[:digit:]]"),
            (r"\D", "[[:^digit:]]"),
            (r"\s", "[[:space:]]"),
            (r"\S", "[[:^space:]]"),
            (r"\w", "[[:word:]]"),
            (r"\W", "[[:^word:]]"),
        ];
        CLASSES.into_iter().find(|(java, _)| self.skip(java)).map(|(_, ascii)| ascii)
    }

    /// Writes a range of characters within a class.
    fn write_range(&mut self, first: char, last: char) {
        let text = &mut self.output.text;
        text.extend(first.escape_unicode().chain(['-']).chain(last.escape_unicode()));
        if self.is_case_insensitive {
            for letter in (first..=last.min('z')).filter(char::is_ascii_alphabetic) {
                text.extend([letter.to_ascii_lowercase(), letter.to_ascii_uppercase()]);
            }
        }
    }

    fn open_group(&mut self) {
        self.group_count += 1;
        self.output.text.push('(');
    }

    /// Skips the text if the pattern continues with it.
    fn skip(&mut self, text: &str) -> bool {
        let Some(rest) = self.letters.as_str().strip_prefix(text) else {
            return false;
        };
        self.letters = rest.chars();
        true
    }
}
