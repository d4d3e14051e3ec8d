//! A controller with damaged files repairs them, or does not start and reports the reason. It never
//! starts with an empty log instead.

use std::fs;
use std::path::{Path, PathBuf};

use crate::data_dir::{
    DataDir, batch_positions, copy_directory, flip_bit, replace_file, truncate_file,
};
use crate::process::{Process, free_port, run_quorate, wait_until};
use crate::process_cluster::CLUSTER_ID;

/// The files of a single controller that ran for a while: segments, snapshots and a vote.
struct UsedDirectory {
    directory: tempfile::TempDir,
    cases: usize,
}

impl UsedDirectory {
    fn new() -> UsedDirectory {
        let directory = tempfile::tempdir().unwrap();
        let port = free_port();
        let text = format!(
            "process.roles=controller\nnode.id=1\nlog.dirs=data\n\
             listeners=CONTROLLER://localhost:{port}\ncontroller.listener.names=CONTROLLER\n\
             controller.quorum.bootstrap.servers=localhost:{port}\n\
             internal.metadata.log.segment.bytes=2000\nmetadata.max.idle.interval.ms=2\n\
             metadata.log.max.record.bytes.between.snapshots=3000\n"
        );
        let base = directory.path().join("base");
        fs::create_dir(&base).unwrap();
        fs::write(base.join("c.properties"), text).unwrap();
        let arguments = ["format", "-c", "c.properties", "-t", CLUSTER_ID, "--standalone"];
        assert!(run_quorate(&base, &arguments).status.success());
        let data = DataDir { dir: base.join("data") };
        let is_long = || data.segments().len() > 6 && !data.snapshots().is_empty();
        // The tests damage the third batch of the last segment, so valid batches have to follow it.
        while !is_long() || batch_positions(&last_segment(&data)).len() < 5 {
            let mut controller = Process::start(&base, "c.properties", &[]);
            assert!(controller.wait_for_log("active controller") && wait_until(is_long));
            assert_eq!(controller.terminate().code(), Some(0), "{}", controller.log());
        }
        // Keep only the first snapshot, so that no snapshot covers the later segments.
        let unfinished = data.files_with_extension("part");
        for later in data.snapshots().iter().skip(1).chain(&unfinished) {
            fs::remove_file(later).unwrap();
        }
        UsedDirectory { directory, cases: 0 }
    }

    /// Damages a copy of the files, and starts the controller with it.
    fn start_damaged(&mut self, damage: impl FnOnce(&DataDir)) -> (PathBuf, Process) {
        self.cases += 1;
        let case = self.directory.path().join(format!("case-{}", self.cases));
        copy_directory(&self.directory.path().join("base"), &case);
        damage(&DataDir { dir: case.join("data") });
        let controller = Process::start(&case, "c.properties", &[]);
        (case, controller)
    }

    /// Checks that the controller does not start, and logs these texts.
    fn assert_start_fails(&mut self, expected: &[&str], damage: impl FnOnce(&DataDir)) {
        let (case, mut controller) = self.start_damaged(damage);
        assert_eq!(controller.wait().code(), Some(1), "{expected:?} {}", controller.log());
        assert_contains(&controller.log(), expected);
        // A second start gives the same result.
        let mut again = Process::start(&case, "c.properties", &[]);
        assert_eq!(again.wait().code(), Some(1), "{expected:?} {}", again.log());
        assert_contains(&again.log(), expected);
    }

    /// Checks that the controller becomes active, and logs these texts.
    fn assert_starts(&mut self, expected: &[&str], damage: impl FnOnce(&DataDir)) {
        let (_, mut controller) = self.start_damaged(damage);
        assert!(controller.wait_for_log("active controller"), "{expected:?} {}", controller.log());
        assert_contains(&controller.log(), expected);
        if expected.is_empty() {
            // A busy machine can make any round slow.
            let log = controller.log();
            let mut lines = log.lines().filter(|line| !line.contains("a round of the event loop"));
            assert!(!lines.any(|line| line.contains("WARN")), "{log}");
        }
        controller.kill();
    }
}

fn assert_contains(log: &str, expected: &[&str]) {
    for text in expected {
        assert!(log.contains(text), "{text:?} is missing in: {log}");
    }
}

/// Damages a file whose last batch starts at the given position.
type Damage = fn(&Path, usize);

