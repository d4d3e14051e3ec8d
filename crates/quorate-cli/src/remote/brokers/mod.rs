//! `quorate brokers`: manages the registrations, labels and marks of brokers and workers, and
//! pauses the balancer.

mod mark;
mod settings;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use quorate::controller::Plugins;
use quorate::metadata::balancing::BrokerMark;
use quorate::metadata::{BrokerRegistration, MetadataImage};
use quorate::types::{DiskSpace, NodeId};
use quorate_protocol::extensions::{HealthReport, HealthRequest};
use quorate_protocol::messages::DescribeQuorumRequest;
use serde::Serialize;

use self::mark::Mark;
use self::settings::{Label, Restore, set_paused};
use super::controller_args::ControllerArgs;
use super::quorum::quorum_error;
use super::{ClientArgs, format_table};
use crate::output;

/// Manage brokers and workers.
///
/// Labels, weights, drain and demotion marks, and the balancer's pause are stored as dynamic
/// configurations. With ACLs, the principal needs AlterConfigs on the cluster to change them, and
/// Read on the topic quorate:observer to read them.
#[derive(Debug, Args)]
pub struct Brokers {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    List(List),
    Label(Label),
    /// Move everything off a broker or worker, and wait until the node can be stopped permanently.
    ///
    /// The controller moves partition leadership and shards. It also moves a broker's replicas if
    /// quorate.balancer.replace.after.ms is set. Otherwise run `quorate rebalance` with
    /// --continuous or --remove-brokers. The node stays marked for draining if you interrupt this
    /// command.
    Drain(Mark),
    /// Move partition leadership off a broker, or shards off a worker, and wait until none is left.
    ///
    /// A demoted broker keeps its replicas, and is elected leader only if no other replica can
    /// lead. The node stays demoted if you interrupt this command. A draining node must be restored
    /// first.
    Demote(Mark),
    Restore(Restore),
    /// Stop the controller's balancer and `quorate rebalance --continuous` from starting new moves.
    ///
    /// A pause also stops the controller's repair, so the replicas of dead and draining brokers are
    /// not replaced until you resume.
    Pause(ControllerArgs),
    /// Resume balancing after a pause.
    Resume(ControllerArgs),
    Unregister(Unregister),
}

/// List the registered brokers and workers, with their addresses, labels, weights, marks and disks.
///
/// It fetches all metadata from the controllers. With ACLs, the principal needs Read on the topic
/// quorate:observer, and Describe on the cluster to see the disks. For a broker with several
/// directories, it shows the one with the least room.
#[derive(Debug, Args)]
struct List {
    #[command(flatten)]
    controllers: ControllerArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// A registration in the output of [`List`].
#[derive(Serialize)]
struct ListedBroker {
    address: Option<String>,
    /// `None` if the broker reports no disk.
    disk: Option<ListedDisk>,
    id: i32,
    labels: BTreeMap<String, String>,
    /// The partitions that it leads, or the shards that it owns.
    leads: usize,
    mark: Option<&'static str>,
    /// Its replicas, or the shards that it owns or prepares.
    replicas: usize,
    role: &'static str,
    state: &'static str,
    weight: u32,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedDisk {
    free_bytes: u64,
    total_bytes: u64,
    used_percent: u32,
}

/// Remove the registration of a broker or worker that is permanently gone.
///
/// Stop the node's process first. A broker's replicas stay assigned to its id, but are no longer in
/// sync or eligible to lead. With ACLs, the principal needs Alter on the cluster.
#[derive(Debug, Args)]
struct Unregister {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    #[command(flatten)]
    client: ClientArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The result of [`Unregister`] in JSON.
#[derive(Serialize)]
struct UnregisterJson {
    error: Option<String>,
    id: i32,
}

impl Brokers {
    /// Runs the subcommand.
    pub fn run(&self, plugins: &Plugins) -> anyhow::Result<bool> {
        match &self.command {
            Command::List(list) => list.run(),
            Command::Label(label) => label.run(),
            Command::Drain(args) => args.run(BrokerMark::Drain, plugins),
            Command::Demote(args) => args.run(BrokerMark::Demote, plugins),
            Command::Restore(restore) => restore.run(),
            Command::Pause(controllers) => set_paused(controllers, true),
            Command::Resume(controllers) => set_paused(controllers, false),
            Command::Unregister(unregister) => unregister.run(),
        }
    }
}

impl List {
    fn run(&self) -> anyhow::Result<bool> {
        let image = self.controllers.read_metadata()?;
        let disks = self.read_disks();
        let listed = |broker: &BrokerRegistration| {
            ListedBroker::new(&image, broker, disks.get(&broker.id).copied())
        };
        let brokers: Vec<_> = image.brokers().map(listed).collect();
        if self.json {
            output::print_json(&brokers);
            return Ok(true);
        }

        let columns = [
            "Id", "Role", "State", "Mark", "Weight", "Replicas", "Leads", "Disk", "Address",
            "Labels",
        ];
        let mut rows = vec![columns.map(str::to_owned).to_vec()];
        for ListedBroker {
            address,
            disk,
            id,
            labels,
            leads,
            mark,
            replicas,
            role,
            state,
            weight,
        } in brokers
        {
            let labels: Vec<_> =
                labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
            rows.push(vec![
                id.to_string(),
                role.to_owned(),
                state.to_owned(),
                mark.unwrap_or("–").to_owned(),
                weight.to_string(),
                replicas.to_string(),
                leads.to_string(),
                disk.map_or_else(|| "–".to_owned(), |disk| format!("{}%", disk.used_percent)),
                address.unwrap_or_else(|| "–".to_owned()),
                labels.join(" "),
            ]);
        }

        // Workers and stock brokers report no disks.
        if let Some(column) =
            columns.iter().position(|name| *name == "Disk").filter(|_| disks.is_empty())
        {
            rows.iter_mut().for_each(|row| drop(row.remove(column)));
        }
        output::print_text(format_table(&rows));
        if image.balancer_settings().is_paused {
            output::print_line("The balancer is paused.");
        }
        Ok(true)
    }

