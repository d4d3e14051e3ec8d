//! The client of a user's manager finds the active controller, logs in, and outlasts failovers.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate::ClientSecurity;
use quorate::client::{Client, ClientError};
use quorate::controller::manager::*;
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{AclOperation, ResourceType, Table};
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig};
use quorate::storage::vfs::MemVfs;
use quorate::types::{Endpoint, ErrorCode, NodeId, Secret};
use quorate::{ListenerSecurity, ListenerSpec, ManagerCallError, ManagerClient};

use crate::common::*;

const OWNERS: Table<String, String> = Table::new("owners");

/// Gives a name to the first principal that claims it, and responds with its owner.
pub struct Claims;

impl Manager for Claims {
    type Request = String;
    type Response = String;

    fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<String, ApiError> {
        let owner = tx.get(OWNERS, &name)?.unwrap_or_else(|| tx.principal().unwrap().name.clone());
        tx.put(OWNERS, &name, &owner)?;
        Ok(owner)
    }
}

/// A client's idea of a manager with another type of response.
struct Counts;

impl Manager for Counts {
    type Request = String;
    type Response = u32;

    fn handle(&self, _: &mut Tx<'_>, _: String) -> Result<u32, ApiError> {
        Ok(0)
    }
}

fn client<M: Manager>(servers: &str, login: Option<(&str, &str)>) -> ManagerClient<M> {
    let mut security = ClientSecurity::default();
    if let Some((user, secret)) = login {
        security = security.with_credentials(Credentials::new(Mechanism::Plain, user, secret));
    }
    ManagerClient::new(servers).unwrap().with_client_security(security).with_timeout(4 * TIMEOUT)
}

#[test]
fn a_call_waits_for_the_controllers_and_outlasts_a_fail_over() {
    let mut cluster = TcpQuorum::new(3);
    let servers = [1, 2, 3].map(|id| cluster.address(NodeId(id))).join(",");
    let claims = client::<Claims>(&servers, None);
    let early = claims.clone();
    let first = cluster.runtime.spawn(async move { early.call(&"a".to_owned()).await });

    let start = |id| {
        let node = cluster.start_on_disk(id, Arc::new(MemVfs::new()), |mut spec| {
            spec.config.plugins = Plugins::default().with_manager(Claims);
            spec
        });
        (NodeId(id), node)
    };
    let mut nodes: BTreeMap<_, _> = (1..=3).map(start).collect();
    assert_eq!(cluster.runtime.block_on(first).unwrap().unwrap(), "ANONYMOUS");

    drop(nodes.remove(&cluster.set_config("1")));
    cluster.runtime.block_on(claims.call(&"b".to_owned())).unwrap();
    assert!(eventually(|| {
        nodes
            .values()
            .all(|node| node.metadata().is_some_and(|it| OWNERS.iter(&it.image).count() == 2))
    }));

    let counted = cluster.runtime.block_on(client::<Counts>(&servers, None).call(&"a".to_owned()));
    assert!(matches!(counted, Err(ManagerCallError::InvalidResponse(_))), "{counted:?}");
}

#[test]
fn a_client_needs_a_login_and_the_permission() {
    let users = ["admin", "guest"].map(|user| (user.to_owned(), Secret::new("secret")));
    let mechanisms = [(Mechanism::Plain, MechanismConfig::new(users))];
    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = Duration::ZERO;
    let mut cluster = TcpQuorum::new(1);
    let port = bind_free_port().local_addr().unwrap().port();
    let node = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |mut spec| {
        let endpoint = Endpoint { name: "USERS".into(), host: "127.0.0.1".into(), port };
        let security = ListenerSecurity::default().with_sasl(sasl);
        spec.listeners.push(ListenerSpec::new(endpoint, security));
        let super_users = [Principal::anonymous()];
        spec.config.authorizer = Some(AuthorizerConfig::new(super_users));
        spec.config.plugins = Plugins::default().with_manager(Claims);
        spec
    });

    let active = cluster.set_config("1");
    let resource = (ResourceType::CLUSTER, "kafka-cluster");
    let acl = allow_request("User:admin", AclOperation::ALTER, resource);
    assert_eq!(cluster.client(active).send(&acl).unwrap().results[0].error_code, ErrorCode::None);
    let claim = |login| {
        let client = client::<Claims>(&format!("127.0.0.1:{port}"), Some(login));
        cluster.runtime.block_on(client.call(&"a".to_owned()))
    };

    let error = claim(("admin", "wrong")).unwrap_err();
    assert!(
        matches!(error, ManagerCallError::Client(ClientError::Authentication { .. })),
        "{error}"
    );
    let error = claim(("guest", "secret")).unwrap_err();
    assert!(matches!(error, ManagerCallError::Refused(_)), "{error}");
    assert!(error.to_string().contains("ALTER on the cluster is needed"), "{error}");
    assert!(node.metadata().unwrap().image.tables().is_empty());

    assert_eq!(claim(("admin", "secret")).unwrap(), "admin");
}

