//! `quorate format` and `quorate info` behave like `kafka-storage`.

use std::fs;
use std::path::Path;

use crate::process::{Process, free_port, wait_until};
use crate::{crate_directory, run_quorate};

const CLUSTER_ID: &str = "mTGiFOYvQA-l7MVmesF4UQ";
const VOTERS: &str = "1@localhost:29091:MvDxzVmcRsaTz33bUuRU6A,\
    2@localhost:29092:07R5amHmR32VDA6jHkGbTA,3@localhost:29093:zayyNKkzRSmbJhXeNMXVPg";

/// A directory with a configuration, but without formatted log directories.
fn directory_with_config(quorum: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let text = format!(
        "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://localhost:29091\n\
         controller.listener.names=CONTROLLER\n{quorum}\nlog.dirs=one,two\n"
    );
    fs::write(directory.path().join("c.properties"), text).unwrap();
    directory
}

const DYNAMIC_QUORUM: &str = "controller.quorum.bootstrap.servers=localhost:29091,localhost:29092";
const STATIC_QUORUM: &str = "controller.quorum.voters=1@localhost:29091,2@localhost:29092";

fn run_format(directory: &Path, more: &[&str]) -> (Option<i32>, String) {
    let mut arguments = vec!["format", "--config", "c.properties", "--cluster-id", CLUSTER_ID];
    arguments.extend(more);
    let output = run_quorate(directory, &arguments);
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

/// A dump without timestamps and checksums.
fn dump_without_times(directory: &Path, file: &str) -> Vec<String> {
    let printed = run_quorate(directory, &["dump", file]).stdout;
    let printed = String::from_utf8(printed).unwrap();
    printed.lines().map(without_times).collect()
}

fn without_times(line: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for word in line.split(' ') {
        let previous = words.last().map(String::as_str);
        words.push(match previous {
            Some("CreateTime:" | "crc:") => "…".to_owned(),
            _ => word.to_owned(),
        });
    }
    let line = words.join(" ");
    match line.split_once("\"lastContainedLogTimestamp\":1") {
        Some((before, _)) => before.to_owned(),
        None => line,
    }
}

#[test]
fn a_dynamic_quorum_is_formatted_as_kafka_does() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    let (code, text) = run_format(directory.path(), &["--initial-controllers", VOTERS]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains(
        "Formatting dynamic metadata voter directory one with metadata.version 4.2-IV1."
    ));
    assert!(text.contains("Formatting data directory two with"));
    let log = directory.path().join("one/__cluster_metadata-0");
    let file = "00000000000000000000-0000000000.checkpoint";
    let stock = crate_directory().join("../quorate-storage/tests/fixtures/dynamic-quorum/node-1");
    assert_eq!(
        dump_without_times(&log, file),
        dump_without_times(&stock.join("__cluster_metadata-0"), file)
    );
    let ours = dump_without_times(&directory.path().join("one"), "bootstrap.checkpoint");
    let kafkas = dump_without_times(&stock, "bootstrap.checkpoint");
    // The stock directory also contains a SCRAM credential.
    let features = |lines: &[String]| -> Vec<String> {
        let features = lines.iter().filter(|line| line.contains("FEATURE_LEVEL"));
        features.cloned().collect()
    };
    assert_eq!(features(&ours), features(&kafkas));
    assert_eq!(features(&ours).len(), 6);
    let meta = fs::read_to_string(directory.path().join("one/meta.properties")).unwrap();
    assert!(meta.ends_with(
        "node.id=1\ndirectory.id=MvDxzVmcRsaTz33bUuRU6A\nversion=1\n\
         cluster.id=mTGiFOYvQA-l7MVmesF4UQ\n"
    ));
    assert!(!directory.path().join("two/__cluster_metadata-0").exists());
    assert!(directory.path().join("two/bootstrap.checkpoint").exists());
}