    /// The disks that the active controller knows. The list is useful without them, so a refusal
    /// only leaves them out.
    fn read_disks(&self) -> BTreeMap<NodeId, ListedDisk> {
        let mut request = DescribeQuorumRequest::for_metadata_log();
        HealthRequest::default().add_to_request(&mut request);
        let response = self.controllers.to_client().send_with_retries(&request, quorum_error);
        let report = response.ok().and_then(|response| HealthReport::from_response(&response));

        let disks = report.into_iter().flat_map(|report| report.disks).filter_map(|disk| {
            let free_bytes = u64::try_from(disk.free_bytes).ok()?;
            let total_bytes = u64::try_from(disk.total_bytes).ok()?;
            let used_percent =
                DiskSpace { available_bytes: free_bytes, total_bytes }.used_percent();
            Some((NodeId(disk.broker_id), ListedDisk { free_bytes, total_bytes, used_percent }))
        });
        disks.collect()
    }
}

impl ListedBroker {
    fn new(
        image: &MetadataImage,
        broker: &BrokerRegistration,
        disk: Option<ListedDisk>,
    ) -> ListedBroker {
        let worker = broker.worker.as_deref();
        let settings = image.broker_settings(broker.id);
        let counts = image.topics().broker_counts(broker.id);
        ListedBroker {
            address: image.display_address(broker.id),
            disk,
            id: broker.id.0,
            labels: (*settings.labels).clone(),
            leads: counts.leaders,
            mark: settings.mark.map(BrokerMark::name),
            replicas: counts.replicas,
            weight: settings.weight,
            role: if worker.is_some() { "worker" } else { "broker" },
            state: if broker.is_active() && image.worker_ejection(broker.id).is_some() {
                "ejected"
            } else {
                broker_state(broker)
            },
        }
    }
}

/// The state of a registration in words.
pub fn broker_state(broker: &BrokerRegistration) -> &'static str {
    match (broker.in_controlled_shutdown, broker.fenced) {
        (_, true) => "fenced",
        (true, false) => "shutting down",
        (false, false) => "active",
    }
}

impl Unregister {
    fn run(&self) -> anyhow::Result<bool> {
        let id = self.id;
        let result = self.client.administer(async |admin| admin.unregister(NodeId(id)).await)?;
        let is_done = result.is_ok();
        let error = result.err().map(|error| error.to_string());

        if self.json {
            output::print_verdict_json(&UnregisterJson { error, id });
        } else if let Some(error) = error {
            output::print_error(format_args!("cannot unregister broker {id}: {error}"));
        } else {
            output::print_line(format_args!("broker {id} unregistered"));
        }
        Ok(is_done)
    }
}
