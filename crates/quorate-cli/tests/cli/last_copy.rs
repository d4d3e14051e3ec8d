//! The directory of the only controller is damaged or old, and the advised way keeps its metadata.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::metadata::directory::{OsVfs, StoredMetadata};
use quorate::storage::LogSource;
use quorate::types::IncarnationId;
use tempfile::TempDir;

use crate::data_dir::{
    DataDir, batch_positions, copy_directory, flip_bit, offset_from_name, truncate_file,
};
use crate::process::{CommandLine, Process, free_port, wait_until};
use crate::process_cluster::CLUSTER_ID;

const KEYS: [&str; 3] = ["log.retention.ms", "log.retention.bytes", "log.roll.ms"];

/// A stopped controller with one segment and several snapshots. It has set one configuration
/// before the snapshots, and one in each of the last two batches.
struct StoppedController {
    directory: TempDir,
    port: u16,
}

impl CommandLine for StoppedController {
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn controller_address(&self) -> String {
        format!("localhost:{}", self.port)
    }
}

impl StoppedController {
    fn new(is_static: bool) -> StoppedController {
        let stopped = StoppedController { directory: TempDir::new().unwrap(), port: free_port() };
        let address = stopped.controller_address();
        let (quorum, format) = match is_static {
            true => (format!("voters=1@{address}"), ""),
            false => (format!("bootstrap.servers={address}"), "--standalone"),
        };
        let common = format!(
            "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://{address}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.{quorum}\n"
        );
        let busy = "metadata.max.idle.interval.ms=2\n\
                    metadata.log.max.record.bytes.between.snapshots=3000";
        for (name, more) in [
            ("busy", format!("log.dirs=data\n{busy}")),
            ("quiet", "log.dirs=data\nmetadata.max.idle.interval.ms=0".to_owned()),
            ("recovered", "log.dirs=recovered".to_owned()),
        ] {
            let path = stopped.directory().join(format!("{name}.properties"));
            fs::write(path, format!("{common}{more}\n")).unwrap();
        }
        stopped.succeed(&format!("format -c busy.properties -t {CLUSTER_ID} {format}"));

        let mut controller = stopped.start("busy");
        stopped.set_config(KEYS[0]);
        let known = stopped.data().snapshots().len();
        assert!(wait_until(|| stopped.data().snapshots().len() >= known + 2));
        controller.terminate();

        // The new process registers in a batch of its own, which must precede the last two.
        let previous = stopped.registered_process();
        let mut controller = stopped.start("quiet");
        assert!(wait_until(|| stopped.registered_process().is_some_and(|id| Some(id) != previous)));
        stopped.set_config(KEYS[1]);
        stopped.set_config(KEYS[2]);
        controller.terminate();
        stopped
    }

    fn data(&self) -> DataDir {
        DataDir { dir: self.directory().join("data") }
    }

    fn segment(&self) -> PathBuf {
        self.data().segments().pop().unwrap()
    }

    #[track_caller]
    fn start(&self, name: &str) -> Process {
        let controller = Process::start(self.directory(), &format!("{name}.properties"), &[]);
        assert!(controller.wait_for_log("active controller"), "{}", controller.log());
        controller
    }

    fn registered_process(&self) -> Option<IncarnationId> {
        let stored = StoredMetadata::read(&OsVfs, self.segment().parent()?).ok()?;
        stored.image.controllers().next().map(|controller| controller.incarnation)
    }

    fn set_config(&self, key: &str) {
        let (code, text) = self.run(&format!("configs --cluster --set {key}=123456789"));
        assert_eq!(code, 0, "{text}");
    }

    #[track_caller]
    fn succeed(&self, command: &str) -> String {
        let (code, text) = self.run_locally(command);
        assert_eq!(code, 0, "{command}: {text}");
        text
    }

    /// How many of the three configurations a log directory has.
    #[track_caller]
    fn config_count(&self, directory: &str) -> usize {
        self.succeed(&format!("snapshot show {directory}"));
        let log = LogSource::open(&OsVfs, &self.directory().join(directory)).unwrap();
        let image = StoredMetadata::read(log.vfs(), log.dir()).unwrap().image;
        KEYS.iter().filter(|key| image.configs().cluster_config(key).is_some()).count()
    }

