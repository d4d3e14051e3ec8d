//! Checks the syntax of `java.util.regex` patterns, which stock brokers compile.
//!
//! The check follows Java 17. To be safe with every release of Java, it rejects some patterns that
//! Java 17 accepts:
//!
//! - look-behinds without a maximum length, or with quantified groups: `(?<!a*)`
//! - intersections without a right side: `[a&&]`
//! - characters by their Unicode name: `\N{DIGIT ONE}`
//! - more than [`MAX_PATTERN_DEPTH`] nested groups or more than [`MAX_PATTERN_ITEMS`] items, for
//!   which Java may run out of stack

use std::collections::BTreeSet;

use super::character_property::is_character_property;

/// The most nested groups and character classes.
const MAX_PATTERN_DEPTH: usize = 100;

/// The most characters, character classes, groups and anchors in a pattern.
const MAX_PATTERN_ITEMS: usize = 2000;

/// Whether `java.util.regex.Pattern.compile` accepts the text.
pub fn is_java_pattern(text: &str) -> bool {
    let mut parser = PatternParser {
        text: escape_quotations(text),
        position: 0,
        pattern_flags: PatternFlags::default(),
        group_names: BTreeSet::new(),
        nesting_depth: 0,
        item_count: 0,
    };
    parser.parse_alternatives().is_ok() && parser.position == parser.text.len()
}

/// Replaces quotations (`\Q…\E`) with escaped characters, as Java does before it parses.
fn escape_quotations(text: &str) -> Vec<char> {
    let mut plain = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find('\\') {
        let escape = rest[at..].chars().take(2).map(char::len_utf8).sum::<usize>();
        let (before, after) = rest.split_at(at + escape);
        if !before.ends_with("\\Q") {
            plain.extend(before.chars());
            rest = after;
            continue;
        }

        plain.extend(rest[..at].chars());
        let (quoted, after) = after.split_once("\\E").unwrap_or((after, ""));
        for (index, character) in quoted.chars().enumerate() {
            match character {
                // A digit could be read as part of an escape before the quotation.
                '0'..='9' if index == 0 => plain.extend(['\\', 'x', '3']),
                '\0'..='\x7f' if !character.is_ascii_alphanumeric() => plain.push('\\'),
                _ => {}
            }
            plain.push(character);
        }
        rest = after;
    }

    plain.extend(rest.chars());
    plain
}

/// The text is not a pattern.
#[derive(Debug)]
struct InvalidPattern;

type PatternResult<T = ()> = Result<T, InvalidPattern>;

/// The flags that apply up to the end of a group.
#[derive(Debug, Clone, Copy, Default)]
struct PatternFlags {
    /// `x`: ignores white space, and comments from `#` to the end of the line.
    comments: bool,
    /// `d`: only `\n` ends a line.
    unix_lines: bool,
    /// `U`: ignores the case of POSIX class names.
    unicode_classes: bool,
    /// Inside a look-behind, which must have an obvious maximum length.
    in_look_behind: bool,
}

struct PatternParser {
    text: Vec<char>,
    position: usize,
    pattern_flags: PatternFlags,
    /// The names of the groups so far.
    group_names: BTreeSet<String>,
    nesting_depth: usize,
    item_count: usize,
}

/// The meaning of an escape.
enum PatternEscape {
    Character(u32),
    /// A set of characters, an anchor or a reference.
    Other,
}

impl PatternParser {
    /// The next character, without consuming it. Skips ignored white space and comments.
    fn peek_char(&mut self) -> Option<char> {
        while self.pattern_flags.comments {
            match self.text.get(self.position)? {
                ' ' | '\t'..='\r' => self.position += 1,
                '#' => {
                    while self.text.get(self.position).is_some_and(|next| !self.is_line_end(*next))
                    {
                        self.position += 1;
                    }
                }
                _ => break,
            }
        }
        self.text.get(self.position).copied()
    }

    fn is_line_end(&self, character: char) -> bool {
        if self.pattern_flags.unix_lines {
            matches!(character, '\n' | '\0')
        } else {
            matches!(character, '\0' | '\n' | '\r' | '\u{85}' | '\u{2028}' | '\u{2029}')
        }
    }

    fn next_char(&mut self) -> PatternResult<char> {
        self.peek_char();
        self.next_raw_char()
    }

