//! Replaces stores in the ways that operators and their tools do.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Instant;

use quorate_types::NodeId;

use super::pem_files::PemFiles;
use super::*;
use crate::ControllerSpec;
use crate::settings::{ControllerSettings, ProcessRoles, Settings, SettingsError};

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-runtime/tests/data/tls");
const LOCALHOST: &str = "CN=localhost,O=quorate";
const ELSEWHERE: &str = "CN=elsewhere,O=quorate";

/// The test certificates are valid from 2026 to 2126.
const YEAR_2000: WallTime = WallTime(946_684_800_000);
const YEAR_2100: WallTime = WallTime(4_102_444_800_000);
const YEAR_2200: WallTime = WallTime(7_258_118_400_000);

const FILES: &str = "ssl.keystore.location=DIR/key.pem\nssl.truststore.location=DIR/ca.pem\n";
const ANY_NAMES: &str = "ssl.allow.dn.changes=true\nssl.allow.san.changes=true\n";

fn pem(name: &str) -> String {
    fs::read_to_string(Path::new(DATA).join(name)).unwrap()
}

struct WatchedStores {
    directory: tempfile::TempDir,
    watcher: Option<StoreWatcher>,
}

impl WatchedStores {
    fn new() -> WatchedStores {
        WatchedStores { directory: tempfile::tempdir().unwrap(), watcher: None }
    }

    /// A controller with the certificate for `localhost` in plain files. It accepts any other name.
    fn with_files() -> WatchedStores {
        WatchedStores::with_key_store("server.pem", ANY_NAMES)
    }