    /// Flips a bit in a batch of the segment, which is counted from the end if `index` is negative.
    fn damage_batch(&self, index: isize) {
        let positions = batch_positions(&self.segment());
        let position = positions[index.rem_euclid(positions.len() as isize) as usize];
        flip_bit(&self.segment(), position + 65);
    }
}

#[track_caller]
fn number_after(words: &str, text: &str) -> u64 {
    let (_, rest) = text.split_once(words).expect(text);
    String::from_iter(rest.chars().take_while(char::is_ascii_digit)).parse().unwrap()
}

#[test]
fn damage_that_a_snapshot_covers_stops_neither_a_recovery_nor_a_start() {
    let stopped = StoppedController::new(false);
    stopped.damage_batch(2);
    let damaged = fs::read(stopped.segment()).unwrap();

    stopped.succeed("info -c quiet.properties");
    let plan = stopped.succeed("recover -c recovered.properties --from data --execute");
    assert!(plan.contains("an only voter") && !plan.contains("damaged or missing"), "{plan}");
    assert_eq!((stopped.config_count("data"), stopped.config_count("recovered")), (3, 3));
    assert_eq!(fs::read(stopped.segment()).unwrap(), damaged);

    stopped.start("quiet").terminate();
    assert_eq!(stopped.config_count("data"), 3);
}

#[test]
fn damage_after_the_last_snapshot_is_recovered_from_a_cut_copy() {
    let stopped = StoppedController::new(false);
    stopped.damage_batch(-2);

    // Only a clean stop leaves this other evidence of the log's end.
    stopped.data().files_with_extension("snapshot").iter().try_for_each(fs::remove_file).unwrap();

    let commands = ["start quiet.properties", "recover -c recovered.properties --from data"];
    let [size, other_size] = commands.map(|command| {
        let (code, text) = stopped.run_locally(command);
        assert_eq!(code, 1, "{text}");
        number_after("In the copy, cut this file with `truncate -s ", &text)
    });
    assert_eq!(size, other_size);

    let copy = DataDir { dir: stopped.directory().join("copy") };
    copy_directory(&stopped.data().dir, &copy.dir);
    truncate_file(&copy.segments()[0], size as usize);
    let plan = stopped.succeed("recover -c recovered.properties --from copy --execute");
    assert!(plan.contains("May be missing") && !plan.contains("No acknowledged change"), "{plan}");

    stopped.start("recovered").terminate();
    assert_eq!(stopped.config_count("recovered"), 1);
}

#[test]
fn a_later_snapshot_of_another_node_repairs_damage_as_the_error_advises() {
    let stopped = StoppedController::new(false);
    let other = DataDir { dir: stopped.directory().join("other") };
    copy_directory(&stopped.data().dir, &other.dir);
    stopped.data().snapshots().iter().try_for_each(fs::remove_file).unwrap();
    stopped.damage_batch(2);

    let (_, text) = stopped.run_locally("start quiet.properties");
    let advice = "a snapshot that ends after offset ";
    assert!(text.find(advice) < text.find("if a majority of the voters is intact"), "{text}");

    let offset = number_after(advice, &text);
    let snapshot = other.snapshots().into_iter().find(|path| offset_from_name(path) > offset);
    let snapshot = snapshot.unwrap();
    fs::copy(&snapshot, stopped.segment().with_file_name(snapshot.file_name().unwrap())).unwrap();
    stopped.start("quiet").terminate();
    assert_eq!(stopped.config_count("data"), 3);
}

