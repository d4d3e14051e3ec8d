//! `quorate quorum transfer-leader`: moves the leadership, and waits for the result of the
//! election.

use clap::Args;
use quorate::admin::{QuorumLeader, TransferOutcome};
use quorate::types::NodeId;
use serde::Serialize;

use super::block_on;
use super::controller_args::ControllerArgs;
use crate::output;

/// Move the leadership to another voter, without a restart.
///
/// The leader resigns as soon as the target voter has replicated the whole log. If the target is
/// down or lagging, nothing changes. The exit code is 1 unless the target wins the election. With
/// ACLs, the principal needs Alter on the cluster.
#[derive(Debug, Args)]
pub struct TransferLeader {
    #[command(flatten)]
    controllers: ControllerArgs,
    /// The voter that should become the leader. The default is any other voter that has caught up.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    to: Option<i32>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The output of `transfer-leader --json`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TransferJson {
    error: Option<String>,
    leader_epoch: Option<i32>,
    leader_id: Option<i32>,
    outcome: &'static str,
    previous_leader_id: Option<i32>,
}

impl TransferLeader {
    /// Sends the request, waits for the next leader, and prints the result. Returns whether it is
    /// the requested one.
    pub fn run(&self) -> anyhow::Result<bool> {
        let target = self.to.map(NodeId);
        let transfer = block_on(self.controllers.admin_client()?.transfer_leader(target))?;

        let result = judge(target, transfer.previous, transfer.outcome);
        match (&result.error, result.leader_id.zip(result.leader_epoch)) {
            _ if self.json => output::print_verdict_json(&result),
            (Some(error), _) => output::print_error(error),
            (None, Some((id, epoch))) => {
                let already =
                    if result.leader_id == result.previous_leader_id { "already " } else { "" };
                output::print_line(format_args!("voter {id} {already}leads in epoch {epoch}"));
            }
            (None, None) => {}
        }
        Ok(result.error.is_none())
    }
}

/// Compares the outcome with the request. Without a target, any voter but the previous leader may
/// win.
fn judge(
    target: Option<NodeId>,
    previous: Option<QuorumLeader>,
    outcome: TransferOutcome,
) -> TransferJson {
    let previous_id = previous.map(|leader| leader.id);
    let (outcome, leader, error) = match outcome {
        TransferOutcome::Unchanged => ("unchanged", previous, None),
        TransferOutcome::Elected(winner @ QuorumLeader { id, epoch }) => match target {
            Some(target) if target != id => {
                let error = format!("voter {id} has won epoch {epoch} instead of voter {target}");
                ("lost", Some(winner), Some(error))
            }
            None if previous_id == Some(id) => {
                ("lost", Some(winner), Some(format!("voter {id} has won again, in epoch {epoch}")))
            }
            _ => ("transferred", Some(winner), None),
        },
        TransferOutcome::Rejected(reason) => {
            ("rejected", previous, Some(format!("the leadership was not transferred: {reason}")))
        }
        TransferOutcome::Unknown(reason) => {
            let error =
                format!("outcome unknown: {reason}; `quorate quorum status` shows the leader");
            ("unknown", None, Some(error))
        }
    };

    TransferJson {
        error,
        leader_epoch: leader.map(|leader| leader.epoch.0),
        leader_id: leader.map(|leader| leader.id.0),
        outcome,
        previous_leader_id: previous_id.map(|id| id.0),
    }
}

#[cfg(test)]
mod tests {
    use quorate::types::Epoch;

    use super::*;

    #[test]
    fn a_transfer_fails_if_another_voter_wins() {
        let previous = Some(QuorumLeader { id: NodeId(1), epoch: Epoch(4) });
        for (target, winner, expected) in [
            (Some(2), 2, "transferred"),
            (Some(2), 3, "lost"),
            (Some(2), 1, "lost"),
            (None, 3, "transferred"),
            (None, 1, "lost"),
        ] {
            let elected =
                TransferOutcome::Elected(QuorumLeader { id: NodeId(winner), epoch: Epoch(5) });
            let result = judge(target.map(NodeId), previous, elected);
            assert_eq!((result.outcome, result.leader_id), (expected, Some(winner)));
            assert_eq!(result.error.is_some(), expected == "lost", "{result:?}");
        }
    }

    #[test]
    fn only_a_rejected_transfer_still_names_the_previous_leader() {
        let previous = QuorumLeader { id: NodeId(1), epoch: Epoch(4) };
        for (outcome, expected) in [
            (TransferOutcome::Unknown("deposed".into()), ("unknown", None)),
            (TransferOutcome::Rejected("lagging".into()), ("rejected", Some(1))),
        ] {
            let result = judge(Some(NodeId(2)), Some(previous), outcome);
            assert_eq!((result.outcome, result.leader_id), expected);
            assert!(result.error.is_some());
        }
    }
}