#[test]
fn a_static_quorum_of_4_0_is_formatted_as_kafka_does() {
    let directory = directory_with_config(STATIC_QUORUM);
    let (code, text) = run_format(directory.path(), &["--release-version", "4.0"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("Formatting metadata directory one with metadata.version 4.0-IV3."));
    let stock = crate_directory().join("../quorate-storage/tests/fixtures/static-quorum/node-1");
    assert_eq!(
        dump_without_times(&directory.path().join("one"), "bootstrap.checkpoint"),
        dump_without_times(&stock, "bootstrap.checkpoint")
    );
    assert!(!directory.path().join("one/__cluster_metadata-0").exists());
}

#[test]
fn a_credential_is_written_after_the_features() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    let spec = "SCRAM-SHA-256=[name=alice,password=alice-secret]";
    let (code, text) = run_format(directory.path(), &["-s", "--add-scram", spec]);
    assert_eq!(code, Some(0), "{text}");
    let ours = dump_without_times(&directory.path().join("one"), "bootstrap.checkpoint");
    let stock = crate_directory().join("../quorate-storage/tests/fixtures/dynamic-quorum/node-1");
    let kafkas = dump_without_times(&stock, "bootstrap.checkpoint");
    let types = |lines: &[String]| -> Vec<String> {
        let types = lines.iter().filter_map(|line| line.split("\"type\":").nth(1));
        types.map(|it| it.split(',').next().unwrap().to_owned()).collect()
    };
    assert_eq!(types(&ours), types(&kafkas));
    let (code, text) = run_format(directory.path(), &["-s", "-g", "-S", "SCRAM-SHA-1=[name=a]"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("the mechanism must be"), "{text}");
}

#[test]
fn a_formatted_directory_is_not_formatted_again() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    assert_eq!(run_format(directory.path(), &["--standalone"]).0, Some(0));
    let before = fs::read(directory.path().join("one/meta.properties")).unwrap();
    let (code, text) = run_format(directory.path(), &["--standalone"]);
    assert_eq!(code, Some(1));
    assert!(text.contains("Log directory one is already formatted."), "{text}");
    fs::remove_dir_all(directory.path().join("two")).unwrap();
    let (code, text) = run_format(directory.path(), &["--standalone", "--ignore-formatted"]);
    assert_eq!((code, text.lines().count()), (Some(0), 1), "{text}");
    let (code, text) = run_format(directory.path(), &["--standalone", "-g"]);
    assert_eq!(code, Some(0));
    assert!(text.contains("All of the log directories are already formatted."));
    assert_eq!(fs::read(directory.path().join("one/meta.properties")).unwrap(), before);
}

#[test]
fn directories_of_another_cluster_are_rejected() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    assert_eq!(run_format(directory.path(), &["--standalone"]).0, Some(0));
    let other = ["format", "-c", "c.properties", "-t", "AAAAAAAAAAAAAAAAAAAAAA", "-s", "-g"];
    let output = run_quorate(directory.path(), &other);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("cluster.id"));
}

#[test]
fn invalid_arguments_are_rejected_and_nothing_is_written() {
    for (quorum, more, code, expected) in [
        (
            DYNAMIC_QUORUM,
            &[][..],
            1,
            "--standalone, --initial-controllers, or --no-initial-controllers",
        ),
        (STATIC_QUORUM, &["--standalone"], 1, "controller.quorum.voters is set"),
        (STATIC_QUORUM, &["--initial-controllers", VOTERS], 1, "controller.quorum.voters is set"),
        (DYNAMIC_QUORUM, &["--standalone", "--no-initial-controllers"], 2, "cannot be used with"),
        (DYNAMIC_QUORUM, &["-I", "1@localhost:29091"], 1, "ID@HOST:PORT:DIR"),
        (DYNAMIC_QUORUM, &["-N", "-r", "4.2", "-f", "metadata.version=29"], 1, "use only one of"),
        (DYNAMIC_QUORUM, &["-N", "-r", "3.2"], 1, "the release 3.2 is unknown"),
        (DYNAMIC_QUORUM, &["-N", "-f", "a=1"], 1, "Unsupported feature: a."),
        (DYNAMIC_QUORUM, &["-N", "-f", "kraft.version=0"], 1, "Cannot set kraft.version to 0"),
        (STATIC_QUORUM, &["-f", "kraft.version=1"], 1, "Cannot set kraft.version to 1"),
    ] {
        let directory = directory_with_config(quorum);
        let (actual, output) = run_format(directory.path(), more);
        assert_eq!(actual, Some(code), "{more:?}: {output}");
        assert!(output.contains(expected), "{more:?}: {output}");
        assert!(!directory.path().join("one").exists(), "{more:?}");
    }
}

