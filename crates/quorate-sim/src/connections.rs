//! What a connection attempt or a probe finds at its destination.

use quorate_node::io::{AcceptedPeer, Address, NodeInput, ProbeResult};
use quorate_types::NodeId;

use crate::cluster::SimulatedCluster;
use crate::machine::{PowerState, machine_of_host};
use crate::net::{ConnectionSide, Socket};
use crate::queue::NetworkEvent;
use crate::simulation::Simulation;
use crate::violation::CheckResult;

enum Destination {
    /// The process with that id listens on the machine.
    Listens(NodeId, u64),
    Refuses,
    IsSilent,
}

impl<C: SimulatedCluster> Simulation<C> {
    /// A connection request arrives at its destination.
    pub(crate) fn on_connect_request(&mut self, initiator: Socket, to: &Address) -> CheckResult {
        let Socket { machine: from, pid, conn } = initiator;
        let (after, refused) = match self.find_destination(from, to) {
            None => return Ok(()),
            Some(Destination::Listens(target, pid)) => return self.accept(initiator, target, pid),
            Some(Destination::Refuses) => (self.net.latency(&mut self.rng), true),
            Some(Destination::IsSilent) => (self.timing.connect_timeout, false),
        };
        self.schedule_input(after, from, pid, NodeInput::ConnectFailed { conn, refused });
        Ok(())
    }

    /// A probe arrives at its destination. The process there does not notice it.
    pub(crate) fn on_probe(&mut self, from: NodeId, pid: u64, probe: u64, to: Address) {
        let latency = self.net.latency(&mut self.rng);
        let (after, result) = match self.find_destination(from, &to) {
            Some(Destination::Listens(..)) => (latency, ProbeResult::Accepted(to)),
            Some(Destination::Refuses) => (latency, ProbeResult::Refused),
            Some(Destination::IsSilent) | None => {
                (self.timing.connect_timeout, ProbeResult::Failed)
            }
        };
        self.schedule_input(after, from, pid, NodeInput::Probed { probe, result });
    }

    fn find_destination(&self, from: NodeId, to: &Address) -> Option<Destination> {
        let named = machine_of_host(&to.host)?;
        let target = match self.swapped_hosts {
            Some((one, other)) if named == one => other,
            Some((one, other)) if named == other => one,
            _ => named,
        };
        let there = self.machines.get(&target)?;

        let is_blocked = self.net.is_blocked(from, target) || self.net.is_blocked(target, from);
        let is_refusing = |id| self.refusing_until.get(&id).is_some_and(|until| self.now < *until);
        Some(if there.power == PowerState::Off || is_blocked {
            Destination::IsSilent
        } else if there.process.is_none() || is_refusing(from) || is_refusing(target) {
            Destination::Refuses
        } else {
            Destination::Listens(target, there.pid)
        })
    }

    fn accept(&mut self, initiator: Socket, target: NodeId, pid: u64) -> CheckResult {
        let from = initiator.machine;
        if self.machines.get(&from).is_none_or(|m| m.pid != initiator.pid || m.process.is_none()) {
            return Ok(());
        }

        let (connection, conn) = self.net.connect(initiator, target, pid);
        self.send(connection, ConnectionSide::Initiator, NetworkEvent::Connected);
        let peer = AcceptedPeer::with_address(from.0.to_be_bytes().to_vec());
        self.send_input(target, pid, NodeInput::Accepted { conn, peer })
    }
}
