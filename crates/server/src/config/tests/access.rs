//! Listeners, TLS, ACLs and the protection of the admin port.

use rivven_kafka::scram;
use rivven_kafka::security::{Principal, ScramMechanism};

use super::*;

const TLS: &str = "tls: { certificate_file: a.pem, key_file: a.key }";
const SECURE: &str = "listeners: [{ name: x, addr: '127.0.0.1:1', protocol: sasl_ssl }]";
const OPEN: &str = "name: x, addr: '127.0.0.1:1', protocol: plaintext";
const ADMIN: &str = "admin_addr: '127.0.0.1:9'";

/// A directory with a certificate and the file of an admin user.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        certificates_for("a", dir.path());
        let mechanism = ScramMechanism::Sha256;
        let credential = scram::from_salted_password(mechanism, &[7; 32], b"salt", 4096).unwrap();
        let text = admin_user::render("root", &[(mechanism, credential)]);
        std::fs::write(dir.path().join("root.credentials"), text).unwrap();
        std::fs::write(dir.path().join("password"), "\"hunter2\"\n").unwrap();
        Self(dir)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("node.yaml")
    }

    /// A file with each of `keys` on a line, from line 4.
    fn text(keys: &[&str]) -> String {
        format!(
            "cluster:\n  node_id: a\n  mode: standalone\n  {}\n",
            keys.join("\n  ")
        )
    }

    fn load(&self, keys: &[&str]) -> Result<Loaded, String> {
        layered_at(&self.path(), &Self::text(keys), &[("PORT", "2")], &[])
    }

    #[track_caller]
    fn refuses(&self, keys: &[&str], said: &str) {
        let error = self.load(keys).unwrap_err();
        assert!(
            error.contains(said) && error.lines().count() == 1,
            "{error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn four_keys_secure_a_node_and_open_no_other_port() {
    let site = Site::new();
    let keys = [
        SECURE,
        TLS,
        ADMIN,
        "access: { acls: enforce, admin_user_file: root.credentials }",
    ];
    let access = site.load(&keys).unwrap().access;
    let [only] = &access.listeners[..] else {
        panic!("{access:?}");
    };
    assert_eq!(
        (only.listen.port(), only.security.protocol()),
        (1, "SASL_SSL")
    );
    assert_eq!(only.security.mechanisms().len(), 3);
    assert!(access.control.is_enforced() && access.control.is_super_user(&Principal::user("root")));
    assert!(access.admin.requires_login && access.admin.tls.is_some());
    assert!(access.admin.shows_records);
    let error = parse(&Site::text(&keys), &site.path())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("cannot express cluster.listeners"),
        "{error}"
    );
}

#[test]
fn the_broker_registers_the_default_listener_or_else_the_first() {
    for (second, port) in [("default", 2), ("other", 1)] {
        let second =
            format!("- {{ name: {second}, addr: 'localhost:${{PORT}}', protocol: plaintext }}");
        let loaded = Site::new()
            .load(&["listeners:", &format!("- {{ {OPEN} }}"), &second])
            .unwrap();
        assert_eq!(loaded.resolved.coordinator.node.client_addr.port(), port);
    }
}

#[test]
fn a_wrong_listener_is_refused_with_its_line() {
    let site = Site::new();
    let first = format!("- {{ {OPEN} }}");
    let y = "name: y, addr: '127.0.0.1:2'";
    for (fields, said) in [
        (
            "name: X, addr: '127.0.0.1:2', protocol: plaintext".to_owned(),
            "\"X\": another listener has this name",
        ),
        (
            "name: y, addr: '0.0.0.0:1', advertised_addr: 'y:1', protocol: plaintext".to_owned(),
            "the listener x (127.0.0.1:1) has the same port",
        ),
        (
            "name: y, addr: '127.0.0.1:9093', protocol: plaintext".to_owned(),
            "cluster_addr (127.0.0.1:9093) has the same port",
        ),
        (
            "name: y, addr: '2', protocol: plaintext".to_owned(),
            "addr: \"2\" is only a port",
        ),
        (
            "name: 'y z', addr: '127.0.0.1:2', protocol: plaintext".to_owned(),
            "1 to 64 letters",
        ),
        (
            format!("{y}, protocol: plaintext, advertised_addr: '127.0.0.1:1'"),
            "another listener advertises",
        ),
        (
            format!("{y}, protocol: sasl_plaintext, sasl_mechanisms: PLAIN"),
            "so it needs TLS",
        ),
        (
            format!("{y}, protocol: sasl_plaintext, sasl_mechanisms: [GSSAPI]"),
            "no SASL mechanism",
        ),
        (
            format!("{y}, protocol: sasl_plaintext, session_lifetime_ms: 5ms"),
            "session lifetime",
        ),
        (
            format!("{y}, protocol: plaintext, client_ca_file: ca.pem"),
            "does not use client_ca_file",
        ),
        (format!("{y}, protocol: ssl"), "TLS needs a certificate"),
        (
            format!("{y}, protocol: ssl, certificate_file: a.pem"),
            "both certificate_file and key_file",
        ),
        (
            format!("{y}, protocol: ssl, certificate_file: b.pem, key_file: a.key"),
            "b.pem",
        ),
        (
            format!(
                "{y}, protocol: ssl, certificate_file: a.pem, key_file: a.key, client_auth: required"
            ),
            "needs client_ca_file",
        ),
    ] {
        let keys = ["listeners:", &first, &format!("- {{ {fields} }}")];
        site.refuses(&keys, said);
        site.refuses(&keys, "node.yaml:6:");
    }
    site.refuses(
        &[&format!("listeners: [{{ {y} }}]")],
        "listener \"y\": protocol is missing",
    );
    site.refuses(
        &[&format!("listeners: [{{ {OPEN}, mechanisms: PLAIN }}]")],
        "mechanisms: unknown key",
    );
    site.refuses(
        &[SECURE, TLS, "client_addr: '127.0.0.1:2'"],
        "client_addr: cannot be combined",
    );
}

