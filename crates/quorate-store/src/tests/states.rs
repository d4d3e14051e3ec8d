//! States, their checkpoints and their transfers, and the consumers that wait for entries.

use std::any::Any;
use std::assert_matches;
use std::io::{Read, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use quorate_broker::__private::store::{StateProblem, StateReadiness};
use quorate_broker::replicas::{
    FetchedData, RemovalReason, ReplicaFetchRequest, ReplicaFetchResponse,
};
use quorate_storage::vfs::replace_file;
use quorate_types::{BrokerEpoch, Rng};

use super::*;
use crate::messages::{Body, Fetch, PieceRequest};

pub(super) const ALL: [i32; 3] = [A, B, C];
const HOUR_MS: u64 = 3_600_000;

/// The faults and the counts of one node's states.
#[derive(Default)]
pub(super) struct Program {
    panics_at_poison: AtomicBool,
    writes_bad_checkpoints: AtomicBool,
    /// The further bytes of each checkpoint.
    pub padding: AtomicUsize,
    checkpoints: AtomicUsize,
    pub commands: AtomicUsize,
    /// The command `slow` waits for this lock.
    slow_command: Mutex<()>,
    /// Makes this another program, which stores capital letters.
    pub has_capitals: AtomicBool,
    /// The state asks for the command `wake` at this time, until it has so many letters.
    pub wakes: Mutex<Option<(WallTime, usize)>>,
}

/// The first letter of each command. The reply is the whole text, or else the command `echo…`.
struct Letters(String, Arc<Program>);

impl AnyState for Letters {
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        self.1.commands.fetch_add(1, Relaxed);
        let _waited = (command.data == "slow").then(|| self.1.slow_command.lock());
        let letter = char::from(command.data[0]);
        self.0.push(if self.1.has_capitals.load(Relaxed) {
            letter.to_ascii_uppercase()
        } else {
            letter
        });
        assert!(command.data != "poison" || !self.1.panics_at_poison.load(Relaxed), "poisoned");
        Ok(if command.data.starts_with(b"echo") {
            command.data.clone()
        } else {
            self.0.clone().into()
        })
    }

    fn next_wake(&self) -> Option<Wake> {
        let (time, count) = (*self.1.wakes.lock())?;
        (self.0.len() < count).then(|| Wake::new(time, "wake"))
    }

    fn checkpoint(&mut self) -> io::Result<CheckpointWriter> {
        self.1.checkpoints.fetch_add(1, Relaxed);
        let end = if self.1.writes_bad_checkpoints.load(Relaxed) { "" } else { "\n" };
        let text = format!("{}{end}{}", self.0, " ".repeat(self.1.padding.load(Relaxed)));
        Ok(Box::new(move |writer: &mut dyn Write| writer.write_all(text.as_bytes())))
    }
}

impl StateFactory for Arc<Program> {
    fn restore(
        &self,
        _: &Path,
        checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<Box<dyn AnyState>> {
        let text = checkpoint.map_or(Ok("\n".to_owned()), io::read_to_string)?;
        let (letters, _) = text.split_once('\n').ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(Box::new(Letters(letters.to_owned(), self.clone())))
    }
}

pub(super) fn checkpoint_path() -> std::path::PathBuf {
    format!("/data/{}.checkpoint", partition()).into()
}

impl Cluster {
    /// A checkpoint is due after 2,000 bytes, and a segment has 1,000.
    pub(super) fn with_states(
        isr: &[i32],
        configs: &[(&str, &str)],
    ) -> (Cluster, [Arc<Program>; 3]) {
        let programs = [(); 3].map(|()| Arc::<Program>::default());
        let mut cluster = Cluster::new(&[]);
        for (node, program) in cluster.nodes.values_mut().zip(&programs) {
            let mut config = StateConfig::new(program.clone());
            (config.min_checkpoint_bytes, config.min_checkpoint_interval) =
                (2000, Duration::from_millis(10));
            (node.storage.states, node.storage.max_segment_bytes) = (Some(config), 1000);
        }
        cluster.configure(isr, configs);
        (cluster, programs)
    }

