//! The example `job_scheduler` in memory, and in a simulated cluster.

use quorate::controller::manager::ManagerHarness;
use quorate_sim::kafka::test_cluster::TestCluster;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn submit() -> Request {
    Request::Submit { name: "backup".to_owned(), seconds: 60 }
}

fn finish(attempt: u32) -> Request {
    Request::Finish { name: "backup".to_owned(), attempt }
}

fn job(image: &MetadataImage) -> Job {
    JOBS.get(image, "backup").unwrap().unwrap()
}

#[test]
fn a_retried_request_does_not_start_a_job_again() {
    let mut harness = ManagerHarness::<Scheduler>::with_config(controller_config(), 3);
    harness.call_with_retry(&submit()).unwrap();
    harness.advance_time(SECOND);
    harness.call_with_retry(&finish(1)).unwrap();

    harness.call(&submit()).unwrap();
    assert_eq!(job(harness.image()).state, State::Done);
}

#[test]
fn a_job_outlives_its_worker_and_the_active_controller() {
    let mut cluster = TestCluster::formatted(3, 3);
    cluster.set_controller_config(controller_config());
    cluster.start_all();
    let active = cluster.wait_until_ready();

    cluster.call_manager::<Scheduler>(&submit()).unwrap();
    cluster.run_for(SECOND);
    let State::Running(first) = job(cluster.image(active).unwrap()).state else { panic!() };

    cluster.cut_off(NodeId(first.id));
    cluster.kill(active);
    cluster.run_for(10 * SECOND);
    let active = cluster.active_controller().unwrap();
    let State::Running(second) = job(cluster.image(active).unwrap()).state else { panic!() };
    assert_ne!(first, second);

    // Both workers run the job now, but only the second can finish it.
    for worker in [first, second] {
        let image = cluster.image(NodeId(worker.id)).unwrap();
        let (_, its_job) = job_of(worker, image).unwrap();
        cluster.call_manager::<Scheduler>(&finish(its_job.attempt)).unwrap();
        let is_done = job(cluster.image(active).unwrap()).state == State::Done;
        assert_eq!(is_done, worker == second);
    }
}