const REJOIN_HINT: &str = "if a majority of the voters is intact, this node can copy the log again";

fn last_segment(data: &DataDir) -> PathBuf {
    data.segments().pop().unwrap()
}

fn middle_segment(data: &DataDir) -> PathBuf {
    data.segments()[4].clone()
}

#[test]
fn only_the_end_of_a_log_is_repaired() {
    let mut used = UsedDirectory::new();
    used.assert_starts(&[], |_| {});

    // A crash during an append can leave a partial, garbled or zero-filled tail.
    used.assert_starts(&["are a torn write (", "shows that the log ended at"], |data| {
        let length = fs::metadata(last_segment(data)).unwrap().len() as usize;
        truncate_file(&last_segment(data), length - 10);
    });
    used.assert_starts(&["are a torn write (the checksum"], |data| {
        flip_bit(&last_segment(data), batch_positions(&last_segment(data)).pop().unwrap() + 65);
    });
    used.assert_starts(&["are a torn write (a batch cannot have a length of 0)"], |data| {
        let bytes = fs::read(last_segment(data)).unwrap();
        replace_file(&last_segment(data), &[bytes, vec![0; 3000]].concat());
    });

    used.assert_starts(&["shows that the log ended at", "but not on the other voters"], |data| {
        replace_file(&last_segment(data), b"");
    });
    used.assert_starts(&["shows that the log ended at", "but not on the other voters"], |data| {
        fs::remove_file(last_segment(data)).unwrap();
    });

    // Damage that is followed by valid data is not a torn write.
    for segment in [last_segment, middle_segment] {
        used.assert_start_fails(
            &["is corrupt at position", "a valid batch follows at", REJOIN_HINT],
            |data| {
                flip_bit(&segment(data), batch_positions(&segment(data))[2] + 65);
            },
        );
    }

    for damage in
        [|path: &Path| replace_file(path, b""), |path: &Path| fs::remove_file(path).unwrap()]
    {
        used.assert_start_fails(
            &[
                "but the segment before it ends at",
                "an interrupted truncation or deletion cannot cause",
                REJOIN_HINT,
            ],
            |data| {
                damage(&middle_segment(data));
            },
        );
    }

    used.assert_start_fails(&["is corrupt at position", REJOIN_HINT], |data| {
        let length = fs::metadata(middle_segment(data)).unwrap().len() as usize;
        truncate_file(&middle_segment(data), length / 2 + 3);
    });

    // The checksum does not cover the epoch, but `quorum-state` has a lower one.
    used.assert_start_fails(
        &["quorum-state: the file's epoch is", "which is lower than that of the log"],
        |data| {
            flip_bit(&last_segment(data), batch_positions(&last_segment(data)).pop().unwrap() + 12);
        },
    );

    // Damage that a snapshot covers is repaired.
    used.assert_starts(&["the log is damaged (", "covers the damage"], |data| {
        flip_bit(&data.segments()[0], batch_positions(&data.segments()[0])[2] + 65);
    });
    used.assert_starts(&["the log has no segments and continues at snapshot"], |data| {
        data.segments().iter().for_each(|path| fs::remove_file(path).unwrap());
    });
}

#[test]
fn damaged_snapshots_are_ignored() {
    let mut used = UsedDirectory::new();
    let footer = |path: &Path| batch_positions(path).pop().unwrap();
    let damages: [(&str, Damage); 4] = [
        ("it has no footer", |path, footer| truncate_file(path, footer)),
        ("it has no footer", |path, footer| truncate_file(path, footer / 2)),
        ("it has no footer", |path, _| truncate_file(path, 0)),
        ("checksum", |path, footer| flip_bit(path, footer - 10)),
    ];
    for (reason, damage) in damages {
        // The log starts at 0, so the snapshot is not needed.
        used.assert_starts(&["checkpoint is ignored: ", reason], |data| {
            let snapshot = &data.snapshots()[0];
            damage(snapshot, footer(snapshot));
        });
        used.assert_start_fails(
            &["there is no valid snapshot; restore a snapshot", REJOIN_HINT],
            |data| {
                data.delete_old_segments();
                let snapshot = &data.snapshots()[0];
                damage(snapshot, footer(snapshot));
            },
        );
    }
    used.assert_start_fails(&["there is no valid snapshot"], |data| {
        data.delete_old_segments();
        fs::remove_file(&data.snapshots()[0]).unwrap();
    });
    used.assert_starts(&["checkpoint.part is a temporary file and is removed"], |data| {
        replace_file(
            &data.metadata_log_file("00000000000000000900-0000000001-1.checkpoint.part"),
            b"half",
        );
    });
}