    #[track_caller]
    pub(super) fn reply(&self, request: u64) -> Bytes {
        match self.responses.get(&request) {
            Some(Ok(StoreResponse::Applied(_, reply))) => reply.clone(),
            other => panic!("the command has ended with {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn submit(&mut self, to: i32, id: WriteId, command: &str) -> Bytes {
        let request = self.write(to, id, command.to_owned());
        self.reply(request)
    }

    /// Submits commands of 500 bytes with the letter `x`, each by a writer of its own.
    pub(super) fn submit_many(&mut self, to: i32, count: usize) {
        for _ in 0..count {
            self.submit(to, id(1000 + self.request_count as u32, 1), &"x".repeat(500));
            self.advance(20);
        }
        self.advance(300);
    }

    pub(super) fn letters(&mut self, to: i32, freshness: Freshness) -> Result<String, StoreError> {
        let letters = Arc::new(Mutex::new(String::new()));
        let result = letters.clone();
        let read = StateRead::new(move |state| {
            result.lock().clone_from(&(state as &dyn Any).downcast_ref::<Letters>().unwrap().0);
        });
        let request = self.send(to, StoreRequest::ReadState(freshness, read));
        self.settle();
        while self.is_waiting(request) {
            self.advance(100);
        }
        self.responses[&request].clone().map(|_| letters.lock().clone())
    }

    #[track_caller]
    pub(super) fn assert_all_have(&mut self, letters: &str) {
        self.advance(2000);
        for node in ALL {
            assert_eq!(self.letters(node, Freshness::Any).as_deref(), Ok(letters), "{node}");
        }
    }

    fn start_of(&mut self, node: i32) -> i64 {
        self.log(node, |log| log.start().offset.0)
    }

    pub(super) fn checkpoint_of(&mut self, node: i32) -> Option<i64> {
        self.log(node, |log| log.usable_checkpoint().map(|it| it.position.offset.0))
    }

    pub(super) fn state_problem(&mut self, node: i32) -> Option<StateProblem> {
        let replica = self.node(node).storage.replicas().get(partition()).unwrap();
        replica.lock().state.as_ref().unwrap().status().problem()
    }

    fn piece_count(&self) -> usize {
        self.history.iter().filter(|frame| frame[0] == 8).count()
    }

    fn next(&mut self, to: i32, after: Option<Token>) -> u64 {
        let request = self.send(to, StoreRequest::Next(after));
        self.settle();
        request
    }
}

#[test]
fn a_retry_gets_its_first_reply_from_a_checkpoint_on_another_node() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    assert_eq!(cluster.submit(A, id(1, 1), "a"), "a");
    cluster.submit_many(A, 20);
    assert!(cluster.start_of(B) > 0);

    ALL.into_iter().for_each(|node| cluster.cut_power(node));
    cluster.elect(&[B, C, A]);
    assert_eq!(cluster.submit(B, id(1, 1), "a"), "a");
    cluster.assert_all_have(&format!("a{}", "x".repeat(20)));
}

#[test]
fn a_retry_whose_reply_is_gone_learns_that_it_has_taken_effect() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    let large = format!("echo{}", ".".repeat(2 << 20));
    assert!(cluster.submit(A, id(1, 1), &large) == large);
    cluster.submit(A, id(2, 1), "b");

    let retry = cluster.write(A, id(1, 1), "echo");
    assert_matches!(cluster.error(retry), Some(StoreError::AlreadyApplied { token }) if token.offset == Offset(0));
    assert_eq!(cluster.submit(A, id(2, 1), "b"), "eb");
}

#[test]
fn a_state_forgets_the_commands_that_a_forced_election_has_removed() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "a");
    cluster.elect(&[A, B]);
    cluster.submit(A, id(1, 2), "lost");
    cluster.advance(300);

    // B's state is not looked at between the truncation and the entries with the same offsets.
    cluster.elect(&[C]);
    cluster.submit(C, id(2, 1), "b");
    cluster.submit(C, id(2, 2), "c");
    cluster.elect(&[C, B]);
    cluster.elect(&[B, C, A]);
    assert_eq!(cluster.letters(B, Freshness::Latest).unwrap(), "abc");
    cluster.assert_all_have("abc");
}

#[test]
fn a_read_waits_until_the_state_has_replayed_the_log() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    let request = cluster.write(A, id(1, 1), "a");
    let Ok(StoreResponse::Applied(token, _)) = cluster.responses[&request] else { panic!() };
    assert_eq!(cluster.letters(B, Freshness::After(token)).unwrap(), "a");

    // A follower has not applied its last commands when it is elected.
    cluster.submit(A, id(1, 2), "b");
    cluster.advance(20);
    cluster.epoch += 1;
    ALL.into_iter().for_each(|node| cluster.assign(node, &[B, A, C]));
    cluster.node(B).are_states_slow = true;
    let read = cluster.send(B, StoreRequest::ReadState(Freshness::Latest, StateRead::new(|_| ())));
    cluster.advance(100);
    assert!(cluster.is_waiting(read));
    cluster.heal();
    assert_matches!(cluster.responses[&read], Ok(StoreResponse::StateRead(Some(last))) if last.offset == Offset(1));

    cluster.kill(B);
    cluster.epoch += 1;
    ALL.into_iter().for_each(|node| cluster.assign(node, &[B, A, C]));
    cluster.node(B).are_states_slow = true;
    let read = cluster.send(B, StoreRequest::ReadState(Freshness::Latest, StateRead::new(|_| ())));
    cluster.advance(100);
    cluster.heal();
    assert_matches!(cluster.responses[&read], Ok(StoreResponse::StateRead(Some(last))) if last.offset == Offset(1));
}

