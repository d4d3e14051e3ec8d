//! Judges the responses of the controllers: which one leads, who the voters are, and whether an
//! address has the controller that it should have. The [probe](super::probe) sends the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::{ClientError, Connection, Resolver, check_one_cluster};
use quorate_kafka_node::health::{HealthReport, VoterAddress};
use quorate_kafka_node::quorum_info::QuorumInfo;
use quorate_types::{Address, NodeId, Uuid};

/// The reason why there is no response of a controller at an address.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SurveyError {
    #[error("no response within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("{0}")]
    Connect(String),
    #[error(
        "it closed the connection; it may be starting or stopping, or require --command-config"
    )]
    Closed,
    #[error("it refused the request: {0}")]
    Refused(String),
    #[error("it denied the request; the principal needs Describe on the cluster")]
    Denied,
    #[error(
        "its directory is empty, and it waits for the other initial voters; its log names them"
    )]
    Bootstrapping,
    #[error("it is a broker")]
    Broker,
    #[error(
        "it belongs to {}, not to {expected}",
        .found.as_ref().map_or("another cluster".to_owned(), |id| format!("the cluster {id}"))
    )]
    OtherCluster { expected: String, found: Option<String> },
    #[error("it is controller {0}")]
    OtherController(NodeId),
    #[error("it has the directory {found}, not the voter's {expected}")]
    OtherDirectory { found: Uuid, expected: Uuid },
    #[error("no address on this listener is known")]
    NoAddress,
}

impl From<ClientError> for SurveyError {
    fn from(error: ClientError) -> SurveyError {
        match error {
            ClientError::Connect { source, .. } => SurveyError::Connect(source.to_string()),
            ClientError::Disconnected { .. } => SurveyError::Closed,
            ClientError::TimedOut { timeout, .. } => SurveyError::TimedOut(timeout),
            ClientError::Authentication { reason, .. } => SurveyError::Refused(reason),
            ClientError::OtherCluster { expected, found, .. } => {
                SurveyError::OtherCluster { expected, found }
            }
            error => SurveyError::Connect(error.to_string()),
        }
    }
}

/// A controller that has responded.
pub struct SurveyedController {
    pub connection: Connection,
    pub quorum: QuorumInfo,
    /// `None` for one of Kafka's controllers.
    pub report: Option<HealthReport>,
    pub cluster_id: Option<String>,
    /// The voters that it knows, with their addresses on this listener.
    pub voters: BTreeMap<NodeId, Option<String>>,
}

impl SurveyedController {
    /// The addresses of the voters and of the other controllers that it knows.
    fn listed_addresses(&self) -> impl Iterator<Item = &String> {
        let known = self.report.iter().flat_map(|report| &report.known_controllers);
        self.voters.values().flatten().chain(known)
    }

    /// Its report. For a leader of Kafka's, it has only what DescribeQuorum tells.
    pub fn leadership_report(&self) -> Option<HealthReport> {
        if self.report.is_some() {
            return self.report.clone();
        }

        let id = self.id()?;
        let voter = |(id, address): (&NodeId, &Option<String>)| VoterAddress {
            id: id.0,
            directory_id: self.voter_directory(*id).unwrap_or(Uuid::ZERO),
            address: address.clone(),
            ..Default::default()
        };
        Some(HealthReport {
            node_id: id.0,
            directory_id: self.voter_directory(id).unwrap_or(Uuid::ZERO),
            leader_id: id.0,
            epoch: self.quorum.partition.leader_epoch,
            has_leader: true,
            voters: self.voters.iter().map(voter).collect(),
            ..Default::default()
        })
    }

    /// The directory that it knows for a voter. Static voters have none.
    fn voter_directory(&self, id: NodeId) -> Option<Uuid> {
        let directory = match &self.report {
            Some(report) => report.voters.iter().find(|voter| voter.id == id.0)?.directory_id,
            None => {
                let mut voters = self.quorum.partition.current_voters.iter();
                voters.find(|voter| voter.replica_id == id.0)?.replica_directory_id
            }
        };
        Some(directory).filter(|directory| *directory != Uuid::ZERO)
    }

    /// Its id. One of Kafka's controllers tells it only while it leads.
    pub fn id(&self) -> Option<NodeId> {
        match &self.report {
            Some(report) => Some(NodeId(report.node_id)),
            None => self.quorum.leader_id().filter(|_| self.quorum.is_from_leader()),
        }
    }
}

/// The responses of all controllers.
pub struct Survey {
    named: Vec<String>,
    results: BTreeMap<String, Result<SurveyedController, SurveyError>>,
}

impl Survey {
    pub(super) fn new(named: Vec<String>) -> Survey {
        Survey { named, results: BTreeMap::new() }
    }

    /// Fails if the named controllers belong to different clusters.
    pub(super) fn add_results(
        &mut self,
        results: Vec<(String, Result<SurveyedController, SurveyError>)>,
    ) -> Result<(), ClientError> {
        self.results.extend(results);
        check_one_cluster(self.named_cluster_ids())?;
        self.reject_other_clusters();
        Ok(())
    }

    /// The addresses that the controllers know, and that have no result yet.
    pub(super) fn unasked_addresses(&self) -> impl Iterator<Item = &String> {
        let listed = self.controllers().flat_map(SurveyedController::listed_addresses);
        listed.filter(|address| !self.results.contains_key(*address))
    }

