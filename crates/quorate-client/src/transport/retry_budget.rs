//! Stops the retries of a request that makes one leader after another fail.
//!
//! Managers, placers and policies run on the leader's event loop. A request that blocks them for
//! seconds causes an election, and each retry at the new leader causes another one.
//!
//! Responses do not name the leader's epoch, and DescribeQuorum needs a permission that the caller
//! may lack. So the client infers leaders and epochs from its own attempts:
//!
//! 1. The request goes only to a server that has just responded, and a standby refuses it at once.
//!    So a server that becomes silent, or refuses it late, has accepted it as the leader.
//! 2. Any connection can break. A quick disconnect counts only at the presumed active controller,
//!    which the request may have crashed.
//! 3. An epoch has one leader, so another server means another epoch. The same server counts again
//!    only if another leader, or its own immediate refusal, has shown that its epoch has ended.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::api_properties::api_properties;
use quorate_types::Address;

use super::ClientError;

/// One or two leaders can fail by coincidence, for example in a rolling restart.
const MAX_FAILED_LEADERS: usize = 3;

/// This is longer than a round trip on a link that passes the probes, and shorter than the default
/// fetch timeout, after which the voters replace a blocked leader.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(1);

/// Counts the leaders that have received one request and never returned its result.
///
/// After three such leaders in different epochs, a call of a manager or a change by an
/// administrator fails with [`ClientError::OutcomeUnknown`]. Reads and the requests of brokers have
/// no limit. Failures to connect and immediate refusals do not count.
///
/// [`Client::send_with_retries`](super::Client::send_with_retries) has a budget built in. In your
/// own retry loop, create a budget for each request, and pass it to every
/// [attempt](super::Client::send_with_budget).
#[derive(Debug, Default)]
pub struct RetryBudget(Mutex<FailedLeaders>);

#[derive(Debug, Default)]
struct FailedLeaders {
    /// One address for each epoch, in order.
    leaders: Vec<Address>,
    /// The last of the leaders, while its epoch may still last.
    current: Option<Address>,
}

/// How an attempt has ended without a result. `is_late` means after [`LATE_AFTER`].
#[derive(Debug, Clone, Copy)]
pub(super) enum FailedAttempt {
    TimedOut,
    NotController { is_late: bool },
    Disconnected { is_late: bool, is_presumed_active: bool },
}

impl RetryBudget {
    /// Applies the rules of the [module](self).
    pub(super) fn record(&self, server: &Address, attempt: FailedAttempt) {
        let mut failed = self.0.lock();
        let was_leader = match attempt {
            FailedAttempt::TimedOut | FailedAttempt::NotController { is_late: true } => true,
            FailedAttempt::NotController { is_late: false } => {
                failed.current.take_if(|leader| leader == server);
                false
            }
            FailedAttempt::Disconnected { is_late, is_presumed_active } => {
                is_late || is_presumed_active
            }
        };

        if was_leader && failed.current.as_ref() != Some(server) {
            failed.leaders.push(server.clone());
            failed.current = Some(server.clone());
        }
    }

    /// Fails if the request must not be sent again.
    pub(super) fn check(&self, api: ApiKey) -> Result<(), ClientError> {
        let leaders = &self.0.lock().leaders;

        // Reads run no manager, placer or policy, and a broker cannot work without its responses.
        if api_properties(api).is_administrative && leaders.len() >= MAX_FAILED_LEADERS {
            return Err(ClientError::OutcomeUnknown { api, leaders: leaders.clone() });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::FailedAttempt::{Disconnected, NotController};
    use super::*;

    const SILENT: FailedAttempt = FailedAttempt::TimedOut;
    const DEPOSED: FailedAttempt = NotController { is_late: true };
    const STANDBY: FailedAttempt = NotController { is_late: false };
    const CRASHED: FailedAttempt = Disconnected { is_late: false, is_presumed_active: true };
    const KILLED: FailedAttempt = Disconnected { is_late: true, is_presumed_active: false };
    const RESET: FailedAttempt = Disconnected { is_late: false, is_presumed_active: false };

    fn is_given_up(api: ApiKey, attempts: &[(u16, FailedAttempt)]) -> bool {
        let budget = RetryBudget::default();
        for (port, attempt) in attempts {
            budget.record(&Address::new("host".to_owned(), *port), *attempt);
        }
        budget.check(api).is_err()
    }

    #[test]
    fn only_leaders_in_different_epochs_count() {
        let cases: [(&str, &[_], bool); 10] = [
            ("two leaders", &[(1, SILENT), (2, SILENT)], false),
            ("three leaders", &[(1, SILENT), (2, SILENT), (3, SILENT)], true),
            ("leaders alternate", &[(1, SILENT), (2, SILENT), (1, SILENT)], true),
            ("other failures", &[(1, DEPOSED), (2, CRASHED), (3, KILLED)], true),
            ("elected again", &[(1, SILENT), (1, STANDBY), (1, SILENT), (2, SILENT)], true),
            ("one epoch", &[(1, SILENT), (1, SILENT), (1, SILENT)], false),
            ("two epochs", &[(1, SILENT), (1, DEPOSED), (2, SILENT)], false),
            ("a standby between", &[(1, SILENT), (2, STANDBY), (1, SILENT), (3, SILENT)], false),
            ("an election", &[(1, STANDBY), (2, STANDBY), (3, STANDBY)], false),
            ("broken connections", &[(1, RESET), (2, RESET), (3, RESET)], false),
        ];
        for (name, attempts, expected) in cases {
            assert_eq!(is_given_up(ApiKey::CallManager, attempts), expected, "{name}");
        }
    }

    #[test]
    fn reads_and_requests_of_brokers_have_no_limit() {
        let cases = [
            (ApiKey::CreateTopics, true),
            (ApiKey::IncrementalAlterConfigs, true),
            (ApiKey::DescribeQuorum, false),
            (ApiKey::DescribeConfigs, false),
            (ApiKey::ListPartitionReassignments, false),
            (ApiKey::BrokerRegistration, false),
            (ApiKey::BrokerHeartbeat, false),
            (ApiKey::AlterPartition, false),
            (ApiKey::Envelope, false),
        ];
        for (api, expected) in cases {
            let attempts = [(1, SILENT), (2, SILENT), (3, SILENT)];
            assert_eq!(is_given_up(api, &attempts), expected, "{api}");
        }
    }
}