#[test]
fn a_short_outage_needs_no_transfer_whatever_the_retention() {
    for configs in [&[][..], &[("retention.bytes", "0")]] {
        let (mut cluster, programs) = Cluster::with_states(&ALL, configs);
        for _ in 0..10 {
            cluster.elect(&[A, B]);
            cluster.submit_many(A, 3);
            cluster.elect(&ALL);
            assert!(cluster.start_of(A) <= cluster.checkpoint_of(A).unwrap_or(0));
        }

        cluster.assert_all_have(&"x".repeat(30));
        assert!(cluster.start_of(A) > 0);
        assert_eq!(cluster.piece_count(), 0);
        assert!(programs[0].checkpoints.load(Relaxed) <= 10);
    }
}

#[test]
fn a_checkpoint_that_cannot_be_restored_replaces_nothing_and_is_not_repeated() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[("retention.bytes", "0")]);
    cluster.submit_many(A, 10);
    let good = cluster.checkpoint_of(A);
    programs[0].writes_bad_checkpoints.store(true, Relaxed);
    cluster.submit_many(A, 10);

    let attempts = programs[0].checkpoints.load(Relaxed);
    cluster.skip(HOUR_MS);
    assert_eq!((cluster.checkpoint_of(A), programs[0].checkpoints.load(Relaxed)), (good, attempts));
    assert!(cluster.progress(A).state.unwrap().has_failed_checkpoint);
    assert_eq!(cluster.files_named(A, ".tmp").len(), 0);

    cluster.kill(A);
    cluster.elect(&ALL);
    cluster.assert_all_have(&"x".repeat(20));
    assert_eq!(cluster.piece_count(), 0);
}

#[test]
fn a_command_that_panics_is_never_skipped_and_a_corrected_program_continues() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    programs.iter().for_each(|program| program.panics_at_poison.store(true, Relaxed));
    let writes = [(1, "a"), (2, "poison"), (3, "b")];
    let sent = writes
        .map(|(writer, data)| cluster.send(A, StoreRequest::Write(id(writer, 1), data.into())));
    cluster.advance(5000);

    assert_eq!(cluster.reply(sent[0]), "a");
    let later = cluster.write(A, id(4, 1), "refused");
    for request in [sent[1], sent[2], later] {
        assert_eq!(cluster.error(request), Some(StoreError::StateUnavailable));
    }
    assert_eq!(cluster.letters(A, Freshness::Latest), Err(StoreError::StateUnavailable));

    programs.iter().for_each(|program| program.panics_at_poison.store(false, Relaxed));
    cluster.advance(8000);
    assert_eq!(cluster.submit(A, id(2, 1), "poison"), "ap");
    cluster.assert_all_have("apb");
}

#[test]
fn a_follower_whose_state_keeps_failing_goes_on_with_the_leaders_checkpoint() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    programs[1].panics_at_poison.store(true, Relaxed);
    cluster.submit(A, id(1, 1), "poison");
    cluster.submit_many(A, 20);
    cluster.assert_all_have(&format!("p{}", "x".repeat(20)));
    assert!(cluster.start_of(B) > 0);
}

#[test]
fn a_state_that_hangs_has_failed_until_it_goes_on() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.node(A).are_states_slow = true;
    cluster.write(A, id(1, 1), "a");
    cluster.skip(7000);
    let refused = cluster.write(A, id(2, 1), "b");
    assert_eq!(cluster.error(refused), Some(StoreError::StateUnavailable));

    cluster.skip(30_000);
    assert!(cluster.progress(A).state.unwrap().has_failed);
    cluster.heal();
    assert_eq!(cluster.submit(A, id(2, 1), "b"), "ab");
}

