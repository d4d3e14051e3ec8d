//! Finalizes the feature for users' tables, and stops a controller that does not support it.
//!
//! The node does this and not the engine, because only the node knows the voters.

use quorate_engine::CommandId;
use quorate_kafka::features::due_tables_upgrade;
use quorate_kafka::{Command, RequestContext};
use quorate_metadata::Features;
use quorate_node::io::{NodeFailure, Now};

use super::ControllerNode;

impl ControllerNode {
    /// Acts on the feature in the published metadata. Called when that changes, and when this controller
    /// becomes active.
    pub(super) fn check_tables_feature(&mut self, now: Now) {
        if self.is_stopping {
            return;
        }

        match (self.published_image.features().has_tables(), self.config().supports_tables()) {
            // As the leader it would refuse all requests to the manager, and run none of its tasks.
            (true, false) => self.stop_with_fault(NodeFailure::InvalidConfig(format!(
                "this cluster has the tables of a manager or shards (the feature {} is finalized), and this \
                 controller has no manager; start the program that has it, or set quorate.shards.enable if the \
                 cluster has none",
                Features::TABLES
            ))),
            (false, true) if self.is_active() && self.tables_upgrade.is_none() => {
                self.submit_tables_upgrade(now);
            }
            _ => {}
        }
    }

    /// The engine checks the request again. It refuses it only because of newer records, whose
    /// publication leads to the next attempt.
    fn submit_tables_upgrade(&mut self, now: Now) {
        let voters = self.voter_ids();
        let Some(request) = due_tables_upgrade(self.config(), &self.published_image, &voters)
        else {
            return;
        };

        let id = CommandId(self.next_request_id());
        let context = RequestContext { voters, ..RequestContext::anonymous(1, now.mono) };
        let command = Command { context, request: request.into() };
        self.tables_upgrade = Some(id);
        self.replica.submit(id, command.priority(), command, None);
    }
}