    /// The controllers that have responded, the named ones first. One with two addresses may appear
    /// twice.
    pub fn controllers(&self) -> impl Iterator<Item = &SurveyedController> {
        let found = self.results.keys().filter(|address| !self.named.contains(address));
        self.named
            .iter()
            .chain(found)
            .filter_map(|address| self.results.get(address)?.as_ref().ok())
    }

    /// The cluster of the controllers that have responded.
    pub fn cluster_id(&self) -> Option<&str> {
        self.controllers().find_map(|controller| controller.cluster_id.as_deref())
    }

    fn named_cluster_ids(&self) -> impl Iterator<Item = (Address, String)> {
        self.named.iter().filter_map(|address| {
            let controller = self.results.get(address)?.as_ref().ok()?;
            Some((controller.connection.server().clone(), controller.cluster_id.clone()?))
        })
    }

    /// The address of a voter may have passed to a controller of another cluster.
    fn reject_other_clusters(&mut self) {
        let Some(own) = self.cluster_id().map(str::to_owned) else {
            return;
        };
        for result in self.results.values_mut() {
            let cluster_id =
                result.as_ref().ok().and_then(|controller| controller.cluster_id.clone());
            if cluster_id.as_ref().is_some_and(|id| *id != own) {
                *result =
                    Err(SurveyError::OtherCluster { expected: own.clone(), found: cluster_id });
            }
        }
    }

    /// The leader, unless a controller is in a later epoch: a leader that is cut off does not know
    /// that it is replaced. One that knows that no majority follows it does not count either.
    pub fn leader(&self) -> Option<&SurveyedController> {
        let epoch =
            self.controllers().map(|controller| controller.quorum.partition.leader_epoch).max()?;
        self.controllers()
            .filter(|controller| controller.report.as_ref().is_none_or(|report| report.has_leader))
            .find(|controller| {
                controller.quorum.is_from_leader()
                    && controller.quorum.partition.leader_epoch == epoch
            })
    }

    /// The voters according to the leader, or else to the controller with the newest metadata.
    pub fn voters(&self) -> BTreeMap<NodeId, Option<String>> {
        self.voters_source().map(|source| source.voters.clone()).unwrap_or_default()
    }

    fn voters_source(&self) -> Option<&SurveyedController> {
        let progress = |controller: &&SurveyedController| {
            let end = controller.report.as_ref().map(|report| report.metadata_end);
            (!controller.voters.is_empty(), end, controller.quorum.partition.leader_epoch)
        };
        self.leader().or_else(|| self.controllers().max_by_key(progress))
    }

    /// The response of a voter at its address, where its peers and the brokers connect too.
    pub fn voter(
        &self,
        id: NodeId,
        address: Option<&String>,
    ) -> Result<&SurveyedController, SurveyError> {
        let controller = match address.and_then(|address| self.results.get(address)) {
            Some(result) => result.as_ref().map_err(SurveyError::clone)?,
            None => self
                .controllers()
                .find(|controller| controller.id() == Some(id))
                .ok_or(SurveyError::NoAddress)?,
        };
        if let Some(other) = controller.id().filter(|other| *other != id) {
            return Err(SurveyError::OtherController(other));
        }

        controller.report.as_ref().map_or(Ok(()), |report| self.check_directory(report))?;
        Ok(controller)
    }

    /// Whether a controller is known not to be a voter.
    pub fn is_observer(&self, report: &HealthReport) -> bool {
        let voters = self.voters();
        let has_voter_id = voters.contains_key(&NodeId(report.node_id));
        !voters.is_empty() && (!has_voter_id || self.check_directory(report).is_err())
    }

    /// A voter is an id with a directory (KIP-853). A controller with that id and another disk does
    /// not vote.
    fn check_directory(&self, report: &HealthReport) -> Result<(), SurveyError> {
        let found = report.directory_id;
        match self.voters_source().and_then(|source| source.voter_directory(NodeId(report.node_id)))
        {
            Some(expected) if expected != found => {
                Err(SurveyError::OtherDirectory { found, expected })
            }
            _ => Ok(()),
        }
    }

    /// The addresses without a response that are neither named nor those of voters.
    pub fn other_failures(&self) -> impl Iterator<Item = &String> {
        let voters = self.voters();
        let failed = self.results.iter().filter(|(_, result)| result.is_err());
        failed.map(|(address, _)| address).filter(move |address| {
            !self.named.contains(address)
                && voters.values().flatten().all(|other| other != *address)
        })
    }

    /// The problems of this process with the lookups of the controllers that have responded.
    pub fn lookup_problems(&self) -> BTreeSet<String> {
        let hosts = self.controllers().map(|controller| &controller.connection.server().host);
        hosts.filter_map(|host| Some(Resolver::global().problem(host)?.describe(host))).collect()
    }

    /// The named addresses without a response.
    pub fn named_failures(&self) -> impl Iterator<Item = (&String, &SurveyError)> {
        let named = self.results.iter().filter(|(address, _)| self.named.contains(address));
        named.filter_map(|(address, result)| Some((address, result.as_ref().err()?)))
    }
}
