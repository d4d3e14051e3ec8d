//! The details of an audit entry. A client chooses the names in a request, so the client could pad
//! a request until a change no longer fits into the log line. Each name is therefore truncated
//! separately, and a long change continues on further lines.

use std::sync::Arc;

use quorate_types::__private::shorten;

use super::quote;

/// The maximum length of a name in the details, in bytes. Two of them fit in a line, also if all is
/// escaped.
const MAX_NAME_BYTES: usize = 256;

/// The maximum length of the details in one line, in bytes, without the note that something is left
/// out.
pub(super) const MAX_LINE_BYTES: usize = 4096;

const SEPARATOR: &str = ", ";

/// A name from a client, cut and quoted.
pub(super) fn quote_name(name: &str) -> String {
    quote(&shorten(name, MAX_NAME_BYTES)).into_owned()
}

/// The parts of a resource's change, such as its keys, in lines.
#[derive(Default)]
pub(super) struct DetailLines {
    /// Whether all lines are needed. Otherwise the parts after the first line are only counted.
    is_complete: bool,
    lines: Vec<String>,
    parts_after_first_line: usize,
}

impl DetailLines {
    /// Keeps all lines. Call it before the first part.
    pub(super) fn keep_all_lines(&mut self) {
        self.is_complete = true;
    }

    pub(super) fn add_part(&mut self, part: &str) {
        let part = shorten(part, MAX_LINE_BYTES);
        let is_counting = !self.is_complete && self.parts_after_first_line > 0;
        let has_room = |line: &String| line.len() + SEPARATOR.len() + part.len() <= MAX_LINE_BYTES;

        match self.lines.last_mut() {
            Some(line) if has_room(line) && !is_counting => line.extend([SEPARATOR, &part]),
            Some(_) if !self.is_complete => return self.parts_after_first_line += 1,
            _ => self.lines.push(part.into_owned()),
        }
        self.parts_after_first_line += usize::from(self.lines.len() > 1);
    }

    /// The first line, with the number of the other parts.
    pub(super) fn summary(&self) -> Arc<str> {
        let first = self.lines.first().map_or("", String::as_str);
        match self.parts_after_first_line {
            0 => first.into(),
            count => format!("{first}, and {count} more").into(),
        }
    }

    pub(super) fn into_lines(self) -> Vec<String> {
        self.lines
    }
}
