//! The order of probes and closed connections, which a simulated cluster cannot choose.

use quorate_engine::ReplicatedState;
use quorate_metadata::{MetadataImage, MetadataStateMachine, MetadataVersion};
use quorate_protocol::records::{Listener, RegisterBrokerRecord};
use quorate_types::Offset;

use super::*;

const BROKER: NodeId = NodeId(4);
const SOURCE: &str = "10.0.0.4";
const HEARTBEATS: ConnId = ConnId::Accepted(1);
const FETCHES: ConnId = ConnId::Accepted(2);

/// A detector that watches one broker.
struct Watch {
    detector: CrashDetector,
    broker: BrokerRegistration,
    now: MonoTime,
    probed: Vec<String>,
}

impl Watch {
    /// The broker has a listener on each of these hosts, and all have accepted a probe.
    fn new(hosts: &[&str]) -> Watch {
        let listener = |host: &&str| Listener {
            name: (*host).to_owned(),
            host: (*host).to_owned(),
            port: 9092,
            ..Default::default()
        };
        let record = RegisterBrokerRecord {
            broker_id: BROKER.0,
            end_points: hosts.iter().map(listener).collect(),
            fenced: false,
            ..Default::default()
        };
        let mut image = MetadataImage::default();
        let record = MetadataVersion::LATEST.versioned(record);
        MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();

        let mut watch = Watch {
            detector: CrashDetector::new(&ControllerConfig::default()),
            broker: image.broker(BROKER).unwrap().clone(),
            now: MonoTime::ZERO,
            probed: Vec::new(),
        };
        watch.send_heartbeat(HEARTBEATS);
        watch.detector.on_fetch(BROKER, FETCHES);
        assert!(!watch.finds_crash(|_| false));
        watch.probed.clear();
        watch
    }

    fn send_heartbeat(&mut self, conn: ConnId) {
        let own_address = self.broker.worker.as_ref().map(|worker| worker.address.as_str());
        self.detector.on_heartbeat(self.now, &self.broker, own_address, conn, SOURCE);
    }

    fn close(&mut self, connections: &[ConnId]) {
        connections.iter().for_each(|conn| self.detector.on_closed(self.now, *conn, true));
    }

    /// Answers all probes until none is due. The host name `broker` has the IP address of the
    /// heartbeats.
    fn finds_crash(&mut self, mut refuses: impl FnMut(&str) -> bool) -> bool {
        loop {
            self.detector.tick(self.now);
            match self.detector.poll() {
                Some(DetectorOutput::Probe { probe, to }) => {
                    let ip = if to.host == "broker" { SOURCE } else { &to.host };
                    let accepted = ProbeResult::Accepted(Address::new(ip, to.port));
                    let result = if refuses(&to.host) { ProbeResult::Refused } else { accepted };
                    self.detector.on_probed(self.now, probe, result);
                    self.probed.push(to.host);
                }
                Some(DetectorOutput::Suspected(_)) => {}
                Some(output) => return output == DetectorOutput::Crashed(BROKER),
                None => match self.detector.deadline() {
                    Some(deadline) => self.now = deadline,
                    None => return false,
                },
            }
        }
    }
}

#[test]
fn a_crash_needs_all_connections_closed_and_is_probed_at_the_confirmed_ip_address() {
    let mut watch = Watch::new(&["broker"]);
    let retried = ConnId::Accepted(3);
    watch.send_heartbeat(retried);

    // The first connection may still deliver a heartbeat.
    for conn in [retried, FETCHES] {
        watch.close(&[conn]);
        assert!(!watch.finds_crash(|_| true));
    }
    watch.close(&[HEARTBEATS]);
    assert!(watch.finds_crash(|_| true));
    assert_eq!(watch.probed, [SOURCE]);
}

#[test]
fn a_new_process_shows_a_crash_only_if_the_connections_are_closed() {
    for closed in [&[HEARTBEATS][..], &[HEARTBEATS, FETCHES]] {
        let mut watch = Watch::new(&["broker"]);
        watch.close(closed);
        watch.detector.on_new_process(watch.now, BROKER);
        assert_eq!(watch.finds_crash(|_| false), closed.len() == 2);
    }
}

