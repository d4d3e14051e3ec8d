//! Recent values, sampled like those of Kafka's sensors: two windows of 30 seconds, of which the
//! older one is dropped when a third begins.

use std::time::Duration;

use quorate_types::MonoTime;

/// The length of a window; Kafka's default of `metrics.sample.window.ms`.
const WINDOW: Duration = Duration::from_secs(30);

/// The values of one window.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct WindowValues {
    start: MonoTime,
    count: u64,
    sum: f64,
    max: f64,
}

impl WindowValues {
    fn new(start: MonoTime) -> WindowValues {
        WindowValues { start, max: f64::NEG_INFINITY, ..WindowValues::default() }
    }
}

/// Statistics of a value that is recorded occasionally.
///
/// ```
/// use std::time::Duration;
/// use quorate_node::metrics::WindowedStat;
/// use quorate_types::MonoTime;
///
/// let start = MonoTime::ZERO;
/// let mut latency_ms = WindowedStat::new(start);
/// assert_eq!(latency_ms.average(start), None);
/// latency_ms.record_value(start, 2.0);
/// latency_ms.record_value(start, 4.0);
/// let later = start + Duration::from_secs(10);
/// assert_eq!(latency_ms.average(later), Some(3.0));
/// assert_eq!(latency_ms.max(later), Some(4.0));
/// let much_later = start + Duration::from_secs(60);
/// assert_eq!(latency_ms.max(much_later), None);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct WindowedStat {
    previous: Option<WindowValues>,
    current: WindowValues,
}

impl WindowedStat {
    /// Empty statistics that start now.
    pub fn new(now: MonoTime) -> WindowedStat {
        WindowedStat { previous: None, current: WindowValues::new(now) }
    }

    /// Records a value.
    pub fn record_value(&mut self, now: MonoTime, value: f64) {
        if now.since(self.current.start) >= WINDOW {
            self.previous = Some(std::mem::replace(&mut self.current, WindowValues::new(now)));
        }

        self.current.count += 1;
        self.current.sum += value;
        self.current.max = self.current.max.max(value);
    }

    /// The average; `None` without a recent value.
    pub fn average(&self, now: MonoTime) -> Option<f64> {
        let (count, sum) = self
            .recent_windows(now)
            .fold((0, 0.0), |(count, sum), sample| (count + sample.count, sum + sample.sum));
        if count == 0 { None } else { Some(sum / count as f64) }
    }

    /// The maximum; `None` without a recent value.
    pub fn max(&self, now: MonoTime) -> Option<f64> {
        self.recent_windows(now)
            .filter(|window| window.count > 0)
            .map(|window| window.max)
            .reduce(f64::max)
    }

    /// The sum per second, over at least one window.
    pub(crate) fn per_second(&self, now: MonoTime) -> f64 {
        let sum: f64 = self.recent_windows(now).map(|sample| sample.sum).sum();
        let start = self.recent_windows(now).map(|sample| sample.start).min();
        let time = start.map_or(WINDOW, |start| now.since(start).max(WINDOW));
        sum / time.as_secs_f64()
    }

    /// The share of the time, if the recorded values are durations in seconds.
    pub fn time_share(&self, now: MonoTime) -> Option<f64> {
        let start = self.recent_windows(now).map(|sample| sample.start).min()?;
        let time = now.since(start).as_secs_f64();
        if time <= 0.0 {
            return None;
        }

        let sum: f64 = self.recent_windows(now).map(|sample| sample.sum).sum();
        Some((sum / time).clamp(0.0, 1.0))
    }

    /// The windows that are not too old.
    fn recent_windows(&self, now: MonoTime) -> impl Iterator<Item = &WindowValues> {
        self.previous
            .iter()
            .chain([&self.current])
            .filter(move |window| now.since(window.start) < WINDOW * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_seconds(seconds: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn values_older_than_two_windows_do_not_count() {
        let mut values = WindowedStat::new(at_seconds(0));
        values.record_value(at_seconds(1), 10.0);
        values.record_value(at_seconds(31), 2.0);
        assert_eq!(values.average(at_seconds(59)), Some(6.0));
        assert_eq!(values.max(at_seconds(59)), Some(10.0));
        assert_eq!(values.average(at_seconds(60)), Some(2.0));
        assert_eq!(values.max(at_seconds(60)), Some(2.0));
        assert_eq!(values.average(at_seconds(91)), None);
        values.record_value(at_seconds(200), 5.0);
        assert_eq!(values.average(at_seconds(200)), Some(5.0), "after a long silence");
    }

    #[test]
    fn a_rate_covers_at_least_one_window() {
        let mut records = WindowedStat::new(at_seconds(0));
        records.record_value(at_seconds(1), 60.0);
        assert_eq!(records.per_second(at_seconds(1)), 2.0);
        assert_eq!(records.per_second(at_seconds(40)), 1.5);
        assert_eq!(records.per_second(at_seconds(100)), 0.0);
    }

    #[test]
    fn a_share_covers_only_the_observed_time() {
        let mut idle = WindowedStat::new(at_seconds(0));
        assert_eq!(idle.time_share(at_seconds(0)), None);
        idle.record_value(at_seconds(4), 3.0);
        assert_eq!(idle.time_share(at_seconds(4)), Some(0.75));
        idle.record_value(at_seconds(4), 9.0);
        assert_eq!(idle.time_share(at_seconds(4)), Some(1.0), "a wait that began earlier");
    }
}
