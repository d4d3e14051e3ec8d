//! Golden scripts: one file for each scenario, which is the file's name.
//!
//! ```text
//! cluster voters=3 [dynamic=true] [observers=1] [deaths=true]   creates and starts a cluster
//! run 500 | settle                    for 500 ms, or until all nodes follow a leader
//! append 1 count=3                    appends three records at node 1
//! crash 1 | start 1 | add 4 [join=true] | move 1   `move` restarts a node at another port
//! isolate 1 | cut 1 2 | heal          disconnects and reconnects nodes
//! disk 1 hanging|failing|good         changes how a disk behaves
//! gone 1 at=2                         node 2 notices that the process of node 1 has crashed
//! epoch 1 7                           sets the epoch on the disk of a stopped node to 7
//! resign 1 | stop 1 | compact 1       `compact` writes a snapshot and deletes the log before it
//! vote|begin|end|fetch from=2 to=1 …  sends a forged request and prints its response
//! add-voter 4 at=1 | remove-voter 1 at=1 | upgrade at=1
//! status                              prints the state of each node
//! ```
//!
//! Events are printed in order, with `verbose` also fetches.
//! `UPDATE_GOLDENFILES=1` updates the expected outputs.

use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use goldenscript::{ArgumentConsumer, Command, Context};
use quorate_raft::{ElectionState, rpc};
use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::disk::DiskHealth;
use crate::node::{Input, endpoint, replica_key};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Default)]
struct Runner {
    cluster: Option<SimulatedQuorum>,
    verbose: bool,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let mut args = command.consume_args();
        if command.name == "cluster" {
            self.cluster = Some(create_cluster(&mut args)?);
        }
        if command.name == "verbose" {
            self.verbose = true;
        }
        let Some(cluster) = &mut self.cluster else {
            return Err("the first command must be `cluster`".into());
        };
        let text = run_command(cluster, &command.name, &mut args)?;
        args.reject_next()?;
        let mut output = String::new();
        for line in cluster.trace.replace(Vec::new()).unwrap_or_default() {
            let chatter = line.contains(" fetch e") || line.contains("nothing new");
            let retry = line.contains("← NOT_LEADER_OR_FOLLOWER");
            if self.verbose || !(chatter || retry) {
                writeln!(output, "{line}")?;
            }
        }
        output.push_str(&text);
        Ok(output)
    }
}

fn create_cluster(args: &mut ArgumentConsumer<'_>) -> Result<SimulatedQuorum> {
    let voters: i32 = parse_required(args, "voters")?;
    let observers: i32 = parse_optional(args, "observers")?.unwrap_or(0);
    let dynamic: bool = parse_optional(args, "dynamic")?.unwrap_or(false);
    let network = NetworkConditions {
        reports_crashes: parse_optional(args, "deaths")?.unwrap_or(false),
        ..NetworkConditions::reliable()
    };
    let mut cluster = if dynamic {
        SimulatedQuorum::dynamic(7, voters, network)
    } else {
        SimulatedQuorum::new(7, voters, network)
    };
    for id in voters + 1..=voters + observers {
        cluster.add(id, false);
    }
    cluster.trace = Some(Vec::new());
    cluster.start_all();
    Ok(cluster)
}

fn run_command(
    cluster: &mut SimulatedQuorum,
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<String> {
    match name {
        "cluster" | "verbose" => {}
        "run" => cluster.run(Duration::from_millis(parse_positional(args)?)),
        "settle" => {
            let leader = cluster.wait_for_leader();
            return Ok(format!("{leader} leads\n"));
        }
        "append" => {
            let id = NodeId(parse_positional(args)?);
            let count = parse_optional(args, "count")?.unwrap_or(1);
            if let Err(error) = cluster.append(id, count) {
                return Ok(format!("refused: {error}\n"));
            }
        }

        "crash" => cluster.crash(NodeId(parse_positional(args)?), false),
        "start" => cluster.start(NodeId(parse_positional(args)?)),
        "add" => {
            let id = parse_positional(args)?;
            cluster.add(id, true);
            let node = cluster.nodes.get_mut(&NodeId(id)).expect("the new node");
            node.config.auto_join = parse_optional(args, "join")?.unwrap_or(false);
            cluster.start(NodeId(id));
        }
        "move" => {
            let id = NodeId(parse_positional(args)?);
            cluster.crash(id, false);
            let node = cluster.nodes.get_mut(&id).expect("a known node");
            node.config.endpoints[0].port += 1;
            cluster.start(id);
        }

        "isolate" => cluster.isolate(NodeId(parse_positional(args)?)),
        "cut" => {
            let pair = (NodeId(parse_positional(args)?), NodeId(parse_positional(args)?));
            cluster.partitioned_pairs.insert(pair);
        }
        "heal" => cluster.partitioned_pairs.clear(),
        "disk" => {
            let id = NodeId(parse_positional(args)?);
            let health = match args.next_pos() {
                Some("hanging") => DiskHealth::Hanging,
                Some("failing") => DiskHealth::Failing,
                _ => DiskHealth::Good,
            };
            cluster.set_disk_health(id, health);
        }
        "gone" => {
            let node = NodeId(parse_positional(args)?);
            let at = NodeId(parse_required(args, "at")?);
            cluster.handle_input(at, Input::PeerDown { node });
        }
        "epoch" => {
            let node = cluster.nodes.get_mut(&NodeId(parse_positional(args)?));
            let node = node.ok_or("no such node")?;
            node.disk.durable.election = Some(ElectionState {
                epoch: Epoch(parse_positional(args)?),
                ..ElectionState::default()
            });
            node.disk.current = node.disk.durable.clone();
        }

        "resign" => {
            let id = NodeId(parse_positional(args)?);
            let epoch = cluster.raft(id).epoch();
            cluster.handle_input(id, Input::Resign { epoch });
        }
        "stop" => {
            let within = Duration::from_secs(5);
            cluster.handle_input(NodeId(parse_positional(args)?), Input::Shutdown { within });
        }
        "compact" => cluster.compact(NodeId(parse_positional(args)?)),
        "status" => return describe_nodes(cluster),

        "upgrade" => {
            let at = NodeId(parse_required(args, "at")?);
            if let Err(error) = cluster.upgrade_kraft_version(at) {
                return Ok(format!("refused: {error}\n"));
            }
        }
        "vote" | "begin" | "end" | "fetch" | "add-voter" | "remove-voter" => {
            return send_forged_request(cluster, name, args);
        }
        other => return Err(format!("unknown command {other}").into()),
    }
    Ok(String::new())
}

/// Sends a request that no node has sent, and waits for responses that need a disk or a commit.
fn send_forged_request(
    cluster: &mut SimulatedQuorum,
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<String> {
    let (to, request) = match name {
        "add-voter" | "remove-voter" => {
            let voter = replica_key(parse_positional(args)?);
            let request = if name == "add-voter" {
                rpc::Request::AddVoter(rpc::AddVoterRequest {
                    voter,
                    endpoints: vec![endpoint(voter.id.0)],
                    ack_when_committed: true,
                })
            } else {
                rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None })
            };
            (parse_required(args, "at")?, request)
        }
        _ => {
            let from = replica_key(parse_required(args, "from")?);
            let to = parse_required(args, "to")?;
            let epoch = Epoch(parse_required(args, "epoch")?);
            (to, parse_request(name, args, from, epoch)?)
        }
    };
    let asked = cluster.send_request(NodeId(to), request);
    if name.ends_with("voter") || name == "vote" {
        cluster
            .run_until(Duration::from_secs(10), |cluster| cluster.responses.contains_key(&asked));
    }
    Ok(match cluster.responses.remove(&asked) {
        Some(_) => String::new(),
        None => "no reply yet\n".into(),
    })
}

