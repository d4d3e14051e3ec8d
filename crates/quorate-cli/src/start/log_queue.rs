//! The queue between the threads that log and the thread that writes the lines.
//!
//! A write to stderr blocks for as long as the reader of a pipe does not read. A controller must still
//! handle requests and signals then, so only one thread writes, and no other waits for it:
//!
//! 1. A full queue drops its oldest lines. The newest line is the one that says why a process ends.
//! 2. Dropped lines, and lines whose write fails, are counted. Their number is written in their place.
//! 3. The end of the process waits for the writer only for a limited time.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Log lines that are not written yet.
#[derive(Debug)]
pub struct LogQueue {
    /// The size of the queued lines at most. A longer line is queued alone.
    bytes_max: usize,
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct QueueState {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Whether the writer has taken a line and not finished its write.
    is_writing: bool,
    /// The lines that were dropped since the start.
    dropped: u64,
}

impl QueueState {
    fn pop_line(&mut self) -> Option<Vec<u8>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    /// Drops the oldest lines until the others have at most this size, but never the newest line.
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes && self.lines.len() > 1 {
            self.pop_line();
            self.dropped += 1;
        }
    }
}

impl LogQueue {
    /// Starts the thread that writes to `output`. `report` makes the line for a number of dropped lines.
    pub fn start(
        bytes_max: usize,
        output: impl Write + Send + 'static,
        report: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Arc<LogQueue>> {
        let queue =
            Arc::new(LogQueue { bytes_max, state: Mutex::default(), changed: Condvar::new() });
        let writer = queue.clone();
        thread::Builder::new()
            .name("log".into())
            .spawn(move || writer.write_lines(output, report))?;
        Ok(queue)
    }

    /// Queues a line, which ends with its line break. It does not wait for the writer.
    pub fn push_line(&self, line: Vec<u8>) {
        let mut state = self.state.lock();
        state.bytes += line.len();
        state.lines.push_back(line);
        state.shrink_to(self.bytes_max);
        self.changed.notify_all();
    }

    /// Waits until the queued lines are written, for at most twice the timeout. After the first timeout only
    /// the newest line is kept, so that a slow reader still gets it.
    pub fn drain(&self, timeout: Duration) {
        if !self.wait_until_written(timeout) {
            self.state.lock().shrink_to(0);
            self.wait_until_written(timeout);
        }
    }

    /// Returns whether all lines were written in time.
    fn wait_until_written(&self, timeout: Duration) -> bool {
        let is_busy = |state: &mut QueueState| state.is_writing || !state.lines.is_empty();
        let waited = self.changed.wait_while_for(&mut self.state.lock(), is_busy, timeout);
        !waited.timed_out()
    }

    /// Runs as long as the process. It does not hold the lock while it writes.
    fn write_lines(&self, mut output: impl Write, report: impl Fn(u64) -> String) {
        let mut reported = 0;
        loop {
            let (line, dropped) = self.take_line();

            if dropped > reported && output.write_all(report(dropped - reported).as_bytes()).is_ok()
            {
                reported = dropped;
            }
            let written = output.write_all(&line);

            let mut state = self.state.lock();
            state.dropped += u64::from(written.is_err());
            state.is_writing = false;
            self.changed.notify_all();
        }
    }

    /// Waits for the next line. Returns it with the number of all lines that were dropped before it.
    fn take_line(&self) -> (Vec<u8>, u64) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.pop_line() {
                state.is_writing = true;
                return (line, state.dropped);
            }
            self.changed.wait(&mut state);
        }
    }
}

/// The subscriber writes each line with one call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push_line(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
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
        let ((begun, writes), (finish, results)) =
            (crossbeam_channel::unbounded(), crossbeam_channel::unbounded());
        let output = GatedOutput { begun, results };
        let queue = LogQueue::start(10, output, |count| format!("{count} dropped")).unwrap();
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
            assert!(queue.state.lock().bytes <= 10);
        }
        assert_eq!(queue.state.lock().dropped, 998);
        assert_eq!(unblock(&queue, &writes, finish), ["998 dropped", "0998", "0999"]);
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
