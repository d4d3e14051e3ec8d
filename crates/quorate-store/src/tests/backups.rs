//! Backups beside writers, trims and failovers, and their import into another cluster.

use std::assert_matches;
use std::sync::atomic::Ordering::Relaxed;

use quorate_broker::__private::store::StateProblem;
use quorate_metadata::__private::store_settings::{RESTORE_CONFIG, RestoreMark};
use quorate_storage::vfs::{OpenMode, read_full, replace_file};

use super::states::{ALL, Program, checkpoint_path};
use super::*;

const FIXTURE: &[u8] = include_bytes!("topic-backup-1.bin");
const BACKUP: Uuid = Uuid::from_bytes([7; 16]);

impl Cluster {
    fn call(&mut self, to: i32, request: BackupRequest) -> BackupResponse {
        let decoded = BackupRequest::decode(request.encode(partition())).unwrap();
        assert_eq!(decoded, (partition(), request.clone()));
        let request = self.send(to, StoreRequest::Backup(request));
        self.settle();
        while self.is_waiting(request) {
            self.advance(10);
        }
        let response = match self.responses.remove(&request).unwrap() {
            Ok(StoreResponse::Backup(response)) => response,
            other => BackupResponse::Refused(other.unwrap_err().into()),
        };
        assert_eq!(BackupResponse::decode(response.encode()).as_ref(), Some(&response));
        response
    }

    /// `before_step` takes the number of the step, and returns the leader.
    fn back_up(
        &mut self,
        mut before_step: impl FnMut(&mut Cluster, usize) -> i32,
    ) -> Result<Vec<u8>, BackupRefusal> {
        let header = BackupHeader {
            id: BACKUP,
            topic: "t".into(),
            topic_id: partition().topic,
            partition_count: 1,
            replication_factor: 3,
            has_states: self.node(A).storage.states.is_some(),
            settings: [("retention.ms".into(), "60000".into())].into(),
        };
        let (mut writer, mut cursor) =
            (TopicBackupWriter::new(Vec::new(), header).unwrap(), Bytes::new());
        for step in 0..1000 {
            let leader = before_step(self, step);
            match self.call(leader, BackupRequest::Export(cursor.clone())) {
                BackupResponse::Exported { records, cursor: next } => {
                    writer.write(BackupPart { index: 0, records }).unwrap();
                    cursor = next;
                }
                BackupResponse::Refused(refusal) if refusal.next == NextStep::Retry => {
                    self.advance(100)
                }
                BackupResponse::Refused(refusal) => return Err(refusal),
                other => panic!("{other:?}"),
            }
            if writer.contents.is_complete() {
                return Ok(writer.output);
            }
        }
        panic!("the backup does not end");
    }

    /// A cluster whose partition has only the replica A.
    fn for_restore(has_states: bool) -> (Cluster, Arc<Program>) {
        let (mut cluster, [program, ..]) = if has_states {
            Cluster::with_states(&[], &[])
        } else {
            (Cluster::new(&[]), Default::default())
        };
        cluster.node(A).replicas = vec![A];
        cluster.kill(A);
        (cluster, program)
    }

    fn mark(&mut self, is_loading: bool) {
        self.configure(
            &[A],
            &[(RESTORE_CONFIG, &RestoreMark { backup: BACKUP, is_loading }.to_string())],
        );
    }

    fn import(&mut self, parts: &[BackupPart]) -> Result<(), BackupRefusal> {
        for (number, part) in (0..).zip(parts) {
            let part = ImportedPart { backup: BACKUP, number, records: part.records.clone() };
            if let BackupResponse::Refused(refusal) = self.call(A, BackupRequest::Import(part)) {
                return Err(refusal);
            }
        }
        Ok(())
    }

    fn restore(&mut self, file: &[u8]) {
        self.mark(true);
        self.import(&read(file).unwrap().0).unwrap();
        self.configure(&[A], &[("retention.ms", "-1")]);
        self.advance(1000);
    }

