//! Prints the output of commands. A reader that stops before the end (`| head`) is not an error.
//!
//! Text from clients, peers and files is escaped: its control characters could control the terminal
//! or forge log lines.
//!
//! | Function | Line breaks in its argument |
//! |---|---|
//! | [`print_line`], [`print_progress`], [`print_status`], [`print_error`] | are escaped |
//! | [`print_text`], [`print_report`] | stay, so pass each foreign value through [`escape_invisible`] |

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::io::{self, BufWriter, ErrorKind, Write as _};
use std::path::Path;
use std::process::exit;

use quorate::settings::SettingsError;
use serde::Serialize;

use crate::json::to_indented_json;

/// Whether a terminal interprets a character instead of showing it: control characters except tabs,
/// and Unicode characters that have no width or change the direction of text.
fn is_invisible(character: char) -> bool {
    character.is_control() && character != '\t'
        || matches!(
            character,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}' | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
        )
}

/// Returns the text in one line, with invisible characters escaped as in JSON (`\u001B`). Escaped
/// JSON is equivalent JSON.
pub fn escape_invisible(text: &str) -> Cow<'_, str> {
    if !text.contains(is_invisible) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        match character {
            '\n' => escaped.push_str("\\n"),
            character if is_invisible(character) => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    // Writing into a string does not fail.
                    let _ = write!(escaped, "\\u{unit:04X}");
                }
            }
            character => escaped.push(character),
        }
    }
    escaped.into()
}

/// Returns a path in one line, like [`escape_invisible`].
pub fn escape_path(path: &Path) -> String {
    escape_invisible(&path.to_string_lossy()).into_owned()
}

/// Escapes each line of a text.
fn escape_invisible_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(escape_invisible).collect();
    lines.join("\n")
}

/// An error with several lines. The line breaks of all other errors are escaped, because a peer may
/// have sent them.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|line| escape_invisible(line)).collect::<Vec<_>>().join("\n"))]
pub struct ErrorLines(pub Vec<String>);

/// Prints an error on stderr, in one line.
pub fn print_error(text: impl Display) {
    print_error_lines(&escape_invisible(&text.to_string()));
}

/// Prints the error with which a command has ended.
pub fn print_failure(error: &anyhow::Error) {
    let text = error_with_causes(error);
    if error.is::<ErrorLines>() || error.is::<SettingsError>() {
        print_error_lines(&text);
    } else {
        print_error(text);
    }
}

fn print_error_lines(text: &str) {
    let text = format!("quorate: {text}\n");
    // There is no other place to report that stderr cannot be written.
    let _ = io::stderr().write_all(escape_invisible_lines(&text).as_bytes());
}

/// Prints a value as indented JSON, without a copy of the text in memory.
pub fn print_json<T: Serialize + ?Sized>(value: &T) {
    let mut out = Escaping(BufWriter::new(io::stdout().lock()));
    let printed = serde_json::to_writer_pretty(&mut out, value).map_err(io::Error::from);
    exit_on_print_error(printed.and_then(|()| writeln!(out)).and_then(|()| out.flush()));
}

/// Escapes the invisible characters of each write, which must be whole characters.
struct Escaping<W>(W);

impl<W: io::Write> io::Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n')) {
            return self.0.write(bytes);
        }
        self.0.write_all(escape_invisible_lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Prints a text with its line breaks.
pub fn print_text(text: impl Display) {
    let mut out = Escaping(io::stdout().lock());
    exit_on_print_error(out.write_all(text.to_string().as_bytes()).and_then(|()| out.flush()));
}

fn exit_on_print_error(printed: io::Result<()>) {
    match printed {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => exit(0),
        Err(error) => {
            print_error(format_args!("cannot print: {error}"));
            exit(1);
        }
    }
}

/// Returns an error and its causes in one line. A cause that is part of its error's message is not
/// repeated.
pub fn error_with_causes(error: &anyhow::Error) -> String {
    quorate::types::__private::with_causes(&**error)
}

/// Prints a line about the progress or the verdict of a command, which continues if nobody reads
/// it.
pub fn print_progress(text: impl Display) {
    print_report(escape_invisible(&text.to_string()));
}

/// The same for several lines.
pub fn print_report(text: impl Display) {
    let text = escape_invisible_lines(&format!("{text}\n"));
    let _ = io::stdout().lock().write_all(text.as_bytes());
}

/// Prints a line of progress on stderr, for a command whose result is on stdout.
pub fn print_status(text: impl Display) {
    let _ = writeln!(io::stderr().lock(), "{}", escape_invisible(&text.to_string()));
}

/// Prints the JSON of a command whose exit code is its verdict. A reader that stops early does not
/// change that code.
pub fn print_verdict_json<T: Serialize + ?Sized>(value: &T) {
    print_report(to_indented_json(value));
}

/// Prints a line.
pub fn print_line(text: impl Display) {
    print_text(format_args!("{}\n", escape_invisible(&text.to_string())));
}

#[cfg(test)]
mod tests {
    use std::io::Error;

    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        for (text, shown) in [
            ("orders\t– é, ü", "orders\t– é, ü"),
            ("\x1b]0;x\x07", "\\u001B]0;x\\u0007"),
            ("\u{9b}2J\x7f\r", "\\u009B2J\\u007F\\u000D"),
            ("a\u{202e}b\u{feff}", "a\\u202Eb\\uFEFF"),
            ("\u{61c}\u{e0041}", "\\u061C\\uDB40\\uDC41"),
            ("one\ntwo", "one\\ntwo"),
        ] {
            assert_eq!(escape_invisible(text), shown);
        }
        assert_eq!(escape_invisible_lines("a\x1b\nb\n"), "a\\u001B\nb\n");
    }

    #[test]
    fn repeated_causes_are_omitted() {
        let refused = || anyhow::Error::from(Error::other("refused"));
        assert_eq!(error_with_causes(&refused().context("a:1").context("b")), "b: a:1: refused");
        assert_eq!(error_with_causes(&refused().context("a:1: refused")), "a:1: refused");
    }
}