#[test]
fn a_connection_that_the_controller_has_closed_is_no_evidence() {
    for (by_controller, by_peer) in [(HEARTBEATS, FETCHES), (FETCHES, HEARTBEATS)] {
        let mut watch = Watch::new(&["broker"]);
        watch.detector.on_closed(watch.now, by_controller, false);
        watch.close(&[by_peer]);
        assert!(!watch.finds_crash(|_| true));
    }
}

#[test]
fn a_listener_that_is_closed_last_is_probed_again_but_not_for_ever() {
    for (accepted_count, is_found) in [(1, true), (8, true), (9, false)] {
        let mut watch = Watch::new(&["broker"]);
        watch.close(&[HEARTBEATS, FETCHES]);

        let mut refusals = (0..).map(|count| count >= accepted_count);
        assert_eq!(watch.finds_crash(|_| refusals.next().unwrap()), is_found);
        assert!(watch.probed.len() <= 9 && watch.now < MonoTime::ZERO + Duration::from_secs(2));
    }
}

#[test]
fn a_refusal_that_arrives_after_the_broker_has_returned_is_ignored() {
    for has_sent_heartbeat in [true, false] {
        let mut watch = Watch::new(&["broker"]);
        watch.close(&[HEARTBEATS, FETCHES]);
        assert_eq!(watch.detector.poll(), Some(DetectorOutput::Suspected(BROKER)));
        watch.detector.tick(watch.now);
        let Some(DetectorOutput::Probe { probe, .. }) = watch.detector.poll() else {
            panic!("the suspect is not probed");
        };

        if has_sent_heartbeat {
            watch.send_heartbeat(ConnId::Accepted(3));
        } else {
            watch.detector.on_fetch(BROKER, ConnId::Accepted(3));
        }
        watch.detector.on_probed(watch.now, probe, ProbeResult::Refused);
        assert!(!watch.finds_crash(|_| true));
    }
}

#[test]
fn all_listeners_on_the_machine_of_the_broker_have_to_refuse() {
    let table: [(&[&str], &[&str], bool); 4] = [
        (&["broker", "proxy"], &[SOURCE], true),
        (&["broker", "proxy"], &["proxy"], false),
        (&["one", "other"], &["one", "other"], true),
        (&["one", "other"], &["one"], false),
    ];
    for (hosts, refusing, is_crash) in table {
        let mut watch = Watch::new(hosts);
        watch.close(&[HEARTBEATS, FETCHES]);
        assert_eq!(watch.finds_crash(|host| refusing.contains(&host)), is_crash, "{refusing:?}");
    }
}

#[test]
fn a_broker_that_keeps_changing_its_listeners_cannot_exhaust_the_sockets() {
    let mut watch = Watch::new(&["a", "b", "c", "d", "e", "f", "g", "h", "i"]);
    for _ in 0..100 {
        watch.detector.forget(BROKER);
        watch.send_heartbeat(HEARTBEATS);
    }
    assert_eq!(std::iter::from_fn(|| watch.detector.poll()).count(), MAX_CONFIRMING_PROBES);
}

#[test]
fn a_fencing_by_another_controller_excludes_a_broker_for_an_hour() {
    for (minutes, is_watched) in [(59, false), (61, true)] {
        let mut watch = Watch::new(&["broker"]);
        watch.detector.on_leader_changed();
        watch.detector.on_fenced_by_other_controller(watch.now, &watch.broker);

        watch.now = watch.now + Duration::from_secs(minutes * 60);
        watch.send_heartbeat(HEARTBEATS);
        assert_eq!(watch.detector.is_watched_broker(BROKER), is_watched);
    }
}

#[test]
fn the_address_of_a_worker_needs_a_host_and_a_port() {
    let expected = Some(Address::new("host", 80));
    for text in ["host:80", "http://host:80", "grpc://host:80/path"] {
        assert_eq!(parse_own_address(text), expected, "{text}");
    }
    for text in ["", "host", "https://host/", "unix:///run/socket"] {
        assert_eq!(parse_own_address(text), None, "{text}");
    }
}
