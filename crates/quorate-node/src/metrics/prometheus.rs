//! Prometheus' text format (exposition format 0.0.4).

use std::fmt::{self, Display, Write};

use super::Histogram;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that goes up and down.
    Gauge,
    /// A value that only increases.
    Counter,
    /// The count and the sum of observed values.
    Summary,
    /// The count and the sum of observed values, and their counts by bucket.
    Histogram,
}

impl Display for MetricKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricKind::Gauge => "gauge",
            MetricKind::Counter => "counter",
            MetricKind::Summary => "summary",
            MetricKind::Histogram => "histogram",
        })
    }
}

/// A text in Prometheus' format.
///
/// ```
/// use quorate_node::metrics::{MetricKind, PrometheusText};
///
/// let mut text = PrometheusText::default();
/// let help = "CPU time used, in seconds.";
/// text.begin_metric("process_cpu_seconds_total", MetricKind::Counter, help);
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

    /// Adds the buckets, the sum and the count of a histogram to the current metric, in seconds.
    pub fn write_histogram(&mut self, labels: &[(&str, &dyn Display)], histogram: &Histogram) {
        let mut write_bucket = |bound: &dyn Display, count: u64| {
            self.write_sample("_bucket", &[labels, &[("le", bound)]].concat(), count as f64);
        };
        for (bound, count) in histogram.buckets() {
            write_bucket(&bound.as_secs_f64(), count);
        }
        write_bucket(&"+Inf", histogram.count());

        self.write_sample("_sum", labels, histogram.sum().as_secs_f64());
        self.write_sample("_count", labels, histogram.count() as f64);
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
    use std::time::Duration;

    use super::*;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let mut histogram = Histogram::default();
        for ms in [0, 500, 750, 100_000] {
            histogram.record(Duration::from_millis(ms));
        }
        let mut text = PrometheusText::default();
        text.begin_metric("time", MetricKind::Histogram, "Time.");
        text.write_histogram(&[("a", &7)], &histogram);

        let text = String::from(text);
        for line in [
            "# TYPE time histogram",
            r#"time_bucket{a="7",le="0.00025"} 1"#,
            r#"time_bucket{a="7",le="0.25"} 1"#,
            r#"time_bucket{a="7",le="0.5"} 2"#,
            r#"time_bucket{a="7",le="60"} 3"#,
            r#"time_bucket{a="7",le="+Inf"} 4"#,
            r#"time_sum{a="7"} 101.25"#,
            r#"time_count{a="7"} 4"#,
        ] {
            assert!(text.lines().any(|written| written == line), "{line} is not in\n{text}");
        }
    }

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