    /// The offset, the id, the time and the data of each entry that node A has.
    fn entries(&mut self) -> Vec<(Offset, WriteId, WallTime, Bytes)> {
        let (mut from, mut all) = (self.log(A, |log| log.start().offset.0), Vec::new());
        loop {
            let request = self.read(A, Freshness::Latest, from);
            let Ok(StoreResponse::Entries(entries)) = self.responses[&request].clone() else {
                panic!()
            };
            let Some(last) = entries.last() else { return all };
            from = last.offset.0 + 1;
            all.extend(
                entries.into_iter().map(|entry| (entry.offset, entry.id, entry.time, entry.data)),
            );
        }
    }
}

fn read(file: &[u8]) -> io::Result<(Vec<BackupPart>, PartitionBackup)> {
    let mut reader = TopicBackupReader::new(file)?;
    let parts = std::iter::from_fn(|| reader.read().transpose()).collect::<io::Result<_>>()?;
    Ok((parts, reader.contents.partitions[&0]))
}

/// A state with a checkpoint, a trimmed log, and several epochs.
fn state_with_history() -> (Cluster, [Arc<Program>; 3]) {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "first");
    cluster.elect(&ALL);
    cluster.submit_many(A, 14);
    cluster.elect(&ALL);
    cluster.submit(A, id(2, 1), "last");
    assert!(cluster.log(A, |log| log.start().offset > Offset::ZERO));
    (cluster, programs)
}

#[test]
fn a_restored_state_has_its_entries_and_recognizes_retries_also_in_the_first_format() {
    let (mut source, _) = state_with_history();
    let file = source.back_up(|_, _| A).unwrap();
    let letters = source.letters(A, Freshness::Latest);

    for file in [FIXTURE, &file] {
        let (mut target, _) = Cluster::for_restore(true);
        target.restore(file);
        assert_eq!(target.letters(A, Freshness::Latest), letters);
        assert_eq!(target.submit(A, id(1, 1), "retry"), "f");
        assert_eq!(target.submit(A, id(2, 1), "retry"), letters.clone().unwrap());
    }
    let (mut target, _) = Cluster::for_restore(true);
    target.restore(&file);
    assert_eq!(target.entries(), source.entries());
}

#[test]
fn a_backup_survives_a_new_checkpoint_a_trim_and_a_failover_at_each_step() {
    for (at, changes_leader) in (1..6).flat_map(|at| [(at, false), (at, true)]) {
        let (mut source, programs) = Cluster::with_states(&ALL, &[]);
        source.submit_many(A, 12);
        let padding =
            |bytes| programs.iter().for_each(|program| program.padding.store(bytes, Relaxed));
        padding(2_200_000);
        source.submit_many(A, 5);
        padding(0);

        let mut leader = A;
        let file = source.back_up(|cluster, step| {
            if step == at {
                leader = if changes_leader { B } else { A };
                cluster.elect(&[leader, A + B - leader, C]);
                (0..10).for_each(|number| {
                    _ = cluster.submit(leader, id(5, number), &"y".repeat(1_000_000))
                });
                cluster.advance(500);
                cluster.submit_many(leader, 12);
            }
            leader
        });

        let (file, letters) = (file.unwrap(), source.letters(leader, Freshness::Latest).unwrap());
        let (mut target, _) = Cluster::for_restore(true);
        target.restore(&file);
        let end = read(&file).unwrap().1.end.0 as usize;
        assert!(end >= 17);
        assert_eq!(target.letters(A, Freshness::Latest).unwrap(), letters[..end], "at step {at}");
    }
}

#[test]
fn a_backup_that_a_retention_always_overtakes_fails() {
    for lasts in [false, true] {
        let mut source = Cluster::with_configs(&ALL, &[("retention.bytes", "10000")]);
        let file = source.back_up(|cluster, step| {
            for number in (0..10).filter(|_| lasts || step < 3) {
                cluster.commit(A, id(1, 10 * step as u64 + number), vec![step as u8; 3000]);
            }
            A
        });
        if lasts {
            assert!(file.unwrap_err().reason.contains("keep overtaking"));
        } else {
            let (mut target, _) = Cluster::for_restore(false);
            target.restore(&file.unwrap());
            assert_eq!(target.entries(), source.entries());
        }
    }
}