#[test]
fn derived_files_are_recreated() {
    let mut used = UsedDirectory::new();
    used.assert_starts(&[], |data| {
        for kind in ["index", "timeindex"] {
            data.files_with_extension(kind).iter().for_each(|path| replace_file(path, b"garbage"));
        }
        replace_file(&data.metadata_log_file("leader-epoch-checkpoint"), b"garbage");
        replace_file(&data.metadata_log_file("partition.metadata"), b"garbage");
    });
    used.assert_starts(&[], |data| {
        for kind in ["index", "timeindex", "snapshot"] {
            data.files_with_extension(kind).iter().for_each(|path| fs::remove_file(path).unwrap());
        }
        fs::remove_file(data.metadata_log_file("leader-epoch-checkpoint")).unwrap();
        fs::remove_file(data.metadata_log_file("partition.metadata")).unwrap();
    });
}

#[test]
fn a_controller_with_a_lost_vote_does_not_start() {
    let mut used = UsedDirectory::new();
    let lost = ["the vote of this controller is lost", "it must not vote again", REJOIN_HINT];
    let complete = r#"{"leaderId":1,"leaderEpoch":1,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#;

    // Without its recorded vote, a controller could vote twice in one epoch.
    for (bytes, reason) in [
        (String::new(), "quorum-state: the file is empty"),
        ("\0".repeat(complete.len()), "quorum-state: the file is not a valid JSON object"),
        (complete[..40].to_owned(), "quorum-state: the file is not a valid JSON object"),
        ("[1]".to_owned(), "quorum-state: data_version is missing"),
        (complete.replace(":-1", ":\"x\""), "quorum-state: votedId cannot be"),
        (complete.replace("Epoch\":1", "Epoch\":-1"), "quorum-state: leaderEpoch cannot be"),
        (
            complete.replace("Epoch\":1", "Epoch\":0"),
            "quorum-state: the file's epoch is 0, which is lower",
        ),
    ] {
        used.assert_start_fails(&[lost[0], lost[1], lost[2], reason], |data| {
            replace_file(&data.metadata_log_file("quorum-state"), bytes.as_bytes());
        });
    }

    used.assert_start_fails(&[lost[0], "quorum-state: the file is missing", REJOIN_HINT], |data| {
        fs::remove_file(data.metadata_log_file("quorum-state")).unwrap();
    });

    used.assert_start_fails(
        &["quorum-state: version 9 is not supported", "use that software"],
        |data| {
            replace_file(
                &data.metadata_log_file("quorum-state"),
                complete.replace("version\":1", "version\":9").as_bytes(),
            );
        },
    );

    used.assert_start_fails(
        &["data: epoch 2147483647 cannot have been reached", "Without a majority, recover"],
        |data| {
            let state = complete.replace("Epoch\":1", "Epoch\":2147483647");
            replace_file(&data.metadata_log_file("quorum-state"), state.as_bytes());
        },
    );

    used.assert_start_fails(
        &["contains quorum-state but neither a log nor a snapshot", REJOIN_HINT],
        |data| {
            let state = fs::read(data.metadata_log_file("quorum-state")).unwrap();
            fs::remove_dir_all(data.metadata_log_file("")).unwrap();
            fs::create_dir(data.metadata_log_file("")).unwrap();
            replace_file(&data.metadata_log_file("quorum-state"), &state);
        },
    );

    // A cleared directory is not treated like a new one.
    used.assert_start_fails(
        &[lost[0], "and so were the log and all snapshots", REJOIN_HINT],
        |data| {
            fs::remove_dir_all(data.metadata_log_file("")).unwrap();
        },
    );
}

