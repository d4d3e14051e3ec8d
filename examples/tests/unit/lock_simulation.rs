//! The example `lock_service` in a simulated cluster.

use quorate_service::simulation::{Simulation, Step};

use super::*;

fn new_request(rng: &mut Rng, locks: &OrdMap<String, Lease>) -> Request {
    let name = ["a", "b"][rng.index(2)].to_owned();
    let owner = ["alice", "bob", "carol"][rng.index(3)].to_owned();
    match locks.get(&name) {
        Some(held) if rng.one_in(4) => Request::Release { name, owner: held.owner.clone() },
        _ if rng.one_in(4) => Request::Release { name, owner },
        _ => Request::Acquire { name, owner, ttl_ms: rng.below(5000) as i64 },
    }
}

/// Until a lease expires, only a request of its owner changes it.
fn leases_are_respected(step: &Step<'_, Locks>) -> Result<(), Box<dyn std::error::Error>> {
    let requester = match step.request {
        Some(Request::Acquire { owner, .. } | Request::Release { owner, .. }) => Some(owner),
        _ => None,
    };
    for (name, lease) in step.before {
        let is_protected = lease.expires_at_ms > step.now_ms && requester != Some(&lease.owner);
        if is_protected && step.after.get(name) != Some(lease) {
            return Err(format!("{} lost {name}", lease.owner).into());
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_lock_has_one_owner_until_it_ends() {
    let simulation = Simulation::of(|| Locks)
        .requests_from_state(new_request)
        .invariant(leases_are_respected)
        .eventually(Duration::from_secs(7), |locks| match locks.len() {
            0 => Ok(()),
            count => Err(format!("{count} locks have not expired").into()),
        });
    println!("{:?}", simulation.seeds(0..100).run().unwrap());
}
