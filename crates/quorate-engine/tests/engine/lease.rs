//! A lease service as an example of a controller: a lease has a name and an owner, and expires
//! unless it is renewed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState, TransactionMarker};
use quorate_types::{MonoTime, Offset};

/// The lifetime of a lease without a renewal.
pub const TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leases {
    pub is_bootstrapped: bool,
    /// The owner and the fencing token of each lease. The token is the offset at which it was
    /// granted.
    pub held: BTreeMap<String, (u32, Offset)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Bootstrapped,
    Granted { name: String, owner: u32 },
    Released { name: String },
    Begin,
    End,
    Abort,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    #[error("bootstrapped twice")]
    BootstrappedTwice,
    #[error("granted while held")]
    Held,
    #[error("released while free")]
    Free,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Acquire {
        name: String,
        owner: u32,
    },
    /// A dry run of `Acquire`.
    Probe {
        name: String,
        owner: u32,
    },
    Renew {
        name: String,
    },
    Look {
        name: String,
    },
    /// Acquires all names in one batch or, unless `atomic`, in as many as it needs.
    AcquireAll {
        names: Vec<String>,
        owner: u32,
        atomic: bool,
    },
    /// Acquires the names in steps.
    AcquireInSteps {
        names: Vec<String>,
        owner: u32,
    },
    /// Runs the command, whose response may be early if the lease `name` is stable.
    Early {
        name: String,
        command: Box<Command>,
    },
    /// Begins a transaction over several commands. `Close` ends it.
    Begin,
    Close {
        abort: bool,
    },
    /// Proposes an invalid record if it is handled at offset `from` or later.
    Bug {
        owner: u32,
        from: Offset,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Granted { token: Offset },
    Held { by: u32, token: Offset },
    Free,
    Renewed,
    Acquired(usize),
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Expire,
}

/// The last renewal of each lease, and what the engine has reported.
#[derive(Debug, Default)]
pub struct Sessions {
    pub renewed: BTreeMap<String, MonoTime>,
    pub last_end: Option<Offset>,
    /// The appended records with their offsets.
    pub appended: Vec<(Offset, Record)>,
    /// The expired commands.
    pub expired: Vec<Command>,
}

/// The progress of `AcquireInSteps`.
struct AcquireProgress {
    next: usize,
    count: usize,
}

pub struct LeaseService;

impl ReplicatedState for LeaseService {
    type State = Leases;
    type Record = Record;
    type Error = LeaseError;

    fn apply(state: &mut Leases, record: &Record, at: Offset) -> Result<(), LeaseError> {
        match record {
            Record::Bootstrapped if state.is_bootstrapped => {
                return Err(LeaseError::BootstrappedTwice);
            }
            Record::Bootstrapped => state.is_bootstrapped = true,
            Record::Granted { name, owner } => {
                if state.held.insert(name.clone(), (*owner, at)).is_some() {
                    return Err(LeaseError::Held);
                }
            }
            Record::Released { name } => {
                state.held.remove(name).ok_or(LeaseError::Free)?;
            }
            Record::Begin | Record::End | Record::Abort => {
                unreachable!("a transaction marker was applied")
            }
        }
        Ok(())
    }

    fn transaction_marker(record: &Record) -> TransactionMarker {
        match record {
            Record::Begin => TransactionMarker::Begin,
            Record::End => TransactionMarker::End,
            Record::Abort => TransactionMarker::Abort,
            _ => TransactionMarker::None,
        }
    }
}

impl CommandHandler for LeaseService {
    type Command = Command;
    type Response = Response;
    type SoftState = Sessions;
    type Task = Task;

    fn new_soft_state(&self, state: &Leases, now: MonoTime) -> Sessions {
        Sessions {
            renewed: state.held.keys().map(|name| (name.clone(), now)).collect(),
            last_end: None,
            appended: Vec::new(),
            expired: Vec::new(),
        }
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        if proposal.open_transaction().is_some() {
            proposal.push(Record::Abort)?;
        }
        if !proposal.state().is_bootstrapped {
            proposal.push(Record::Bootstrapped)?;
        }
        Ok(())
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        command: &Command,
    ) -> Result<Response, EarlyReturn> {
        match command {
            Command::Acquire { name, owner } => acquire(proposal, name, *owner),
            Command::Probe { name, owner } => {
                proposal.set_dry_run();
                acquire(proposal, name, *owner)
            }
            Command::Renew { name } if proposal.state().held.contains_key(name) => {
                let now = proposal.now();
                proposal.soft_state_mut().renewed.insert(name.clone(), now);
                Ok(Response::Renewed)
            }
            Command::Renew { name } | Command::Look { name } => Ok(look(proposal.state(), name)),
            Command::AcquireAll { names, owner, atomic } => {
                if !atomic {
                    proposal.allow_split();
                }
                let before = proposal.records().len();
                for name in names {
                    acquire(proposal, name, *owner)?;
                }
                Ok(Response::Acquired(proposal.records().len() - before))
            }
            Command::AcquireInSteps { names, owner } => acquire_in_steps(proposal, names, *owner),
            Command::Early { name, command } => {
                proposal
                    .respond_early_if(|stable, latest| look(stable, name) == look(latest, name));
                self.handle(proposal, command)
            }
            Command::Begin if proposal.open_transaction().is_none() => {
                proposal.push(Record::Begin)?;
                Ok(Response::Done)
            }
            Command::Close { abort } if proposal.open_transaction().is_some() => {
                proposal.push(if *abort { Record::Abort } else { Record::End })?;
                Ok(Response::Done)
            }
            Command::Begin | Command::Close { .. } => Ok(Response::Done),
            Command::Bug { from, .. } if proposal.next_offset() < *from => Ok(Response::Done),
            Command::Bug { owner, .. } => {
                let name = format!("bug-{owner}");
                proposal.push(Record::Granted { name: name.clone(), owner: *owner })?;
                proposal.push(Record::Granted { name, owner: *owner })?;
                Ok(Response::Done)
            }
        }
    }

    fn tasks(&self) -> Vec<(Task, Duration)> {
        vec![(Task::Expire, TTL / 10)]
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        _: Task,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let deadline = proposal.now() - TTL;
        let soft = proposal.soft_state();
        let alive = |name: &String| soft.renewed.get(name).is_some_and(|at| *at > deadline);
        let held = proposal.state().held.keys();
        let expired: Vec<String> = held.filter(|name| !alive(name)).cloned().collect();
        proposal.allow_split();
        for name in expired {
            if proposal.is_budget_spent() {
                return Err(proposal.pause(()));
            }
            proposal.push(Record::Released { name })?;
        }
        Ok(Some(TTL / 10))
    }

    fn on_record_appended(
        &self,
        soft: &mut Sessions,
        _: &Leases,
        record: &Record,
        at: Offset,
        now: MonoTime,
    ) {
        soft.appended.push((at, record.clone()));
        match record {
            Record::Granted { name, .. } => drop(soft.renewed.insert(name.clone(), now)),
            Record::Released { name } => drop(soft.renewed.remove(name)),
            _ => {}
        }
    }

    fn on_command_appended(&self, soft: &mut Sessions, _: &Command, _: &Response, end: Offset) {
        soft.last_end = Some(end);
    }

    fn on_command_expired(&self, soft: &mut Sessions, _: &Leases, command: &Command) {
        soft.expired.push(command.clone());
    }
}

fn acquire(
    proposal: &mut Proposal<'_, LeaseService>,
    name: &str,
    owner: u32,
) -> Result<Response, EarlyReturn> {
    let held = look(proposal.state(), name);
    if held != Response::Free {
        return Ok(held);
    }
    let token = proposal.next_offset();
    let name = name.to_string();
    proposal.push(Record::Granted { name, owner })?;
    Ok(Response::Granted { token })
}

fn acquire_in_steps(
    proposal: &mut Proposal<'_, LeaseService>,
    names: &[String],
    owner: u32,
) -> Result<Response, EarlyReturn> {
    let (first, mut count) = match proposal.progress() {
        Some(AcquireProgress { next, count }) => (*next, *count),
        None => (0, 0),
    };
    for (next, name) in names.iter().enumerate().skip(first) {
        if proposal.is_budget_spent() {
            return Err(proposal.pause(AcquireProgress { next, count }));
        }
        match acquire(proposal, name, owner)? {
            Response::Granted { .. } => count += 1,
            _ => proposal.spend_budget(1),
        }
    }
    Ok(Response::Acquired(count))
}

fn look(state: &Leases, name: &str) -> Response {
    match state.held.get(name) {
        Some((by, token)) => Response::Held { by: *by, token: *token },
        None => Response::Free,
    }
}
