//! The simulator with data: brokers that replicate records, under faults.
//!
//! The controllers and the brokers' nodes are those of [`kafka`](crate::kafka). Each of three
//! brokers also runs your storage through [`Replication`], with two log directories on a simulated
//! disk. The topic has three replicas and a minimum ISR of 2. ELR is on, and unclean elections are
//! off. The faults include a power failure of all nodes, and one disk that is replaced or emptied.
//! [`RunOptions::has_unsafe_settings`](crate::RunOptions::has_unsafe_settings) varies all of
//! this. Producers retry each write until it is committed, and consumers read. The replicas trim
//! their logs at random times, and the power can fail while they do so or while they install a
//! snapshot. After these faults, one broker loses and regains its replicas in reassignments, and
//! the topic is deleted and created again. That broker may lose power meanwhile. Finally, a
//! follower returns far behind.
//!
//! | Invariant | Checked |
//! |---|---|
//! | A record that was acknowledged or consumed is never lost or moved, except for one of the causes that [`LostWrites`] counts. Every replica that can be elected has it. | at acknowledgements, changes of the metadata, faults and intervals |
//! | A log that [syncs its appends](Replication::SYNCS_APPENDS) loses no entry in a crash. With the default settings, it loses a write only if an operator has to choose between diverged logs, or to give up a disk. | when the next process opens the log, and at the end |
//! | No record is doubled, skipped or reordered, if [the storage detects retries](Replication::IS_IDEMPOTENT). | the same |
//! | With the default settings, no election is unclean while at most one replica has lost its disk, or has stopped uncleanly since the ISR was last full. | at changes of the metadata |
//! | A shutdown without a fault of the storage is marked as clean. | at the next registration |
//! | A clean stop loses no entry and keeps the high watermark, even if the power fails right after it. | when the next process opens the log |
//! | No log starts beyond what its replica has trimmed, checkpointed or installed. | at each storage job, and with the records |
//! | A removed replica is closed, and a topic inherits no entry from its namesake. | after each removal |
//! | A directory or a replica fails only after a fault. | after each step |
//! | Consumers see nothing above the high watermark, and nothing that a replica that can be elected lacks. | at their fetches |
//! | Replicas agree below the lower of their high watermarks. | at changes of the metadata, faults and intervals |
//! | Replicas that have [applied](Replication::apply) the same entries have the same state. | at random times, and at the end |
//! | Within a process, a high watermark falls only if committed entries are truncated. | at each response to a fetch |
//! | A live broker is fenced as crashed only after false evidence, which a third of the seeds give. | at fencings |
//! | After the faults all replicas are in sync, and each partition acknowledges a write. | at the end |
//! | Commits go on while a returning follower is far behind, and the follower joins the ISR under steady writes. | at the end |
//!
//! With [`RunOptions::has_repair`](crate::RunOptions::has_repair), there are six brokers, of which
//! up to two die for good, and the controller restores their replicas. An operator drains brokers
//! and moves replicas meanwhile. These invariants take the place of the reassignments at the end:
//!
//! | Invariant | Checked |
//! |---|---|
//! | A replica is removed only when its replacement is in sync, unless it is an unfinished copy. | at each batch of the metadata |
//! | No removal takes the only copy of a committed record, or shrinks the ISR while a remaining replica is out of sync. | the same |
//! | After the faults, and a drain of the dead brokers that an outage names, each partition has three replicas in sync, unless it has no leader and a replica on a dead broker. | at the end |
//!
//! Runs with the repair also add partitions, and half of them have forced elections or topics with
//! one or two replicas. An unfinished copy must not cause a loss, and a finished copy must survive
//! a power failure. Half of the runs also rebalance, beside disks that shrink, and their moves must
//! end. Measurements can be slow, fail or be absent, and the minimum ISR can exceed the number of
//! replicas. In the last phase the disks are small, and no copy may fill a disk.
//!
//! [`run_with_disaster`] also loses the quorum and recovers it.
//!
//! The invariants of Raft and of the metadata hold too. `examples/broker_simulation.rs` implements
//! the trait for the example broker, and `examples/key_value_store.rs` for a store that has its
//! own protocol.
//!
//! [`run_with_manager`] adds your manager to the controllers, with your requests and your
//! invariants.
//!
//! # The store
//!
//! [`run_store`] runs the core of `quorate::store` through the same faults and phases. Its syncs
//! are delayed, its connections stall and break, and a power failure reorders its unsynced pages.
//! Each writer has one write in flight, and duplicates arrive late. These invariants are added:
//!
//! - No write is stored twice or reordered, and a retry gets the same token.
//! - A write is in no log if all its attempts were refused as having no effect.
//! - An entry that is acknowledged or read is synced on its leader and on each electable replica.
//! - A `Latest` read sees each write that any client has seen before, also at a deposed leader.
//! - An `After` read on any replica sees the write of its token, and the writes before it.
//! - Each request gets exactly one response, and each replica serves reads after the faults.
//! - A damaged replica is rebuilt without a restart when another replica leads.
//! - No node deletes, cuts or overwrites its last copy of an acknowledged write, unless the
//!   operator's last settings and moves allow that. The simulated disk checks each such change.
//!
//! With [states](crate::RunOptions::has_states), the replicas also write and copy checkpoints, and
//! their states fail or are slow. Each reply and each read must then equal a replay of the log,
//! also after some or all nodes have started with another program. The right program must never
//! differ from a receipt.
//!
//! A run with the default settings ends with an outage in which bits flip, bytes or all disks
//! become unreadable, files are cut or deleted, disks are restored, or a machine stays dead. No
//! write may be lost, no election may raise an alarm, and the partitions must return without an
//! operator. They must also become whole, unless the same entry is damaged everywhere.
//!
//! Then one node's disk becomes slow or hangs, its links fail, or its clock jumps. Each partition
//! must serve writes and `Latest` reads again within 2 s, or within 7 s if the sick node leads it,
//! and within 2.5 s if that node is silent. No healthy node may count as sick. A fault of all nodes
//! must fence none, and move no leadership.
//!
//! Other runs end with a retention by time instead, one wrong clock and power failures. No entry
//! may expire early, and all must leave the disks. So must a deleted topic, in every run.
//!
//! Finally, a node misses the operator's last change: it is cut off, or the controllers are
//! restored from a backup or a snapshot. Or a topic with states asks to keep all commands.
//!
//! The promises about tokens and reads end for a write that an election has [lost](LostWrites). A
//! leader without which an election was forced may also serve stale reads.
//!
//! # The duties of the storage
//!
//! Random faults rarely show a mistake such as a quarantine that deletes. So each run begins with a
//! fixed story for each duty that the documentation of `ReplicaStorage` states. The stories use one
//! storage, a simulated disk and power failures. A violation names the duty:
//!
//! | Method | Duties |
//! |---|---|
//! | `recover` | It returns each replica with its id, also one that is not assigned, and leaves that one alone. It ignores the metadata log. It returns each of several copies. Damage after a clean stop is reported, not removed. |
//! | `assign` | It uses the copy in the named directory, gives the replica its role, and keeps the records when it is called again. |
//! | `remove` | It accepts a replica that has failed or was never assigned, stops the replica, and deletes or quarantines its records. A quarantine overwrites nothing. The removal is durable before the next log is used. |
//! | `close` | It stops the writes, and makes all records durable. A failed sync is an error. |
//! | `measure` | It returns the sizes in the order of the request. The sizes include checkpoints, and the free space includes the sizes. |
//!
//! The stories do not know your format. They find records by comparing the files after a long log
//! with those after a short log. See also [`Replication::CAN_QUARANTINE`].
//!
//! # What is not covered
//!
//! Where other tests cover a case, they are named in parentheses.
//!
//! - The encoding of Produce and Fetch, sockets, and long-polling fetches (`checks/interop/`).
//! - Topics that are deleted or created again during the faults.
//! - A directory that is offline at the start, and two copies of a replica (unit tests of
//!   `quorate-broker`).
//! - Brokers that cannot report their logs (the controller's scenarios, and the suite
//!   `lost-disks`).
//! - Damage to bytes that were synced (unit tests of the example's log).
//! - `acks=1`, new producer epochs, and replication through `on_follower_caught_up`.
//! - In the store: the driver with its handshake and TLS, large entries, the limits on queues and
//!   jobs, the forgetting of writers, and damage in the blind spot of the watermarks.

mod brokers;
mod clients;
mod disasters;
mod entry_archive;
mod faults;
mod full_disks;
mod invariants;
mod late_follower;
mod losses;
mod manager_workload;
mod removals;
mod repair;
mod repair_invariants;
mod replication;
mod run;
mod settings;
mod simulation;
mod state_invariants;
mod storage_duties;
mod store;
mod trimming;

pub use self::disasters::Disaster;
pub use self::losses::LostWrites;
pub use self::manager_workload::ManagerWorkload;
pub use self::replication::{ClientWrite, Replication};
pub use self::run::{DataStats, run, run_with_disaster, run_with_manager};
pub use self::store::{run_store, run_store_with_disaster, run_store_with_state};
