//! No command lets text from clients, peers or files control the terminal or begin a line.
#![allow(clippy::disallowed_methods)] // The hostile server has threads.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use bytes::Bytes;
use quorate::client::ConnectionConfig;
use quorate::client::blocking::Connection;
use quorate::metadata::Features;
use quorate::protocol::messages::*;
use quorate::types::{ErrorCode, Uuid};

use crate::process::{Process, TIMEOUT, free_port, run_quorate, wait_until};
use crate::process_cluster::{CLUSTER_ID, controller_properties};

/// Clears the screen in two ways, reverses the text in two ways, hides a letter, and forges a line.
const ATTACK: &str = "x\x1b[2J\u{9b}2J\u{202e}\u{61c}\u{e0041}\r\nFORGED";

/// The same in a properties file.
const ESCAPED_ATTACK: &str = r"x\u001b[2J\u009b2J\u202e\u061c\r\nFORGED";

fn standalone_properties(id: usize, port: u16) -> String {
    controller_properties(id, port)
        + &format!("controller.quorum.bootstrap.servers=localhost:{port}\n")
}

/// Collects what is wrong with the output of commands.
#[derive(Default)]
struct Findings(Vec<String>);

impl Findings {
    /// Checks a text that must show the attack, or else the test would prove nothing.
    fn check(&mut self, source: &str, text: &str) {
        let is_raw =
            |it: char| it != '\n' && it.is_control() || "\u{202e}\u{61c}\u{e0041}".contains(it);
        let problem = if text.contains(is_raw) {
            "has a raw control character"
        } else if text.lines().any(|line| line.trim_start().starts_with("FORGED")) {
            "has a forged line"
        } else if text.replace(r"\nFORGED", "").contains(r"\n") {
            "has escaped one of its own line breaks"
        } else if !text.contains("FORGED") {
            "does not show the text"
        } else {
            return;
        };
        self.0.push(format!("{source} {problem}: {text:.1500?}"));
    }

    /// Runs a command, whose arguments are separated by spaces.
    fn run(&mut self, directory: &Path, command: &str) {
        let output = run_quorate(directory, &Vec::from_iter(command.split(' ')));
        let stdout = String::from_utf8(output.stdout).unwrap();
        let source = format!("{command:?}");
        if command.contains("--json") {
            let mut values = serde_json::Deserializer::from_str(&stdout).into_iter();
            assert!(
                values.all(|it: Result<serde_json::Value, _>| it.is_ok()),
                "{source}: {stdout}"
            );
        }
        self.check(&source, &(stdout + &String::from_utf8(output.stderr).unwrap()));
    }

    fn assert_none(&self) {
        assert!(self.0.is_empty(), "\n{}", self.0.join("\n"));
    }
}

/// A server that has the attack in every text of its responses.
#[derive(Clone, Copy)]
struct HostileServer {
    port: u16,
    is_broker: bool,
    /// The error of DescribeQuorum.
    error_code: ErrorCode,
}

