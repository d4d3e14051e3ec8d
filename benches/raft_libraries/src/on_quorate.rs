//! A voter on `quorate-raft`.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{
    Config, Destination, DiskOp, DiskSeq, OutboundId, PersistentState, Raft, RaftBatch, RaftInput,
    RaftOutput, RequestId, Role, rpc,
};
use quorate_types::{MonoTime, NodeId, Offset, ReplicaKey, Rng, VoterSet};

use crate::{Input, MAX_MESSAGE_BYTES, Outputs, Voter};

const MAX_BATCH_BYTES: usize = 64 << 10;

type Records = Vec<Bytes>;

pub enum Message {
    Request(usize, OutboundId, rpc::Request),
    Response(OutboundId, rpc::PeerResponse<Records>),
}

pub struct Quorate<const WINDOW: u8> {
    index: usize,
    raft: Raft<Records>,
    log: Vec<RaftBatch<Records>>,
    applied_batches: usize,
    callers: VecDeque<(RequestId, usize, OutboundId)>,
    request_count: u64,
}

impl<const WINDOW: u8> Voter for Quorate<WINDOW> {
    type Message = Message;

    fn new(index: usize) -> Self {
        let mut config = Config::new(ReplicaKey::new(NodeId(index as i32), None));
        config.fetch_window = WINDOW;
        config.max_fetch_bytes = MAX_MESSAGE_BYTES;

        let static_voters = Some(VoterSet::of_ids([0, 1, 2]));
        let state = PersistentState { static_voters, ..PersistentState::default() };
        let raft = Raft::new(config, state, Rng::new(index as u64), MonoTime::ZERO).unwrap();
        Quorate {
            index,
            raft,
            log: Vec::new(),
            applied_batches: 0,
            callers: VecDeque::new(),
            request_count: 0,
        }
    }

    fn is_leader(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    fn handle(&mut self, now: Duration, input: Input<Message>, out: &mut Outputs<Message>) {
        let now = MonoTime::ZERO + now;
        match input {
            Input::Message(Message::Request(caller, call, body)) => {
                self.request_count += 1;
                let from = RequestId(self.request_count);
                self.callers.push_back((from, caller, call));
                self.raft.handle(now, RaftInput::Request { from, body });
            }
            Input::Message(Message::Response(call, body)) => {
                self.raft.handle(now, RaftInput::Response { call, result: Ok(body) });
            }
            Input::Synced(seq) => self.raft.handle(now, RaftInput::Durable { upto: DiskSeq(seq) }),
            Input::Tick => self.raft.handle(now, RaftInput::Tick),
            Input::Propose(records) => self.append(now, &records),
        }

        while let Some(output) = self.raft.poll() {
            self.execute(now, output, out);
        }
    }
}

impl<const WINDOW: u8> Quorate<WINDOW> {
    fn append(&mut self, now: MonoTime, records: &[Bytes]) {
        let epoch = self.raft.epoch();
        let mut end = self.raft.log_end();
        let mut batches = Vec::new();
        for chunk in records.chunks(MAX_BATCH_BYTES / records[0].len()) {
            let batch = RaftBatch::data(end, chunk.len() as _, epoch, chunk.to_vec());
            end = batch.end;
            batches.push(batch);
        }
        self.raft.append(now, epoch, self.raft.log_end(), batches).unwrap();
    }

    fn execute(&mut self, now: MonoTime, output: RaftOutput<Records>, out: &mut Outputs<Message>) {
        match output {
            RaftOutput::SendRequest { call, to: Destination::Node { id, .. }, body, .. } => {
                out.messages.push((id.0 as usize, Message::Request(self.index, call, body)));
            }
            RaftOutput::SendResponse { to, body } => {
                let size = |records: &Records| records.iter().map(Bytes::len).sum::<usize>() as u64;
                let read = |range: Range<Offset>| {
                    let first = self.log.partition_point(|batch| batch.base < range.start);
                    self.log[first..].iter().map(|batch| (size(&batch.payload), batch.clone()))
                };
                let body = body.into_peer_response(read, |_| (0, Vec::new())).unwrap();
                if let Some(end) = body.records_end() {
                    self.raft.handle(now, RaftInput::RecordsSent { to, end });
                }

                let position = self.callers.iter().position(|(request, ..)| *request == to);
                let (_, caller, call) = self.callers.remove(position.unwrap()).unwrap();
                out.messages.push((caller, Message::Response(call, body)));
            }
            RaftOutput::Disk { seq, op } => {
                match op {
                    DiskOp::Append(batches) => self.log.extend(batches),
                    DiskOp::AppendControl { base, epoch, records } => {
                        self.log.push(RaftBatch::control(base, epoch, records, Vec::new()));
                    }
                    DiskOp::Truncate { end } => self.log.retain(|batch| batch.end <= end),
                    _ => {}
                }
                out.last_write = Some(seq.0);
            }
            RaftOutput::HighWatermark(end) => {
                for batch in
                    self.log[self.applied_batches..].iter().take_while(|batch| batch.end <= end)
                {
                    out.committed_records += batch.payload.len();
                    self.applied_batches += 1;
                }
            }
            _ => {}
        }
    }
}