#[test]
fn a_wildcard_beside_listeners_is_refused_without_blaming_a_derived_key() {
    let keys = [SECURE, TLS, "client_addr: '0.0.0.0:2'"];
    let error = Site::new().load(&keys).err().unwrap();
    assert!(error.contains("cluster.client_addr: cannot be"), "{error}");
    assert!(!error.contains("advertised_client_addr"), "{error}");
}

#[test]
fn protection_that_would_not_hold_is_refused() {
    let site = Site::new();
    let enforce = "access: { acls: enforce, admin_user_file: root.credentials }";
    let scram = "listeners: [{ name: x, addr: '127.0.0.1:1', protocol: sasl_plaintext }]";
    for (keys, said) in [
        (&[TLS][..], "no port uses it"),
        (
            &[SECURE, "tls: { certificate_file: a.pem }"],
            "tls.key_file is missing",
        ),
        (
            &[SECURE, "tls: { certificate_file: a.pem, key_file: ca.key }"],
            "node.yaml:5:",
        ),
        (
            &[SECURE, TLS, "access: { acls: enforce }"],
            "set admin_user_file or super_users",
        ),
        (&[enforce], "nobody could create the ACLs"),
        (
            &["access: { super_users: 'User:a' }"],
            "no effect while acls is off",
        ),
        (
            &[scram, "access: { acls: audit, super_users: [alice] }"],
            "\"alice\" does not name one user",
        ),
        (
            &[scram, "access: { admin_user_file: password }"],
            "holds no salted credentials",
        ),
        (
            &[scram, "access: { admin_user_file: absent }"],
            "cannot read",
        ),
        (&[scram, enforce, ADMIN], "or set admin.login: false"),
        (
            &[ADMIN, TLS, "admin: { login: true, tls: false }"],
            "would expose the password",
        ),
        (&["admin: { login: true }"], "set admin_addr"),
        (
            &[ADMIN, "admin: { allowed_hosts: ['a:9094'] }"],
            "without a port",
        ),
        (&["audit: { max_bytes: 1kB }"], "audit.max_bytes"),
    ] {
        site.refuses(keys, said);
    }
}

#[test]
fn listeners_come_from_a_variable_and_the_effective_configuration_loads_again() {
    let site = Site::new();
    let ca = site.0.path().join("ca.pem");
    let listeners = format!(
        "{{name: a, addr: 0.0.0.0:1, protocol: SASL_SSL, session_lifetime_ms: 1h}}, {{name: b, \
         addr: 127.0.0.1:2, protocol: ssl, client_ca_file: '{}', principal_mapping_rules: \
         ['RULE:^CN=(.*),O=x$/$1/', DEFAULT]}}",
        ca.display()
    );
    let variables = [
        ("RIVVEN_LISTENERS", listeners.as_str()),
        ("RIVVEN_ACCESS_SUPER_USERS", "User:CN=a,O=x; User:b"),
    ];
    let text = Site::text(&[
        TLS,
        "access: { acls: audit }",
        "security: { mode: insecure_dev }",
    ]);
    let loaded = layered_at(&site.path(), &text, &variables, &[]).unwrap();
    assert!(
        loaded
            .access
            .control
            .is_super_user(&Principal::user("CN=a,O=x"))
    );
    assert!(!loaded.access.listeners[0].advertised.is_unspecified());
    let first = Effective::new(&loaded);
    assert_eq!(
        first.cluster["listeners"][0]["session_lifetime_ms"],
        3_600_000
    );
    assert_eq!(first.cluster["listeners"][1]["client_auth"], "required");
    let again = layered(&first.yaml(), &[], &[]).unwrap();
    assert_eq!(Effective::new(&again).cluster, first.cluster);
}
