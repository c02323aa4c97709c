//! Renewals of the certificates that the ports of a node share.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use rivven_cluster::transport::pem_files::{CertificateInfo, FileContents, RevocationList};
use rivven_cluster::transport::{CertificateAuthority, IssuedCertificate};
use rivven_kafka::ServerTls;

use crate::config::{Input, Loaded};
use crate::node::certificates::Certificates;

const HOST: &str = "kafka.example.com";
/// As `setup` writes it, with one certificate for all ports.
const SHARED: &str = "tls: { certificate_file: a.pem, key_file: a.key }
  admin_addr: '127.0.0.1:9'
  admin: { tls: true, client_ca_file: ca.pem, client_crl_file: crl.pem }
  security: { mode: mutual_tls, ca_file: ca.pem, certificate_file: a.pem, key_file: a.key, gossip_secret_file: secret }";
const ALONE: &str = "tls: { certificate_file: a.pem, key_file: a.key }
  security: { mode: insecure_dev }";
const WITH_CA: &str = "tls: { certificate_file: a.pem, key_file: a.key, ca_file: ca.pem }
  security: { mode: insecure_dev }";

fn authority() -> CertificateAuthority {
    CertificateAuthority::create("tests".parse().unwrap(), 100).unwrap()
}

fn issue(ca: &CertificateAuthority, hosts: &[&str], days: u32) -> IssuedCertificate {
    ca.issue_with_hosts(&"a".parse().unwrap(), hosts, days)
        .unwrap()
}

/// The files of a node whose certificate is valid for one day.
struct Site {
    dir: tempfile::TempDir,
    ca: CertificateAuthority,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            dir: tempfile::tempdir().unwrap(),
            ca: authority(),
        };
        site.write("ca.pem", site.ca.certificate_pem());
        site.write(
            "crl.pem",
            &site.ca.revoke(&RevocationList::default(), &[]).unwrap(),
        );
        site.write("secret", "a gossip secret of enough bytes");
        site.install(&issue(&site.ca, &[HOST], 1));
        site
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
        self.set_mode(name, 0o600);
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.dir.path().join(name), Permissions::from_mode(mode)).unwrap();
    }

    fn install(&self, issued: &IssuedCertificate) {
        self.write("a.pem", &issued.certificate_pem);
        self.write("a.key", &issued.key_pem);
    }

    fn load(&self, keys: &str) -> Result<Loaded, String> {
        let listener =
            format!("name: x, addr: '127.0.0.1:1', advertised_addr: '{HOST}:1', protocol: ssl");
        let text = format!(
            "cluster:\n  node_id: a\n  mode: standalone\n  listeners: [{{ {listener} }}]\n  {keys}\n"
        );
        self.write("node.yaml", &text);
        let input = Input::of_process(Some(&self.dir.path().join("node.yaml")));
        input.unwrap().load().map_err(|error| error.to_string())
    }

    fn start(&self, keys: &str) -> Node {
        let Loaded {
            access,
            mut resolved,
            ..
        } = self.load(keys).unwrap();
        Node {
            files: Certificates::new(&access, &"a".parse().unwrap(), &mut resolved.security),
            ports: access.certificates(),
            peer_reloads: Cell::new(0),
        }
    }
}

struct Node {
    files: Certificates,
    ports: Vec<ServerTls>,
    peer_reloads: Cell<u32>,
}

impl Node {
    fn poll(&mut self, is_requested: bool) {
        self.files.poll(is_requested, &|| {
            self.peer_reloads.set(self.peer_reloads.get() + 1);
            Ok(None)
        });
    }

    /// Reloads the files, and returns why they are refused.
    fn reload(&mut self) -> String {
        self.poll(true);
        self.files.refusals().collect()
    }

    /// For how many days the certificate of each port was issued.
    fn days(&self) -> Vec<u64> {
        let left = |tls: &ServerTls| tls.expires().unwrap().duration_since(SystemTime::now());
        self.ports
            .iter()
            .map(|tls| left(tls).unwrap().as_secs().div_ceil(86_400))
            .collect()
    }
}