    /// Consumes the next character, even if it is white space that is ignored elsewhere.
    fn next_raw_char(&mut self) -> PatternResult<char> {
        let next = self.text.get(self.position).ok_or(InvalidPattern)?;
        self.position += 1;
        Ok(*next)
    }

    /// Consumes the next character if it is this one.
    fn consume_char(&mut self, character: char) -> bool {
        let is_next = self.peek_char() == Some(character);
        self.position += usize::from(is_next);
        is_next
    }

    fn expect_char(&mut self, character: char) -> PatternResult {
        if self.consume_char(character) { Ok(()) } else { Err(InvalidPattern) }
    }

    /// Parses a construct that can be nested.
    fn parse_with_depth_limit(
        &mut self,
        parse: fn(&mut PatternParser) -> PatternResult,
    ) -> PatternResult {
        self.nesting_depth += 1;
        if self.nesting_depth > MAX_PATTERN_DEPTH {
            return Err(InvalidPattern);
        }
        parse(self)?;
        self.nesting_depth -= 1;
        Ok(())
    }

    /// Parses up to the end of the text or of the group.
    fn parse_alternatives(&mut self) -> PatternResult {
        loop {
            while let Some(next) = self.peek_char()
                && !matches!(next, '|' | ')')
            {
                self.parse_item(next)?;
            }
            if !self.consume_char('|') {
                return Ok(());
            }
        }
    }

    /// Parses one item with its quantifier.
    fn parse_item(&mut self, next: char) -> PatternResult {
        self.item_count += 1;
        if self.item_count > MAX_PATTERN_ITEMS {
            return Err(InvalidPattern);
        }

        self.position += 1;
        match next {
            '*' | '+' | '?' => return Err(InvalidPattern),
            // A count does not need an item before it.
            '{' => self.position -= 1,
            '(' if !self.parse_group()? => return Ok(()),
            '[' => self.parse_with_depth_limit(PatternParser::parse_character_class)?,
            '\\' => self.parse_escape()?,
            _ => {}
        }

        self.parse_quantifier(next == '(')
    }

    fn parse_quantifier(&mut self, is_group: bool) -> PatternResult {
        let is_plain = match self.peek_char() {
            Some('?') => {
                self.position += 1;
                true
            }
            Some('*' | '+') => {
                self.position += 1;
                false
            }
            Some('{') => {
                self.position += 1;
                self.parse_count_range()? && !is_group
            }
            _ => return Ok(()),
        };
        if self.pattern_flags.in_look_behind && !is_plain {
            return Err(InvalidPattern);
        }
        if !self.consume_char('?') {
            self.consume_char('+');
        }
        Ok(())
    }

    /// Parses the braces of `a{2}`, `a{2,}` and `a{2,3}`. Returns whether the maximum is small.
    fn parse_count_range(&mut self) -> PatternResult<bool> {
        if !self.text.get(self.position).is_some_and(char::is_ascii_digit) {
            return Err(InvalidPattern);
        }

        let least = self.parse_count()?;
        let most = if !self.consume_char(',') {
            least
        } else if self.peek_char() == Some('}') {
            i32::MAX
        } else {
            self.parse_count()?
        };

        self.expect_char('}')?;
        if least <= most { Ok(most <= 1000) } else { Err(InvalidPattern) }
    }

    fn parse_count(&mut self) -> PatternResult<i32> {
        let mut count = 0i32;
        while let Some(digit) = self.peek_char().and_then(|next| next.to_digit(10)) {
            self.position += 1;
            let next = count.checked_mul(10).and_then(|tens| tens.checked_add(digit as i32));
            count = next.ok_or(InvalidPattern)?;
        }
        Ok(count)
    }

    /// Parses a group after its `(`. Returns `false` for a change of flags, which applies up to the
    /// end of the surrounding group.
    fn parse_group(&mut self) -> PatternResult<bool> {
        let outside = self.pattern_flags;
        if self.consume_char('?') {
            match self.next_raw_char()? {
                ':' | '=' | '!' | '>' => {}
                '<' => match self.next_char()? {
                    '=' | '!' => self.pattern_flags.in_look_behind = true,
                    first => {
                        let name = self.parse_group_name(first)?;
                        if !self.group_names.insert(name) {
                            return Err(InvalidPattern);
                        }
                    }
                },
                _ => {
                    self.position -= 1;
                    self.parse_flags()?;
                    match self.next_char()? {
                        ')' => return Ok(false),
                        ':' => {}
                        _ => return Err(InvalidPattern),
                    }
                }
            }
        }

        self.parse_with_depth_limit(PatternParser::parse_alternatives)?;
        self.expect_char(')')?;
        self.pattern_flags = outside;
        Ok(true)
    }

