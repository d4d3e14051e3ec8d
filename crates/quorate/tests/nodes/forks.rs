//! A forked process does not use the ids of its parent, so its requests are not taken for retries.

use std::process::{Command, exit};

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};
use quorate::ManagerClient;
use quorate::controller::Plugins;
use quorate::store::WriteIds;

use crate::common::StandaloneController;
use crate::manager::Claims;

const TEST: &str = "forks::forked_workers_take_ids_of_their_own";
const CONTROLLER_VARIABLE: &str = "QUORATE_TEST_FORKS_CONTROLLER";

fn claim(controller: &str, name: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = ManagerClient::<Claims>::new(controller).unwrap();
    runtime.block_on(client.call(&name.to_owned())).unwrap();
}

#[allow(unsafe_code, reason = "a process cannot fork without it")]
fn call_and_fork_workers(controller: &str) {
    claim(controller, "parent");
    let mut ids = WriteIds::new();
    let parent_writer = ids.next_id().writer;

    for name in ["a", "b", "c"] {
        // SAFETY: The process runs only this test, so no other thread holds a lock.
        let ForkResult::Parent { child } = unsafe { fork() }.unwrap() else {
            let work = std::panic::AssertUnwindSafe(|| {
                claim(controller, name);
                assert_ne!(ids.next_id().writer, parent_writer);
            });
            exit(std::panic::catch_unwind(work).is_err().into());
        };
        assert_eq!(waitpid(child, None), Ok(WaitStatus::Exited(child, 0)), "worker {name}");
    }
    assert_eq!(ids.next_id().writer, parent_writer);
}

#[test]
fn forked_workers_take_ids_of_their_own() {
    if let Ok(controller) = std::env::var(CONTROLLER_VARIABLE) {
        return call_and_fork_workers(&controller);
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let controller = runtime.block_on(StandaloneController::start(|mut spec| {
        spec.config.plugins = Plugins::default().with_manager(Claims);
        spec
    }));
    let parent = Command::new(std::env::current_exe().unwrap())
        .args([TEST, "--exact", "--no-capture"])
        .env(CONTROLLER_VARIABLE, &controller.address)
        .output()
        .unwrap();
    assert!(parent.status.success(), "{parent:?}");

    let image = controller.node.metadata().unwrap().image;
    assert_eq!(image.tables().entries("owners").count(), 4);
    assert_eq!(image.tables().entries("quorate:calls").count(), 4);
}
