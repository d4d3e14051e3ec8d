//! Prints text or one JSON object per line.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use serde_json::{Value, json};

/// The output in the selected format.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    json: bool,
    color: bool,
}

impl Output {
    /// JSON or text output. Text has colors on a terminal, unless `NO_COLOR` is set.
    pub fn new(json: bool) -> Output {
        let is_color_refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Output { json, color: !json && !is_color_refused && io::stdout().is_terminal() }
    }

    /// Whether the lines are JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints an event in either format.
    pub fn print_event(&self, at: Duration, name: &str, fields: Value, text: &str) {
        if self.json {
            let mut object = json!({ "event": name });
            if let (Value::Object(object), Value::Object(fields)) = (&mut object, fields) {
                object.extend(fields);
            }
            self.print_line(&object.to_string());
        } else {
            let time = self.styled(Style::new().dimmed(), &format_time(at));
            self.print_line(&format!("{time} {text}"));
        }
    }

    /// Prints a line if the format is text.
    pub fn print_text(&self, text: &str) {
        if !self.json {
            self.print_line(text);
        }
    }

    /// Prints a heading if the format is text.
    pub fn print_heading(&self, text: &str) {
        let bold = self.styled(Style::new().bold(), text);
        self.print_text(&format!("\n{bold}"));
    }

    /// Prints the result of a check if the format is text. JSON contains only the total.
    pub fn print_check(&self, passed: bool, text: &str) {
        let (mark, color) =
            if passed { ("ok  ", AnsiColor::Green) } else { ("FAIL", AnsiColor::Red) };
        let mark = self.styled(color.on_default(), mark);
        self.print_text(&format!("  {mark} {text}"));
    }

    fn styled(&self, style: Style, text: &str) -> String {
        if self.color { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Prints a line. Errors are ignored, since the cluster can run without a reader.
    fn print_line(&self, text: &str) {
        let mut out = io::stdout().lock();
        let _ = writeln!(out, "{text}").and_then(|()| out.flush());
    }
}

fn format_time(at: Duration) -> String {
    format!("{:>4}.{:03}s", at.as_secs(), at.subsec_millis())
}
