//! Nodes with different versions of a service work together, as `StateMachine` describes.
//!
//! 1. `first` counts votes.
//! 2. `second` can withdraw a vote, which needs a new record, and remembers how many were
//!    withdrawn. It also adds a field. Its first release only reads both, and its second release
//!    also writes them.

use std::path::Path;
use std::time::Duration;

use quorate_service::prelude::*;
use tempfile::TempDir;

use crate::common::peers;

mod first {
    use super::*;

    pub struct Votes;

    #[derive(Debug, Clone, Serialize, Deserialize)]
    pub enum Change {
        Voted { name: String },
    }

    #[derive(Serialize, Deserialize)]
    pub enum Request {
        Vote { name: String },
    }

    impl StateMachine for Votes {
        type State = OrdMap<String, u64>;
        type Record = Change;
        type Request = Request;
        type Response = u64;

        fn apply(votes: &mut Self::State, Change::Voted { name }: &Change) {
            *votes.entry(name.clone()).or_default() += 1;
        }

        fn snapshot(votes: Self::State) -> impl Iterator<Item = Change> + Send + 'static {
            let names = votes.into_iter();
            names.flat_map(|(name, votes)| {
                (0..votes).map(move |_| Change::Voted { name: name.clone() })
            })
        }

        fn handle(
            &self,
            changes: &mut Changes<'_, Self>,
            request: &Request,
        ) -> Result<u64, EarlyReturn> {
            let Request::Vote { name } = request;
            changes.push(Change::Voted { name: name.clone() })?;
            Ok(changes.state()[name])
        }
    }
}

mod second {
    use super::*;

    pub struct Votes {
        /// Whether all nodes can apply `Withdrawn`, and the field `votes`.
        pub writes_new_records: bool,
    }

    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct State {
        pub votes: OrdMap<String, u64>,
        pub withdrawn: u64,
    }

    #[derive(Debug, Clone, Serialize, Deserialize)]
    pub enum Change {
        Voted {
            name: String,
            /// New: several votes at once.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            votes: Option<u64>,
        },
        Withdrawn {
            name: String,
        },
    }

    #[derive(Serialize, Deserialize)]
    pub enum Request {
        Vote { name: String },
        Withdraw { name: String },
    }

    impl StateMachine for Votes {
        type State = State;
        type Record = Change;
        type Request = Request;
        type Response = u64;

        fn apply(state: &mut State, change: &Change) {
            match change {
                Change::Voted { name, votes } => {
                    *state.votes.entry(name.clone()).or_default() += votes.unwrap_or(1);
                }
                Change::Withdrawn { name } => {
                    let votes = state.votes.remove(name).unwrap_or(1) - 1;
                    if votes > 0 {
                        state.votes.insert(name.clone(), votes);
                    }
                    state.withdrawn += 1;
                }
            }
        }

        fn snapshot(state: State) -> impl Iterator<Item = Change> + Send + 'static {
            let withdrawn = (0..state.withdrawn).flat_map(|_| {
                let name = String::new;
                [Change::Voted { name: name(), votes: None }, Change::Withdrawn { name: name() }]
            });

            // A node of the first version may load this snapshot.
            let votes = state.votes.into_iter().flat_map(|(name, votes)| {
                std::iter::repeat_n(Change::Voted { name, votes: None }, votes as usize)
            });
            withdrawn.chain(votes)
        }

        fn handle(
            &self,
            changes: &mut Changes<'_, Self>,
            request: &Request,
        ) -> Result<u64, EarlyReturn> {
            let (Request::Vote { name } | Request::Withdraw { name }) = request;
            match request {
                Request::Vote { name } => {
                    let votes = self.writes_new_records.then_some(1);
                    changes.push(Change::Voted { name: name.clone(), votes })?;
                }
                Request::Withdraw { name }
                    if self.writes_new_records && changes.state().votes.contains_key(name) =>
                {
                    changes.push(Change::Withdrawn { name: name.clone() })?;
                }
                Request::Withdraw { .. } => {}
            }
            Ok(changes.state().votes.get(name).copied().unwrap_or(0))
        }
    }
}

/// A node of either version.
enum Node {
    First(RunningService<first::Votes>),
    Second(RunningService<second::Votes>),
}

impl Node {
    async fn start(version: usize, id: i32, directory: &Path, peers: &Peers) -> Node {
        let directory = directory.join(id.to_string());
        if version == 0 {
            return Node::First(
                ServiceSpec::new(first::Votes, NodeId(id), directory, peers).start().await.unwrap(),
            );
        }
        let votes = second::Votes { writes_new_records: version == 2 };
        Node::Second(ServiceSpec::new(votes, NodeId(id), directory, peers).start().await.unwrap())
    }

    async fn vote(&self) -> u64 {
        let name = "alice".to_owned();
        let votes = match self {
            Node::First(node) => node.submit(first::Request::Vote { name }).await,
            Node::Second(node) => node.submit(second::Request::Vote { name }).await,
        };
        votes.unwrap()
    }

    async fn votes(&self) -> u64 {
        match self {
            Node::First(node) => node.read().await.unwrap().state["alice"],
            Node::Second(node) => node.read().await.unwrap().state.votes["alice"],
        }
    }

    async fn stop(self) {
        match self {
            Node::First(node) => node.shutdown().await.unwrap(),
            Node::Second(node) => node.shutdown().await.unwrap(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_updated_node_by_node() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(Node::start(0, id, directory.path(), &peers).await);
    }
    let mut expected = 0;
    for version in 1..=2 {
        // Each node leads for a while: the leader stops first or hands over, and the others go on.
        for id in 1..=3 {
            nodes.remove(0).stop().await;
            nodes.push(Node::start(version, id, directory.path(), &peers).await);
            for node in &nodes {
                expected += 1;
                assert_eq!(node.vote().await, expected);
            }
            for node in &nodes {
                assert_eq!(node.votes().await, expected);
            }
        }
    }
    let Node::Second(node) = &nodes[0] else {
        panic!("all nodes are updated");
    };
    let withdraw = second::Request::Withdraw { name: "alice".into() };
    assert_eq!(node.submit(withdraw).await, Ok(expected - 1));

    // A node of the first version must not drop the new field. It stops, and continues with the new
    // version.
    nodes.remove(0).stop().await;
    let Node::First(old) = Node::start(0, 1, directory.path(), &peers).await else {
        panic!("the first version");
    };
    let stopped = async {
        while old.metrics().await.is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), stopped).await.unwrap();
    let error = old.shutdown().await.unwrap_err().to_string();
    assert!(error.contains("this version of Votes cannot read the record"), "{error}");
    assert!(error.contains("unknown field `votes`"), "{error}");
    let updated = Node::start(2, 1, directory.path(), &peers).await;
    assert_eq!(updated.votes().await, expected - 1);
}
