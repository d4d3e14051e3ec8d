//! Keeps a mistyped advertised address out of the voter set (KAFKA-20661).
//!
//! Followers connect to the leader, so a wrong address of a follower does no harm until the next
//! election. By then no leader is left to correct it. So a new address is probed before it is used:
//!
//! 1. The leader stores the address in an UpdateRaftVoter only after that voter has responded
//!    there. The probe is BeginQuorumEpoch. Unlike Kafka's ApiVersions it names the voter, so
//!    another replica rejects it, and unlike a pre-vote Kafka 3.9 knows it.
//! 2. A voter probes its own new address. Until that probe succeeds, the voter uses its old address
//!    in all messages. That covers the address of the leader, and Kafka's leaders that do not
//!    probe.
//! 3. Rule 2 does not apply if the new address is silent, and the old address does not lead to the
//!    voter either (`identity.rs`). The voter has then moved, perhaps to a translated address that
//!    only its peers can reach. As the leader, it stores that address after a majority has fetched.
//!
//! Only the default listener is probed, because voters connect to no other.
//!
//! The old address of a static voter is the address in `controller.quorum.voters`, and an upgrade
//! of `kraft.version` stores that address. Failed probes continue, so an address that begins to
//! work, for example after a change in DNS, is stored without a restart.

use std::collections::BTreeMap;
use std::fmt;

use quorate_types::{Endpoint, ErrorCode, KRaftVersion, MonoTime, NodeId, ReplicaKey, Voter};

use crate::request_manager::{Peer, RequestKind};
use crate::role::{Role, RoleState};
use crate::rpc::{PeerResponse, UpdateVoterRequest};
use crate::{Raft, RpcError};

/// An address counts as wrong when its probes have failed for this many fetch timeouts.
const GRACE_FETCH_TIMEOUTS: u32 = 2;

/// A dynamic voter repeats its update in each fetch timeout, but sends none once its address is
/// corrected. So the leader forgets an update after this many fetch timeouts.
const UPDATE_FETCH_TIMEOUTS: u32 = 3;

/// The old address counts as working for this many probes after it has last led to this node. One
/// lost probe must not let a mistyped address through.
const OLD_ADDRESS_PROBES: u32 = 10;

/// A voter does not respond at the address that it advertises, so the voter set keeps its old
/// address. The message tells the operator what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrongAddress {
    /// The voter.
    pub voter: NodeId,
    /// The endpoint that it advertises.
    pub advertised: Endpoint,
    /// Its endpoint in the voter set.
    pub stored: Endpoint,
    /// Whether another node responds at the advertised endpoint.
    pub is_other_node: bool,
}

impl fmt::Display for WrongAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WrongAddress { voter, advertised, stored, is_other_node } = self;
        let finding = if *is_other_node { "another node responds" } else { "does not respond" };
        write!(
            f,
            "voter {voter} advertises {advertised}, but {finding} there, so the voter set keeps \
             {stored}; check advertised.listeners of node {voter}"
        )
    }
}

/// The advertised addresses that differ from the voter set: this node's address and, on the leader,
/// the addresses of other voters.
#[derive(Debug, Clone, Default)]
pub(crate) struct NewAddresses {
    checks: BTreeMap<NodeId, AddressCheck>,
    last_serial: u64,
    /// See [`OLD_ADDRESS_PROBES`].
    old_address_probes_left: u32,
}

#[derive(Debug, Clone)]
struct AddressCheck {
    /// Identifies the probes, so that a late response does not confirm another address.
    serial: u64,
    /// The entry that the voter wants.
    voter: Voter,
    status: CheckStatus,
    is_other_node: bool,
    started_at: MonoTime,
    requested_at: MonoTime,
    next_probe_at: MonoTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckStatus {
    Pending,
    Wrong,
    Confirmed,
}

impl NewAddresses {
    /// Starts to check the address of a voter, or continues if the entry is the same.
    fn request_check(&mut self, now: MonoTime, id: NodeId, voter: Voter) {
        if let Some(check) = self.checks.get_mut(&id).filter(|check| check.voter == voter) {
            check.requested_at = now;
            return;
        }

        self.last_serial += 1;
        let check = AddressCheck {
            serial: self.last_serial,
            voter,
            status: CheckStatus::Pending,
            is_other_node: false,
            started_at: now,
            requested_at: now,
            next_probe_at: now,
        };
        self.checks.insert(id, check);
    }