impl HostileServer {
    /// Returns its address. It runs until the tests end.
    fn start(is_broker: bool, error_code: ErrorCode) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = HostileServer { port, is_broker, error_code };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || server.serve(stream));
            }
        });
        format!("127.0.0.1:{port}")
    }

    fn serve(self, mut stream: TcpStream) -> Option<()> {
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length).ok()?;
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut frame).ok()?;

            let (header, request) = decode_request(&Bytes::from(frame)).ok()?;
            let response = self.respond(request.key())?;
            let frame = response.to_frame(header.api_version, header.correlation_id).unwrap();
            stream.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat()).ok()?;
        }
    }

    fn respond(self, api: ApiKey) -> Option<Response> {
        macro_rules! refusal {
            ($response:path, $code:ident) => {{
                use $response as Refusal;
                let error_code = ErrorCode::$code;
                let error_message = Some(ATTACK.to_owned());
                Refusal { error_code, error_message, ..Default::default() }
            }};
        }

        Some(match api {
            ApiKey::ApiVersions => self.api_versions().into(),
            ApiKey::Metadata => self.metadata().into(),
            ApiKey::DescribeCluster => self.describe_cluster().into(),
            ApiKey::DescribeQuorum => self.describe_quorum().into(),
            ApiKey::DescribeTopicPartitions => {
                let mut response = DescribeTopicPartitionsResponse::default();
                response.topics.push(Default::default());
                response.topics[0].name = Some(ATTACK.into());
                response.into()
            }
            ApiKey::DescribeLogDirs => {
                let topic = describe_log_dirs::DescribeLogDirsTopic {
                    name: format!("hidden-{ATTACK}"),
                    partitions: vec![Default::default()],
                    ..Default::default()
                };
                let mut response = DescribeLogDirsResponse::default();
                response.results.push(Default::default());
                response.results[0].log_dir = ATTACK.into();
                response.results[0].topics = vec![topic];
                response.into()
            }
            ApiKey::DescribeConfigs => DescribeConfigsResponse::default().into(),
            ApiKey::ListPartitionReassignments => {
                ListPartitionReassignmentsResponse::default().into()
            }
            ApiKey::CreateTopics => {
                let mut topic = refusal!(create_topics::CreatableTopicResult, InvalidRequest);
                topic.name = "orders".into();
                CreateTopicsResponse { topics: vec![topic], ..Default::default() }.into()
            }
            ApiKey::DeleteTopics => {
                let mut topic = refusal!(delete_topics::DeletableTopicResult, InvalidRequest);
                topic.name = Some("orders".into());
                DeleteTopicsResponse { responses: vec![topic], ..Default::default() }.into()
            }
            ApiKey::AddRaftVoter => refusal!(AddRaftVoterResponse, InvalidRequest).into(),
            ApiKey::RemoveRaftVoter => refusal!(RemoveRaftVoterResponse, InvalidRequest).into(),
            ApiKey::TransferLeader => refusal!(TransferLeaderResponse, InvalidRequest).into(),
            ApiKey::SaslHandshake => SaslHandshakeResponse::default().into(),
            ApiKey::SaslAuthenticate => {
                refusal!(SaslAuthenticateResponse, SaslAuthenticationFailed).into()
            }
            _ => return None,
        })
    }

    fn api_versions(self) -> ApiVersionsResponse {
        let missing = if self.is_broker { ApiKey::FetchSnapshot } else { ApiKey::Metadata };
        let api_keys = ApiKey::ALL.iter().filter(|api| **api != missing).filter_map(|api| {
            let api_key = api.code();
            let range = api.versions()?;
            let min_version = range.min;
            let max_version = range.max;
            Some(api_versions::ApiVersion {
                api_key,
                min_version,
                max_version,
                ..Default::default()
            })
        });
        ApiVersionsResponse { api_keys: api_keys.collect(), ..Default::default() }
    }

    fn metadata(self) -> MetadataResponse {
        let broker = metadata::MetadataResponseBroker {
            node_id: 1,
            host: "127.0.0.1".into(),
            port: self.port.into(),
            rack: Some(ATTACK.into()),
            ..Default::default()
        };
        let topic =
            metadata::MetadataResponseTopic { name: Some(ATTACK.into()), ..Default::default() };
        MetadataResponse {
            brokers: vec![broker],
            controller_id: 1,
            cluster_id: Some(ATTACK.into()),
            topics: vec![topic],
            ..Default::default()
        }
    }

    fn describe_cluster(self) -> DescribeClusterResponse {
        let node = describe_cluster::DescribeClusterBroker {
            broker_id: 1,
            host: "127.0.0.1".into(),
            port: self.port.into(),
            rack: Some(ATTACK.into()),
            ..Default::default()
        };
        DescribeClusterResponse {
            cluster_id: ATTACK.into(),
            controller_id: 1,
            brokers: vec![node],
            ..Default::default()
        }
    }

    fn describe_quorum(self) -> DescribeQuorumResponse {
        let voter = describe_quorum::ReplicaState {
            replica_id: 1,
            replica_directory_id: Uuid::METADATA_TOPIC,
            last_fetch_timestamp: 1,
            ..Default::default()
        };
        let partition = describe_quorum::ResponsePartitionData {
            leader_id: 1,
            current_voters: vec![voter],
            ..Default::default()
        };
        let topic = describe_quorum::ResponseTopicData {
            topic_name: "__cluster_metadata".into(),
            partitions: vec![partition],
            ..Default::default()
        };

        let mut node = describe_quorum::QuorumNode { node_id: 1, ..Default::default() };
        node.listeners.push(Default::default());
        let listener = &mut node.listeners[0];
        listener.name = ATTACK.into();
        listener.host = "127.0.0.1".into();
        listener.port = self.port;
        DescribeQuorumResponse {
            error_code: self.error_code,
            error_message: Some(ATTACK.into()),
            topics: vec![topic],
            nodes: vec![node],
            ..Default::default()
        }
    }
}

#[test]
fn the_responses_of_peers_are_escaped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::write(path.join("c.properties"), standalone_properties(2, free_port())).unwrap();
    let format = ["format", "-c", "c.properties", "--cluster-id", CLUSTER_ID, "--standalone"];
    assert!(run_quorate(path, &format).status.success());

    let broker = format!("--bootstrap-server {}", HostileServer::start(true, ErrorCode::None));
    let controller =
        |error| format!("--bootstrap-controller {}", HostileServer::start(false, error));
    let (controller, failing) =
        (controller(ErrorCode::None), controller(ErrorCode::InvalidRequest));
    let commands = [
        ("topics list", &broker),
        ("topics describe", &broker),
        ("topics create orders", &broker),
        ("topics delete orders", &broker),
        ("rebalance", &broker),
        ("quorum status", &controller),
        ("quorum status", &failing),
        ("quorum replication", &failing),
        ("quorum add -c c.properties", &controller),
        ("quorum remove --id 1 --directory-id AAAAAAAAAAAAAAAAAAAAAQ", &controller),
        ("quorum transfer-leader", &controller),
        ("health", &failing),
    ];

    let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
                 org.apache.kafka.common.security.plain.PlainLoginModule required username=\"a\" password=\"b\";";
    fs::write(path.join("login.properties"), login).unwrap();

    let mut findings = Findings::default();
    for (command, server) in commands {
        let command = format!("{command} {server} --timeout 2");
        findings.run(path, &command);
        findings.run(path, &format!("{command} --command-config login.properties"));
        findings.run(path, &format!("{command} --json"));
    }
    findings.run(path, &format!("backup -o backup {controller} --command-config login.properties"));
    findings.assert_none();
}