#[test]
fn a_reply_does_not_wait_for_the_later_commands_of_its_task() {
    let (mut cluster, programs) = Cluster::with_states(&[A], &[]);
    cluster.node(A).are_states_slow = true;
    let [_, quick, slow] =
        [(1, "a"), (2, "b"), (3, "slow")].map(|(n, it)| cluster.write(A, id(n, 1), it));

    // The first task has one command, and the second one has the others.
    let (now, node) = (cluster.now, cluster.node(A));
    let job = node.jobs.pop_front().unwrap();
    node.core.on_job_done(now, job.run());
    cluster.settle();
    let job = cluster.node(A).jobs.pop_front().unwrap();

    let held = programs[0].slow_command.lock();
    std::thread::scope(|scope| {
        scope.spawn(|| job.run());
        while programs[0].commands.load(Relaxed) < 3 {
            std::thread::yield_now();
        }
        cluster.advance(100);
        let found = (cluster.is_waiting(quick), cluster.is_waiting(slow));
        drop(held);
        assert_eq!(found, (false, true));
    });
}

#[test]
fn a_writer_does_not_wait_for_the_lagging_state_of_a_former_leader() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.node(A).are_states_slow = true;
    cluster.write(A, id(1, 1), "a");
    let waiting = cluster.write(A, id(2, 1), "b");
    cluster.advance(2000);
    assert!(cluster.is_waiting(waiting));

    cluster.elect(&[B, A, C]);
    assert_eq!(cluster.error(waiting), Some(StoreError::LeaderChanged));
    assert_eq!(cluster.submit(B, id(2, 1), "b"), "ab");
}

#[test]
fn a_trimmed_replica_without_its_checkpoint_never_begins_empty() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit_many(A, 20);
    cluster.node(B).files.remove(&checkpoint_path()).unwrap();
    cluster.kill(B);
    cluster.elect(&[B, A, C]);
    assert_eq!(cluster.letters(B, Freshness::Any), Err(StoreError::StateUnavailable));

    cluster.elect(&ALL);
    cluster.assert_all_have(&"x".repeat(20));
}

#[test]
fn a_copy_receives_a_large_checkpoint_and_the_entries_that_a_retention_keeps() {
    let (mut cluster, programs) = Cluster::with_states(&[A, B], &[("retention.bytes", "10000")]);
    cluster.submit_many(A, 40);
    programs[0].padding.store(3 << 20, Relaxed);
    cluster.submit_many(A, 10);

    cluster.elect(&ALL);
    cluster.assert_all_have(&"x".repeat(50));
    assert!(cluster.piece_count() >= 4);
    assert_eq!(cluster.start_of(C), cluster.start_of(A));
    assert!((1..35).contains(&cluster.start_of(C)));
}

#[test]
fn a_follower_keeps_a_whole_state_through_a_power_failure_at_each_step_of_an_install() {
    let mut found = BTreeSet::new();
    for syncs in 0..14 {
        let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
        cluster.submit_many(A, 12);
        cluster.elect(&[A, B]);
        cluster.submit(A, id(1, 1), "a");
        cluster.submit_many(A, 20);

        cluster.node(C).files.fail_syncs(syncs, u64::MAX);
        cluster.elect(&ALL);
        cluster.advance(500);
        cluster.node(C).files.crash(Crash::Torn(&mut Rng::new(syncs)));
        cluster.kill(C);

        // A forced election shows what the disk has.
        cluster.isolate(C);
        cluster.elect(&[C]);
        let letters = cluster.letters(C, Freshness::Latest).unwrap();
        assert!(format!("{}a{}", "x".repeat(12), "x".repeat(20)).starts_with(&letters), "{syncs}");
        assert!(letters.len() >= 12, "{syncs}");
        assert_eq!(cluster.submit(C, id(1, 1), "a").len(), 13, "{syncs}");
        found.insert(letters.len());
    }
    assert!(found.len() >= 2, "{found:?}");
}

#[test]
fn a_follower_keeps_its_files_while_its_leader_has_no_checkpoint_to_give() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "a");
    cluster.advance(300);
    cluster.elect(&[A, B]);
    cluster.submit_many(A, 20);
    programs[0].writes_bad_checkpoints.store(true, Relaxed);
    replace_file(&cluster.node(A).files, &checkpoint_path(), b"damaged").unwrap();

    cluster.elect(&ALL);
    cluster.advance(1000);
    assert_eq!((cluster.start_of(C), cluster.letters(C, Freshness::Any).unwrap()), (0, "a".into()));

    programs[0].writes_bad_checkpoints.store(false, Relaxed);
    cluster.advance(2000);
    cluster.assert_all_have(&format!("a{}", "x".repeat(20)));
}

