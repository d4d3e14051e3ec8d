//! Reads a controller's id, listeners, quorum and directories from its settings.

use std::path::PathBuf;

use quorate_controller::ProtectedTopics;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_node::io::Address;
use quorate_types::{Endpoint, NodeId, VersionRange, Voter, VoterSet};

use super::authorizer::read_authorizer;
use super::listeners::{ListenerSettings, read_listeners};
use super::protected_topics::read_protected_topics;
use super::quotas::{check_failed_authentication_delay, read_quotas};
use super::{ProcessRoles, Settings, SettingsError, addresses, related_settings};

/// The validated configuration of a controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerSettings {
    /// The node id.
    pub node: NodeId,
    /// The listeners; at least one. Other controllers use the first listener.
    pub listeners: Vec<ListenerSettings>,
    /// The voters, or the servers that know them.
    pub quorum: QuorumServers,
    /// The directory of the metadata log.
    pub metadata_log_dir: PathBuf,
    /// All log directories, sorted, including the metadata log directory.
    pub log_dirs: Vec<PathBuf>,
    /// The address of the metrics listener.
    pub metrics_address: Option<Address>,
    /// The authorizer; `None` if every request is allowed.
    pub authorizer: Option<AuthorizerConfig>,
    /// The topics that must not be deleted.
    pub protected_topics: Option<ProtectedTopics>,
}

/// The voters, or the servers that know them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumServers {
    /// The voters of `controller.quorum.voters`; `None` if the metadata log contains them.
    pub static_voters: Option<VoterSet>,
    /// `controller.quorum.bootstrap.servers`: servers that know the leader.
    pub bootstrap_servers: Vec<Address>,
}

impl ControllerSettings {
    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Invalid settings, with file and line.
    pub fn new(settings: &Settings) -> Result<ControllerSettings, SettingsError> {
        ControllerSettings::with_roles(settings, ProcessRoles::Controller)
    }

    /// The same for a controller that may share its process with a broker.
    pub(crate) fn with_roles(
        settings: &Settings,
        roles: ProcessRoles,
    ) -> Result<ControllerSettings, SettingsError> {
        if roles == ProcessRoles::Controller {
            check_role(settings)?;
        }

        let node = read_node_id(settings)?;
        let mut listeners = read_listeners(settings, roles)?.of_controller;
        let quorum = read_quorum(settings, node, &listeners[0].endpoint.name, roles)?;
        advertise_voter_address(&mut listeners[0], &quorum, node);
        check_directory_is_set(settings)?;
        let (metadata_log_dir, log_dirs) = read_directories(settings, roles);

        related_settings::check_related_settings(settings)?;
        check_failed_authentication_delay(settings)?;

        let controller = ControllerSettings {
            node,
            listeners,
            quorum,
            metadata_log_dir,
            log_dirs,
            metrics_address: read_metrics_address(settings)?,
            authorizer: read_authorizer(settings)?,
            protected_topics: read_protected_topics(settings)?,
        };

        read_quotas(settings, &controller.listener_names())?;
        Ok(controller)
    }

    /// The endpoint for other controllers. The port is 0 if the system chooses it.
    pub fn endpoint(&self) -> &Endpoint {
        &self.listeners[0].endpoint
    }

    /// The host name to which other controllers connect. Static voters ignore the advertised one.
    #[cfg(feature = "key-stores")]
    pub(crate) fn host_for_peers(&self) -> &str {
        let voter = self.quorum.static_voters.as_ref().and_then(|voters| voters.get(self.node));
        &voter.and_then(|voter| voter.endpoints.first()).unwrap_or(self.endpoint()).host
    }

    /// The names of its listeners.
    pub(crate) fn listener_names(&self) -> Vec<String> {
        self.listeners.iter().map(|listener| listener.endpoint.name.clone()).collect()
    }
}

fn check_role(settings: &Settings) -> Result<(), SettingsError> {
    const ROLES: &str = "process.roles";
    match &settings.list_value(ROLES)[..] {
        ["controller"] => Ok(()),
        [] => Err(settings
            .setting_error(ROLES, "must be controller; clusters without KRaft are not supported")),
        roles if roles.contains(&"broker") => Err(settings.setting_error(
            ROLES,
            "quorate can only be a controller; run Kafka's brokers as separate nodes with \
             process.roles=broker. To split a combined node, see docs/compatibility.md",
        )),
        _ => Err(settings.setting_error(ROLES, "must be controller")),
    }
}

