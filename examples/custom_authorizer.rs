//! The `quorate` binary with an authorizer of your own: each team owns the topics and groups whose
//! names begin with the team's name and a dot.
//!
//! ```text
//! cargo build --release --example custom_authorizer
//! custom_authorizer format --config controller.properties --cluster-id ID --standalone
//! custom_authorizer start controller.properties
//! ```
//!
//! Name the controllers, the brokers and the administrators in `super.users`.

use std::process::ExitCode;

use quorate::controller::Plugins;
use quorate::metadata::authorizer::{Action, AuthorizationResult, Authorizer, StandardAuthorizer};
use quorate::metadata::{MetadataImage, ResourceType};

fn main() -> ExitCode {
    quorate_cli::run(Plugins::default().with_authorizer(TeamAuthorizer))
}

/// Gives a team full access to its own topics and groups, such as `User:shop` to `shop.orders`.
/// ACLs decide all other access.
struct TeamAuthorizer;

impl Authorizer for TeamAuthorizer {
    fn authorize(&self, action: &Action<'_>, metadata: &MetadataImage) -> AuthorizationResult {
        let has_owner = matches!(action.resource_type, ResourceType::TOPIC | ResourceType::GROUP);
        let owner = action.resource_name.split_once('.').map(|(team, _)| format!("User:{team}"));
        if has_owner && owner.as_deref() == Some(action.principal) {
            return AuthorizationResult::Allowed;
        }

        StandardAuthorizer.authorize(action, metadata)
    }
}
