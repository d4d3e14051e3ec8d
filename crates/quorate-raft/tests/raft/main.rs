//! Tests of the Raft state machine: one node, or a cluster in virtual time with a simulated network
//! and disks.

mod addresses;
mod campaigns;
mod cluster;
mod disk;
mod disk_replacement;
mod driver;
mod driver_choices;
mod driver_inputs;
mod durability;
mod elections_and_commits;
mod fetch_window;
mod invariants;
mod leader;
mod leader_search;
mod leader_transfer;
mod lease;
mod malformed_messages;
mod membership;
mod node;
mod paced_observers;
mod reads;
mod responses;
mod scripts;
mod serialization;
mod simulation;
mod slow_links;
mod snapshots;
mod storage_identity;
mod stored_bytes;
mod stored_raft;
mod test_node;
mod trace;
mod transitions;
mod voter_confirmation;
mod voter_requests;