#[test]
fn a_backup_has_no_uncommitted_write_and_mixes_no_two_histories() {
    let mut source = Cluster::new(&ALL);
    source.commit(A, id(1, 1), "committed");
    source.node(B).is_disk_slow = true;
    source.write(A, id(1, 2), "uncommitted");
    assert_eq!(read(&source.back_up(|_, _| A).unwrap()).unwrap().1.end, Offset(1));

    let mut source = Cluster::new(&[A]);
    (0..3).for_each(|number| _ = source.commit(A, id(1, number), vec![0; 1 << 20]));
    let file = source.back_up(|cluster, step| {
        if step == 1 {
            cluster.elect(&[B]);
            (0..4).for_each(|number| _ = cluster.commit(B, id(2, number), "of a forced election"));
        }
        if step == 0 { A } else { B }
    });
    assert_eq!(file, Err(StoreError::UnknownToken.into()));
}

#[test]
fn damage_is_mended_before_it_is_copied() {
    let (mut source, _) = state_with_history();
    source.advance(1000);
    let first = source.log(A, |log| {
        log.files.path(crate::log::LogFile::Segment(*log.segments.numbers().start()))
    });
    for path in [checkpoint_path(), first] {
        let files = &source.node(A).files;
        let mut bytes = vec![0; files.file_size(&path).unwrap() as usize];
        read_full(&*files.open(&path, OpenMode::Read).unwrap(), 0, &mut bytes).unwrap();
        let at = bytes.len() - 10;
        bytes[at] ^= 1;
        replace_file(files, &path, &bytes).unwrap();
    }

    let (mut target, _) = Cluster::for_restore(true);
    target.restore(&source.back_up(|_, _| A).unwrap());
    assert_eq!(target.letters(A, Freshness::Latest), source.letters(B, Freshness::Any));
}

#[test]
fn an_import_continues_after_a_power_failure_behind_any_part() {
    let (mut source, _) = state_with_history();
    let file = source.back_up(|_, _| A).unwrap();
    let parts = read(&file).unwrap().0;
    assert!(parts.len() > 1);

    for count in 1..=parts.len() {
        let (mut target, _) = Cluster::for_restore(true);
        target.mark(true);
        target.import(&parts[..count]).unwrap();
        for file in target.node(A).files.list("/data".as_ref()).unwrap() {
            assert!(
                is_log_file(&file.name) || file.name == STATES_MARKER || file.name.starts_with('.'),
                "{}",
                file.name
            );
        }
        target.cut_power(A);
        target.mark(true);
        target.advance(1000);

        let next = ImportedPart { backup: BACKUP, number: count as u32, records: Bytes::new() };
        let response = target.call(A, BackupRequest::Import(next));
        assert_matches!(
            response,
            BackupResponse::Refused(BackupRefusal { next: NextStep::BeginAgain, .. })
        );
        target.restore(&file);
        assert_eq!(target.letters(A, Freshness::Latest), source.letters(A, Freshness::Latest));
    }
}

#[test]
fn a_program_with_other_replies_stops_at_the_restored_receipt_also_after_a_power_failure() {
    let (mut target, program) = Cluster::for_restore(true);
    program.has_capitals.store(true, Relaxed);
    target.mark(true);
    target.import(&read(FIXTURE).unwrap().0).unwrap();
    target.cut_power(A);
    target.configure(&[A], &[]);
    target.advance(2000);

    assert_matches!(target.state_problem(A), Some(StateProblem::Differs(_)));
    assert_eq!(target.letters(A, Freshness::Latest), Err(StoreError::StateUnavailable));
}

