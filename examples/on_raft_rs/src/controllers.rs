//! Three controllers on raft-rs, in place of the file of this name in `examples/composed`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::ControllerCommand;
use quorate_engine::CommandId;
use quorate_metadata::Loader;
use quorate_protocol::messages::{Request, Response};
use quorate_types::MonoTime;

use crate::cluster::CallId;
use crate::node::{Disk, Node};

const VOTERS: [u64; 3] = [1, 2, 3];
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(1);

pub struct Controllers {
    now: MonoTime,
    next_registration: MonoTime,
    pub nodes: BTreeMap<u64, Node>,
    last_call: CallId,
    pub responses: BTreeMap<CallId, Response>,
}

impl Controllers {
    pub fn start(seed: u64) -> anyhow::Result<Controllers> {
        let mut nodes = BTreeMap::new();
        for id in VOTERS {
            nodes.insert(id, Node::start(id, Disk::new(&VOTERS), seed)?);
        }
        let responses = BTreeMap::new();
        Ok(Controllers {
            now: MonoTime::ZERO,
            next_registration: MonoTime::ZERO,
            nodes,
            last_call: 0,
            responses,
        })
    }

    pub fn leader(&self) -> Option<u64> {
        let active =
            self.nodes.iter().filter_map(|(id, node)| Some((node.engine.active_epoch()?, *id)));
        active.max().map(|(_, id)| id)
    }

    pub fn send(&mut self, request: Request) -> CallId {
        self.last_call += 1;
        if let Some(leader) = self.leader().and_then(|id| self.nodes.get_mut(&id)) {
            leader.submit(CommandId(self.last_call), ControllerCommand::new(request, self.now));
        }
        self.last_call
    }

    pub fn fetch(&self, loader: &mut Loader) -> anyhow::Result<()> {
        let Some(leader) = self.leader().map(|id| &self.nodes[&id]) else { return Ok(()) };
        let batches = leader.committed.iter().filter(|batch| batch.base >= loader.end());
        loader.apply_committed(&batches.cloned().collect::<Vec<_>>())?;
        loader.update_leader_high_watermark(leader.high_watermark);
        Ok(())
    }

    /// Each call is one tick of raft-rs, and a message needs one tick to arrive.
    pub fn run_until(&mut self, now: MonoTime) -> anyhow::Result<()> {
        self.now = now;
        let mut messages = Vec::new();
        for node in self.nodes.values_mut() {
            node.log.node.tick();
            messages.extend(node.run_raft()?);
            node.run_engine(now)?;
            self.responses.extend(node.responses.drain(..).map(|(id, response)| (id.0, response)));
        }

        for message in messages {
            if let Some(receiver) = self.nodes.get_mut(&message.to) {
                receiver.log.node.step(message)?;
            }
        }

        if now >= self.next_registration {
            self.next_registration = now + REGISTRATION_INTERVAL;
            let requests: Vec<_> =
                self.nodes.values().filter_map(Node::missing_registration).collect();
            for request in requests {
                self.send(request);
            }
        }
        Ok(())
    }
}