/// Registers a broker that has the attack in all its texts, as any worker can.
fn register_hostile_broker(address: &str) -> Option<ErrorCode> {
    let connection = Connection::open(address, &ConnectionConfig::with_timeout(TIMEOUT)).ok()?;
    let endpoint_type = DescribeClusterRequest::CONTROLLERS;
    let describe = DescribeClusterRequest { endpoint_type, ..Default::default() };
    let cluster_id = connection.send(&describe).ok()?.cluster_id;

    let features =
        Features::supported().into_iter().map(|(name, range)| broker_registration::Feature {
            name: name.to_string(),
            min_supported_version: range.min,
            max_supported_version: range.max,
            ..Default::default()
        });
    let name = ATTACK.to_owned();
    let host = ATTACK.to_owned();
    let request = BrokerRegistrationRequest {
        broker_id: 7,
        cluster_id,
        listeners: vec![broker_registration::Listener {
            name,
            host,
            port: 1,
            ..Default::default()
        }],
        features: features.collect(),
        rack: Some(ATTACK.into()),
        log_dirs: vec![CLUSTER_ID.parse().unwrap()],
        ..Default::default()
    };
    Some(connection.send(&request).ok()?.error_code)
}

#[test]
fn the_metadata_and_the_contents_and_names_of_files_are_escaped() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let port = free_port();
    let mut findings = Findings::default();

    // The directory and the cluster are named after the attack, and so is an unknown key.
    // The broker's host is not loopback, so it needs open access.
    let properties = standalone_properties(1, port) + "quorate.open.access=true\n";
    let hostile = format!("{properties}log.dirs={ESCAPED_ATTACK}\n{ESCAPED_ATTACK}=1\n");
    fs::write(path.join("c.properties"), hostile).unwrap();
    findings.run(path, &format!("format -c c.properties --cluster-id {ATTACK} --standalone"));
    let data = ATTACK.replace('\u{e0041}', "");
    findings.run(path, "info -c c.properties");

    let mut controller = Process::start(path, "c.properties", &[]);
    let address = format!("localhost:{port}");
    let is_registered = wait_until(|| register_hostile_broker(&address) == Some(ErrorCode::None));
    assert!(is_registered, "{}", controller.log());
    findings.run(path, &format!("quorum status --bootstrap-controller {address}"));
    findings
        .run(path, &format!("backup --bootstrap-controller {address} --output {ATTACK}.backup"));
    controller.terminate();
    findings.check("the log", &controller.log());

    // Without the consent, `info` names the registered broker's host.
    let closed = format!("{}log.dirs={ESCAPED_ATTACK}\n", standalone_properties(1, port));
    fs::write(path.join("closed.properties"), closed).unwrap();
    findings.run(path, "info -c closed.properties");
    let info = run_quorate(path, &["info", "-c", "closed.properties"]);
    assert!(String::from_utf8(info.stdout).unwrap().contains("anybody who reaches broker"));
    assert_eq!(info.status.code(), Some(1));

    // The copy of the segment has a hostile name, and a damaged end.
    let segment = format!("{data}/__cluster_metadata-0/00000000000000000000.log");
    let damaged = [fs::read(path.join(&segment)).unwrap(), ATTACK.into()].concat();
    fs::write(path.join(format!("{ATTACK}.log")), damaged).unwrap();
    for command in [
        format!("dump {ATTACK}.log"),
        format!("dump {ATTACK}.missing"),
        format!("snapshot show {data}"),
        format!("snapshot show {ATTACK}.backup"),
    ] {
        findings.run(path, &command);
        findings.run(path, &format!("{command} --json"));
    }

    let recovered = format!("{properties}log.dirs=new-{ESCAPED_ATTACK}\n");
    fs::write(path.join("new.properties"), recovered).unwrap();
    findings.run(path, &format!("recover -c new.properties --from {ATTACK}.backup"));
    findings.run(path, &format!("recover -c new.properties --from {data} --execute"));

    let invalid =
        format!("{properties}num.partitions={ESCAPED_ATTACK}\nnode.id={ESCAPED_ATTACK}\n");
    fs::write(path.join("invalid.properties"), invalid).unwrap();
    findings.run(path, "info -c invalid.properties");
    findings.run(path, "start invalid.properties");
    findings.run(path, "start invalid.properties --log-format json");
    findings.assert_none();
}