#[test]
fn any_damage_of_a_checkpoint_is_noticed_and_mended() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    cluster.submit_many(A, 20);
    programs.iter().for_each(|program| program.padding.store(140_000, Relaxed));
    cluster.submit_many(A, 10);

    let block = 65_540;
    for (number, position) in
        [0, 5, 20, block - 1, block, 2 * block, 140_000].into_iter().enumerate()
    {
        for is_cut in [false, true] {
            let mut bytes = cluster.node(B).files.read_all(&checkpoint_path(), u64::MAX).unwrap();
            if is_cut {
                bytes.truncate(position)
            } else {
                bytes[position] ^= 1
            }
            replace_file(&cluster.node(B).files, &checkpoint_path(), &bytes).unwrap();

            // The scrub finds the damage of a running node.
            if number % 2 == 0 {
                cluster.kill(B);
                cluster.elect(&ALL);
            }
            cluster.skip(60_000);
            cluster.assert_all_have(&"x".repeat(30));
            assert!(cluster.node(B).files.read_all(&checkpoint_path(), u64::MAX).unwrap() != bytes);
        }
    }
}

#[test]
fn a_checkpoint_releases_no_entry_before_this_process_has_read_it() {
    let (mut cluster, programs) = Cluster::with_states(&[A], &[("retention.ms", "-1")]);
    programs[0].padding.store(2 << 20, Relaxed);
    cluster.submit_many(A, 6);
    programs[0].padding.store(0, Relaxed);
    cluster.node(A).files.flip_below_cache(&checkpoint_path(), 2 << 20).unwrap();

    cluster.cut_power(A);
    cluster.node(A).are_states_slow = true;
    cluster.now = cluster.now + Duration::from_hours(30);
    cluster.configure(&[A], &[]);
    cluster.heal();
    cluster.advance(2000);
    assert_eq!(cluster.letters(A, Freshness::Latest).as_deref(), Ok("xxxxxx"));
}

impl Cluster {
    /// Flips a bit of the command with this letter.
    fn damage_command(&mut self, node: i32, letter: u8) {
        for (path, bytes) in self.files_named(node, ".segment") {
            let position = bytes.windows(9).position(|it| it == [letter; 9]);
            position.inspect(|at| self.flip(node, &path, *at as u64));
        }
    }

    /// Submits a command of 500 bytes for each letter.
    fn submit_letters(&mut self, letters: &str) {
        for letter in letters.chars() {
            self.submit(A, id(letter.into(), 1), &letter.to_string().repeat(500));
            self.advance(20);
        }
        self.advance(300);
    }
}

#[test]
fn a_salvage_keeps_the_checkpoint_and_all_later_commands() {
    const LETTERS: &str = "abcdefghij";
    for (segment_bytes, letter, syncs) in [1000, 1700, 3300, u64::MAX]
        .into_iter()
        .flat_map(|bytes| b"abgh".map(|letter| (bytes, letter)))
        .flat_map(|(bytes, letter)| (0..20).map(move |syncs| (bytes, letter, syncs)))
    {
        let (mut cluster, _) = Cluster::with_states(&[], &[("retention.ms", "-1")]);
        cluster.node(A).storage.max_segment_bytes = segment_bytes;
        cluster.node(A).replicas = vec![A];
        cluster.elect(&[A]);
        cluster.submit_letters(LETTERS);
        assert_eq!(cluster.checkpoint_of(A), Some(8));

        cluster.damage_command(A, letter);
        let salvage = format!("/data/{}.salvage", partition());
        replace_file(&cluster.node(A).files, salvage.as_ref(), &[]).unwrap();
        cluster.kill(A);
        cluster.node(A).files.fail_syncs(syncs, u64::MAX);
        let _ = cluster.try_assign(A, &[]);
        cluster.cut_power(A);

        cluster.elect(&[A]);
        let case = format!("{segment_bytes} {letter} {syncs}");
        assert_eq!(cluster.letters(A, Freshness::Latest).as_deref(), Ok(LETTERS), "{case}");
        assert_eq!(cluster.disks_with(&"a".repeat(400)), [A], "{case}");
        assert!(!cluster.progress(A).has_lost_entries, "{case}");
        assert_eq!(cluster.submit(A, id('j'.into(), 1), "a retry"), LETTERS, "{case}");
    }
}

#[test]
fn a_hole_before_the_checkpoint_is_trimmed_unless_a_retention_keeps_it() {
    for (configs, is_kept) in [(&[][..], false), (&[("retention.ms", "-1")], true)] {
        let (mut cluster, _) = Cluster::with_states(&[], configs);
        cluster.nodes.values_mut().for_each(|node| node.storage.max_segment_bytes = u64::MAX);
        cluster.elect(&[A, B]);
        cluster.submit_letters("abcdef");
        [A, B].into_iter().for_each(|node| cluster.damage_command(node, b'b'));

        cluster.elect(&ALL);
        cluster.advance(15_000);
        assert_eq!(cluster.progress(A).is_damaged, is_kept);
        if is_kept {
            assert_eq!(cluster.start_of(A), 0);
        } else {
            cluster.assert_all_have("abcdef");
        }
    }
}