#[test]
fn with_a_snapshot_of_a_later_epoch_the_repaired_directory_is_a_source_of_a_recovery() {
    let stopped = StoppedController::new(false);
    let damaged = DataDir { dir: stopped.directory().join("damaged") };
    copy_directory(&stopped.data().dir, &damaged.dir);
    let segment = damaged.segments().pop().unwrap();
    flip_bit(&segment, batch_positions(&segment).iter().nth_back(1).unwrap() + 65);

    let end = stopped.data().snapshots().len();
    let mut controller = stopped.start("busy");
    assert!(wait_until(|| stopped.data().snapshots().len() >= end + 2));
    controller.terminate();

    let snapshot = stopped.data().snapshots().pop().unwrap();
    fs::copy(&snapshot, segment.with_file_name(snapshot.file_name().unwrap())).unwrap();
    stopped.succeed("recover -c recovered.properties --from damaged --execute");
    assert_eq!(stopped.config_count("recovered"), 3);
}

#[test]
fn a_second_recovery_takes_the_newer_log_of_a_controller_that_returns() {
    let stopped = StoppedController::new(false);
    let older = DataDir { dir: stopped.directory().join("older") };
    copy_directory(&stopped.data().dir, &older.dir);
    let positions = batch_positions(&stopped.segment());
    truncate_file(&older.segments()[0], positions[positions.len() - 2]);

    stopped.succeed("recover -c recovered.properties --from older --execute");
    stopped.start("recovered").terminate();
    assert_eq!(stopped.config_count("recovered"), 1);

    fs::rename(stopped.directory().join("recovered"), stopped.directory().join("first")).unwrap();
    stopped.succeed("recover -c recovered.properties --from first data --execute");
    stopped.start("recovered").terminate();
    assert_eq!(stopped.config_count("recovered"), 3);
}

#[test]
fn a_plan_admits_that_a_damaged_last_batch_may_have_been_acknowledged() {
    let stopped = StoppedController::new(false);
    stopped.damage_batch(-1);

    let plan = stopped.succeed("recover -c recovered.properties --from data");
    assert!(plan.contains("May be missing") && !plan.contains("No acknowledged change"), "{plan}");
}

#[test]
fn a_bare_snapshot_is_recovered_as_the_runbook_says() {
    let stopped = StoppedController::new(false);
    let snapshot = stopped.data().snapshots().pop().unwrap();
    let log = stopped.directory().join("bare/__cluster_metadata-0");
    fs::create_dir_all(&log).unwrap();
    fs::copy(&snapshot, log.join(snapshot.file_name().unwrap())).unwrap();
    let properties = format!("version=1\ncluster.id={CLUSTER_ID}\nnode.id=1\n");
    fs::write(log.with_file_name("meta.properties"), properties).unwrap();

    let plan = stopped.succeed("recover -c recovered.properties --from bare --execute");
    assert!(plan.contains("May be missing"), "{plan}");
    stopped.start("recovered").terminate();
    assert_eq!(stopped.config_count("recovered"), 1);
}

#[test]
fn a_missing_directory_id_is_added_once() {
    let stopped = StoppedController::new(true);
    stopped.data().set_property("directory.id", "");
    stopped.succeed("info -c quiet.properties");

    let mut files = Vec::new();
    for _ in 0..2 {
        stopped.start("quiet").terminate();
        files.push(fs::read_to_string(stopped.data().file("meta.properties")).unwrap());
    }
    assert!(files[0].contains("directory.id=") && files[0] == files[1], "{files:?}");
    assert_eq!(stopped.config_count("data"), 3);
}

#[test]
fn a_missing_directory_id_that_the_quorum_knows_is_named() {
    let stopped = StoppedController::new(false);
    let path = stopped.data().file("meta.properties");
    let original = fs::read_to_string(&path).unwrap();
    let line = original.lines().find(|line| line.starts_with("directory.id=")).unwrap();
    stopped.data().set_property("directory.id", "");
    let without_id = fs::read_to_string(&path).unwrap();

    for command in ["info -c quiet.properties", "start quiet.properties"] {
        let (code, text) = stopped.run_locally(command);
        assert!(code == 1 && text.contains(&format!("add the line {line} ")), "{text}");
        assert_eq!(fs::read_to_string(&path).unwrap(), without_id);
    }

    fs::write(&path, format!("{without_id}\n{line}\n")).unwrap();
    stopped.start("quiet");
}