fn parse_request(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
    from: quorate_types::ReplicaKey,
    epoch: Epoch,
) -> Result<rpc::Request> {
    Ok(match name {
        "vote" => rpc::Request::Vote(rpc::VoteRequest {
            voter: None,
            candidate: from,
            epoch,
            last: parse_log_end(args)?,
            pre_vote: parse_optional(args, "pre")?.unwrap_or(false),
        }),

        "begin" => rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
            voter: None,
            leader: from.id,
            epoch,
            endpoints: vec![endpoint(from.id.0)],
        }),
        "end" => rpc::Request::EndQuorumEpoch(rpc::EndQuorumEpochRequest {
            leader: from.id,
            epoch,
            successors: Vec::new(),
            endpoints: Vec::new(),
        }),

        _ => {
            let last = parse_log_end(args)?;
            rpc::Request::Fetch(rpc::FetchRequest {
                replica: Some(from),
                epoch,
                offset: last.offset,
                last_epoch: last.epoch,
                max_wait_ms: parse_optional(args, "wait")?.unwrap_or(500),
                high_watermark: Offset(parse_optional(args, "hw")?.unwrap_or(i64::MAX)),
                window: 1,
            })
        }
    })
}

fn describe_nodes(cluster: &SimulatedQuorum) -> Result<String> {
    let mut output = String::new();
    for (id, node) in &cluster.nodes {
        let Some(raft) = &node.raft else {
            writeln!(output, "{id} is down")?;
            continue;
        };
        let leader = raft.leader().map_or("nobody".into(), |leader| format!("{leader}"));
        let hw = raft.high_watermark().map_or("?".into(), |hw| hw.to_string());
        writeln!(
            output,
            "{id} {:<11} epoch {} leader {leader} log {}..{} durable {} committed {hw}",
            raft.role().to_string(),
            raft.epoch(),
            raft.log_start(),
            raft.log_end(),
            raft.durable_end()
        )?;
    }
    Ok(output)
}

fn parse_positional<T: std::str::FromStr>(args: &mut ArgumentConsumer<'_>) -> Result<T> {
    let text = args.next_pos().ok_or("an argument is missing")?;
    text.parse().map_err(|_| format!("{text} makes no sense").into())
}

fn parse_required<T: std::str::FromStr>(args: &mut ArgumentConsumer<'_>, name: &str) -> Result<T> {
    parse_optional(args, name)?.ok_or_else(|| format!("{name} is missing").into())
}

fn parse_optional<T: std::str::FromStr>(
    args: &mut ArgumentConsumer<'_>,
    name: &str,
) -> Result<Option<T>> {
    match args.take_key(name) {
        Some(text) => match text.parse() {
            Ok(value) => Ok(Some(value)),
            Err(_) => Err(format!("{name}={text} makes no sense").into()),
        },
        None => Ok(None),
    }
}

/// `log=offset@epoch`.
fn parse_log_end(args: &mut ArgumentConsumer<'_>) -> Result<OffsetAndEpoch> {
    let text = args.take_key("log").ok_or("log is missing")?;
    let (offset, epoch) = text.split_once('@').ok_or("log is offset@epoch")?;
    Ok(OffsetAndEpoch::new(offset.parse()?, epoch.parse()?))
}

#[test]
fn golden_scripts() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let mut scripts: Vec<_> = std::fs::read_dir(directory)
        .expect("the scripts' directory")
        .map(|entry| entry.expect("a directory entry").path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    for script in scripts {
        println!("{}", script.display());
        goldenscript::run(&mut Runner::default(), &script).expect("the outputs are as expected");
    }
}