#[test]
fn a_restored_checkpoint_that_does_not_fit_the_log_is_quarantined_and_reported() {
    for is_new_directory in [false, true] {
        let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
        cluster.submit_letters("abcdef");
        let saved = cluster.node(A).files.read_all(&checkpoint_path(), u64::MAX).unwrap();
        cluster.submit_many(A, 20);
        for node in ALL {
            if is_new_directory {
                cluster.node(node).files = MemVfs::new();
                cluster.node(node).files.create_dir_all("/data".as_ref()).unwrap();
            }
            replace_file(&cluster.node(node).files, &checkpoint_path(), &saved).unwrap();
            cluster.kill(node);
        }

        cluster.elect(&ALL);
        cluster.skip(8 * 24 * HOUR_MS);
        for node in ALL {
            let [(path, bytes)] = &cluster.files_named(node, ".stray")[..] else { panic!() };
            assert!(*bytes == saved);
            assert_eq!(cluster.state_problem(node), Some(StateProblem::QuarantinedCheckpoint));

            cluster.node(node).files.remove(path).unwrap();
            cluster.advance(2100);
            assert_ne!(cluster.state_problem(node), Some(StateProblem::QuarantinedCheckpoint));
        }
    }
}

#[test]
fn a_checkpoint_of_a_removed_history_is_kept_aside() {
    let (mut cluster, _) = Cluster::with_states(&[A, B], &[]);
    cluster.submit(A, id(1, 1), "lost");
    cluster.submit_many(A, 20);
    cluster.elect(&[C]);
    cluster.submit(C, id(2, 1), "c");
    cluster.submit_many(C, 20);

    cluster.elect(&[C, A, B]);
    cluster.assert_all_have(&format!("c{}", "x".repeat(20)));
    assert_eq!(cluster.disks_with("lxxxx"), [A, B]);

    let TestNode { storage, directory, .. } = cluster.node(B);
    storage.remove(partition(), directory, RemovalReason::Deleted).unwrap();
    assert_eq!(cluster.disks_with("xxxx"), [A, C]);
}

#[test]
fn followers_continue_at_the_older_checkpoint_of_a_leader_that_was_forced() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit_many(A, 15);
    cluster.elect(&[A, B]);
    cluster.submit_many(A, 30);
    assert!(cluster.start_of(C) > 0 && cluster.start_of(A) > cluster.end(C));

    cluster.elect(&[C, A, B]);
    cluster.assert_all_have(&"x".repeat(15));
}

#[test]
fn a_forced_leader_continues_at_its_copied_checkpoint_although_its_own_tail_has_diverged() {
    let (mut cluster, _) = Cluster::with_states(&[C, A, B], &[]);
    cluster.submit_many(C, 15);
    cluster.isolate(C);
    cluster.write(C, id(1, 1), "lost");
    cluster.elect(&[A, B]);
    cluster.submit_many(A, 30);

    let copy = cluster.node(A).files.read_all(&checkpoint_path(), u64::MAX).unwrap();
    replace_file(&cluster.node(C).files, &checkpoint_path(), &copy).unwrap();
    cluster.kill(C);
    cluster.elect(&[C]);
    let count = cluster.checkpoint_of(A).unwrap() as usize;
    assert_eq!(cluster.letters(C, Freshness::Latest).unwrap(), "x".repeat(count));
}

#[test]
fn the_entries_before_a_checkpoint_that_is_ahead_or_damaged_reserve_no_room() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[("retention.bytes", "20000")]);
    cluster.submit_many(A, 50);
    cluster.elect(&[A, B]);
    cluster.submit_many(A, 10);

    let ahead = cluster.node(A).files.read_all(&checkpoint_path(), u64::MAX).unwrap();
    for bytes in [&ahead[..], b"damaged"] {
        replace_file(&cluster.node(C).files, &checkpoint_path(), bytes).unwrap();
        cluster.kill(C);
        cluster.isolate(C);
        cluster.assign(C, &[A, B]);
        cluster.settle();
        assert_eq!(cluster.log(C, |log| log.sizes().reserve.load(Relaxed)), bytes.len() as u64);
    }
}

