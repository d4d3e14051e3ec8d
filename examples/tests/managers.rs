//! The examples with a manager: their own tests, and the commands of `shard_manager` as processes.
#![allow(clippy::disallowed_methods)] // The test waits.

#[allow(dead_code, reason = "only its tests run")]
#[path = "../job_scheduler.rs"]
mod job_scheduler;
#[allow(dead_code, reason = "only its tests run")]
#[path = "../shard_manager.rs"]
mod shard_manager;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use quorate_runtime::os_seeded_rng;

const TIMEOUT: Duration = Duration::from_secs(60);
const SHARDS: usize = 6;

/// A process, which is killed when this is dropped.
struct Process {
    child: Child,
    stdout: PathBuf,
}

impl Process {
    fn output(&self) -> String {
        fs::read_to_string(&self.stdout).unwrap()
    }

    /// Sends SIGTERM, and returns whether the exit code is 0.
    fn terminate(mut self) -> bool {
        let script = format!("kill -TERM {}", self.child.id());
        assert!(Command::new("sh").arg("-c").arg(script).status().unwrap().success());
        wait_until("the process ends", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().success()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "{}",
                fs::read_to_string(self.stdout.with_extension("log")).unwrap_or_default()
            );
        }
    }
}

struct Deployment {
    data: tempfile::TempDir,
    controllers: String,
}

impl Deployment {
    /// The ports are below those that the system gives to outgoing connections.
    fn new() -> Deployment {
        let ports = 10_000 + os_seeded_rng().below(20_000) as u16..;
        let free = ports.filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        let addresses: Vec<String> = free.take(3).map(|port| format!("127.0.0.1:{port}")).collect();
        Deployment { data: tempfile::tempdir().unwrap(), controllers: addresses.join(",") }
    }

    fn command(&self, arguments: &str) -> Command {
        let test = std::env::current_exe().unwrap();
        let program = test.parent().and_then(Path::parent).unwrap().join("examples/shard_manager");
        assert!(program.exists(), "build it with cargo build --example shard_manager");

        let mut command = Command::new(program);
        command.args(arguments.split(' ')).args(["--controllers", &self.controllers]);
        command.current_dir(self.data.path());
        command
    }

    fn start(&self, arguments: &str) -> Process {
        let stdout = self.data.path().join(format!("{arguments}.out"));
        let mut command = self.command(arguments);
        command.stdout(File::create(&stdout).unwrap());
        command.stderr(File::create(stdout.with_extension("log")).unwrap());
        let child = command.spawn().unwrap();
        Process { child, stdout }
    }

    /// The output of a command, or its error message.
    fn run(&self, arguments: &str) -> Result<String, String> {
        let output = self.command(arguments).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

#[track_caller]
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < TIMEOUT, "timeout before {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Whether the last line of every shard names one of these leaders.
fn is_led_by(routes: &str, workers: &[&str]) -> bool {
    let leaders: BTreeMap<_, _> = routes.lines().filter_map(|line| line.rsplit_once(' ')).collect();
    let is_led = |shard| {
        leaders.get(format!("books {shard}").as_str()).is_some_and(|it| workers.contains(it))
    };
    (0..SHARDS).all(is_led)
}

#[test]
fn routes_follow_workers_that_are_killed_and_drained() {
    let cluster = Deployment::new();
    let controllers = [1, 2, 3].map(|id| cluster.start(&format!("controller {id} c{id}")));
    let workers = [1, 2, 3].map(|id| cluster.start(&format!("worker {id} w{id}")));
    wait_until("the workers are ready", || workers.iter().all(|it| it.output().contains("ready")));

    let follower = cluster.start("routes --follow");
    wait_until("a collection is created", || {
        cluster.run(&format!("create books {SHARDS}")).is_ok()
    });
    let refusal = cluster.run("create books 7").unwrap_err();
    assert!(refusal.contains("books exists with another"), "{refusal}");
    wait_until("the shards have leaders", || is_led_by(&follower.output(), &["1", "2", "3"]));

    let [killed, drained, last] = workers;
    drop(killed);
    wait_until("worker 1 is replaced", || is_led_by(&follower.output(), &["2", "3"]));
    assert!(drained.terminate());
    wait_until("worker 3 leads all shards", || {
        let has_line = |shard| last.output().contains(&format!("leads books {shard}\n"));
        (0..SHARDS).all(has_line) && cluster.run("routes").is_ok_and(|it| is_led_by(&it, &["3"]))
    });

    for controller in controllers {
        assert!(controller.terminate());
    }
}
