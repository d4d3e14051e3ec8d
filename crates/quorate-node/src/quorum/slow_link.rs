//! Notices that the log travels slowly, so that operators look at the network and not at the nodes.

use std::time::Duration;

use quorate_types::MonoTime;

use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::io::Address;

/// A response that takes this long from its first byte is slow.
const SLOW_RESPONSE_TIME: Duration = Duration::from_secs(1);

/// An observer that waits this long for its turn shows that the leader's responses are slow.
const SLOW_TURN_TIME: Duration = Duration::from_secs(5);

/// A finding ends after this time without new evidence.
const FINDING_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LinkMonitor {
    /// When a part of a response has last arrived.
    received_at: Option<MonoTime>,
    /// The latest evidence of a slow link, and its time.
    finding: Option<(String, MonoTime)>,
}

impl LinkMonitor {
    pub(super) fn is_receiving(&self, local: &LocalReplica, now: MonoTime) -> bool {
        let timeout = local.config.raft.fetch_timeout / 2;
        self.received_at.is_some_and(|at| now.since(at) < timeout)
    }

    /// The current evidence of a slow link, as a clause.
    pub(super) fn slow_link(&self) -> Option<String> {
        self.finding.as_ref().map(|(text, _)| text.clone())
    }

    pub(super) fn on_partial_response(
        &mut self,
        outbox: &mut Outbox,
        now: MonoTime,
        from: &Address,
        bytes: usize,
        elapsed: Duration,
    ) {
        self.received_at = Some(now);
        if elapsed >= SLOW_RESPONSE_TIME {
            let rate = bytes as u128 / elapsed.as_millis();
            self.report_slow_link(
                outbox,
                now,
                format!("responses from {from} arrive at {rate} KB/s"),
            );
        }
    }

    pub(super) fn on_turn_missed(&mut self, outbox: &mut Outbox, now: MonoTime, waited: Duration) {
        if waited >= SLOW_TURN_TIME {
            let seconds = waited.as_secs();
            let text = format!("nodes have waited {seconds} s for the log while others receive it");
            self.report_slow_link(outbox, now, text);
        }
    }

    pub(super) fn expire_slow_link(&mut self, outbox: &mut Outbox, now: MonoTime) {
        let finding = &mut self.finding;
        if finding.take_if(|(_, at)| now.since(*at) >= FINDING_LIFETIME).is_some() {
            outbox.warn("no transfer of this node is slow any more".to_owned());
        }
    }

    fn report_slow_link(&mut self, outbox: &mut Outbox, now: MonoTime, evidence: String) {
        if self.finding.is_none() {
            outbox.warn(format!(
                "a link of this node is slow: {evidence}; check its bandwidth and losses"
            ));
        }
        self.finding = Some((evidence, now));
    }
}