#[test]
fn a_checkpoint_that_hangs_for_good_is_begun_again_beside_the_same_state() {
    let (mut cluster, programs) = Cluster::with_states(&[A], &[]);
    cluster.node(A).are_states_slow = true;
    cluster.write(A, id(1, 1), "x".repeat(3000));

    // The first job applies and captures, and the second one would write.
    let (now, node) = (cluster.now, cluster.node(A));
    let job = node.jobs.pop_front().unwrap();
    node.core.on_job_done(now, job.run());
    cluster.settle();
    let _hung = cluster.node(A).jobs.pop_front().unwrap();
    cluster.heal();

    cluster.skip(100_000);
    assert_eq!(cluster.checkpoint_of(A), None);
    let applied = programs[0].commands.load(Relaxed);
    cluster.skip(100_000);
    assert_eq!(cluster.checkpoint_of(A), Some(1));
    assert_eq!(programs[0].commands.load(Relaxed), applied, "the state was built again");
}

#[test]
fn a_follower_that_copies_for_ever_does_not_stop_the_checkpoints_of_its_leader() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit_many(A, 10);
    let first = cluster.checkpoint_of(A);
    assert!(first.is_some());

    let body = Body::GetPiece(PieceRequest { min_offset: Offset(1), position: 0 });
    for _ in 0..10 {
        let message = PeerMessage { partition: partition(), body: body.clone() };
        cluster.node(A).core.on_message(Peer::Follower(NodeId(B)), message).unwrap();
        cluster.settle();
        cluster.submit_many(A, 3);
    }
    assert!(cluster.checkpoint_of(A) > first);
}

#[test]
fn a_leader_whose_read_hangs_is_no_better_than_any_running_follower() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "a");
    cluster.node(A).are_states_slow = true;
    cluster.send(A, StoreRequest::ReadState(Freshness::Any, StateRead::new(|_| ())));
    cluster.skip(40_000);

    let replica = cluster.node(A).storage.replicas().get(partition()).unwrap();
    let replica = replica.lock();
    let status = replica.state.as_ref().unwrap().status();
    assert_eq!((status.has_failed(), status.reached()), (true, None));
}

#[test]
fn an_idle_partition_drops_its_commands_within_two_days() {
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "echo a secret");
    cluster.skip(23 * HOUR_MS);
    assert_eq!(cluster.disks_with("a secret"), ALL);

    cluster.kill(B);
    cluster.elect(&ALL);
    cluster.skip(4 * HOUR_MS);
    assert_eq!(cluster.disks_with("a secret"), [0; 0]);
    cluster.assert_all_have("e");
}

#[test]
fn a_topic_that_keeps_its_entries_for_ever_keeps_its_commands() {
    for (configs, is_kept) in [
        (&[("retention.ms", "-1")][..], true),
        (&[("cleanup.policy", "")], true),
        (&[("retention.ms", "-1"), ("retention.bytes", "0")], false),
        (&[], false),
    ] {
        let (mut cluster, _) = Cluster::with_states(&ALL, configs);
        cluster.submit_many(A, 40);
        cluster.skip(48 * HOUR_MS);
        assert!(cluster.checkpoint_of(A).is_some());
        assert_eq!(cluster.start_of(A) == 0, is_kept, "{configs:?}");
    }
}

#[test]
fn a_checkpoint_of_format_1_opens() {
    let (mut cluster, _) = Cluster::with_states(&[A], &[]);
    cluster.submit(A, id(1, 1), "a");
    cluster.submit_many(A, 20);
    let stored = include_bytes!("checkpoint-1.bin");
    replace_file(&cluster.node(A).files, &checkpoint_path(), stored).unwrap();

    cluster.kill(A);
    cluster.elect(&[A]);
    assert_eq!(cluster.submit(A, id(1, 1), "a"), "a");
    assert_eq!(cluster.letters(A, Freshness::Latest).unwrap(), format!("a{}", "x".repeat(20)));
}

#[test]
fn a_consumer_gets_each_entry_when_its_replica_learns_of_the_commit() {
    let mut cluster = Cluster::new(&ALL);
    let waiting = ALL.map(|node| cluster.next(node, None));
    cluster.advance(5000);
    assert!(cluster.node(A).core.deadline() > Some(cluster.now + Duration::from_millis(100)));

    let token = cluster.commit(A, id(1, 1), "a");
    assert_eq!(cluster.data(waiting[0]), ["a"]);
    cluster.advance(10);
    let expected = vec![Entry::new(token, id(1, 1), WallTime(5000), "a".into())];
    assert_eq!(cluster.responses[&waiting[1]], Ok(StoreResponse::Entries(expected)));

    let idle = cluster.next(B, Some(token));
    cluster.advance(9000);
    assert!(cluster.data(idle).is_empty());
}

