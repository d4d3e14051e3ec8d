//! An unreliable network for Raft's messages, and for the requests to the controllers.
//!
//! It works like a proxy: it takes each request before the example delivers it, submits copies
//! under ids of its own, and returns their responses under the original id.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use anyhow::ensure;
use quorate_protocol::messages::{Request, Response};
use quorate_types::{MonoTime, NodeId, Rng};

use crate::cluster::{CallId, needs_retry};
use crate::controllers::Controllers;

pub const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const CLIENT: NodeId = NodeId(100);

/// Above all ids of the example.
const FIRST_PROXY_ID: CallId = 1 << 32;

/// The fault of one direction between two nodes.
#[derive(Debug, Clone, Copy)]
pub enum LinkFault {
    /// Messages are lost.
    Cut,
    /// Messages arrive after this time, as if TCP had retransmitted them.
    BlockedUntil(MonoTime),
    /// Messages take up to this time, and overtake each other.
    Slow(Duration),
}

/// One copy of a request.
#[derive(Clone, Copy)]
struct Call {
    id: CallId,
    from: NodeId,
    to: NodeId,
    /// Whether a client has sent it, and it has reached a leader whose successor was active.
    is_stale: bool,
}

pub struct Network {
    rng: Rng,
    /// Whether all links lose, duplicate and delay some messages.
    pub is_lossy: bool,
    pub faults: BTreeMap<(NodeId, NodeId), LinkFault>,
    /// The number of clients' requests that have reached a deposed leader.
    pub stale_calls: usize,
    requests: Vec<(MonoTime, Call, Request)>,
    responses: Vec<(MonoTime, CallId, Response)>,
    submitted: BTreeMap<CallId, Call>,
    last_id: CallId,
}

impl Network {
    pub fn new(rng: Rng) -> Network {
        Network {
            rng,
            is_lossy: false,
            faults: BTreeMap::new(),
            stale_calls: 0,
            requests: Vec::new(),
            responses: Vec::new(),
            submitted: BTreeMap::new(),
            last_id: FIRST_PROXY_ID,
        }
    }

    /// Disturbs both directions between a node and all controllers.
    pub fn isolate(&mut self, node: NodeId, fault: LinkFault) {
        for voter in VOTERS {
            self.faults.insert((node, voter), fault);
            self.faults.insert((voter, node), fault);
        }
    }

    /// Call this before each step of the cluster.
    pub fn run(&mut self, controllers: &mut Controllers) -> anyhow::Result<()> {
        let now = controllers.quorum.now();
        for from in VOTERS {
            for to in VOTERS {
                controllers.quorum.set_link(from, to, self.delays(now, from, to));
            }
        }

        self.forward_requests(now, controllers);
        self.forward_responses(now, controllers)
    }

    fn forward_requests(&mut self, now: MonoTime, controllers: &mut Controllers) {
        let nodes = controllers.nodes.iter();
        let mut active: Vec<_> =
            nodes.filter_map(|(id, node)| Some((node.engine().active_epoch()?, *id))).collect();
        active.sort();

        // A sender cannot tell a deposed leader from its successor.
        for (id, request) in mem::take(&mut controllers.requests) {
            let from = sender(&request);
            let to = match active.len() {
                0 => VOTERS[self.rng.index(VOTERS.len())],
                count => active[self.rng.index(count)].1,
            };
            for delay in self.delays(now, from, to) {
                let call = Call { id, from, to, is_stale: false };
                self.requests.push((now + delay, call, request.clone()));
            }
        }

        let deposed = &active[..active.len().saturating_sub(1)];
        for (_, mut call, request) in self.requests.extract_if(.., |(at, ..)| *at <= now) {
            call.is_stale = call.from == CLIENT && deposed.iter().any(|(_, id)| *id == call.to);
            self.stale_calls += usize::from(call.is_stale);

            self.last_id += 1;
            self.submitted.insert(self.last_id, call);
            controllers.submit(call.to, self.last_id, request);
        }
    }

    fn forward_responses(
        &mut self,
        now: MonoTime,
        controllers: &mut Controllers,
    ) -> anyhow::Result<()> {
        for (id, response) in controllers.responses.split_off(&FIRST_PROXY_ID) {
            let call = self.submitted.remove(&id).expect("a command has only one response");
            ensure!(
                !call.is_stale || needs_retry(&response),
                "a deposed leader responds: {response:?}"
            );

            for delay in self.delays(now, call.to, call.from) {
                self.responses.push((now + delay, call.id, response.clone()));
            }
        }

        for (_, id, response) in self.responses.extract_if(.., |(at, ..)| *at <= now) {
            controllers.responses.insert(id, response);
        }
        Ok(())
    }

    /// The delay of each copy of a message that is sent now.
    fn delays(&mut self, now: MonoTime, from: NodeId, to: NodeId) -> Vec<Duration> {
        let delay = match self.faults.get(&(from, to)) {
            Some(LinkFault::Cut) => return Vec::new(),
            Some(LinkFault::BlockedUntil(end)) => end.since(now),
            Some(LinkFault::Slow(max)) => self.rng.duration(Duration::ZERO, *max),
            None => Duration::ZERO,
        };
        if !self.is_lossy {
            return vec![delay];
        }

        let late = delay + self.rng.duration(Duration::ZERO, Duration::from_secs(3));
        match self.rng.below(100) {
            0 => Vec::new(),
            1 => vec![late],
            2..10 => vec![delay, late],
            _ => vec![delay],
        }
    }
}

fn sender(request: &Request) -> NodeId {
    match request {
        Request::BrokerRegistration(request) => NodeId(request.broker_id),
        Request::BrokerHeartbeat(request) => NodeId(request.broker_id),
        Request::AlterPartition(request) => NodeId(request.broker_id),
        Request::AssignReplicasToDirs(request) => NodeId(request.broker_id),
        Request::ControllerRegistration(request) => NodeId(request.controller_id),
        _ => CLIENT,
    }
}