#[test]
fn a_broker_is_formatted_without_voters() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!(
        "process.roles=broker\nnode.id=4\ncontroller.listener.names=CONTROLLER\n{DYNAMIC_QUORUM}\nlog.dirs=one,two\n"
    );
    fs::write(directory.path().join("c.properties"), text).unwrap();
    let (code, output) = run_format(directory.path(), &["--standalone"]);
    assert!(code == Some(1) && output.contains("only a broker"), "{output}");

    assert_eq!(run_format(directory.path(), &[]).0, Some(0));
    for name in ["one", "two"] {
        let properties = fs::read_to_string(directory.path().join(name).join("meta.properties"));
        assert!(properties.unwrap().contains("node.id=4"));
    }
}

#[test]
fn info_shows_formatted_directories() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    let info = || run_quorate(directory.path(), &["info", "-c", "c.properties"]);
    let before = info();
    let printed = String::from_utf8(before.stdout).unwrap();
    assert_eq!(before.status.code(), Some(1));
    assert!(printed.contains("Found problems:\n  one does not exist\n  two does not exist\n"));
    run_format(directory.path(), &["--standalone"]);
    let after = info();
    let printed = String::from_utf8(after.stdout).unwrap();
    assert_eq!(after.status.code(), Some(0));
    assert!(
        printed.starts_with("Found log directories:\n  one\n  two\n\nFound metadata: {cluster.id="),
        "{printed}"
    );
}

#[test]
fn info_shows_problems_that_prevent_the_start() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    assert_eq!(run_format(directory.path(), &["--standalone"]).0, Some(0));
    let file = directory.path().join("c.properties");
    let text = fs::read_to_string(&file).unwrap();
    let secured = "listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT\n";
    fs::write(&file, text + secured).unwrap();
    let log = directory.path().join("one/__cluster_metadata-0");
    fs::write(log.join("00000000000000000000.log"), [0; 100]).unwrap();
    let output = run_quorate(directory.path(), &["info", "-c", "c.properties"]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.contains("Kerberos (GSSAPI, Kafka's default)"), "{printed}");
    assert!(printed.contains("00000000000000000000.log"), "{printed}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn random_uuids_differ() {
    let one = run_quorate(&crate_directory(), &["random-uuid"]).stdout;
    let other = run_quorate(&crate_directory(), &["random-uuid"]).stdout;
    assert_eq!(one.len(), 23);
    assert_ne!(one, other);
}

#[test]
fn a_file_without_a_log_directory_is_refused() {
    let directory = directory_with_config(DYNAMIC_QUORUM);
    let file = directory.path().join("c.properties");
    let controller = fs::read_to_string(&file).unwrap().replace("log.dirs=one,two", "");
    let combined = controller
        .replace("=controller", "=broker,controller")
        .replace("listeners=", "metadata.log.dir=one\nlisteners=PLAINTEXT://localhost:29092,");

    for settings in [controller, combined] {
        fs::write(&file, settings).unwrap();
        let (code, text) = run_format(directory.path(), &["--standalone"]);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains("set log.dirs"), "{text}");
    }
}