pub(super) fn read_node_id(settings: &Settings) -> Result<NodeId, SettingsError> {
    let broker = settings.integer_value("broker.id");
    match (settings.integer_value("node.id"), broker.filter(|_| settings.is_set("broker.id"))) {
        (Some(node), Some(broker)) if node != broker => {
            Err(settings.setting_error("broker.id", "must be the same as node.id, or not be set"))
        }
        (Some(id), _) | (None, Some(id)) if id >= 0 => Ok(NodeId(id)),
        _ => Err(settings.setting_error("node.id", "each node needs its own number")),
    }
}

pub(super) fn read_quorum(
    settings: &Settings,
    node: NodeId,
    listener: &str,
    roles: ProcessRoles,
) -> Result<QuorumServers, SettingsError> {
    const VOTERS: &str = "controller.quorum.voters";
    const BOOTSTRAP: &str = "controller.quorum.bootstrap.servers";

    let voters = settings.parse_list(VOTERS, addresses::parse_voter)?;
    if voters.iter().any(|(_, address)| address.host == "0.0.0.0") {
        return Err(settings.setting_error(
            VOTERS,
            "other controllers cannot connect to 0.0.0.0; use a host name or an IP address",
        ));
    }

    let mut bootstrap = settings.parse_list(BOOTSTRAP, addresses::parse_controller)?;
    if voters.is_empty() && bootstrap.is_empty() && settings.is_from_environment() {
        let problem = "set it to the ids and addresses of the controllers (id@host:port,…)";
        return Err(settings.setting_error(VOTERS, problem));
    }
    if voters.is_empty() && bootstrap.is_empty() {
        return Err(settings.setting_error(
            BOOTSTRAP,
            format!(
                "set it to the addresses of the controllers (host:port,…), or set {VOTERS} for a \
                 static quorum"
            ),
        ));
    }
    if voters.is_empty() {
        return Ok(QuorumServers { static_voters: None, bootstrap_servers: bootstrap });
    }

    let is_voter = voters.iter().any(|(id, _)| *id == node);
    if is_voter && roles == ProcessRoles::Broker {
        // The leader would count the broker's fetches as that controller's acknowledgements.
        let problem =
            format!("contains node.id={node}, but this node is only a broker; give it another id");
        return Err(settings.setting_error(VOTERS, problem));
    }
    if !is_voter && roles != ProcessRoles::Broker {
        return Err(
            settings.setting_error(VOTERS, format!("must contain this controller, node.id={node}"))
        );
    }

    if bootstrap.is_empty() {
        let others = voters.iter().filter(|(id, _)| *id != node);
        bootstrap = others.map(|(_, address)| address.clone()).collect();
    }

    // Like Kafka, this uses the last address if an id is listed twice.
    let mut set = VoterSet::default();
    for (id, address) in voters {
        set = set.with_voter(id, voter_at(address, listener, None));
    }
    Ok(QuorumServers { static_voters: Some(set), bootstrap_servers: bootstrap })
}

/// Without a configured address, a static voter advertises its address in
/// `controller.quorum.voters`. Other nodes are known to reach that one, and may not be able to
/// resolve the name of this machine (KAFKA-20380).
fn advertise_voter_address(listener: &mut ListenerSettings, quorum: &QuorumServers, node: NodeId) {
    if listener.is_advertised || listener.has_configured_host {
        return;
    }
    let voter = quorum.static_voters.as_ref().and_then(|voters| voters.get(node));
    if let Some(endpoint) = voter.and_then(|voter| voter.endpoints.first()) {
        listener.endpoint = endpoint.clone();
        listener.has_configured_host = true;
    }
}

fn read_metrics_address(settings: &Settings) -> Result<Option<Address>, SettingsError> {
    const METRICS: &str = "quorate.metrics.listener";
    let text = settings.text_value(METRICS).filter(|text| !text.is_empty());
    text.map(|text| {
        addresses::parse_address(text).map_err(|problem| settings.setting_error(METRICS, problem))
    })
    .transpose()
}

/// Builds an entry of a voter set, for a controller that listens at `address`.
pub fn voter_at(
    address: Address,
    listener: &str,
    directory: Option<quorate_types::DirectoryId>,
) -> Voter {
    Voter {
        directory,
        endpoints: vec![Endpoint {
            name: listener.to_owned(),
            host: address.host,
            port: address.port,
        }],
        kraft_versions: VersionRange { min: 0, max: 1 },
    }
}

/// With variables, an empty directory is formatted without a command. So a cluster in the default
/// directory would be bootstrapped anew whenever `/tmp` is emptied, which systemd's `PrivateTmp`
/// does at each restart.
fn check_directory_is_set(settings: &Settings) -> Result<(), SettingsError> {
    let is_set = ["log.dirs", "log.dir", "metadata.log.dir"].iter().any(|key| settings.is_set(key));
    if is_set || !settings.is_from_environment() {
        return Ok(());
    }

    let problem = "set it to a directory on a persistent disk; the default, /tmp/kafka-logs, would lose the cluster's metadata";
    Err(settings.setting_error("log.dirs", problem))
}

