//! The state of one book of the ledger: the balances of its accounts.

use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;
use quorate::store::{CheckpointJob, Entry, PartitionState};
use serde::{Deserialize, Serialize};

/// A state must stop at a field that only a later program knows, and not ignore it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// A deposit comes from no account.
    pub from: Option<String>,
    pub to: String,
    pub amount: u64,
    pub memo: String,
}

/// The new balance of the receiver, or why the transfer was refused.
pub type Reply = Result<u64, String>;

/// A clone of this map shares its memory, so a checkpoint stops no transfer.
#[derive(Default)]
pub struct Accounts(pub im::OrdMap<String, u64>);

impl Accounts {
    pub fn balance(&self, account: &str) -> u64 {
        self.0.get(account).copied().unwrap_or(0)
    }

    fn transfer(&mut self, Transfer { from, to, amount, .. }: Transfer) -> Reply {
        if self.balance(&to).checked_add(amount).is_none() {
            return Err("the balance would overflow".to_owned());
        }
        if let Some(from) = from {
            let rest = self.balance(&from).checked_sub(amount).ok_or("insufficient funds")?;
            self.0.insert(from, rest);
        }

        let balance = self.balance(&to) + amount;
        self.0.insert(to, balance);
        Ok(balance)
    }
}

impl PartitionState for Accounts {
    fn restore(_scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<Accounts> {
        match checkpoint {
            Some(reader) => Ok(Accounts(serde_json::from_reader(reader)?)),
            None => Ok(Accounts::default()),
        }
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        let reply = self.transfer(serde_json::from_slice(&command.data)?);
        Ok(serde_json::to_vec(&reply)?.into())
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        let balances = self.0.clone();
        Ok(move |writer: &mut dyn Write| Ok(serde_json::to_writer(writer, &balances)?))
    }
}

#[test]
fn the_accounts_pass_the_suite() {
    let transfers = [(None, "ann", 10), (Some("ann"), "bob", 7), (Some("ann"), "bob", 7)];
    let commands = transfers.map(|(from, to, amount)| {
        let (from, to) = (from.map(str::to_owned), to.to_owned());
        serde_json::to_vec(&Transfer { from, to, amount, memo: String::new() }).unwrap()
    });

    let directory = tempfile::tempdir().unwrap();
    let view = |accounts: &Accounts| accounts.0.clone();
    quorate::store::PartitionStateSuite::new(directory.path(), commands, view).run().unwrap();
}
