//! Prometheus' text format (exposition format 0.0.4).

use std::fmt::{self, Display, Write};

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that goes up and down.
    Gauge,
    /// A value that only increases.
    Counter,
    /// The count and the sum of observed values.
    Summary,
}

impl Display for MetricKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricKind::Gauge => "gauge",
            MetricKind::Counter => "counter",
            MetricKind::Summary => "summary",
        })
    }
}

/// A text in Prometheus' format.
///
/// ```
/// use quorate_node::metrics::{MetricKind, PrometheusText};
///
/// let mut text = PrometheusText::default();
/// text.begin_metric("process_cpu_seconds_total", MetricKind::Counter, "CPU time used, in seconds.");
/// text.write_sample("", &[], 1.5);
/// let expected = "\
/// ## HELP process_cpu_seconds_total CPU time used, in seconds.
/// ## TYPE process_cpu_seconds_total counter
/// process_cpu_seconds_total 1.5
/// ";
/// assert_eq!(String::from(text), expected);
/// ```
#[derive(Debug, Clone, Default)]
pub struct PrometheusText {
    text: String,
    /// The header of the current metric, written with its first sample.
    pending_header: Option<(MetricKind, &'static str)>,
    name: &'static str,
}

impl PrometheusText {
    /// Starts a metric. Nothing is written if it gets no sample.
    pub fn begin_metric(&mut self, name: &'static str, kind: MetricKind, help: &'static str) {
        self.name = name;
        self.pending_header = Some((kind, help));
    }

    /// Adds a value to the current metric; `suffix` is appended to its name.
    pub fn write_sample(&mut self, suffix: &str, labels: &[(&str, &dyn Display)], value: f64) {
        let name = self.name;
        // Writing to a string cannot fail.
        if let Some((kind, help)) = self.pending_header.take() {
            let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        }

        let _ = write!(self.text, "{name}{suffix}");
        for (place, (label, value)) in labels.iter().enumerate() {
            let open = if place == 0 { '{' } else { ',' };
            let _ = write!(self.text, "{open}{label}=\"{}\"", EscapedLabel(*value));
        }
        let close = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{close} {value}");
    }
}

impl From<PrometheusText> for String {
    fn from(text: PrometheusText) -> String {
        text.text
    }
}

/// Escapes the value of a label.
struct EscapedLabel<'a>(&'a dyn Display);

impl Display for EscapedLabel<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for char in self.0.to_string().chars() {
            match char {
                '\\' => f.write_str("\\\\")?,
                '"' => f.write_str("\\\"")?,
                '\n' => f.write_str("\\n")?,
                other => f.write_char(other)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_empty_metrics_omitted() {
        let mut text = PrometheusText::default();
        text.begin_metric("nothing", MetricKind::Gauge, "Nothing.");
        text.begin_metric("some", MetricKind::Summary, "Some.");
        text.write_sample("_sum", &[("a", &"x\"} 1\n\\"), ("b", &7)], f64::NAN);
        text.write_sample("_count", &[], 1_764_560_000_000.0);
        let expected = "# HELP some Some.\n# TYPE some summary\n\
            some_sum{a=\"x\\\"} 1\\n\\\\\",b=\"7\"} NaN\nsome_count 1764560000000\n";
        assert_eq!(String::from(text), expected);
    }
}
