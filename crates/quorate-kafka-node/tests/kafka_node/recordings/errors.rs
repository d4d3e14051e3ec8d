//! Error codes and messages: some 300 requests to one active controller, in the order of the file.
//!
//! Placeholders in `data/errors.txt`: `4d4d4d4d4d4d4d` with a broker id is the epoch of that
//! broker, `topic-id-` with a name is the id of that topic, and [`HMAC`] is the HMAC of the only
//! delegation token. The first requests register four brokers, one of which stays fenced.

use quorate_controller::{ControllerConfig, DelegationTokenConfig};
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_protocol::messages::Response;
use quorate_types::NodeId;

use super::cases::{self, CONTROLLERS};
use super::recording::decode_hex;
use super::static_quorum::feature_levels;
use crate::fixtures::TestCluster;

const CASES: &str = include_str!("data/errors.txt");
const TOPICS: [&str; 3] = ["foo", "lone", "bar.baz"];
const HMAC: &str = "the-hmac-of-a-token-";

fn configure(config: &mut ControllerConfig) {
    let super_users = ["User:admin", "User:ANONYMOUS"].map(|user| user.parse().unwrap());
    config.authorizer = Some(AuthorizerConfig::new(super_users));
    config.delegation_tokens = Some(DelegationTokenConfig::new("secret"));
}

fn to_hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Replaces the placeholders in a request.
fn fill_in(cluster: &TestCluster, node: NodeId, request: &str, hmac: &str) -> String {
    let image = cluster.image(node).unwrap();
    let mut request = request.replace(&to_hex(format!("{HMAC:.<64}")), hmac);
    for broker in image.brokers() {
        let placeholder = format!("4d4d4d4d4d4d4d{:02x}", broker.id.0);
        request = request.replace(&placeholder, &format!("{:016x}", broker.epoch.0));
    }
    for name in TOPICS {
        if let Some(topic) = image.topics().by_name(name) {
            let placeholder = format!("topic-id-{name}");
            let id = to_hex(topic.id().0.as_bytes());
            request = request.replace(&to_hex(format!("{placeholder:.<16}")), &id);
        }
    }
    request
}

#[test]
fn error_messages_are_those_of_a_stock_controller() {
    let node = NodeId(CONTROLLERS[0].0);
    let mut cluster = cases::start_cluster(&CONTROLLERS[..1], &feature_levels(), configure);
    let mut hmac = String::new();
    let mut results = Vec::new();
    for case in cases::parse(CASES) {
        let frame = decode_hex(&fill_in(&cluster, node, case.request, &hmac));
        let (errors, response) = cases::send(&mut cluster, node, frame);
        if let Some(Response::CreateDelegationToken(created)) =
            response.as_ref().map(|response| response.innermost())
            && !created.hmac.is_empty()
        {
            hmac = to_hex(&created.hmac);
        }
        results.push((case.name, case.expected("active", node), errors));
    }
    cases::assert_all("errors", results);
}
