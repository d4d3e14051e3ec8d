//! When a log forgets a writer, and which ids it refuses then.

use super::*;
use crate::writers::{MAX_WRITERS, MIN_WRITERS, Writers};

const MINUTE: i64 = 60_000;

fn id_at(writer: usize, sequence: u64, time: i64) -> WriteId {
    WriteId { time: WallTime(time), ..id(writer as u32, sequence) }
}

#[derive(Default)]
struct Log {
    writers: Writers,
    end: Offset,
    steady_since: WallTime,
}

impl Log {
    fn write(&mut self, id: WriteId, now: i64) -> Result<Offset, StoreError> {
        if let Some(offset) = self.writers.find(id, WallTime(now), self.steady_since)? {
            return Ok(offset);
        }
        self.writers.apply(self.end, &encode_write(id, WallTime(now), b""));
        self.end += 1;
        Ok(self.end - 1)
    }

    fn encoded(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.writers.encode(&mut bytes);
        bytes.into()
    }
}

#[test]
fn the_table_does_not_grow_with_the_writes_of_a_writer() {
    let mut log = Log::default();
    log.write(id(1, 0), 0).unwrap();
    let bytes = log.encoded().len();
    (1..1000).for_each(|sequence| _ = log.write(id(1, sequence), 0).unwrap());
    assert_eq!(log.encoded().len(), bytes);
}

#[test]
fn the_id_of_a_forgotten_writer_is_refused_and_never_stored_again() {
    let mut log = Log::default();

    // The writer's clock has jumped back.
    let ids = [id_at(0, 1, 500), id_at(0, 2, 400)];
    ids.iter().for_each(|id| _ = log.write(*id, 1000).unwrap());
    (1..=MIN_WRITERS).for_each(|other| _ = log.write(id_at(other, 1, 2000), 5 * MINUTE).unwrap());
    assert_eq!(log.write(ids[1], 5 * MINUTE), Ok(Offset(1)));

    log.write(id_at(1, 2, 2000), 6 * MINUTE).unwrap();
    log.writers = Writers::decode(&mut log.encoded()).unwrap();
    assert_eq!(
        ids.map(|id| log.write(id, 6 * MINUTE).unwrap_err()),
        [(); 2].map(|()| StoreError::IdTooOld)
    );

    // The writer goes on with a fresh id.
    log.write(id_at(0, 3, 501), 6 * MINUTE).unwrap();
    assert_eq!(log.write(ids[1], 6 * MINUTE), Err(StoreError::IdSuperseded));
}

#[test]
fn an_id_from_the_future_is_refused() {
    let mut log = Log::default();
    assert_eq!(log.write(id_at(1, 1, MINUTE + 1), 0), Err(StoreError::IdInFuture));
    assert_eq!(log.write(id_at(1, 1, MINUTE), 0), Ok(Offset(0)));
}

#[test]
fn a_full_table_refuses_only_new_writers_and_only_until_one_is_idle() {
    let mut log = Log::default();
    (0..MAX_WRITERS).for_each(|writer| _ = log.write(id_at(writer, 1, 0), 0).unwrap());

    let new = id_at(MAX_WRITERS, 1, MINUTE);
    assert_eq!(log.write(new, MINUTE), Err(StoreError::Overloaded));
    assert_eq!(log.write(id_at(7, 1, 0), MINUTE), Ok(Offset(7)));
    log.write(id_at(7, 2, MINUTE), MINUTE).unwrap();

    log.write(new, 5 * MINUTE).unwrap();
    assert!(log.encoded().len() < 60 * MIN_WRITERS);
}

#[test]
fn a_write_that_a_fast_clock_has_stamped_keeps_no_other_writer_in_the_table() {
    let mut log = Log::default();
    log.write(id_at(0, 1, 0), 500_000 * MINUTE).unwrap();
    (1..1000).for_each(|writer| _ = log.write(id_at(writer, 1, 0), 0).unwrap());
    log.write(id_at(1000, 1, 5 * MINUTE), 5 * MINUTE).unwrap();
    assert!(log.encoded().len() < 60 * MIN_WRITERS);
}

#[test]
fn a_forgotten_id_in_the_future_refuses_no_new_writer_and_no_retry_is_stored_twice() {
    const DAY: i64 = 24 * 60 * MINUTE;
    let mut log = Log::default();
    let mut writers = 0..;
    let mut fill = |log: &mut Log, now| {
        let ids = writers.by_ref().take(2 * MIN_WRITERS).map(|writer| id_at(writer, 1, now));
        let ids = Vec::from_iter(ids);
        ids.iter().for_each(|id| _ = log.write(*id, now).unwrap());
        ids[0]
    };

    // All clocks are a day ahead for six minutes.
    let [before, ahead, _] = [0, DAY, DAY + 6 * MINUTE].map(|now| fill(&mut log, now));
    log.steady_since = WallTime(7 * MINUTE);
    let after = fill(&mut log, 7 * MINUTE + 1);
    assert_eq!(log.write(before, 8 * MINUTE), Err(StoreError::IdTooOld));
    assert_eq!(log.write(ahead, 8 * MINUTE), Err(StoreError::IdInFuture));

    // The table goes on forgetting, although its time of the forgotten ids cannot show that.
    fill(&mut log, 13 * MINUTE);
    assert_eq!(log.write(after, 13 * MINUTE), Err(StoreError::IdTooOld));
    assert_eq!(log.write(ahead, DAY + MINUTE), Err(StoreError::IdTooOld));
}

#[test]
fn a_history_with_a_write_beyond_its_end_is_refused() {
    let mut history = crate::history::LogHistory::default();
    history.writers.apply(Offset(0), &encode_write(id(1, 1), WallTime(0), b"x"));
    assert!(crate::history::LogHistory::decode(history.encode().into()).is_err());
}