/// The directories of a broker's replicas, in the order of the file.
pub(super) fn read_data_directories(settings: &Settings) -> Vec<PathBuf> {
    let mut dirs = settings.list_value("log.dirs");
    if dirs.is_empty() {
        dirs = settings.list_value("log.dir");
    }
    dirs.into_iter().map(PathBuf::from).collect()
}

/// The directory of the metadata log, and all log directories.
pub(super) fn read_directories(
    settings: &Settings,
    roles: ProcessRoles,
) -> (PathBuf, Vec<PathBuf>) {
    // A controller stores nothing else, so it must not depend on the default directory as well.
    let has_data_directory = settings.is_set("log.dirs") || settings.is_set("log.dir");
    let needs_none = roles == ProcessRoles::Controller && !has_data_directory;
    let mut dirs = if needs_none { Vec::new() } else { read_data_directories(settings) };

    let first = dirs.first().cloned().unwrap_or_else(|| "/tmp/kafka-logs".into());
    let metadata = settings.text_value("metadata.log.dir").map_or(first, PathBuf::from);
    dirs.push(metadata.clone());
    dirs.sort();
    dirs.dedup();
    (metadata, dirs)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const DYNAMIC_QUORUM: &str = "process.roles=controller\nnode.id=1\n\
        listeners=CONTROLLER://localhost:9093\ncontroller.listener.names=CONTROLLER\n\
        controller.quorum.bootstrap.servers=localhost:9093,other:9094\nlog.dirs=/data/b,/data/a\n";

    fn controller(text: &str) -> Result<ControllerSettings, SettingsError> {
        ControllerSettings::new(&Settings::from_text(text)?)
    }

    fn problem(text: &str) -> String {
        controller(text).unwrap_err().to_string()
    }

    #[test]
    fn a_dynamic_quorum_is_read() {
        let read = controller(DYNAMIC_QUORUM).unwrap();
        assert_eq!(read.node, NodeId(1));
        assert_eq!(read.listeners[0].bind, Address::new("localhost", 9093));
        assert_eq!(read.endpoint().to_string(), "CONTROLLER://localhost:9093");
        assert_eq!(read.quorum.static_voters, None);
        assert_eq!(read.quorum.bootstrap_servers[1], Address::new("other", 9094));
        assert_eq!(read.metadata_log_dir, Path::new("/data/b"));
        assert_eq!(read.log_dirs, [Path::new("/data/a"), Path::new("/data/b")]);
    }

    #[test]
    fn the_metadata_directory_replaces_the_default_directory() {
        for (more, expected) in [
            ("", &["/meta"][..]),
            ("log.dirs=/data", &["/data", "/meta"]),
            ("log.dir=/data", &["/data", "/meta"]),
        ] {
            let directories = format!("metadata.log.dir=/meta\n{more}");
            let text = DYNAMIC_QUORUM.replace("log.dirs=/data/b,/data/a", &directories);
            let expected: Vec<_> = expected.iter().map(Path::new).collect();
            assert_eq!(controller(&text).unwrap().log_dirs, expected);

            let node = crate::settings::NodeSettings::new(&Settings::from_text(&text).unwrap());
            assert_eq!(node.unwrap().log_dirs, expected);
        }
    }

    #[test]
    fn a_static_quorum_is_read() {
        let text = DYNAMIC_QUORUM.replace(
            "bootstrap.servers=localhost:9093,other:9094",
            "voters=1@localhost:9093,2@other:9094",
        );
        let quorum = controller(&text).unwrap().quorum;
        let voters = quorum.static_voters.unwrap();
        assert_eq!(voters.ids().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert_eq!(voters.get(NodeId(2)).unwrap().endpoints[0].port, 9094);
        assert_eq!(quorum.bootstrap_servers, [Address::new("other", 9094)]);
        let error = problem(&text.replace("node.id=1", "node.id=3"));
        assert!(error.contains("must contain this controller, node.id=3"), "{error}");
        // Stock Kafka does not start with it either.
        let error = problem(&text.replace("2@other", "2@0.0.0.0"));
        assert!(error.contains("cannot connect to 0.0.0.0"), "{error}");
    }

    #[test]
    fn other_controllers_use_the_advertised_listener() {
        let text = format!("{DYNAMIC_QUORUM}advertised.listeners=CONTROLLER://public:1\n")
            .replace("listeners=CONTROLLER://localhost:9093", "listeners=CONTROLLER://:9093");
        let read = controller(&text).unwrap();
        assert_eq!(read.listeners[0].bind, Address::new("", 9093));
        assert_eq!(read.endpoint().to_string(), "CONTROLLER://public:1");
    }

    /// Kafka 4.4 advertises the same addresses.
    #[test]
    fn a_static_voter_on_all_interfaces_advertises_its_address_in_the_voters() {
        let endpoints = |settings: &str| {
            let text = format!(
                "process.roles=controller\nnode.id=2\ncontroller.listener.names=A,B\n\
                 controller.quorum.voters=1@one:1,2@two:2\n{settings}"
            );
            let listeners = controller(&text).unwrap().listeners;
            assert_eq!(listeners[0].bind.port, 9093);
            assert_eq!(listeners[1].endpoint.port, 9094, "only the first listener is a voter's");
            listeners[0].endpoint.to_string()
        };
        for host in ["", "0.0.0.0", "[::]"] {
            assert_eq!(endpoints(&format!("listeners=A://{host}:9093,B://:9094")), "A://two:2");
        }
        assert_eq!(endpoints("listeners=A://here:9093,B://:9094"), "A://here:9093");

        let advertised = "listeners=A://:9093,B://:9094\nadvertised.listeners=A://";
        assert_eq!(endpoints(&format!("{advertised}public:3")), "A://public:3");
        assert!(endpoints(&format!("{advertised}:3")).ends_with(":3"));
    }

    #[test]
    fn protected_topics_with_a_part_that_can_never_match_are_rejected() {
        let too_long = format!("orders|{}", "n".repeat(250));
        for pattern in [
            r#""orders|payments""#,
            "'orders'",
            "[orders]",
            "[orders payments]",
            "[orders|payments]",
            r#"["orders"]"#,
            "\u{201c}orders\u{201d}",
            "orders;payments",
            "orders payments",
            "orders | payments",
            "audit|orders;payments",
            "prod-(eu|us;asia)",
            "orders(;payments)?",
            "orders # and nothing else",
            "orders\u{a0}",
            "\u{feff}orders",
            "/orders/",
            r"orders\\|payments",
            r"orders\\spayments",
            "$TOPICS",
            "^orders$^payments$",
            "orders^payments",
            "^$",
            "|",
            &too_long,
        ] {
            let text = format!("{DYNAMIC_QUORUM}quorate.protected.topics={pattern}");
            let error = controller(&text).expect_err(pattern).to_string();
            assert!(error.starts_with("c.properties:7: quorate.protected.topics="), "{error}");
        }
    }

    #[test]
    fn protected_topics_that_can_match_are_accepted() {
        for pattern in [
            "orders|payments[.].*|__.*",
            "orders  ",
            "orders|",
            "^orders$|^payments$",
            "(^payments$)|(^orders$)",
            "(?i)ORDERS",
            "(?x) orders | payments",
            "[^;/ ]+",
            "[a-z ]{1,20}",
            "orders(-eu)?",
            "orders$.*",
            r"orders\\s*",
            r".*\\borders\\b.*",
        ] {
            let text = format!("{DYNAMIC_QUORUM}quorate.protected.topics={pattern}");
            let protected = controller(&text).unwrap().protected_topics.unwrap();
            assert!(protected.contains("orders"), "{pattern}");
        }
    }

    #[test]
    fn the_role_of_a_broker_is_rejected() {
        let error = problem(&DYNAMIC_QUORUM.replace("roles=controller", "roles=broker,controller"));
        assert!(
            error.starts_with("c.properties:1: process.roles=broker,controller: quorate can only"),
            "{error}"
        );
    }

    #[test]
    fn invalid_settings_are_rejected_with_their_line() {
        for (from, to, expected) in [
            ("node.id=1", "", "c.properties: node.id is not set"),
            ("node.id=1", "node.id=1\nbroker.id=2", "c.properties:3: broker.id=2"),
            ("process.roles=controller", "", "process.roles is not set"),
            ("names=CONTROLLER", "names=", "a non-empty list"),
            ("log.dirs=/data/b,/data/a", "log.dirs=", "a non-empty list"),
            ("names=CONTROLLER", "names=OTHER", "c.properties:3: listeners"),
            ("localhost:9093\n", "localhost\n", "NAME://host:port"),
            ("localhost:9093,other:9094", "other", "host:port"),
            ("controller.quorum.bootstrap", "#", "bootstrap.servers is not set"),
            (
                "log.dirs",
                "quorate.metrics.listener=9404\nlog.dirs",
                "c.properties:6: quorate.metrics.listener=9404: 9404 is not of the form host:port",
            ),
            (
                "log.dirs",
                "listener.security.protocol.map=OTHER:SSL\nlog.dirs",
                "has no protocol for CONTROLLER",
            ),
        ] {
            let problem = problem(&DYNAMIC_QUORUM.replacen(from, to, 1));
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }
    }
}
