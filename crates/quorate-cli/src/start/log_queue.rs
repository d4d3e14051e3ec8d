//! The queue between the threads that log and the thread that writes the lines.
//!
//! A write to stderr blocks for as long as the reader of a pipe does not read. A controller must
//! still handle requests and signals then, so only one thread writes, and no other waits for it:
//!
//! 1. A full queue drops its oldest lines. The newest line is the one that says why a process ends.
//! 2. The audit lines of changes have a queue of their own, so that others cannot displace them.
//!    The order is kept.
//! 3. Dropped lines, and lines whose write fails, are counted. Their number is written in their
//!    place.
//! 4. The end of the process waits for the writer only for a limited time.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How many times more memory audit lines may take than the others. One request can cause ten
/// thousand.
const AUDIT_BYTES_FACTOR: usize = 8;

/// Log lines that are not written yet.
#[derive(Debug)]
pub struct LogQueue {
    /// The size of the queued lines at most, without audit lines. A longer line is queued alone.
    max_bytes: usize,
    state: Mutex<QueueState>,
    changed: Condvar,
}

/// The numbers of lines that were not written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DroppedLines {
    /// All of them.
    pub all: u64,
    /// The audit lines among them.
    pub audit: u64,
}

impl DroppedLines {
    fn add_lines(&mut self, count: u64, is_audit: bool) {
        self.all += count;
        self.audit += if is_audit { count } else { 0 };
    }
}

#[derive(Debug, Default)]
struct QueueState {
    plain: QueuedLines,
    audit: QueuedLines,
    /// The number of the next line.
    next_number: u64,
    /// Whether the writer has taken a line and not finished its write.
    is_writing: bool,
    /// The lines that were dropped since the start.
    dropped: DroppedLines,
}

/// Lines with their numbers, the oldest first.
#[derive(Debug, Default)]
struct QueuedLines {
    lines: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
}

impl QueuedLines {
    fn pop_line(&mut self) -> Option<Vec<u8>> {
        let (_, line) = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }
}

impl QueueState {
    fn lines_mut(&mut self, is_audit: bool) -> &mut QueuedLines {
        if is_audit { &mut self.audit } else { &mut self.plain }
    }

    fn is_empty(&self) -> bool {
        self.plain.lines.is_empty() && self.audit.lines.is_empty()
    }

    /// The oldest line, and whether it is an audit line.
    fn pop_line(&mut self) -> Option<(Vec<u8>, bool)> {
        let oldest = |queued: &QueuedLines| queued.lines.front().map_or(u64::MAX, |line| line.0);
        let is_audit = oldest(&self.audit) < oldest(&self.plain);
        Some((self.lines_mut(is_audit).pop_line()?, is_audit))
    }

    /// Drops the oldest lines of a kind until the others have at most this size, but never the
    /// newest of all lines.
    fn shrink_to(&mut self, is_audit: bool, bytes: usize) {
        let newest = self.next_number.saturating_sub(1);
        let queued = self.lines_mut(is_audit);
        let mut count = 0;
        while queued.bytes > bytes && queued.lines.front().is_some_and(|line| line.0 < newest) {
            queued.pop_line();
            count += 1;
        }
        self.dropped.add_lines(count, is_audit);
    }
}

impl LogQueue {
    /// Starts the thread that writes to `output`. It flushes whenever the queue is empty. `report`
    /// makes the line for dropped lines.
    pub fn start(
        max_bytes: usize,
        output: impl Write + Send + 'static,
        report: impl Fn(DroppedLines) -> String + Send + 'static,
    ) -> io::Result<Arc<LogQueue>> {
        let queue =
            Arc::new(LogQueue { max_bytes, state: Mutex::default(), changed: Condvar::new() });
        let writer = queue.clone();
        thread::Builder::new()
            .name("log".into())
            .spawn(move || writer.write_lines(output, report))?;
        Ok(queue)
    }

    /// Queues a line, which ends with its line break. It does not wait for the writer.
    pub fn push_line(&self, line: Vec<u8>) {
        self.push(line, false);
    }

    /// The same for an audit line.
    pub fn push_audit_line(&self, line: Vec<u8>) {
        self.push(line, true);
    }

    fn push(&self, line: Vec<u8>, is_audit: bool) {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;

        let queued = state.lines_mut(is_audit);
        queued.bytes += line.len();
        queued.lines.push_back((number, line));
        state.shrink_to(is_audit, self.max_bytes * if is_audit { AUDIT_BYTES_FACTOR } else { 1 });
        self.changed.notify_all();
    }

    /// Waits until the queued lines are written, for at most twice the timeout. After the first
    /// timeout only the newest line is kept, so that a slow reader still gets it.
    pub fn drain(&self, timeout: Duration) {
        if !self.wait_until_written(timeout) {
            let mut state = self.state.lock();
            state.shrink_to(false, 0);
            state.shrink_to(true, 0);
            drop(state);
            self.wait_until_written(timeout);
        }
    }

    /// Returns whether all lines were written in time.
    fn wait_until_written(&self, timeout: Duration) -> bool {
        let is_busy = |state: &mut QueueState| state.is_writing || !state.is_empty();
        let waited = self.changed.wait_while_for(&mut self.state.lock(), is_busy, timeout);
        !waited.timed_out()
    }