#[test]
fn a_call_ends_at_its_timeout_if_no_controller_runs() {
    let cluster = TcpQuorum::new(1);
    let client = ManagerClient::<Claims>::new(&cluster.address(NodeId(1))).unwrap();
    let client = client.with_timeout(Duration::from_millis(200));
    let error = cluster.runtime.block_on(client.call(&"a".to_owned())).unwrap_err();
    assert!(matches!(error, ManagerCallError::Client(ClientError::ControllerTimedOut { .. })));
}

#[test]
fn a_controller_without_a_manager_is_not_asked_again() {
    let (cluster, _node) = start_single_controller(Default::default());
    let client = client::<Claims>(&cluster.address(NodeId(1)), None);
    let error = cluster.runtime.block_on(client.call(&"a".to_owned())).unwrap_err();
    assert!(matches!(error, ManagerCallError::Client(ClientError::Unsupported { .. })), "{error}");
    assert!(error.to_string().contains("controllers that have a manager"), "{error}");
}

/// Adds one to a number.
struct Counter;

impl Manager for Counter {
    type Request = ();
    type Response = u32;

    fn handle(&self, tx: &mut Tx<'_>, (): ()) -> Result<u32, ApiError> {
        const COUNT: Table<(), u32> = Table::new("count");
        let count = tx.get(COUNT, &())?.unwrap_or(0) + 1;
        tx.put(COUNT, &(), &count)?;
        Ok(count)
    }
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut body)?;
    Ok([&length[..], &body].concat())
}

fn exchange(server: &mut TcpStream, request: &[u8]) -> io::Result<Vec<u8>> {
    server.write_all(request)?;
    read_frame(server)
}

/// Passes frames on to a server, but leaves each CallManager to `forward`. Closes the connection
/// if `forward` returns no response.
fn start_proxy(
    server: String,
    forward: impl Fn(&mut TcpStream, &[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> String {
    let listener = bind_free_port();
    let address = listener.local_addr().unwrap().to_string();
    let forward = Arc::new(forward);
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (mut server, forward) = (TcpStream::connect(&server).unwrap(), forward.clone());
            std::thread::spawn(move || -> Option<()> {
                loop {
                    let request = read_frame(&mut client).ok()?;
                    let response = if request[4..6] == 10_000_u16.to_be_bytes() {
                        forward(&mut server, &request)?
                    } else {
                        exchange(&mut server, &request).ok()?
                    };
                    client.write_all(&response).ok()?;
                }
            });
        }
    });
    address
}

/// A proxy that loses the first successful response to CallManager.
fn lose_first_response(server: String) -> String {
    let has_lost = AtomicBool::new(false);
    start_proxy(server, move |server, request| {
        let response = exchange(server, request).ok()?;
        let is_applied = response[9..11] == [0, 0];
        (!is_applied || has_lost.swap(true, Ordering::Relaxed)).then_some(response)
    })
}

#[test]
fn a_call_whose_response_is_lost_takes_effect_once_and_concurrent_calls_all_do() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let socket = bind_free_port();
    let proxy = lose_first_response(socket.local_addr().unwrap().to_string());

    let mut spec = quorate::ControllerSpec::standalone(directory.path(), &proxy).unwrap();
    spec.config.plugins = Plugins::default().with_manager(Counter);
    let _controller = runtime.block_on(spec.with_socket(socket).start()).unwrap();

    let counter = client::<Counter>(&proxy, None);
    let lost = runtime.block_on(counter.call(&()));
    assert!(matches!(lost, Err(ManagerCallError::AlreadyApplied)), "{lost:?}");

    let calls = [(); 50].map(|()| {
        let counter = counter.clone();
        runtime.spawn(async move { counter.call(&()).await })
    });
    let mut counts = calls.map(|call| runtime.block_on(call).unwrap().unwrap());
    counts.sort_unstable();
    assert!(counts.into_iter().eq(2..=51), "{counts:?}");
}

