//! The HTTP listener with a real event loop, whose node the tests control.
#![allow(clippy::disallowed_methods)] // They wait for threads.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Node, NodeInput, NodeOutput, Now};
use quorate_node::metrics::{EventLoopMetrics, Readiness};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::MonoTime;

use super::sampler::{MAX_LIVE_SILENCE, MIN_INTERVAL, Unavailable};
use super::shared_body::MAX_WAITING_REQUESTS;
use super::*;
use crate::{Clock, Limits, NodeHandle, RuntimeConfig, Sockets};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Controls {
    /// `None` while the node has no metrics. The event loop hangs while a test holds the lock.
    readiness: Mutex<Option<Readiness>>,
    /// The status hangs while a test holds the lock.
    status_lock: Mutex<()>,
    sample_count: AtomicUsize,
    status_count: AtomicUsize,
}

struct ControlledNode(Arc<Controls>);

impl Node for ControlledNode {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, _: Now, _: NodeInput) {}
    fn drive(&mut self, _: Now) {}
    fn poll(&mut self) -> Option<NodeOutput> {
        None
    }
    fn deadline(&self) -> Option<MonoTime> {
        None
    }
    fn metrics(&self, _: Now, _: EventLoopMetrics) -> Option<NodeMetrics> {
        self.0.sample_count.fetch_add(1, Ordering::SeqCst);
        let readiness = (*self.0.readiness.lock())?;
        let mut metrics = NodeMetrics::default();
        metrics.quorum.readiness = readiness;
        Some(metrics)
    }
}

struct Report(NodeMetrics, Arc<Controls>);

impl NodeReport for Report {
    fn node_metrics(&self) -> &NodeMetrics {
        &self.0
    }
    fn prometheus_text(&self) -> String {
        format!("{:?}\n", self.0.quorum.readiness)
    }
    fn status_json(&self) -> Option<String> {
        self.1.status_count.fetch_add(1, Ordering::SeqCst);
        let _held = self.1.status_lock.lock();
        Some("{}".to_owned())
    }
}

fn start(readiness: Option<Readiness>) -> (HttpServer, NodeHandle, Arc<Controls>) {
    // Several tests fill the listener at the same time, and both ends of a connection are here.
    let needed = 12 * MAX_CONNECTIONS as u64;
    let limit = rlimit::increase_nofile_limit(needed).unwrap();
    assert!(limit >= needed, "these tests need {needed} open files; raise `ulimit -Hn`");

    let server = HttpServer::bind(&Address::new("127.0.0.1", 0)).unwrap();
    let controls = Arc::new(Controls { readiness: Mutex::new(readiness), ..Default::default() });

    let vfs = Arc::new(MemVfs::new());
    let (log, _) = MetadataLog::open(vfs, Path::new("/"), LogConfig::default()).unwrap();
    let tokio = &server.0.tokio;
    let limits = Limits::default();
    let runtime = RuntimeConfig { tokio, clock: Clock::new(), limits };
    let sockets = Sockets { listeners: Vec::new(), outbound_tls: None };
    let node = ControlledNode(controls.clone());
    let worker = DiskWorker::new(log);
    let node = NodeHandle::start("node", node, worker, sockets, &runtime, Box::new(drop)).unwrap();

    let shared = controls.clone();
    serve_node(&server, node.metrics().clone(), move |metrics| Report(metrics, shared.clone()));
    if readiness.is_some() {
        wait_until(|| get(&server, "/metrics").0 == 200);
    }
    (server, node, controls)
}

fn send(server: &HttpServer, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// The status code and the body.
fn get(server: &HttpServer, path: &str) -> (u16, String) {
    let mut response = String::new();
    send(server, &format!("GET {path} HTTP/1.1\r\n\r\n")).read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), body.trim_end().to_owned())
}

#[track_caller]
fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "the condition was not met in time");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_node_is_live_from_its_start_and_ready_only_with_a_leader_and_its_log() {
    let (server, node, controls) = start(None);
    server.set_starting("it waits");
    wait_until(|| controls.sample_count.load(Ordering::SeqCst) > 1);
    assert_eq!(get(&server, "/livez"), (200, "it waits".to_owned()));
    for path in ["/readyz", "/metrics", "/status.json"] {
        assert_eq!(get(&server, path), (503, "it waits".to_owned()), "{path}");
    }

    let steps = [(Readiness::CatchingUp, 503), (Readiness::Ready, 200), (Readiness::NoLeader, 503)];
    for (readiness, code) in steps {
        *controls.readiness.lock() = Some(readiness);
        wait_until(|| get(&server, "/readyz?verbose") == (code, readiness.to_string()));
        assert_eq!(get(&server, "/livez").0, 200);
    }

    node.crash();
    wait_until(|| get(&server, "/livez") == (503, "the node has stopped".to_owned()));
    assert_eq!(get(&server, "/metrics").0, 503);
}

