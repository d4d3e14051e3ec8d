//! Notices that the log travels slowly, so that operators look at the network and not at the nodes.

use std::time::Duration;

use quorate_types::MonoTime;

use super::Quorum;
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

impl Quorum {
    /// Whether any records that this node lacks are on their way, or wait for their commit: a
    /// response is arriving, or the leader responds.
    pub fn is_catching_up(&self, now: MonoTime) -> bool {
        self.is_receiving(now) || self.live_leader(now).is_some()
    }

    pub(super) fn is_receiving(&self, now: MonoTime) -> bool {
        let timeout = self.config.raft.fetch_timeout / 2;
        self.link_monitor.received_at.is_some_and(|at| now.since(at) < timeout)
    }

    /// The current evidence of a slow link, as a clause.
    pub(super) fn slow_link(&self) -> Option<String> {
        self.link_monitor.finding.as_ref().map(|(text, _)| text.clone())
    }

    pub(super) fn on_partial_response(
        &mut self,
        now: MonoTime,
        from: &Address,
        bytes: usize,
        elapsed: Duration,
    ) {
        self.link_monitor.received_at = Some(now);
        if elapsed >= SLOW_RESPONSE_TIME {
            let rate = bytes as u128 / elapsed.as_millis();
            self.report_slow_link(now, format!("responses from {from} arrive at {rate} KB/s"));
        }
    }

    pub(super) fn on_turn_missed(&mut self, now: MonoTime, waited: Duration) {
        if waited >= SLOW_TURN_TIME {
            let seconds = waited.as_secs();
            let text = format!("nodes have waited {seconds} s for the log while others receive it");
            self.report_slow_link(now, text);
        }
    }

    pub(super) fn expire_slow_link(&mut self, now: MonoTime) {
        let finding = &mut self.link_monitor.finding;
        if finding.take_if(|(_, at)| now.since(*at) >= FINDING_LIFETIME).is_some() {
            self.warn("no transfer of this node is slow any more".to_owned());
        }
    }

    fn report_slow_link(&mut self, now: MonoTime, evidence: String) {
        if self.link_monitor.finding.is_none() {
            self.warn(format!(
                "a link of this node is slow: {evidence}; check its bandwidth and losses"
            ));
        }
        self.link_monitor.finding = Some((evidence, now));
    }
}