#[test]
fn a_foreign_or_incomplete_directory_is_rejected() {
    let mut used = UsedDirectory::new();
    let meta = |data: &DataDir| data.file("meta.properties");
    used.assert_start_fails(
        &["meta.properties is missing, but there is a metadata log", "write it again"],
        |data| {
            fs::remove_file(meta(data)).unwrap();
        },
    );
    used.assert_start_fails(&["meta.properties contains no cluster.id", "add the line"], |data| {
        replace_file(&meta(data), b"")
    });
    used.assert_start_fails(&["meta.properties contains no cluster.id", "add the line"], |data| {
        replace_file(&meta(data), &[0xff; 100])
    });
    for (key, line, reason) in [
        (
            "version",
            "version=7",
            "version 7 is not supported: the file was written by newer software",
        ),
        ("node.id", "node.id=2", "contains node.id=2, but this node is configured with 1"),
        ("node.id", "", "node.id is missing"),
        ("cluster.id", "", "cluster.id is missing"),
        ("directory.id", "directory.id=x", "directory.id cannot be \"x\""),
        ("directory.id", "", "knows the directory by an id; add the line directory.id="),
    ] {
        used.assert_start_fails(&["data/meta.properties", reason], |data| {
            data.set_property(key, line)
        });
    }
    used.assert_start_fails(&["data does not exist; mount its disk"], |data| {
        fs::remove_dir_all(&data.dir).unwrap();
    });
    used.assert_start_fails(&["bootstrap.checkpoint cannot be read", "checksum"], |data| {
        flip_bit(&data.file("bootstrap.checkpoint"), 200);
    });

    // With another directory id, the controller is not a voter.
    let (_, mut controller) = used.start_damaged(|data| {
        data.set_property("directory.id", "directory.id=MvDxzVmcRsaTz33bUuRU6A");
    });
    let expected = "this one is MvDxzVmcRsaTz33bUuRU6A, which is not a voter";
    assert!(controller.wait_for_log(expected), "{}", controller.log());
    controller.kill();
}

#[test]
fn invalid_additional_log_directories_are_rejected() {
    let mut used = UsedDirectory::new();
    let add_second = |data: &DataDir, dirs: &str| {
        let config = data.file("../c.properties");
        let text = fs::read_to_string(&config).unwrap();
        fs::write(config, text.replace("log.dirs=data", &format!("log.dirs={dirs}"))).unwrap();
        let dir = data.file("../data2");
        fs::create_dir(&dir).unwrap();
        fs::copy(data.file("meta.properties"), dir.join("meta.properties")).unwrap();
        DataDir { dir }
    };

    let other_id = "directory.id=MvDxzVmcRsaTz33bUuRU6A";
    used.assert_starts(&[], |data| {
        add_second(data, "data,data2").set_property("directory.id", other_id);
    });

    used.assert_start_fails(&["data2 does not exist; mount its disk"], |data| {
        fs::remove_dir_all(add_second(data, "data,data2").dir).unwrap();
    });
    used.assert_start_fails(
        &["data2/meta.properties is missing: format the directory first"],
        |data| {
            fs::remove_file(add_second(data, "data,data2").file("meta.properties")).unwrap();
        },
    );

    used.assert_start_fails(&["have the same directory.id="], |data| {
        drop(add_second(data, "data,data2"))
    });
    used.assert_start_fails(&["data2/meta.properties contains cluster.id=x"], |data| {
        let second = add_second(data, "data,data2");
        second.set_property("directory.id", other_id);
        second.set_property("cluster.id", "cluster.id=x");
    });

    used.assert_start_fails(
        &["data/__cluster_metadata-0 contains a metadata log", "set metadata.log.dir=data"],
        |data| {
            add_second(data, "data2,data").set_property("directory.id", other_id);
        },
    );
}

#[test]
fn a_directory_in_use_is_locked_and_not_formatted() {
    let mut used = UsedDirectory::new();
    let (case, first) = used.start_damaged(|_| {});
    assert!(first.wait_for_log("active controller"));
    let port = format!("listeners=CONTROLLER://localhost:{}", free_port());
    let mut second = Process::start(&case, "c.properties", &["--override", &port]);
    assert_eq!(second.wait().code(), Some(1));
    assert_contains(&second.log(), &["data/.lock is locked: another process uses this directory"]);

    fs::remove_file(case.join("data/meta.properties")).unwrap();
    let output = run_quorate(&case, &["format", "-c", "c.properties", "-t", CLUSTER_ID, "-s"]);
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_contains(&errors, &["meta.properties is missing, but there is a metadata log"]);
}
