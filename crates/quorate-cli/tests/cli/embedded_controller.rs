//! A standalone controller that runs in the test's process, as in a program that embeds the
//! library.

use std::path::Path;

use quorate::{ControllerSpec, RunningController};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{CommandLine, free_port};

/// The controller with its runtime and a temporary directory for its log and for the files of the
/// test.
pub struct EmbeddedController {
    pub node: RunningController,
    pub runtime: Runtime,
    pub directory: TempDir,
    pub address: String,
}

impl EmbeddedController {
    pub fn start(configure: impl FnOnce(ControllerSpec) -> ControllerSpec) -> EmbeddedController {
        let runtime = Runtime::new().unwrap();
        let directory = TempDir::new().unwrap();
        let address = format!("localhost:{}", free_port());

        let spec = ControllerSpec::standalone(directory.path().join("controller"), &address);
        let node = runtime.block_on(configure(spec.unwrap()).start()).unwrap();
        EmbeddedController { node, runtime, directory, address }
    }
}

impl CommandLine for EmbeddedController {
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    fn controller_address(&self) -> String {
        self.address.clone()
    }
}
