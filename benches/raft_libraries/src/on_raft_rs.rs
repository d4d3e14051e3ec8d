//! A voter on raft-rs, with asynchronous writes and its default of 256 messages in flight.

use std::collections::VecDeque;
use std::time::Duration;

use raft::StateRole;
use raft::prelude::{Config, Entry, Message, MessageType, RawNode};
use raft::storage::MemStorage;

use crate::{Input, MAX_MESSAGE_BYTES, Outputs, Voter};

pub struct RaftRs {
    node: RawNode<MemStorage>,
    /// The messages that wait for a write, with the number of that write.
    after_sync: VecDeque<(u64, Vec<Message>)>,
}

fn send(messages: Vec<Message>, out: &mut Outputs<Message>) {
    out.messages.extend(messages.into_iter().map(|message| (message.to as usize - 1, message)));
}

impl Voter for RaftRs {
    type Message = Message;

    fn new(index: usize) -> RaftRs {
        let config = Config {
            max_size_per_msg: MAX_MESSAGE_BYTES.into(),
            check_quorum: true,
            pre_vote: true,
            ..Config::new(index as u64 + 1)
        };
        let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());

        let mut node = RawNode::new(&config, storage, &logger).unwrap();
        if index == 0 {
            node.campaign().unwrap();
        }
        RaftRs { node, after_sync: VecDeque::new() }
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn handle(&mut self, _: Duration, input: Input<Message>, out: &mut Outputs<Message>) {
        match input {
            Input::Message(message) => self.node.step(message).unwrap(),
            Input::Tick => drop(self.node.tick()),
            Input::Synced(number) => {
                self.node.on_persist_ready(number);
                let count = self.after_sync.partition_point(|(write, _)| *write <= number);
                self.after_sync.drain(..count).for_each(|(_, messages)| send(messages, out));
            }
            Input::Propose(records) => {
                let entries = records.into_iter().map(|data| Entry { data, ..Entry::default() });
                let proposal = Message {
                    msg_type: MessageType::MsgPropose,
                    from: self.node.raft.id,
                    entries: entries.collect(),
                    ..Message::default()
                };
                self.node.step(proposal).unwrap();
            }
        }

        while self.node.has_ready() {
            self.process_ready(out);
        }
    }
}

impl RaftRs {
    fn process_ready(&mut self, out: &mut Outputs<Message>) {
        let mut ready = self.node.ready();
        send(ready.take_messages(), out);
        let committed = ready.take_committed_entries();
        out.committed_records += committed.iter().filter(|entry| !entry.data.is_empty()).count();
        self.node.store().wl().append(ready.entries()).unwrap();

        // A message that needs no sync of its own still waits for the earlier writes.
        let messages = ready.take_persisted_messages();
        if ready.must_sync() {
            out.last_write = Some(ready.number());
            self.after_sync.push_back((ready.number(), messages));
        } else if let Some((_, waiting)) = self.after_sync.back_mut() {
            waiting.extend(messages);
        } else {
            send(messages, out);
        }

        self.node.advance_append_async(ready);
        self.node.advance_apply();
    }
}