    /// Parses the flags of `(?i)` and `(?i-x:…)`.
    fn parse_flags(&mut self) -> PatternResult {
        let mut is_on = true;
        while let Some(next) = self.peek_char() {
            match next {
                'i' | 'm' | 's' | 'u' | 'c' => {}
                'd' => self.pattern_flags.unix_lines = is_on,
                'x' => self.pattern_flags.comments = is_on,
                'U' => self.pattern_flags.unicode_classes = is_on,
                '-' if is_on => is_on = false,
                _ => break,
            }
            self.position += 1;
        }
        Ok(())
    }

    /// Parses a group's name up to its `>`.
    fn parse_group_name(&mut self, first: char) -> PatternResult<String> {
        if !first.is_ascii_alphabetic() {
            return Err(InvalidPattern);
        }
        let mut name = String::from(first);
        loop {
            match self.next_char()? {
                '>' => return Ok(name),
                next if next.is_ascii_alphanumeric() => name.push(next),
                _ => return Err(InvalidPattern),
            }
        }
    }

    /// Parses an escape outside of character classes, after its `\`.
    fn parse_escape(&mut self) -> PatternResult {
        match self.next_raw_char()? {
            '1'..='9' | 'k' | 'X' if self.pattern_flags.in_look_behind => Err(InvalidPattern),
            '1'..='9' | 'A' | 'B' | 'G' | 'R' | 'X' | 'Z' | 'z' => Ok(()),
            'b' if self.peek_char() == Some('{')
                && self.text.get(self.position + 1) == Some(&'g') =>
            {
                self.position += 2;
                self.expect_char('}')
            }
            'b' => Ok(()),
            'k' => {
                self.expect_char('<')?;
                let first = self.next_char()?;
                let name = self.parse_group_name(first)?;
                if self.group_names.contains(&name) { Ok(()) } else { Err(InvalidPattern) }
            }
            other => self.parse_common_escape(other, false).map(|_| ()),
        }
    }

    /// Parses an escape that means the same in a character class. `in_range` is set at the start
    /// and the end of a range.
    fn parse_common_escape(
        &mut self,
        escaped: char,
        in_range: bool,
    ) -> PatternResult<PatternEscape> {
        let character = match escaped {
            'p' | 'P' => return self.parse_property().map(|()| PatternEscape::Other),
            'D' | 'H' | 'S' | 'V' | 'W' | 'd' | 'h' | 's' | 'w' => return Ok(PatternEscape::Other),
            'v' if !in_range => return Ok(PatternEscape::Other),

            'v' => 0x0b,
            'a' => 0x07,
            'e' => 0x1b,
            'f' => 0x0c,
            'n' => 0x0a,
            'r' => 0x0d,
            't' => 0x09,

            '0' => self.parse_octal()?,
            'c' => u32::from(self.next_char()?) ^ 64,
            'u' => self.parse_unicode_escape()?,
            'x' => self.parse_hex_escape()?,

            _ if escaped.is_ascii_alphanumeric() => return Err(InvalidPattern),
            _ => escaped.into(),
        };
        Ok(PatternEscape::Character(character))
    }

    /// Parses up to three digits after `\0`. The first of three is at most 3.
    fn parse_octal(&mut self) -> PatternResult<u32> {
        let mut value = self.next_char()?.to_digit(8).ok_or(InvalidPattern)?;
        for _ in 0..2 {
            match self.peek_char().and_then(|next| next.to_digit(8)) {
                Some(digit) if value <= 0o37 => value = value * 8 + digit,
                _ => break,
            }
            self.position += 1;
        }
        Ok(value)
    }

    fn parse_hex_digits(&mut self, count: usize) -> PatternResult<u32> {
        (0..count).try_fold(0, |value, _| {
            let digit = self.next_char()?.to_digit(16).ok_or(InvalidPattern)?;
            Ok(value * 16 + digit)
        })
    }

