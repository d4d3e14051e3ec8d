//! The nodes and their disks, and what has really been acknowledged.

use quorate::types::{DirectoryId, LeaderEpoch, Offset, Uuid};
use quorate_controller::__private::LogEpochs;
use quorate_metadata::__private::watermarks::LogTrust;

/// What the brokers are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Nodes of a store, which sync and have watermarks.
    Store,
    /// Library brokers whose logs sync.
    Synced,
    /// Library brokers whose logs do not sync.
    Cached,
    /// Stock brokers, which the controller can read.
    Stock,
    /// Stock brokers that only the command can read.
    UnreadableStock,
}

impl Kind {
    pub fn is_stock(self) -> bool {
        matches!(self, Kind::Stock | Kind::UnreadableStock)
    }

    pub fn syncs(self) -> bool {
        matches!(self, Kind::Store | Kind::Synced)
    }
}

/// The leader epoch of each entry. An offset and an epoch identify an entry.
pub type Entries = Vec<i32>;

/// An offset and an epoch.
pub type Entry = (usize, i32);

pub fn describe_log(entries: &[i32]) -> LogEpochs {
    let is_last_of_epoch = |at: &usize| entries.get(at + 1) != Some(&entries[*at]);
    let ends = (0..entries.len()).rev().filter(is_last_of_epoch);
    let ends = ends.map(|at| (LeaderEpoch(entries[at]), Offset(at as i64 + 1)));
    LogEpochs { start: Offset::ZERO, ends: ends.collect() }
}

#[derive(Debug, Clone)]
pub struct Disk {
    pub id: DirectoryId,
    pub entries: Entries,
    /// Whether the first entry is unreadable, and hides the others.
    pub is_damaged: bool,
    /// What a store's watermark says.
    pub trust: LogTrust,
    /// The leader epoch in which a store's replica has left the ELR to be mended.
    pub eligible_in: Option<LeaderEpoch>,
    /// The broker epoch and the end of the log at a clean stop.
    pub clean_stop: Option<(i64, usize)>,
    /// Whether a fault has hit the log since it was last in sync.
    pub has_fault: bool,
    /// Whether the partition has had a leader while this disk was not mounted.
    pub is_left_behind: bool,
}

impl Disk {
    pub fn new(number: u8) -> Disk {
        Disk {
            id: DirectoryId(Uuid::from_bytes(std::array::from_fn(|at| {
                if at < 8 { 0xd0 } else { number }
            }))),
            entries: Vec::new(),
            is_damaged: false,
            trust: LogTrust::Suspect,
            eligible_in: None,
            clean_stop: None,
            has_fault: false,
            is_left_behind: false,
        }
    }

    pub fn readable(&self) -> &[i32] {
        if self.is_damaged { &[] } else { &self.entries }
    }

    /// Whether the bytes of the entry are on this disk, even if they lie behind damage.
    pub fn has(&self, (offset, epoch): Entry) -> bool {
        self.entries.get(offset) == Some(&epoch) && !(self.is_damaged && offset == 0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Process {
    Running,
    /// It is registered and sends heartbeats, but never opens its log.
    Hung,
    Down,
}

/// What the controller has learned of a log in the current leader epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub entries: Entries,
    pub trust: LogTrust,
    pub broker_epoch: i64,
}

#[derive(Debug, Clone)]
pub struct Node {
    pub process: Process,
    pub disk: Disk,
    /// The disk that was mounted before.
    pub spare: Disk,
    /// The log at the last start.
    pub snapshot: Entries,
    /// The disk of the last start, and the last such disk beside a leader.
    pub started_on: DirectoryId,
    pub last_disk: DirectoryId,
    /// The entries that a fault has taken which the node cannot notice.
    pub unnoticed: Vec<Entry>,
    pub report: Option<Report>,
    pub is_unregistered: bool,
}

/// What can happen to the disk of a node that is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The last entry is gone after a crash. That is normal for a log that does not sync.
    LostTail,
    /// A store's first entry is damaged. Any other log loses its files.
    Damage,
    NewDisk,
    EarlierDisk,
    /// The snapshot is restored onto the same disk.
    Restore,
}

impl Fault {
    pub const ALL: [Fault; 5] =
        [Fault::LostTail, Fault::Damage, Fault::NewDisk, Fault::EarlierDisk, Fault::Restore];
}

impl Node {
    pub fn can_have(&self, fault: Fault, kind: Kind) -> bool {
        let has_crashed = self.disk.clean_stop.is_none();
        let has_entries = !self.disk.readable().is_empty();
        self.process == Process::Down
            && match fault {
                Fault::LostTail => has_crashed && has_entries,
                // The book says that nothing notices the deleted files of a stock broker.
                Fault::Damage => has_entries && (has_crashed || !kind.is_stock()),
                Fault::NewDisk => has_entries,
                Fault::EarlierDisk | Fault::Restore => true,
            }
    }

    /// `number` is that of a disk which has never been used.
    pub fn apply(&mut self, fault: Fault, kind: Kind, number: u8) {
        let before = self.disk.entries.clone();
        match fault {
            Fault::NewDisk => {
                self.spare = std::mem::replace(&mut self.disk, Disk::new(number));
                self.disk.has_fault = kind == Kind::Store;
                return;
            }
            Fault::EarlierDisk => return std::mem::swap(&mut self.disk, &mut self.spare),
            Fault::LostTail => self.disk.entries.truncate(before.len() - 1),
            Fault::Damage if kind == Kind::Store => self.disk.is_damaged = true,
            Fault::Damage => self.disk.entries.clear(),
            Fault::Restore => {
                let Disk { id, is_left_behind, .. } = self.disk;
                let entries = self.snapshot.clone();
                self.disk = Disk { id, entries, is_left_behind, ..Disk::new(number) };
            }
        }
        self.disk.has_fault |= kind.syncs() || fault != Fault::LostTail;

        let is_unnoticed = match kind {
            Kind::Store => fault == Fault::LostTail,
            Kind::Synced => self.disk.clean_stop.is_none(),
            _ => false,
        };
        let lost = before.into_iter().enumerate().filter(|entry| !self.disk.has(*entry));
        self.unnoticed.extend(lost.filter(|_| is_unnoticed));
    }
}
