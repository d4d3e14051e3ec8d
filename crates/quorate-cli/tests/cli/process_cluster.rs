//! A quorum of three controllers in separate processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::process::{Process, free_port, run_quorate};

pub const CLUSTER_ID: &str = "mTGiFOYvQA-l7MVmesF4UQ";

const DIRECTORY_IDS: [&str; 3] =
    ["MvDxzVmcRsaTz33bUuRU6A", "07R5amHmR32VDA6jHkGbTA", "zayyNKkzRSmbJhXeNMXVPg"];

/// The configuration of a controller that listens on this port.
pub fn controller_properties(id: usize, port: u16) -> String {
    format!(
        "process.roles=controller\nnode.id={id}\nlog.dirs=data-{id}\n\
         listeners=CONTROLLER://localhost:{port}\ncontroller.listener.names=CONTROLLER\n"
    )
}

/// The controllers 1, 2 and 3, with their files in a temporary directory.
pub struct ProcessCluster {
    // Dropped first, so that the processes end before their directory is removed.
    processes: Vec<Option<Process>>,
    /// The port of each controller.
    pub ports: Vec<u16>,
    /// The setting by which controllers find the quorum.
    quorum_setting: String,
    directory: tempfile::TempDir,
}

impl ProcessCluster {
    /// Writes the configuration of each controller and formats its directory.
    pub fn new(has_static_voters: bool) -> ProcessCluster {
        let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
        let voters: Vec<String> =
            (1..).zip(&ports).map(|(id, port)| format!("{id}@localhost:{port}")).collect();
        let quorum = match has_static_voters {
            true => format!("controller.quorum.voters={}\n", voters.join(",")),
            false => format!("controller.quorum.bootstrap.servers={}\n", addresses(&ports)),
        };
        let initial = voters.iter().zip(DIRECTORY_IDS);
        let initial: Vec<String> = initial.map(|(voter, id)| format!("{voter}:{id}")).collect();
        let initial = initial.join(",");
        let cluster = ProcessCluster {
            processes: vec![None, None, None],
            ports,
            quorum_setting: quorum,
            directory: tempfile::tempdir().unwrap(),
        };
        let arguments = match has_static_voters {
            true => &[][..],
            false => &["--initial-controllers", &initial],
        };
        for (id, port) in (1..).zip(&cluster.ports) {
            cluster.format(id, *port, "", arguments);
        }
        cluster
    }

    fn format(&self, id: usize, port: u16, settings: &str, arguments: &[&str]) {
        let config = format!("c{id}.properties");
        let text = controller_properties(id, port) + &self.quorum_setting + settings;
        fs::write(self.path().join(&config), text).unwrap();
        let format = ["format", "--config", &config, "--cluster-id", CLUSTER_ID];
        let output = run_quorate(self.path(), &[&format, arguments].concat());
        assert!(output.status.success(), "{output:?}");
    }

    /// The directory that holds `c1.properties`, `data-1` and so on.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Starts a controller.
    pub fn start(&mut self, id: usize) {
        self.start_with_command(id, Command::new(env!("CARGO_BIN_EXE_quorate")));
    }

    /// Starts a controller in a shell that runs a script first.
    pub fn start_in_shell(&mut self, id: usize, script: &str) {
        let mut shell = Command::new("bash");
        let script = format!("{script}; exec \"$0\" \"$@\"");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_quorate")]);
        self.start_with_command(id, shell);
    }

    fn start_with_command(&mut self, id: usize, program: Command) {
        let config = format!("c{id}.properties");
        let arguments = ["--log-format", "json", "--override", "num.partitions=4"];
        let process = Process::spawn(program, self.path(), &config, &arguments);
        self.processes[id - 1] = Some(process);
    }

    /// Formats and starts controller 4, which is not a voter.
    pub fn start_observer(&mut self, settings: &str) {
        self.format(4, free_port(), settings, &["--no-initial-controllers"]);
        self.processes.push(None);
        self.start(4);
    }

    /// Kills a controller, and starts it with a newly formatted directory.
    pub fn replace_disk(&mut self, id: usize) {
        self.process_mut(id).kill();
        fs::remove_dir_all(self.path().join(format!("data-{id}"))).unwrap();
        self.format(id, self.ports[id - 1], "", &["--no-initial-controllers"]);
        self.start(id);
    }

    /// The process of a controller.
    pub fn process(&self, id: usize) -> &Process {
        self.processes[id - 1].as_ref().unwrap()
    }

    /// The process of a controller, for changes.
    pub fn process_mut(&mut self, id: usize) -> &mut Process {
        self.processes[id - 1].as_mut().unwrap()
    }

    /// Sends SIGTERM to a controller and waits until it has shut down.
    pub fn stop(&mut self, id: usize) {
        let status = self.process_mut(id).terminate();
        assert!(status.success(), "{status}: {}", self.logs());
    }

    /// Runs a command against the controllers: exit code, standard output, standard error.
    pub fn run(&self, arguments: &[&str]) -> (Option<i32>, String, String) {
        let addresses = addresses(&self.ports);
        let mut all = arguments.to_vec();
        all.extend(["--bootstrap-controller", &addresses]);
        if !all.contains(&"--timeout") {
            all.extend(["--timeout", "20"]);
        }
        let output = run_quorate(self.path(), &all);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    }

    /// The output of `quorum status`, also if a voter is silent.
    pub fn status(&self) -> Value {
        let (code, printed, errors) = self.run(&["quorum", "status", "--json"]);
        assert!(code == Some(0) || errors.contains("silent"), "{errors}\n{}", self.logs());
        serde_json::from_str(&printed).unwrap()
    }

    /// The log file of a controller.
    pub fn log_file(&self, id: usize) -> PathBuf {
        self.path().join(format!("c{id}.properties.log"))
    }

    /// The log lines of all controllers.
    pub fn logs(&self) -> String {
        let read = |id| fs::read_to_string(self.log_file(id)).unwrap_or_default();
        (1..=4).map(read).collect()
    }
}

fn addresses(ports: &[u16]) -> String {
    let addresses: Vec<String> = ports.iter().map(|port| format!("localhost:{port}")).collect();
    addresses.join(",")
}