const BALANCE: Table<(), i32> = Table::new("balance");

/// Adds an amount to a balance, unless that would make the balance negative.
struct Account {
    /// Whether such a request fails, instead of getting the response `false`.
    refuses_overdrafts: bool,
}

impl Manager for Account {
    type Request = i32;
    type Response = bool;

    fn handle(&self, tx: &mut Tx<'_>, amount: i32) -> Result<bool, ApiError> {
        match tx.get(BALANCE, &())?.unwrap_or(0) + amount {
            ..0 if self.refuses_overdrafts => Err(ErrorCode::PolicyViolation.into()),
            ..0 => Ok(false),
            balance => tx.put(BALANCE, &(), &balance).map(|()| true),
        }
    }
}

#[test]
fn a_delayed_attempt_takes_no_effect_after_its_call_has_ended_without_one() {
    for refuses_overdrafts in [false, true] {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let socket = bind_free_port();
        let server = socket.local_addr().unwrap().to_string();

        // The proxy holds back the first attempt to withdraw.
        let delayed = Arc::new(OnceLock::new());
        let proxy = start_proxy(server.clone(), {
            let delayed = delayed.clone();
            move |server, request| {
                let is_withdrawal = request.array_windows().any(|bytes| bytes == b"-777");
                if is_withdrawal && delayed.set(request.to_vec()).is_ok() {
                    return None;
                }
                exchange(server, request).ok()
            }
        });
        let mut spec = quorate::ControllerSpec::standalone(directory.path(), &proxy).unwrap();
        spec.config.plugins = Plugins::default().with_manager(Account { refuses_overdrafts });
        let controller = runtime.block_on(spec.with_socket(socket).start()).unwrap();

        // The deposit comes from a client without ids, so it supersedes no attempt.
        let account = client::<Account>(&proxy, None);
        runtime.block_on(account.call(&1)).unwrap();
        match runtime.block_on(account.call(&-777)) {
            Ok(false) if !refuses_overdrafts => {}
            Err(ManagerCallError::Refused(_)) if refuses_overdrafts => {}
            other => panic!("{other:?}"),
        }
        let deposit = encode_request::<Account>(&999, Duration::from_secs(30)).unwrap();
        let other = runtime.block_on(Client::connect(&proxy)).unwrap();
        runtime.block_on(other.send_to_controller(&deposit)).unwrap();

        exchange(&mut TcpStream::connect(&server).unwrap(), delayed.get().unwrap()).unwrap();
        let image = controller.metadata().unwrap().image;
        assert_eq!(BALANCE.get(&image, &()), Ok(Some(1000)));
    }
}

#[test]
fn a_refusal_that_does_not_cancel_a_lost_attempt_leaves_the_outcome_unknown() {
    /// The engine drops all records of a call that panics, and so also the cancellation.
    struct Panics;

    impl Manager for Panics {
        type Request = ();
        type Response = ();

        fn handle(&self, _: &mut Tx<'_>, (): ()) -> Result<(), ApiError> {
            panic!("a mistake of the manager");
        }
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let socket = bind_free_port();
    let has_lost = AtomicBool::new(false);
    let proxy = start_proxy(socket.local_addr().unwrap().to_string(), move |server, request| {
        has_lost.swap(true, Ordering::Relaxed).then(|| exchange(server, request).ok())?
    });
    let mut spec = quorate::ControllerSpec::standalone(directory.path(), &proxy).unwrap();
    spec.config.plugins = Plugins::default().with_manager(Panics);
    let _controller = runtime.block_on(spec.with_socket(socket).start()).unwrap();

    let client = client::<Panics>(&proxy, None);
    let error = runtime.block_on(client.call(&())).unwrap_err();
    assert!(error.to_string().contains("may have taken effect"), "{error}");
    let error = runtime.block_on(client.call(&())).unwrap_err();
    assert!(matches!(error, ManagerCallError::Refused(_)), "{error}");
}