    /// This node has received its own probe of its address in the voter set.
    pub(crate) fn on_reached_at_old_address(&mut self) {
        self.old_address_probes_left = OLD_ADDRESS_PROBES;
    }
}

impl<P> Raft<P> {
    /// The endpoints at which other nodes should connect to this node. They are the configured
    /// endpoints, except while this voter keeps its old address because it has not responded at the
    /// new address.
    pub fn advertised_endpoints(&self) -> Vec<Endpoint> {
        self.own_endpoints(self.keeps_old_address())
    }

    /// The voters that do not respond at their advertised addresses. Each voter checks its own
    /// address. The leader also checks the addresses that other voters have sent to it.
    pub fn wrong_addresses(&self) -> Vec<WrongAddress> {
        self.new_addresses.checks.keys().filter_map(|id| self.wrong_address(*id)).collect()
    }

    fn wrong_address(&self, voter: NodeId) -> Option<WrongAddress> {
        let check = self.new_addresses.checks.get(&voter)?;
        let (stored, advertised) = self.address_change(voter, &check.voter.endpoints)?;
        (check.status == CheckStatus::Wrong).then(|| WrongAddress {
            voter,
            advertised: advertised.clone(),
            stored: stored.clone(),
            is_other_node: check.is_other_node,
        })
    }

    /// The old and the new endpoint of a voter on the default listener, if they differ.
    fn address_change<'a>(
        &'a self,
        id: NodeId,
        endpoints: &'a [Endpoint],
    ) -> Option<(&'a Endpoint, &'a Endpoint)> {
        let listener = &self.config.endpoints.first()?.name;
        let old = self.voters().get(id)?.endpoint(listener)?;
        let new = endpoints.iter().find(|endpoint| endpoint.name == *listener)?;
        (old != new).then_some((old, new))
    }

    fn has_new_address(&self) -> bool {
        self.address_change(self.config.local.id, &self.config.endpoints).is_some()
            && self.is_voter()
    }

    /// Replaces each endpoint by that of the same listener in the voter set, if there is one.
    fn with_old_addresses(&self, id: NodeId, endpoints: &[Endpoint]) -> Vec<Endpoint> {
        let old = |new: &Endpoint| self.voters().get(id)?.endpoint(&new.name);
        endpoints.iter().map(|new| old(new).unwrap_or(new).clone()).collect()
    }

    fn own_endpoints(&self, keeps_old_address: bool) -> Vec<Endpoint> {
        if keeps_old_address && self.has_new_address() {
            return self.with_old_addresses(self.config.local.id, &self.config.endpoints);
        }
        self.config.endpoints.clone()
    }

    /// Decides between rules 2 and 3.
    fn keeps_old_address(&self) -> bool {
        let Some(check) = self.new_addresses.checks.get(&self.config.local.id) else {
            return true;
        };

        // The old address of a static voter is not probed. It is in the current configuration.
        let may_old_address_work = self.new_addresses.old_address_probes_left > 0
            || self.is_identity_contested()
            || self.kraft_version() == KRaftVersion::STATIC;
        check.status != CheckStatus::Confirmed && (may_old_address_work || check.is_other_node)
    }

    /// The entry that this node wants to have in the voter set now.
    pub(crate) fn own_voter(&self) -> Voter {
        // No other node checks what the leader stores about itself.
        let check = self.new_addresses.checks.get(&self.config.local.id);
        let can_store = match check.map(|check| check.status) {
            _ if self.role() != Role::Leader => true,
            Some(CheckStatus::Confirmed) => true,
            Some(CheckStatus::Wrong) => self.leader_high_watermark().is_some(),
            Some(CheckStatus::Pending) | None => false,
        };

        Voter {
            directory: self.config.local.directory,
            endpoints: self.own_endpoints(self.keeps_old_address() || !can_store),
            kraft_versions: self.config.kraft_versions,
        }
    }

    /// Stores an update, except for a new address, which is probed first. The response does not
    /// wait for the probe, because the voter does not fetch until it has the response.
    pub(crate) fn apply_voter_update(&mut self, update: UpdateVoterRequest) {
        let UpdateVoterRequest { voter: key, endpoints, kraft_versions, .. } = update;
        let mut voter = Voter { directory: key.directory, endpoints, kraft_versions };

        if self.address_change(key.id, &voter.endpoints).is_some() {
            self.new_addresses.request_check(self.now, key.id, voter.clone());
            voter.endpoints = self.with_old_addresses(key.id, &voter.endpoints);
        } else {
            self.new_addresses.checks.remove(&key.id);
        }
        self.store_voter(key.id, voter);
    }