#[test]
fn a_hanging_event_loop_is_first_not_ready_and_then_not_live() {
    let (server, _node, controls) = start(Some(Readiness::Ready));
    let hang = controls.readiness.lock();
    wait_until(|| get(&server, "/readyz").1.starts_with("the event loop has not responded"));
    assert_eq!(get(&server, "/readyz").0, 503);

    {
        let state = server.0.content.sampler.state.borrow();
        let after = |silence| state.liveness(state.pending_since.unwrap() + silence);
        assert!(after(MAX_LIVE_SILENCE - Duration::from_millis(1)).is_ok());
        assert_eq!(after(MAX_LIVE_SILENCE), Err(Unavailable::Silent(MAX_LIVE_SILENCE)));
    }

    drop(hang);
    wait_until(|| get(&server, "/readyz").0 == 200);
}

#[test]
fn metrics_are_newer_than_their_request() {
    let (server, _node, controls) = start(Some(Readiness::Ready));
    server.add_metrics(|| "more".to_owned());
    for readiness in [Readiness::NoLeader, Readiness::CatchingUp, Readiness::Ready] {
        *controls.readiness.lock() = Some(readiness);
        assert_eq!(get(&server, "/metrics"), (200, format!("{readiness:?}\nmore")));
    }
}

#[test]
fn many_requests_cause_few_samples_and_statuses() {
    let started_at = Instant::now();
    let (server, _node, controls) = start(Some(Readiness::Ready));
    assert_eq!(controls.status_count.load(Ordering::SeqCst), 0, "nobody has looked");

    for path in ["/metrics", "/readyz", "/status.json"] {
        let request = format!("GET {path} HTTP/1.1\r\n\r\n");
        for mut stream in (0..100).map(|_| send(&server, &request)).collect::<Vec<_>>() {
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            assert!(response.starts_with("HTTP/1.1 "), "{response}");
        }
    }

    let samples = controls.sample_count.load(Ordering::SeqCst) as f64;
    let statuses = controls.status_count.load(Ordering::SeqCst) as f64;
    let elapsed = started_at.elapsed();
    assert!(samples <= 1.0 + elapsed.div_duration_f64(MIN_INTERVAL), "{samples} in {elapsed:?}");
    assert!(statuses <= 1.0 + elapsed.as_secs_f64(), "{statuses} in {elapsed:?}");
}

#[test]
fn idle_connections_and_a_slow_status_do_not_lock_probes_out() {
    let (server, _node, controls) = start(Some(Readiness::Ready));
    let _slow = controls.status_lock.lock();
    let _looking = send(&server, "GET /status.json HTTP/1.1\r\n\r\n");
    wait_until(|| controls.status_count.load(Ordering::SeqCst) == 1);

    let mut idle: Vec<_> = (0..MAX_CONNECTIONS + 20).map(|_| send(&server, "GET /li")).collect();
    assert_eq!(get(&server, "/livez").0, 200);

    // The probe did not wait for their timeout: the oldest were closed for it, and a later one is
    // still served.
    assert!(!idle[0].read(&mut [0]).is_ok_and(|count| count > 0));
    let later = &mut idle[MAX_CONNECTIONS - 20];
    let mut response = String::new();
    later.write_all(b"vez HTTP/1.1\r\n\r\n").unwrap();
    later.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[test]
fn idle_connections_do_not_replace_a_request_that_waits_for_its_response() {
    let (server, _node, controls) = start(Some(Readiness::Ready));
    let slow = controls.status_lock.lock();
    let mut waiting = send(&server, "GET /status.json HTTP/1.1\r\n\r\n");
    wait_until(|| controls.status_count.load(Ordering::SeqCst) == 1);

    // The response to the probe shows that all connections before it were accepted.
    let _idle: Vec<_> = (0..MAX_CONNECTIONS + 20).map(|_| send(&server, "GET /li")).collect();
    assert_eq!(get(&server, "/livez").0, 200);

    drop(slow);
    let mut response = String::new();
    waiting.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 "), "{response}");
}

#[test]
fn a_request_gets_the_last_body_while_too_many_wait() {
    let (server, _node, controls) = start(Some(Readiness::Ready));
    assert_eq!(get(&server, "/status.json").0, 200);
    let _slow = controls.status_lock.lock();

    // The first status is new enough for a second.
    let request = "GET /status.json HTTP/1.1\r\n\r\n";
    wait_until(|| {
        drop(send(&server, request));
        controls.status_count.load(Ordering::SeqCst) == 2
    });
    let _waiting: Vec<_> = (0..2 * MAX_WAITING_REQUESTS).map(|_| send(&server, request)).collect();
    assert_eq!(get(&server, "/status.json"), (200, "{}".to_owned()));
}

#[test]
fn the_port_is_free_after_the_last_clone_is_dropped() {
    let server = HttpServer::bind(&Address::new("127.0.0.1", 0)).unwrap();
    let clone = server.clone();
    let address = Address::new("127.0.0.1", server.address().port());
    drop(server);
    assert_eq!(get(&clone, "/livez").0, 200);
    let error = HttpServer::bind(&address).unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot serve HTTP on {address}: ")), "{error}");

    drop(clone);
    HttpServer::bind(&address).unwrap();
}