    /// Runs as long as the process. It does not hold the lock while it writes.
    fn write_lines(&self, mut output: impl Write, report: impl Fn(DroppedLines) -> String) {
        let mut reported = DroppedLines::default();
        loop {
            let (line, is_audit, dropped) = self.take_line();

            let all = dropped.all - reported.all;
            let audit = dropped.audit - reported.audit;
            if all > 0 && output.write_all(report(DroppedLines { all, audit }).as_bytes()).is_ok() {
                reported = dropped;
            }
            let written = output.write_all(&line);

            // A buffer that cannot be flushed keeps its lines, and rejects further ones when it is
            // full.
            if self.state.lock().is_empty() {
                let _ = output.flush();
            }

            let mut state = self.state.lock();
            state.dropped.add_lines(written.is_err().into(), is_audit);
            state.is_writing = false;
            self.changed.notify_all();
        }
    }

    /// Waits for the next line. Returns it, whether it is an audit line, and all lines that were
    /// dropped before it.
    fn take_line(&self) -> (Vec<u8>, bool, DroppedLines) {
        let mut state = self.state.lock();
        loop {
            if let Some((line, is_audit)) = state.pop_line() {
                state.is_writing = true;
                return (line, is_audit, state.dropped);
            }
            self.changed.wait(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {

    use crossbeam_channel::{Receiver, Sender};

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    /// An output whose writes block until the test decides their result.
    struct GatedOutput {
        begun: Sender<String>,
        results: Receiver<io::Result<()>>,
    }

    impl Write for GatedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.begun.send(String::from_utf8_lossy(bytes).into_owned());
            self.results.recv().unwrap_or(Ok(())).map(|()| bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A queue of ten bytes whose writer is blocked in the write of a first line.
    fn blocked_queue() -> (Arc<LogQueue>, Receiver<String>, Sender<io::Result<()>>) {
        let (begun, writes) = crossbeam_channel::unbounded();
        let (finish, results) = crossbeam_channel::unbounded();
        let output = GatedOutput { begun, results };
        let report = |DroppedLines { all, audit }| match audit {
            0 => format!("{all} dropped"),
            _ => format!("{all} dropped, {audit} audit"),
        };
        let queue = LogQueue::start(10, output, report).unwrap();
        queue.push_line("first".into());
        assert_eq!(writes.recv_timeout(LONG).unwrap(), "first");
        (queue, writes, finish)
    }

    /// The further writes, once the output works.
    fn unblock(
        queue: &LogQueue,
        writes: &Receiver<String>,
        finish: Sender<io::Result<()>>,
    ) -> Vec<String> {
        drop(finish);
        assert!(queue.wait_until_written(LONG));
        writes.try_iter().collect()
    }

    #[test]
    fn a_full_queue_drops_its_oldest_lines_and_reports_their_number() {
        let (queue, writes, finish) = blocked_queue();
        for number in 0..1000 {
            queue.push_line(format!("{number:04}").into());
            assert!(queue.state.lock().plain.bytes <= 10);
        }
        assert_eq!(queue.state.lock().dropped.all, 998);
        assert_eq!(unblock(&queue, &writes, finish), ["998 dropped", "0998", "0999"]);
    }

    #[test]
    fn other_lines_do_not_displace_audit_lines() {
        let (queue, writes, finish) = blocked_queue();
        queue.push_audit_line("audit 1".into());
        (0..100).for_each(|number| queue.push_line(format!("{number:04}").into()));
        queue.push_audit_line("audit 2".into());
        let expected = ["98 dropped", "audit 1", "0098", "0099", "audit 2"];
        assert_eq!(unblock(&queue, &writes, finish), expected);
    }

    #[test]
    fn dropped_audit_lines_are_counted_separately() {
        let (queue, writes, finish) = blocked_queue();
        (0..5).for_each(|number| queue.push_audit_line(format!("{number:040}").into()));
        assert_eq!(unblock(&queue, &writes, finish)[0], "3 dropped, 3 audit");
    }

    #[test]
    fn a_line_that_is_longer_than_the_queue_is_written() {
        let (queue, writes, finish) = blocked_queue();
        queue.push_line("short".into());
        queue.push_line("longer than ten bytes".into());
        assert_eq!(unblock(&queue, &writes, finish), ["1 dropped", "longer than ten bytes"]);
    }

    #[test]
    fn a_failed_write_is_reported_before_the_next_line() {
        let (queue, writes, finish) = blocked_queue();
        finish.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        queue.push_line("next".into());
        assert_eq!(unblock(&queue, &writes, finish), ["1 dropped", "next"]);
    }

    #[test]
    fn draining_a_blocked_queue_ends_and_keeps_the_last_line() {
        let (queue, writes, finish) = blocked_queue();
        for line in ["a", "b", "fatal"] {
            queue.push_line(line.into());
        }
        queue.drain(Duration::from_millis(1));
        assert_eq!(unblock(&queue, &writes, finish), ["2 dropped", "fatal"]);
    }
}