#[test]
fn a_consumer_skips_nothing_and_leaves_a_replica_that_is_not_in_sync() {
    let mut cluster = Cluster::new(&[A, B]);
    let lost = cluster.commit(A, id(1, 1), "lost");
    cluster.advance(100);
    let waiting = cluster.next(B, Some(lost));
    cluster.configure(&[C], &[("retention.bytes", "0")]);
    cluster.commit(C, id(2, 1), "b");
    cluster.commit(C, id(2, 2), "c");
    cluster.elect(&[C, B]);
    cluster.advance(100);
    assert_eq!(cluster.error(waiting), Some(StoreError::UnknownToken));
    let from_start = cluster.next(C, None);
    assert_matches!(cluster.error(from_start), Some(StoreError::Expired { .. }));

    cluster.isolate(A);
    cluster.assign(A, &[C, B]);
    let outdated = cluster.next(A, Some(lost));
    cluster.advance(9000);
    assert_eq!(cluster.error(outdated), Some(StoreError::NotLeader));
}

/// What the leader and a follower send to a node without a replica that has sent this message.
fn responses_to_stranger(body: impl Fn(ReplicaFetchRequest) -> Body) -> Vec<Body> {
    let stranger = NodeId(4);
    let (mut cluster, _) = Cluster::with_states(&ALL, &[]);
    cluster.submit_many(A, 20);
    cluster.blocked.extend([(A, stranger.0), (B, stranger.0)]);

    // This fetch continues the log as soon as the leader has appended the next command.
    let fetch = ReplicaFetchRequest {
        partition: partition(),
        follower: stranger,
        follower_epoch: BrokerEpoch(1),
        leader_epoch: LeaderEpoch(cluster.epoch),
        offset: Offset(21),
        last_epoch: Some(LeaderEpoch(cluster.epoch)),
    };
    for node in [A, B] {
        let message = PeerMessage { partition: partition(), body: body(fetch) };
        cluster.node(node).core.on_message(Peer::Follower(stranger), message).unwrap();
    }
    for writer in [1, 2] {
        cluster.send(A, StoreRequest::Write(id(writer, 1), "secret".into()));
    }
    cluster.advance(1000);
    cluster.messages.into_iter().map(|(_, _, message)| message.body).collect()
}

#[test]
fn a_node_without_a_replica_gets_no_entry_for_mending() {
    let responses = responses_to_stranger(|_| Body::Supply(Offset(19)));
    assert_eq!(responses, vec![Body::Supplied(Offset(19), None); 2]);
}

#[test]
fn a_node_without_a_replica_gets_no_checkpoint() {
    let request = PieceRequest { min_offset: Offset(0), position: 0 };
    assert_eq!(responses_to_stranger(|_| Body::GetPiece(request)), []);
}

#[test]
fn a_node_without_a_replica_learns_nothing_from_a_fetch() {
    // The offsets are trimmed, in the log, at its end, in its next batch, and far beyond it.
    for offset in [0, 19, 20, 21, 1000].map(Offset) {
        let responses = responses_to_stranger(|request| {
            let last_epoch = request.last_epoch.filter(|_| offset > Offset(0));
            let request = ReplicaFetchRequest { offset, last_epoch, ..request };
            Body::Fetch(Fetch {
                request,
                high_watermark: offset,
                needs_response: true,
                state: None,
            })
        });

        assert_eq!(responses.len(), 2);
        for response in responses {
            assert_matches!(
                response,
                Body::Fetched(response, history) if response.result.is_err() && history.is_empty(),
                "at {offset}"
            );
        }
    }
}

#[test]
fn a_copy_whose_state_has_applied_nothing_never_claims_to_keep_up() {
    let (mut cluster, _) = Cluster::with_states(&[A, B], &[]);
    cluster.submit_many(A, 2);
    cluster.advance(3000);
    cluster.isolate(C);
    cluster.assign(C, &[A, B]);
    cluster.advance(100);

    // The entries and their high watermark arrive together, and the sync comes later.
    let Body::Fetch(Fetch { request, .. }) = cluster.messages.pop().unwrap().2.body else {
        panic!()
    };
    let entries = cluster.log(A, |log| log.read(Offset(0), 1 << 20).unwrap());
    let result = Ok(FetchedData::Entries { high_watermark: entries.last().unwrap().end, entries });
    let body = Body::Fetched(ReplicaFetchResponse { request, result }, Bytes::new());
    cluster.node(C).are_states_slow = true;
    cluster
        .node(C)
        .core
        .on_message(Peer::Leader(NodeId(A)), PeerMessage { partition: partition(), body })
        .unwrap();
    cluster.advance(100);

    let Body::Fetch(fetch) = cluster.messages.pop().unwrap().2.body else { panic!() };
    assert_eq!(fetch.state.unwrap().readiness, StateReadiness::Cold, "{fetch:?}");
}