    fn with_key_store(file: &str, settings: &str) -> WatchedStores {
        let mut fixture = WatchedStores::new();
        fixture.write("key.pem", &pem(file));
        fixture.write("ca.pem", &pem("ca.pem"));
        fixture.load(&format!("{FILES}{settings}"));
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn settings(&self, stores: &str) -> Result<Settings, SettingsError> {
        let text = format!(
            "process.roles=controller\nnode.id=1\nlog.dirs=/data\ncontroller.listener.names=A\n\
             controller.quorum.bootstrap.servers=a:1\nlisteners=A://a:1\nlistener.security.protocol.map=A:SSL\n\
             ssl.client.auth=required\nssl.keystore.type=PEM\nssl.truststore.type=PEM\n{}",
            stores.replace("DIR", self.directory.path().to_str().unwrap())
        );
        Settings::parse(Path::new("c.properties"), text.as_bytes(), &[])
    }

    fn send_sighup(&mut self, stores: &str) -> Result<(), CertificateError> {
        let settings = self.settings(stores);
        self.watcher.as_mut().unwrap().reload_configuration(settings, YEAR_2100)
    }

    fn load(&mut self, stores: &str) {
        self.load_with_roles(stores, ProcessRoles::Controller);
    }

    fn load_with_roles(&mut self, stores: &str, roles: ProcessRoles) {
        let settings = self.settings(stores).unwrap();
        let controller = ControllerSettings::with_roles(&settings, roles).unwrap();
        let loaded = StoreWatcher::from_settings(&settings, &controller, roles);
        self.watcher = Some(loaded.unwrap().1);
    }

    /// What these many polls report.
    fn poll(&mut self, times: usize, now: WallTime) -> Vec<String> {
        let watcher = self.watcher.as_mut().unwrap();
        let report = |_| watcher.poll(now).unwrap_or_else(|error| Some(format!("error: {error}")));
        (0..times).filter_map(report).collect()
    }

    /// The subjects in a store: those for connections to other nodes, then those of the listener.
    fn subjects(&self, store: CertificateStore) -> Vec<String> {
        let all = self.watcher.as_ref().unwrap().in_use.certificates();
        all.into_iter().filter(|it| it.store == store).map(|it| it.subject).collect()
    }

    fn reload_error(&self) -> Option<String> {
        self.watcher.as_ref().unwrap().in_use.loaded().status().reload_error
    }

    /// Points `..data` at a new directory with these files, as the kubelet does.
    fn update_secret(&self, version: &str, files: &[(&str, &str)]) {
        for (name, text) in files {
            self.write(&format!("{version}/{name}"), text);
            let _ = symlink(format!("..data/{name}"), self.path(name));
        }
        symlink(version, self.path("..data_tmp")).unwrap();
        fs::rename(self.path("..data_tmp"), self.path("..data")).unwrap();
    }
}

#[test]
fn unchanged_contents_are_not_reloaded() {
    let mut fixture = WatchedStores::with_files();
    fixture.write("key.pem", &pem("server.pem"));
    assert_eq!(fixture.poll(5, YEAR_2100), [""; 0]);
}

#[test]
fn every_update_of_a_kubernetes_secret_is_loaded() {
    let files = "config.providers=dir\n\
        config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n\
        ssl.keystore.key=${dir:DIR:key.pem}\nssl.keystore.certificate.chain=${dir:DIR:key.pem}\n\
        ssl.truststore.certificates=${dir:DIR:ca.pem}\n";
    for stores in [FILES, files] {
        let mut fixture = WatchedStores::new();
        let ca = pem("ca.pem");
        fixture.update_secret("..0", &[("key.pem", &pem("server.pem")), ("ca.pem", &ca)]);
        fixture.load(&format!("{stores}{ANY_NAMES}"));

        for (version, file, subject) in
            [("..1", "elsewhere.pem", ELSEWHERE), ("..2", "server.pem", LOCALHOST)]
        {
            fixture.update_secret(version, &[("key.pem", &pem(file)), ("ca.pem", &ca)]);
            let reports = fixture.poll(5, YEAR_2100);
            assert!(matches!(&reports[..], [only] if only.starts_with(subject)), "{reports:?}");
            assert_eq!(fixture.subjects(CertificateStore::Key), [subject; 2]);
        }
    }
}

#[test]
fn a_trust_store_is_not_loaded_while_it_is_written() {
    let mut fixture = WatchedStores::with_files();
    let before = fixture.subjects(CertificateStore::Trust);

    // The first half is a valid store, without the authority of the peers.
    fixture.write("ca.pem", &pem("other-ca.pem"));
    assert_eq!(fixture.poll(1, YEAR_2100), [""; 0]);
    fixture.write("ca.pem", &(pem("other-ca.pem") + &pem("ca.pem")));
    assert_eq!(fixture.poll(1, YEAR_2100), [""; 0]);
    assert_eq!(fixture.subjects(CertificateStore::Trust), before);

    assert_eq!(fixture.poll(1, YEAR_2100).len(), 1);
    assert_eq!(fixture.subjects(CertificateStore::Trust).len(), 4);
}

#[test]
fn unusable_stores_cause_one_warning_and_the_previous_ones_stay() {
    let new = pem("elsewhere.pem");
    let wrong_key = pem("server.key") + &pem("alice.crt");
    for (text, now, expected) in [
        (Some(&new[..new.len() - 100]), YEAR_2100, "cannot be read"),
        (Some(""), YEAR_2100, "no private key"),
        (None, YEAR_2100, "No such file"),
        (Some(&wrong_key), YEAR_2100, "the certificate and its private key cannot be used"),
        (Some(&new), YEAR_2200, "has expired"),
        (Some(&new), YEAR_2000, "is not valid for another"),
    ] {
        let mut fixture = WatchedStores::with_files();
        match text {
            Some(text) => fixture.write("key.pem", text),
            None => fs::remove_file(fixture.path("key.pem")).unwrap(),
        }
        let reports = fixture.poll(5, now);
        assert!(matches!(&reports[..], [only] if only.contains(expected)), "{reports:?}");
        assert_eq!(fixture.subjects(CertificateStore::Key), [LOCALHOST; 2]);
        assert!(fixture.reload_error().unwrap().contains(expected));

        // In the last case only the time changes.
        fixture.write("key.pem", &new);
        assert_eq!(fixture.poll(5, YEAR_2100).len(), 1, "{expected}");
        assert_eq!(fixture.subjects(CertificateStore::Key), [ELSEWHERE; 2]);
        assert_eq!(fixture.reload_error(), None);
    }
}

#[test]
fn the_error_of_a_sighup_is_reported_until_one_succeeds() {
    for (stores, expected) in [
        (FILES.replace("key.pem", "missing.pem"), "No such file"),
        (format!("{FILES}num.partitions=0"), "the configuration is invalid"),
    ] {
        let mut fixture = WatchedStores::with_files();
        fixture.send_sighup(&stores).unwrap_err();
        assert!(fixture.reload_error().unwrap().contains(expected));

        // The previous location is still watched, but a restart would not read it.
        fixture.write("key.pem", &pem("elsewhere.pem"));
        assert_eq!(fixture.poll(5, YEAR_2100).len(), 1);
        assert!(fixture.reload_error().unwrap().contains(expected));

        fixture.send_sighup(FILES).unwrap();
        assert_eq!(fixture.reload_error(), None);
    }
}

#[test]
fn a_combined_node_reloads_the_stores_that_its_new_settings_name() {
    let combined = format!(
        "{FILES}{ANY_NAMES}process.roles=broker,controller\nlisteners=A://a:1,PLAINTEXT://a:2\n\
         listener.security.protocol.map=A:SSL,PLAINTEXT:PLAINTEXT\n"
    );

    // A node that was started as a controller could not restart with these settings.
    let mut fixture = WatchedStores::with_files();
    let error = fixture.send_sighup(&combined).unwrap_err();
    assert!(error.to_string().contains("can only be a controller"), "{error}");

    fixture.load_with_roles(&combined, ProcessRoles::Combined);
    fixture.write("new.pem", &pem("elsewhere.pem"));
    fixture.send_sighup(&combined.replace("key.pem", "new.pem")).unwrap();
    assert_eq!(fixture.subjects(CertificateStore::Key), [ELSEWHERE; 2]);

    fixture.write("new.pem", &pem("server.pem"));
    fixture.poll(2, YEAR_2100);
    assert_eq!(fixture.subjects(CertificateStore::Key), [LOCALHOST; 2]);
    assert_eq!(fixture.reload_error(), None);
}

#[test]
fn a_sighup_that_asks_for_a_restart_does_not_advise_against_it() {
    let mut fixture = WatchedStores::with_files();
    let error = fixture.send_sighup("listener.security.protocol.map=A:PLAINTEXT").unwrap_err();
    assert!(error.to_string().contains("requires a restart"), "{error}");
    assert_eq!(fixture.reload_error(), None);
}

#[test]
fn an_expired_certificate_in_use_does_not_prevent_a_new_trust_store() {
    let mut fixture = WatchedStores::with_files();
    fixture.write("ca.pem", &(pem("ca.pem") + &pem("other-ca.pem")));
    fixture.poll(2, YEAR_2200);
    assert_eq!(fixture.subjects(CertificateStore::Trust).len(), 4);
}

#[test]
fn another_subject_or_a_removed_alternative_name_needs_its_setting() {
    const DN: &str = "ssl.allow.dn.changes=true";
    const SAN: &str = "ssl.allow.san.changes=true";
    // `rsa-4096.pem` has the alternative names of `server.pem`, and `alice.pem` has none.
    for (old, new, settings, missing) in [
        ("server.pem", "rsa-4096.pem", "", Some(DN)),
        ("server.pem", "rsa-4096.pem", SAN, Some(DN)),
        ("server.pem", "rsa-4096.pem", DN, None),
        ("server.pem", "rsa-4096.pem", "listener.name.a.ssl.allow.dn.changes=true", None),
        ("server.pem", "elsewhere.pem", DN, Some(SAN)),
        ("alice.pem", "server.pem", DN, None),
    ] {
        // These certificates do not suit the first listener, to which controllers connect.
        let settings = format!(
            "{settings}\ncontroller.listener.names=FIRST,A\nlisteners=FIRST://a:2,A://a:1\n\
             listener.security.protocol.map=FIRST:PLAINTEXT,A:SSL"
        );
        let mut fixture = WatchedStores::with_key_store(old, &settings);
        let before = fixture.subjects(CertificateStore::Key);
        fixture.write("key.pem", &pem(new));
        let reports = fixture.poll(5, YEAR_2100);

        let is_kept = fixture.subjects(CertificateStore::Key) == before;
        assert_eq!(is_kept, missing.is_some(), "{new} with {settings}: {reports:?}");
        assert!(
            matches!(&reports[..], [only] if only.ends_with(missing.unwrap_or(")"))),
            "{reports:?}"
        );
    }
}

/// Controllers at `localhost` that trust these files: one from settings, and one from
/// `with_tls_files`.
fn controllers_at_localhost(trusted: &[&str]) -> [WatchedStores; 2] {
    let [mut configured, mut embedded] = [(); 2].map(|()| {
        let fixture = WatchedStores::new();
        fixture.write("key.pem", &pem("server.pem"));
        fixture.write("ca.pem", &String::from_iter(trusted.iter().map(|name| pem(name))));
        fixture
    });
    configured.load(&format!("{FILES}listeners=A://localhost:1"));

    let spec = ControllerSpec::new(NodeId(1), "unused", "localhost:1,b:1").unwrap();
    let mut spec = spec.with_tls_files(embedded.path("key.pem"), embedded.path("ca.pem")).unwrap();
    embedded.watcher = spec.store_watcher.take();
    [configured, embedded]
}

#[test]
fn stores_that_peers_would_reject_are_not_loaded() {
    for (store, file, expected) in [
        ("key.pem", "server-only.pem", "lacks the extended key usage clientAuth"),
        ("key.pem", "new-authority.pem", "first add its authority"),
        ("ca.pem", "other-ca.pem", "first add its authority"),
    ] {
        for mut fixture in controllers_at_localhost(&["ca.pem", "server-only.pem"]) {
            let before = fixture.watcher.as_ref().unwrap().in_use.certificates();
            fixture.write(store, &pem(file));
            fixture.poll(2, YEAR_2100);

            let error = fixture.reload_error().expect(file);
            assert!(error.contains(expected), "{error}");
            assert_eq!(fixture.watcher.unwrap().in_use.certificates(), before);
        }
    }
}

#[test]
fn the_authority_can_change_in_three_steps_or_in_one() {
    let both = pem("ca.pem") + &pem("new-ca.pem");
    let steps = [
        ("server.pem", both.clone()),
        ("new-authority.pem", both),
        ("new-authority.pem", pem("new-ca.pem")),
    ];
    for steps in [&steps[..], &steps[2..]] {
        for mut fixture in controllers_at_localhost(&["ca.pem"]) {
            for (key, trusted) in steps {
                fixture.write("key.pem", &pem(key));
                fixture.write("ca.pem", trusted);
                assert_eq!((fixture.poll(2, YEAR_2100).len(), fixture.reload_error()), (1, None));
            }
        }
    }
}

#[test]
fn a_controller_that_trusts_only_its_peers_can_renew_its_certificate() {
    for mut fixture in controllers_at_localhost(&["other-ca.pem"]) {
        fixture.write("key.pem", &pem("new-authority.pem"));
        assert_eq!((fixture.poll(2, YEAR_2100).len(), fixture.reload_error()), (1, None));
    }
}

#[test]
fn the_names_of_authorities_in_a_key_store_may_change() {
    let mut fixture = WatchedStores::with_key_store("server.pem", "");
    for authority in ["ca.pem", "other-ca.pem"] {
        fixture.write("key.pem", &(pem("server.pem") + &pem(authority)));
        assert_eq!(fixture.poll(5, YEAR_2100).len(), 1);
        assert_eq!(fixture.reload_error(), None);
    }
}

#[test]
fn a_rejected_private_key_is_not_part_of_the_error() {
    let mut fixture = WatchedStores::new();
    fixture.write("tls.key", &pem("server.key"));
    fixture.write("tls.crt", &pem("server.crt"));
    fixture.write("ca.pem", &pem("ca.pem"));
    fixture.load(
        "config.providers=dir\n\
         config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n\
         ssl.keystore.key=${dir:DIR:tls.key}\nssl.keystore.certificate.chain=${dir:DIR:tls.crt}\n\
         ssl.truststore.location=DIR/ca.pem\n",
    );

    // The error of a PEM parser may quote a line, and a key without line breaks is one line.
    let key = pem("server.key");
    let secret = key.lines().nth(1).unwrap();
    let one_line = key.replace('\n', " ").replacen("KEY-----", "KEY----", 1);
    for broken in [one_line.replace("-----END", "END"), one_line] {
        fixture.write("tls.key", &broken);
        fixture.poll(2, YEAR_2100);
        let error = fixture.reload_error().unwrap();
        let as_numbers = format!("{:?}", secret.as_bytes());
        assert!(
            !error.contains(secret) && !error.contains(as_numbers.trim_matches(['[', ']'])),
            "{error}"
        );
    }
}

#[test]
fn pem_files_are_reloaded_unless_the_identity_changes() {
    let mut fixture = WatchedStores::new();
    fixture.write("key.pem", &pem("server.pem"));
    fixture.write("ca.pem", &pem("ca.pem"));
    let spec = ControllerSpec::new(NodeId(1), "unused", "a:1,b:1").unwrap();
    let mut spec = spec.with_tls_files(fixture.path("key.pem"), fixture.path("ca.pem")).unwrap();
    fixture.watcher = spec.store_watcher.take();

    fixture.write("ca.pem", &(pem("ca.pem") + &pem("other-ca.pem")));
    assert_eq!(fixture.poll(3, YEAR_2100).len(), 1);
    let listener = ("CONTROLLER".to_owned(), spec.listeners[0].security.tls.clone().unwrap());
    let of_spec = LoadedCertificates::new(vec![listener], spec.client_security.tls().cloned());
    assert_eq!(
        of_spec.current().iter().filter(|it| it.store == CertificateStore::Trust).count(),
        4
    );

    fixture.write("key.pem", &pem("elsewhere.pem"));
    let reports = fixture.poll(3, YEAR_2100);
    assert!(matches!(&reports[..], [error] if error.contains("another subject")), "{reports:?}");
    assert_eq!(fixture.subjects(CertificateStore::Key), [LOCALHOST, LOCALHOST]);
}

#[test]
fn a_certificate_that_suits_only_java_clients_does_not_prevent_a_start() {
    for key in ["alice.pem", "rsa-4096.pem", "server-only.pem"] {
        let fixture = WatchedStores::with_key_store(key, "");
        let spec = ControllerSpec::new(NodeId(1), "unused", "a:1,b:1").unwrap();
        let result = spec.with_tls_files(fixture.path("key.pem"), fixture.path("ca.pem"));
        assert_eq!(result.err(), None, "{key}");
    }
}

#[test]
fn the_host_name_of_the_controller_cannot_be_removed() {
    let settings = format!("{ANY_NAMES}listeners=A://localhost:1");
    let mut fixture = WatchedStores::with_key_store("server.pem", &settings);
    fixture.write("key.pem", &pem("elsewhere.pem"));
    fixture.poll(2, YEAR_2100);
    assert!(fixture.reload_error().unwrap().contains("not valid for the host"));

    // Peers connect to the previous name until the controller restarts.
    let moved = format!("{FILES}{ANY_NAMES}listeners=A://elsewhere.example.com:1");
    fixture.send_sighup(&moved).unwrap_err();
    assert_eq!(fixture.subjects(CertificateStore::Key), [LOCALHOST; 2]);
}

#[test]
fn a_reload_keeps_the_mapping_rules() {
    const RULES: &str = "listeners=A://localhost:1\nssl.principal.mapping.rules=";
    for (old, new) in [("DEFAULT", "RULE:CN=a/a/"), ("RULE:CN=a/a/", "DEFAULT")] {
        let mut fixture = WatchedStores::with_key_store("server.pem", &format!("{RULES}{old}"));
        fixture.send_sighup(&format!("{FILES}{RULES}{new}")).unwrap();
        fixture.write("ca.pem", &(pem("ca.pem") + &pem("other-ca.pem")));
        assert_eq!((fixture.poll(2, YEAR_2100).len(), fixture.reload_error()), (1, None));

        let has_principal = fixture.watcher.unwrap().in_use.try_handshake().is_ok();
        assert_eq!(has_principal, old == "DEFAULT");
    }
}

#[test]
#[allow(clippy::disallowed_methods)] // The threads that watch the files use the real clock.
fn clients_reload_their_files_and_keep_their_subject() {
    let fixture = WatchedStores::new();
    fixture.write("key.pem", &pem("server.pem"));
    fixture.write("ca.pem", &pem("ca.pem"));
    let properties =
        format!("security.protocol=SSL\nssl.keystore.type=PEM\nssl.truststore.type=PEM\n{FILES}");
    fixture.write("client", &properties.replace("DIR", fixture.directory.path().to_str().unwrap()));
    let clients = [
        watch_pem_files(fixture.path("ca.pem"), Some(&fixture.path("key.pem"))).unwrap(),
        crate::settings::load_client_security(&fixture.path("client")).unwrap(),
    ];
    let loaded = clients.map(|client| LoadedCertificates::new(Vec::new(), client.tls().cloned()));
    let before = loaded[0].current();

    fixture.write("key.pem", &pem("new-authority.pem"));
    fixture.write("ca.pem", &pem("new-ca.pem"));
    let deadline = Instant::now() + quorate_test_support::TIMEOUT;
    while loaded.iter().flat_map(LoadedCertificates::current).any(|old| before.contains(&old)) {
        assert!(Instant::now() < deadline, "no reload");
        thread::sleep(Duration::from_millis(50));
    }

    let mut other = WatchedStores::new();
    let files = PemFiles::for_client(fixture.path("ca.pem"), Some(&fixture.path("key.pem")));
    other.watcher = Some(StoreWatcher::load(Arc::new(files)).unwrap());
    fixture.write("key.pem", &pem("elsewhere.pem"));
    assert!(other.poll(2, YEAR_2100)[0].contains("another subject"));
}
