//! Runs the binary until it exits, or starts a controller as a process.
#![allow(clippy::disallowed_methods)] // It waits for processes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

pub use quorate_test_support::free_port;
use serde_json::Value;

/// The maximum time for every wait.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the binary in a directory until it exits.
pub fn run_quorate(directory: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quorate"))
        .current_dir(directory)
        .args(arguments)
        .output()
        .expect("the binary starts")
}

/// Runs commands of the binary, whose arguments are separated by spaces, for a fixture with one
/// controller.
pub trait CommandLine {
    /// The working directory of the commands.
    fn directory(&self) -> &Path;

    fn controller_address(&self) -> String;

    /// Returns the exit code, and the standard output followed by the errors.
    fn run_locally(&self, command: &str) -> (i32, String) {
        let output = run_quorate(self.directory(), &Vec::from_iter(command.split_whitespace()));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    /// Like [`CommandLine::run_locally`], for a command that connects to the controller.
    fn run(&self, command: &str) -> (i32, String) {
        self.run_locally(&format!("{command} --bootstrap-controller {}", self.controller_address()))
    }

    /// Returns the exit code and the parsed output of a command with `--json`.
    fn run_json(&self, command: &str) -> (i32, Value) {
        let (code, text) = self.run(&format!("{command} --json"));
        (code, serde_json::from_str(&text).expect(&text))
    }
}

/// Waits until the condition holds; false after [`TIMEOUT`].
pub fn wait_until(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    true
}

/// A running controller. It is killed when this is dropped.
pub struct Process {
    child: Child,
    log_file: PathBuf,
    /// The position of its first line in the log file, which earlier processes may have written to.
    log_start: usize,
}

impl Process {
    /// Starts the controller that `config` describes. It logs to `<config>.log`.
    pub fn start(directory: &Path, config: &str, arguments: &[&str]) -> Process {
        let program = Command::new(env!("CARGO_BIN_EXE_quorate"));
        Process::spawn(program, directory, config, arguments)
    }

    /// Starts the controller by a command that runs the binary.
    pub fn spawn(
        mut program: Command,
        directory: &Path,
        config: &str,
        arguments: &[&str],
    ) -> Process {
        program.current_dir(directory).args(["start", config]).args(arguments);
        Process::spawn_with_log(&mut program, directory.join(format!("{config}.log")))
    }

    /// Runs a complete command, and appends its log to a file.
    pub fn spawn_with_log(command: &mut Command, log: PathBuf) -> Process {
        let file = File::options().create(true).append(true).open(&log);
        let log_start = fs::read(&log).unwrap().len();
        let child = command.stdin(Stdio::null()).stderr(file.unwrap()).spawn().unwrap();
        Process { child, log_file: log, log_start }
    }

    /// The log lines since it was started.
    pub fn log(&self) -> String {
        let log = fs::read(&self.log_file).unwrap();
        String::from_utf8(log[self.log_start..].to_vec()).unwrap()
    }

    /// Waits until it has logged this text; false after [`TIMEOUT`].
    pub fn wait_for_log(&self, text: &str) -> bool {
        wait_until(|| self.log().contains(text))
    }

    /// Sends a signal.
    pub fn signal(&self, name: &str) {
        let kill =
            Command::new("kill").args([&format!("-{name}"), &self.child.id().to_string()]).status();
        assert!(kill.unwrap().success());
    }

    /// Waits until it exits.
    pub fn wait(&mut self) -> ExitStatus {
        let exited = wait_until(|| self.child.try_wait().unwrap().is_some());
        assert!(exited, "the process does not exit: {}", self.log());
        self.child.wait().unwrap()
    }

    /// Sends SIGTERM and waits until it exits.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