#[test]
fn a_controller_needs_only_its_metadata_directory() {
    let address = format!("localhost:{}", free_port());
    let directory = directory_with_config(&format!(
        "controller.quorum.bootstrap.servers={address}\nlisteners=CONTROLLER://{address}"
    ));
    let file = directory.path().join("c.properties");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replace("log.dirs=one,two", "metadata.log.dir=one")).unwrap();

    let (code, text) = run_format(directory.path(), &["--standalone"]);
    assert_eq!((code, text.matches("Formatting").count()), (Some(0), 1), "{text}");

    let process = Process::start(directory.path(), "c.properties", &[]);
    let health = ["health", "--bootstrap-controller", &address];
    let is_healthy = || run_quorate(directory.path(), &health).status.success();
    assert!(wait_until(is_healthy), "{}", process.log());
}

const SCRAM_BETWEEN_CONTROLLERS: &str = "listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT\n\
    sasl.mechanism.controller.protocol=SCRAM-SHA-512\nsasl.enabled.mechanisms=SCRAM-SHA-512\n\
    listener.name.controller.scram-sha-512.sasl.jaas.config=\
    org.apache.kafka.common.security.scram.ScramLoginModule required username=a password=b;\n";

#[test]
fn scram_between_controllers_is_refused_unless_the_quorum_exists() {
    let unused = "sasl.mechanism.controller.protocol=SCRAM-SHA-512";
    for (quorum, security, options, is_refused) in [
        (DYNAMIC_QUORUM, SCRAM_BETWEEN_CONTROLLERS, &["--standalone"][..], true),
        (DYNAMIC_QUORUM, SCRAM_BETWEEN_CONTROLLERS, &["--initial-controllers", VOTERS], true),
        (STATIC_QUORUM, SCRAM_BETWEEN_CONTROLLERS, &[], true),
        (DYNAMIC_QUORUM, SCRAM_BETWEEN_CONTROLLERS, &["--no-initial-controllers"], false),
        (STATIC_QUORUM, SCRAM_BETWEEN_CONTROLLERS, &["--no-initial-controllers"], false),
        (DYNAMIC_QUORUM, unused, &["--standalone"], false),
    ] {
        let directory = directory_with_config(&format!("{quorum}\n{security}"));
        let (code, text) = run_format(directory.path(), options);
        assert_eq!(code, Some(i32::from(is_refused)), "{options:?}: {text}");
        assert_eq!(text.contains("use PLAIN or certificates"), is_refused, "{text}");
        assert!(!is_refused || text.contains("--no-initial-controllers"), "{text}");
        assert_eq!(directory.path().join("one").exists(), !is_refused);
    }
}

#[test]
fn scram_between_the_controllers_of_an_existing_quorum_is_a_problem() {
    let address = format!("localhost:{}", free_port());
    let directory = directory_with_config(&format!(
        "controller.quorum.bootstrap.servers={address}\nlisteners=CONTROLLER://{address}"
    ));
    let path = directory.path();
    let (code, text) = run_format(path, &["-s", "-S", "SCRAM-SHA-512=[name=a,password=b]"]);
    assert_eq!(code, Some(0), "{text}");

    // A start script runs the command again.
    let file = path.join("c.properties");
    fs::write(&file, fs::read_to_string(&file).unwrap() + SCRAM_BETWEEN_CONTROLLERS).unwrap();
    assert_eq!(run_format(path, &["-s", "--ignore-formatted"]).0, Some(0));
    let process = Process::start(path, "c.properties", &[]);

    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=\
        org.apache.kafka.common.security.scram.ScramLoginModule required username=a password=b;";
    fs::write(path.join("login"), login).unwrap();
    let health = |option: &str| {
        let command = format!("health --bootstrap-controller {address} --command-config login");
        let arguments: Vec<_> = command.split(' ').chain(option.split_whitespace()).collect();
        String::from_utf8(run_quorate(path, &arguments).stdout).unwrap()
    };
    assert!(wait_until(|| health("").contains("Leader: 1")), "{}", process.log());
    assert!(health("--json").contains("scramBetweenControllers"), "{}", health(""));
}