#[test]
fn all_ports_switch_to_a_shared_certificate_or_none_does() {
    let site = Site::new();
    let mut node = site.start(SHARED);
    for (issued, said) in [
        (issue(&site.ca, &[], 2), "does not name kafka.example.com"),
        (
            issue(&authority(), &[HOST], 2),
            "its peers will not trust it",
        ),
        (site.ca.issue_server(&[HOST], 2).unwrap(), "exactly one URI"),
    ] {
        site.install(&issued);
        let refusal = node.reload();
        assert!(refusal.contains(said), "{refusal}");
        assert_eq!((node.days(), node.peer_reloads.get()), (vec![1, 1], 0));
    }
    site.install(&issue(&site.ca, &["*.example.com"], 2));
    assert_eq!(node.reload(), "");
    assert_eq!((node.days(), node.peer_reloads.get()), (vec![2, 2], 1));
}

#[test]
fn refused_files_load_by_themselves_once_they_are_usable() {
    let site = Site::new();
    let mut node = site.start(SHARED);
    (0..3).for_each(|_| node.poll(false));
    assert_eq!(node.peer_reloads.get(), 0);
    site.install(&issue(&site.ca, &[HOST, "longer.example"], 2));
    site.set_mode("a.key", 0o644);
    node.poll(false);
    assert_eq!(
        node.files.refusals().count(),
        0,
        "the copy may be unfinished"
    );
    node.poll(false);
    assert!(
        node.files
            .refusals()
            .any(|reason| reason.contains("chmod 600"))
    );
    site.set_mode("a.key", 0o600);
    (0..5).for_each(|_| node.poll(false));
    assert_eq!(
        (node.days(), node.files.refusals().count()),
        (vec![2, 2], 0)
    );
}

#[test]
fn a_new_ca_is_taken_only_if_the_node_has_reason_to_think_that_clients_trust_it() {
    for (keys, at_once, in_steps) in [
        (ALONE, false, false),
        (SHARED, false, true),
        (WITH_CA, true, true),
    ] {
        let (site, next) = (Site::new(), authority());
        let mut node = site.start(keys);
        site.install(&issue(&site.ca, &[HOST], 2));
        assert_eq!(node.reload(), "");
        site.install(&issue(&next, &[HOST], 3));
        assert_ne!(node.reload(), "");
        site.write("ca.pem", next.certificate_pem());
        assert_eq!(node.reload().is_empty(), at_once, "{keys}");
        site.write(
            "ca.pem",
            &[site.ca.certificate_pem(), next.certificate_pem()].concat(),
        );
        assert_eq!(node.reload().is_empty(), in_steps, "{keys}");
        site.write("ca.pem", next.certificate_pem());
        assert_eq!(node.reload().is_empty(), in_steps, "{keys}");
        assert_eq!(node.days()[0], if in_steps { 3 } else { 2 });
    }
}

#[test]
fn a_bad_certificate_holds_up_no_revocation_and_a_bad_list_no_renewal() {
    let site = Site::new();
    let mut node = site.start(SHARED);
    let path = site.dir.path().join("alice.pem");
    site.write(
        "alice.pem",
        &site.ca.issue_client("alice", 1).unwrap().certificate_pem,
    );
    let alice = FileContents::read([&path]).certificates(&path).unwrap();
    let revoked = [CertificateInfo::parse(&alice[0]).unwrap()];
    site.write(
        "crl.pem",
        &site
            .ca
            .revoke(&RevocationList::default(), &revoked)
            .unwrap(),
    );
    site.install(&issue(&site.ca, &[], 2));
    assert!(node.reload().contains("a.pem"));
    assert_eq!((node.days(), node.peer_reloads.get()), (vec![1, 1], 1));

    site.write("crl.pem", "");
    site.install(&issue(&site.ca, &[HOST], 2));
    assert!(node.reload().contains("crl.pem"));
    assert_eq!(node.days(), [2, 2]);
}

#[test]
fn an_error_is_reported_under_the_key_of_its_file() {
    for (keys, file, expected) in [
        (SHARED, "a.key", &["tls.key_file", "security.key_file"][..]),
        (
            SHARED,
            "ca.pem",
            &["admin.client_ca_file", "security.ca_file"],
        ),
        (SHARED, "crl.pem", &["admin.client_crl_file"]),
        (WITH_CA, "ca.pem", &["tls.ca_file"]),
    ] {
        let site = Site::new();
        site.write(file, "nothing");
        let error = site.load(keys).unwrap_err();
        assert!(expected.iter().all(|key| error.contains(key)), "{error}");
        assert!(!error.contains("certificate_file"), "{error}");
    }
}