    /// Parses `\x41` or `\x{1F600}`.
    fn parse_hex_escape(&mut self) -> PatternResult<u32> {
        if !self.consume_char('{') {
            return self.parse_hex_digits(2);
        }
        let mut value = self.parse_hex_digits(1)?;
        while !self.consume_char('}') {
            value = value * 16 + self.parse_hex_digits(1)?;
            if value > char::MAX.into() {
                return Err(InvalidPattern);
            }
        }
        Ok(value)
    }

    /// Parses `\u0041`, or a surrogate pair of two such escapes.
    fn parse_unicode_escape(&mut self) -> PatternResult<u32> {
        let high = self.parse_hex_digits(4)?;
        if !(0xd800..0xdc00).contains(&high) {
            return Ok(high);
        }

        let after = self.position;
        if self.next_raw_char().is_ok_and(|next| next == '\\')
            && self.next_raw_char().is_ok_and(|next| next == 'u')
            && let low @ 0xdc00..=0xdfff = self.parse_hex_digits(4)?
        {
            return Ok(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00));
        }

        self.position = after;
        Ok(high)
    }

    /// Parses `\pL`, `\p{Lu}`, `\p{IsGreek}`, `\p{InArrows}` or `\p{script=Greek}`, after the `p`.
    fn parse_property(&mut self) -> PatternResult {
        let mut name = String::from(self.next_char()?);
        if name == "{" {
            let rest = &self.text[self.position..];
            let end = rest.iter().position(|letter| *letter == '}').ok_or(InvalidPattern)?;
            name = rest[..end].iter().collect();
            self.position += end + 1;
        }
        if is_character_property(&name, self.pattern_flags.unicode_classes) {
            Ok(())
        } else {
            Err(InvalidPattern)
        }
    }

    /// Parses a character class after its `[`.
    fn parse_character_class(&mut self) -> PatternResult {
        self.position += usize::from(self.text.get(self.position) == Some(&'^'));
        self.parse_class_members()?;
        self.expect_char(']')
    }

    /// Parses the members of a character class up to its `]`. A `]` that comes first is a member.
    fn parse_class_members(&mut self) -> PatternResult {
        let mut is_empty = true;

        while let Some(next) = self.peek_char() {
            match next {
                ']' if !is_empty => return Ok(()),
                '[' => {
                    self.position += 1;
                    self.parse_with_depth_limit(PatternParser::parse_character_class)?;
                }
                '&' => {
                    self.position += 1;
                    let after = self.position;
                    if self.consume_char('&') {
                        self.parse_intersection()?;
                    } else {
                        // If Java skips white space after a single `&`, it drops the `&`.
                        self.position -= usize::from(self.position == after);
                        self.parse_character_range()?;
                    }
                }
                _ => self.parse_character_range()?,
            }
            is_empty = false;
        }
        Err(InvalidPattern)
    }

    /// Parses the right side of `&&`.
    fn parse_intersection(&mut self) -> PatternResult {
        let mut is_missing = true;
        while let Some(next) = self.peek_char()
            && !matches!(next, ']' | '&')
        {
            let is_class = self.consume_char('[');
            self.parse_with_depth_limit(if is_class {
                PatternParser::parse_character_class
            } else {
                PatternParser::parse_class_members
            })?;
            is_missing = false;
        }
        if is_missing { Err(InvalidPattern) } else { Ok(()) }
    }

    /// Parses one character, a range, or an escape that stands for several characters.
    fn parse_character_range(&mut self) -> PatternResult {
        let first = match self.next_char()? {
            '\\' => {
                let escaped = self.next_raw_char()?;
                let starts_range = self.text.get(self.position) == Some(&'-');
                self.parse_common_escape(escaped, starts_range)?
            }
            literal => PatternEscape::Character(literal.into()),
        };
        let PatternEscape::Character(first) = first else {
            return Ok(());
        };

        if self.peek_char() != Some('-')
            || matches!(self.text.get(self.position + 1), Some('[' | ']'))
        {
            return Ok(());
        }

        self.position += 1;
        let last = match self.next_char()? {
            '\\' => {
                let escaped = self.next_raw_char()?;
                self.parse_common_escape(escaped, true)?
            }
            literal => PatternEscape::Character(literal.into()),
        };
        match last {
            PatternEscape::Character(last) if first <= last => Ok(()),
            _ => Err(InvalidPattern),
        }
    }
}
