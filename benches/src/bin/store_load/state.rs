//! A state of any size: it keeps the last commands, up to a number of bytes.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use quorate::store::{CheckpointJob, Entry, PartitionState, Wake};
use quorate::types::WallTime;

pub static MAX_BYTES: OnceLock<usize> = OnceLock::new();

#[derive(Default)]
pub struct LastCommands {
    commands: VecDeque<Bytes>,
    bytes: usize,
}

impl LastCommands {
    pub fn last(&self) -> Bytes {
        self.commands.back().cloned().unwrap_or_default()
    }

    fn push(&mut self, command: &[u8]) {
        let max_bytes = MAX_BYTES.get().copied().unwrap_or_default();
        if command.len() <= max_bytes {
            self.bytes += command.len();
            self.commands.push_back(Bytes::copy_from_slice(command));
        }
        while let Some(oldest) = self.commands.pop_front_if(|_| self.bytes > max_bytes) {
            self.bytes -= oldest.len();
        }
    }
}

impl PartitionState for LastCommands {
    fn restore(_scratch: &Path, checkpoint: Option<&mut dyn Read>) -> io::Result<LastCommands> {
        let mut state = LastCommands::default();
        let (mut length, mut command) = ([0; 4], Vec::new());
        if let Some(reader) = checkpoint {
            while reader.read(&mut length[..1])? > 0 {
                reader.read_exact(&mut length[1..])?;
                command.resize(u32::from_be_bytes(length) as usize, 0);
                reader.read_exact(&mut command)?;
                state.push(&command);
            }
        }
        Ok(state)
    }

    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        self.push(&command.data);
        Ok(Bytes::copy_from_slice(&self.bytes.to_be_bytes()))
    }

    /// An idle state sleeps, as one with timers does.
    fn next_wake(&self) -> Option<Wake> {
        Some(Wake::new(WallTime(i64::MAX), Bytes::new()))
    }

    fn checkpoint(&mut self) -> io::Result<impl CheckpointJob + use<>> {
        let commands = self.commands.clone();
        Ok(move |writer: &mut dyn Write| {
            commands.into_iter().try_for_each(|command| {
                writer.write_all(&(command.len() as u32).to_be_bytes())?;
                writer.write_all(&command)
            })
        })
    }
}
