//! A manager with mutual TLS and an authorizer: the program of `docs/operations/security.md`,
//! which explains it.

use clap::{Parser, Subcommand};
use quorate::client::Client;
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{AclOperation, AclPermission, PatternType, ResourceType, Table};
use quorate::protocol::messages::CreateAclsRequest;
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::shards::WorkerSpec;
use quorate::tls::watch_pem_files;
use quorate::types::{ErrorCode, NodeId};
use quorate::{ClientSecurity, ControllerSpec, ManagerClient, ObserverSpec, StartMode};

const AUTHORITY_FILE: &str = "tls/ca.pem";

/// The address of each service.
const ROUTES: Table<String, String> = Table::new("routes");

struct Router;

impl Manager for Router {
    type Request = (String, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (service, address): Self::Request) -> Result<(), ApiError> {
        // Otherwise each client could redirect the services of all others.
        tx.authorize_topic(AclOperation::WRITE, &service)?;
        tx.put(ROUTES, &service, &address)
    }
}

/// One process, which presents its certificate to the controllers.
struct Process {
    controllers: String,
    key_file: String,
    security: ClientSecurity,
}

impl Process {
    fn new(name: &str, controllers: String) -> anyhow::Result<Process> {
        let key_file = format!("tls/{name}/key.pem");
        let security = watch_pem_files(AUTHORITY_FILE, Some(key_file.as_ref()))?;
        Ok(Process { controllers, key_file, security })
    }

    async fn run_controller(&self, id: i32, bootstrap: bool) -> anyhow::Result<()> {
        // A new cluster has no ACLs, so the controllers and the first administrator are super
        // users.
        let super_users = ["CN=controller", "CN=admin"].map(Principal::user);
        let authorizer = AuthorizerConfig::new(super_users);
        let plugins =
            Plugins::default().with_manager(Router).with_manager_acl_topic("quorate:manager");

        let directory = format!("data/controller-{id}");
        let mut spec = ControllerSpec::new(NodeId(id), directory, &self.controllers)?
            .with_tls_files(&self.key_file, AUTHORITY_FILE)?;
        spec.config.authorizer = Some(authorizer);
        spec.config.plugins = plugins;
        if bootstrap {
            spec = spec.with_start_mode(StartMode::BootstrapOrJoin);
        }
        let controller = spec.start().await?;
        controller.stopped().await;
        Ok(controller.shutdown().await?)
    }

    async fn run_worker(&self, id: i32) -> anyhow::Result<()> {
        let worker = WorkerSpec::new(&self.controllers)?
            .with_id(NodeId(id))
            .with_client_security(self.security.clone())
            .start(())
            .await?;
        println!("worker {id} is active");
        worker.stopped().await;
        Ok(worker.leave().await?)
    }

    async fn watch(&self) -> anyhow::Result<()> {
        let spec =
            ObserverSpec::new(&self.controllers)?.with_client_security(self.security.clone());
        let mut observer = spec.start().await?;
        while let Some(update) = observer.next().await {
            for change in update?.delta.table(ROUTES) {
                let change = change?;
                println!("{:?} is at {:?}", change.key, change.after);
            }
        }
        Ok(())
    }

    async fn set_route(&self, service: String, address: String) -> anyhow::Result<()> {
        let client = ManagerClient::<Router>::new(&self.controllers)?
            .with_client_security(self.security.clone());
        Ok(client.call(&(service, address)).await?)
    }

    /// Does what `kafka-acls --add` does.
    async fn allow(&self, name: &str, operation: &str, topic: String) -> anyhow::Result<()> {
        let operation = match operation {
            "Read" => AclOperation::READ,
            "Write" => AclOperation::WRITE,
            other => anyhow::bail!("{other} is neither Read nor Write"),
        };
        let acl = AclCreation {
            principal: format!("User:CN={name}"),
            host: "*".into(),
            permission_type: AclPermission::ALLOW.0,
            operation: operation.0,
            resource_type: ResourceType::TOPIC.0,
            resource_pattern_type: PatternType::LITERAL.0,
            resource_name: topic,
            ..Default::default()
        };
        let request = CreateAclsRequest { creations: vec![acl], ..Default::default() };

        // The controllers may still be starting.
        let client = Client::connect_lazily(&self.controllers, self.security.connection_config())?;
        let response = client
            .send_with_retries(&request, |response| {
                response.results.iter().any(|result| result.error_code == ErrorCode::NotController)
            })
            .await?;
        for result in response.results {
            anyhow::ensure!(result.error_code == ErrorCode::None, "{}", result.error_code);
        }
        Ok(())
    }
}

#[derive(Parser)]
struct Args {
    /// The name of the certificate in the directory tls
    #[arg(long = "as")]
    certificate: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs controller 1, 2 or 3
    Controller {
        id: i32,
        /// Permits a new cluster, unless the others have one. Addresses on loopback need no
        /// permission
        #[arg(long)]
        bootstrap: bool,
    },
    /// Runs a worker
    Worker { id: i32 },
    /// Prints all routes, and then their changes
    Watch,
    /// Sets the address of a service
    Set { service: String, address: String },
    /// Allows the owner of a certificate Read or Write on a topic
    Allow { name: String, operation: String, topic: String },
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let args = Args::parse();
    let controllers = std::env::var("CONTROLLERS")
        .unwrap_or_else(|_| "127.0.0.1:7301,127.0.0.1:7302,127.0.0.1:7303".to_owned());

    let process = Process::new(&args.certificate, controllers)?;
    match args.command {
        Command::Controller { id, bootstrap } => process.run_controller(id, bootstrap).await,
        Command::Worker { id } => process.run_worker(id).await,
        Command::Watch => process.watch().await,
        Command::Set { service, address } => process.set_route(service, address).await,
        Command::Allow { name, operation, topic } => process.allow(&name, &operation, topic).await,
    }
}