    /// Starts and ends the checks. The leader stores the addresses that have passed.
    pub(crate) fn advance_address_checks(&mut self) {
        let local = self.config.local.id;
        if self.has_new_address() && !self.new_addresses.checks.contains_key(&local) {
            let voter = Voter { endpoints: self.config.endpoints.clone(), ..self.own_voter() };
            self.new_addresses.request_check(self.now, local, voter);
        }
        if self.new_addresses.checks.is_empty() {
            return;
        }

        for id in self.new_addresses.checks.keys().copied().collect::<Vec<_>>() {
            let check = &self.new_addresses.checks[&id];
            if !self.is_check_needed(id, check) {
                self.new_addresses.checks.remove(&id);
                continue;
            }
            if self.check_voter_change(None).is_err() {
                continue;
            }

            if id == local {
                self.store_voter(id, self.own_voter());
            } else if check.status == CheckStatus::Confirmed {
                self.store_voter(id, check.voter.clone());
                self.new_addresses.checks.remove(&id);
            }
        }
    }

    fn is_check_needed(&self, id: NodeId, check: &AddressCheck) -> bool {
        if id == self.config.local.id {
            return self.has_new_address();
        }

        let expires = check.requested_at + self.config.fetch_timeout * UPDATE_FETCH_TIMEOUTS;
        self.role() == Role::Leader
            && self.voters().contains(ReplicaKey::new(id, check.voter.directory))
            && (self.now < expires || self.kraft_version() == KRaftVersion::STATIC)
    }

    /// Sends the probes that are due.
    pub(crate) fn probe_new_addresses(&mut self) {
        if self.new_addresses.checks.is_empty() {
            return;
        }

        for id in self.new_addresses.checks.keys().copied().collect::<Vec<_>>() {
            if !self.is_peer_ready(Peer::NewAddress(id)) {
                continue;
            }
            let check = &self.new_addresses.checks[&id];
            if check.status == CheckStatus::Confirmed || !self.is_check_needed(id, check) {
                continue;
            }
            if self.now < check.next_probe_at {
                self.schedule_tick(check.next_probe_at);
                continue;
            }

            let voter = ReplicaKey::new(id, check.voter.directory);
            let probe = if id == self.config.local.id {
                self.probe_request(voter, None)
            } else {
                self.begin_quorum_epoch_request(voter)
            };
            let kind = RequestKind::NewAddressProbe { voter: id, serial: check.serial };
            self.send_request_to(Peer::NewAddress(id), check.voter.endpoints.clone(), kind, probe);
        }
    }

    /// Handles the result of a probe. The epoch in the response is ignored, because any node may
    /// have sent it.
    pub(crate) fn on_new_address_probe_result(
        &mut self,
        id: NodeId,
        serial: u64,
        result: Result<PeerResponse<P>, RpcError>,
    ) {
        let NewAddresses { checks, old_address_probes_left, .. } = &mut self.new_addresses;
        let Some(check) = checks.get_mut(&id).filter(|check| check.serial == serial) else {
            return;
        };
        if id == self.config.local.id {
            *old_address_probes_left = old_address_probes_left.saturating_sub(1);
        }

        let error = match result {
            Ok(response) => Some(response.error()),
            Err(RpcError::Refused(error)) => Some(error),
            Err(_) => None,
        };
        check.next_probe_at = self.now + self.config.fetch_timeout / 2;
        check.is_other_node =
            matches!(error, Some(ErrorCode::InvalidVoterKey | ErrorCode::InconsistentClusterId));

        let grace_end = check.started_at + self.config.fetch_timeout * GRACE_FETCH_TIMEOUTS;
        if error == Some(ErrorCode::None) {
            check.status = CheckStatus::Confirmed;

            // A static voter reports only once, and may have reported its old address.
            if let RoleState::Follower(follower) = &mut self.role {
                follower.is_voter_updated = false;
            }
        } else if check.status == CheckStatus::Pending && self.now >= grace_end {
            check.status = CheckStatus::Wrong;
        }
    }
}