#[test]
fn no_import_replaces_or_continues_the_writes_of_clients() {
    let mut plain = Cluster::new(&ALL);
    (0..3).for_each(|number| _ = plain.commit(A, id(1, number), "old"));
    let files = [plain.back_up(|_, _| A).unwrap(), FIXTURE.to_vec()];

    for (file, has_states) in files.iter().zip([false, true]) {
        for (is_restored, count) in [(false, 1), (false, 3), (false, 30), (true, 1)] {
            let (mut target, _) = Cluster::for_restore(has_states);
            target.configure(&[A], &[]);
            if is_restored {
                target.restore(file);
            }
            (0..count).for_each(|number| _ = target.write(A, id(9, number), "new"));
            let before = target.entries();

            // A recovery of the controllers can bring an old mark back.
            target.mark(true);
            let refusal = target.import(&read(file).unwrap().0).unwrap_err();
            assert!(refusal.reason.contains("writes that are not in the backup"), "{refusal:?}");
            target.configure(&[A], &[]);
            assert_eq!(target.entries(), before);
        }
    }
}

#[test]
fn only_the_only_replica_of_a_topic_with_the_backups_mark_imports() {
    let parts = read(FIXTURE).unwrap().0;
    let other = RestoreMark { backup: Uuid::from_bytes([8; 16]), is_loading: true }.to_string();
    let (mut target, _) = Cluster::for_restore(true);
    for configs in [&[][..], &[(RESTORE_CONFIG, &*other)], &[(RESTORE_CONFIG, "true")]] {
        target.configure(&[A], configs);
        assert!(target.import(&parts).unwrap_err().reason.contains("not marked"));
    }
    target.mark(false);
    assert!(target.import(&parts).is_err());
    assert_eq!(target.end(A), 0);

    let (mut replicated, _) = Cluster::with_states(&[], &[]);
    replicated.mark(true);
    assert!(replicated.import(&parts).unwrap_err().reason.contains("other replicas"));
}

#[test]
fn a_marked_topic_has_no_clients_and_no_wakes() {
    let (mut target, program) = Cluster::for_restore(true);
    target.configure(&[A], &[]);
    let consumer = target.send(A, StoreRequest::Next(None));
    target.settle();

    target.mark(true);
    *program.wakes.lock() = Some((WallTime(0), 17));
    let (parts, backup) = read(FIXTURE).unwrap();
    target.import(&parts).unwrap();
    assert_eq!(target.error(consumer), Some(StoreError::NotLeader));
    for is_loading in [true, false] {
        target.mark(is_loading);
        target.advance(1000);
        let requests =
            [target.write(A, id(9, 1), "w"), target.read(A, Freshness::Any, backup.start.0)];
        assert_eq!(
            requests.map(|request| target.error(request)),
            [const { Some(StoreError::Restoring) }; 2]
        );
        assert_eq!(target.end(A), backup.end.0);
    }

    target.configure(&[A], &[]);
    target.advance(100);
    assert!(target.letters(A, Freshness::Latest).unwrap().ends_with("lw"));
}

#[test]
fn each_cut_flipped_or_extended_file_is_refused() {
    for at in 0..FIXTURE.len() {
        assert!(read(&FIXTURE[..at]).is_err(), "cut at {at}");
        let mut flipped = FIXTURE.to_vec();
        flipped[at] ^= 1 << (at % 8);
        assert!(read(&flipped).is_err(), "flipped at {at}");
    }
    assert!(read(&[FIXTURE, b"\n"].concat()).is_err());
}

#[test]
fn no_changed_record_makes_a_node_panic_or_fail() {
    let parts = read(FIXTURE).unwrap().0;
    let mut rng = quorate_types::Rng::new(1);
    for _ in 0..300 {
        let (mut changed, index) = (parts.clone(), rng.index(parts.len()));
        let mut bytes = changed[index].records.to_vec();
        let at = rng.index(bytes.len().min(900));
        bytes[at] = rng.below(256) as u8;
        changed[index].records = bytes.into();

        let (mut target, _) = Cluster::for_restore(true);
        target.mark(true);
        let _ = target.import(&changed);
        target.mark(false);
        target.advance(100);
        assert_matches!(
            target.call(A, BackupRequest::Describe),
            BackupResponse::Described(_),
            "byte {at} of {index}"
        );
    }
}