#[test]
fn info_names_an_open_listener_although_the_directory_has_no_metadata() {
    let open = format!("{DYNAMIC_QUORUM}\nlisteners=CONTROLLER://:29091");
    let authorizer =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let everyone = format!(
        "{authorizer}\nallow.everyone.if.no.acl.found=true\nlistener.security.protocol.map=CONTROLLER:SSL"
    );
    for (setting, is_refused) in [
        ("", true),
        ("quorate.open.access=true", false),
        (authorizer, false),
        // The binary has no authorizer of its own that could use the super users.
        ("super.users=User:admin", true),
        (&everyone, true),
        (&format!("{everyone}\nssl.client.auth=requested"), true),
        (&format!("{everyone}\nlistener.name.controller.ssl.client.auth=required"), false),
    ] {
        let directory = directory_with_config(&format!("{open}\n{setting}"));
        let output = run_quorate(directory.path(), &["info", "--config", "c.properties"]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text.contains("quorate.open.access=true"), is_refused, "{setting}: {text}");
    }
}

#[test]
fn an_open_listener_is_refused_without_the_consent() {
    let open = format!("{DYNAMIC_QUORUM}\nlisteners=CONTROLLER://:29091");
    let authorizer =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    for (setting, options, is_refused) in [
        ("", &["--standalone"][..], true),
        ("", &["--initial-controllers", VOTERS], true),
        ("", &["--no-initial-controllers"], true),
        ("quorate.open.access=true", &["--standalone"], false),
        (authorizer, &["--standalone"], false),
        ("super.users=User:admin", &["--standalone"], false),
        ("super.users=User:admin;User:ANONYMOUS", &["--standalone"], true),
        (&format!("{authorizer}\nsuper.users=User:ANONYMOUS"), &["--standalone"], true),
        (&format!("{authorizer}\nallow.everyone.if.no.acl.found=true"), &["--standalone"], true),
    ] {
        let directory = directory_with_config(&format!("{open}\n{setting}"));
        let (code, text) = run_format(directory.path(), options);
        assert_eq!(text.contains("quorate.open.access=true"), is_refused, "{text}");
        assert_eq!(
            (code == Some(0), directory.path().join("one").exists()),
            (!is_refused, !is_refused)
        );

        // Without the setting, a start script still gets past `format`, and `info` predicts that
        // the start fails.
        if !is_refused {
            let file = directory.path().join("c.properties");
            fs::write(&file, fs::read_to_string(&file).unwrap().replace(setting, "")).unwrap();
            assert_eq!(
                run_format(directory.path(), &["--standalone", "--ignore-formatted"]).0,
                Some(0)
            );
            let info = run_quorate(directory.path(), &["info", "-c", "c.properties"]);
            assert_eq!(info.status.code(), Some(1));
            assert!(String::from_utf8(info.stdout).unwrap().contains("quorate.open.access=true"));
        }
    }
}

#[test]
fn a_password_on_the_standard_input_gives_the_same_credential() {
    let dumps = [[",password=alice secret", ",password=other"], ["", ""]].map(|[first, second]| {
        let directory = directory_with_config(DYNAMIC_QUORUM);
        let input = directory.path().join("password");
        fs::write(&input, "\u{feff}alice secret\r\nother\r").unwrap();

        let alice = format!("SCRAM-SHA-256=[name=alice,salt=c2FsdA=={first}]");
        let bob = format!("SCRAM-SHA-256=[name=bob,salt=c2FsdA=={second}]");
        let mut format = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        format.args(["format", "-c", "c.properties", "-t", CLUSTER_ID, "-s", "-g"]);
        format.args(["-S", &alice, "-S", &bob]);
        format.current_dir(directory.path()).stdin(fs::File::open(input).unwrap());
        assert!(format.output().unwrap().status.success());

        // A later run of a start script has no input.
        assert!(format.stdin(std::process::Stdio::null()).output().unwrap().status.success());
        dump_without_times(&directory.path().join("one"), "bootstrap.checkpoint")
    });
    assert_eq!(dumps[0], dumps[1]);
    assert!(dumps[0].iter().any(|line| line.contains("alice")));
}
