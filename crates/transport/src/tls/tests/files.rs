//! Certificates and keys as people and tools write them.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rivven_core_types::NodeName;
use rustls::sign::CertifiedKey;

use crate::tls::formats::{certificates, private_key};
use crate::tls::pem_files::{CertificateInfo, FileContents, FileError, RevocationList};
use crate::tls::x509::inside;
use crate::tls::{CertificateAuthority, IssuedCertificate, Reloader, TlsConfig, TlsFiles};

fn authority() -> CertificateAuthority {
    CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap()
}

fn node() -> NodeName {
    NodeName::new("a").unwrap()
}

fn write(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) -> PathBuf {
    fs::write(path, bytes).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    path.to_owned()
}

fn load(chain: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<CertifiedKey, FileError> {
    let dir = tempfile::tempdir().unwrap();
    let chain = write(&dir.path().join("a.pem"), chain, 0o600);
    let key = write(&dir.path().join("a.key"), key, 0o600);
    FileContents::read([&chain, &key]).server_key(&chain, &key)
}

fn info(pem: &str) -> CertificateInfo {
    CertificateInfo::parse(&certificates(pem.as_bytes()).unwrap()[0]).unwrap()
}

/// The key in PKCS#8 without its public point, as keytool writes it.
fn without_public_key(issued: &IssuedCertificate) -> Vec<u8> {
    let key = private_key(issued.key_pem.as_bytes()).unwrap();
    let outer = inside(key.secret_der()).unwrap();
    let sequence = |parts: &[&[u8]]| {
        yasna::construct_der(|w| {
            w.write_sequence(|w| parts.iter().for_each(|p| w.next().write_der(p)))
        })
    };
    let inner = inside(outer[2].content).unwrap();
    let inner = sequence(&[inner[0].whole, inner[1].whole]);
    let inner = yasna::construct_der(|w| w.write_bytes(&inner));
    sequence(&[outer[0].whole, outer[1].whole, &inner])
}

#[test]
fn every_way_to_save_a_chain_and_its_key_gives_the_same_pair() {
    let ca = authority();
    let issued = ca.issue(&node(), 1).unwrap();
    let (leaf, key, root) = (
        &issued.certificate_pem,
        &*issued.key_pem,
        ca.certificate_pem(),
    );
    let chain = format!("{leaf}{root}");
    let expected = certificates(chain.as_bytes()).unwrap();
    let ways: [fn(&str) -> Vec<u8>; 5] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| text.replace('\n', "\r").into(),
        |text| format!("Bag Attributes\n  {}", text.replace('\n', " \n\t\u{a0}")).into(),
        |text| text.replace("-\n-", "--").into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
    ];
    for saved in ways {
        assert_eq!(load(saved(&chain), saved(key)).unwrap().cert, expected);
    }
    let der = [&*expected[0], &expected[1]].concat();
    let der_key = private_key(key.as_bytes()).unwrap();
    assert_eq!(load(der, der_key.secret_der()).unwrap().cert, expected);
    let reversed = format!("{root}{leaf}");
    assert_eq!(load(&reversed, key).unwrap().cert, expected);
    assert_eq!(
        load(&reversed, without_public_key(&issued)).unwrap().cert,
        expected
    );
    TlsConfig::from_pem(root, &reversed, key)
        .check(&node())
        .unwrap();

    let other = without_public_key(&ca.issue(&node(), 1).unwrap());
    assert!(
        load(&chain, other)
            .unwrap_err()
            .reason
            .contains("is not that of")
    );
}

#[test]
fn another_format_is_named_with_its_file_and_the_converting_command() {
    let issued = authority().issue(&node(), 1).unwrap();
    let (chain, key) = (issued.certificate_pem.as_bytes(), issued.key_pem.as_bytes());
    let pkcs12 =
        b"\x30\x82\x04\x00\x02\x01\x03\x30\x82\x03\xc6\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    let pkcs7 = b"\x30\x82\x04\x00\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
    let p521 = b"\x30\x1a\x02\x01\x00\x30\x10\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x23\x04\x03abc";
    let one_line = issued.key_pem.replace('\n', " ");
    for (chain, key, file, said) in [
        (&pkcs12[..], key, "a.pem", "a.pem\" -nokeys"),
        (chain, pkcs12, "a.key", "a.key\" -nocerts -nodes"),
        (
            pkcs7,
            key,
            "a.pem",
            "openssl pkcs7 -print_certs -inform DER",
        ),
        (
            chain,
            b"\xfe\xed\xfe\xed",
            "a.key",
            "keytool -importkeystore",
        ),
        (chain, p521, "a.key", "openssl genpkey"),
        (key, key, "a.pem", "a private key instead"),
        (chain, chain, "a.key", "a certificate instead"),
        (&chain[..200], key, "a.pem", "cut off"),
        (chain, one_line.as_bytes(), "a.key", "lines of their own"),
    ] {
        let error = load(chain, key).unwrap_err();
        assert!(
            error.path.ends_with(file) && error.reason.contains(said),
            "{error}"
        );
        assert!(
            !error
                .reason
                .contains(issued.key_pem.lines().nth(2).unwrap())
        );
    }
}

#[test]
fn a_key_may_be_read_by_its_group_and_in_a_pod_by_all() {
    let (dir, issued) = (
        tempfile::tempdir().unwrap(),
        authority().issue(&node(), 1).unwrap(),
    );
    let path = |name: &str| dir.path().join(name);
    let chain = write(&path("a.pem"), &issued.certificate_pem, 0o644);
    fs::create_dir(path("..1")).unwrap();
    symlink("..1", path("..data")).unwrap();
    symlink("..data/tls.key", path("tls.key")).unwrap();
    for (mode, expected) in [
        (0o440, [true, true]),
        (0o640, [true, true]),
        (0o660, [false, true]),
        (0o644, [false, true]),
        (0o666, [false, false]),
    ] {
        for name in ["a.key", "..1/tls.key"] {
            drop(fs::remove_file(path(name)));
            write(&path(name), &*issued.key_pem, mode);
        }
        let loads = |key| {
            FileContents::read([&chain, &key])
                .server_key(&chain, &key)
                .is_ok()
        };
        assert_eq!(
            [path("a.key"), path("tls.key")].map(loads),
            expected,
            "{mode:o}"
        );
    }
}

#[test]
fn refused_files_are_tried_again_although_they_seem_unchanged() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), authority());
    let issued = ca.issue(&node(), 1).unwrap();
    let files = TlsFiles::new(
        write(&dir.path().join("ca.pem"), ca.certificate_pem(), 0o600),
        write(&dir.path().join("a.pem"), &issued.certificate_pem, 0o600),
        write(&dir.path().join("a.key"), &*issued.key_pem, 0o600),
    );
    let reloader = Reloader::start(TlsConfig::files(files.clone()), node()).unwrap();
    fs::set_permissions(&files.key, Permissions::from_mode(0o644)).unwrap();
    assert!(reloader.reload().is_err());
    fs::set_permissions(&files.key, Permissions::from_mode(0o600)).unwrap();
    assert!(reloader.is_stale());
    reloader.reload().unwrap();
    assert!(!reloader.is_stale());
}

#[test]
fn a_revocation_list_keeps_its_earlier_entries_and_names_no_others() {
    let ca = authority();
    let [a, b, c] = ["a", "b", "c"].map(|n| info(&ca.issue_client(n, 1).unwrap().certificate_pem));
    let mut list = RevocationList::default();
    for revoked in [vec![], vec![a.clone()], vec![b.clone()]] {
        list = RevocationList::parse(ca.revoke(&list, &revoked).unwrap().as_bytes()).unwrap();
    }
    assert_eq!(
        [&a, &b, &c].map(|info| list.contains(info)),
        [true, true, false]
    );
    assert!(RevocationList::parse(b"").is_err());
}

#[test]
fn the_fields_of_a_certificate_are_read_and_no_damage_causes_a_panic() {
    let ca = authority();
    let issued = ca
        .issue_server(&["a.example", "10.0.0.1", "::1"], 1)
        .unwrap();
    let leaf = info(&issued.certificate_pem);
    assert_eq!(leaf.hosts, ["a.example", "10.0.0.1", "::1"]);
    assert_eq!(leaf.common_name.as_deref(), Some("a.example"));
    assert!(leaf.is_for_servers && !leaf.is_for_clients && !leaf.is_version_1);
    assert!(leaf.is_signed_by(&info(ca.certificate_pem())));
    assert!(!leaf.is_signed_by(&info(authority().certificate_pem())));
    let der = certificates(issued.certificate_pem.as_bytes()).unwrap()[0].to_vec();
    for at in 0..der.len() - 9 {
        let mut damaged = der.clone();
        damaged[at..at + 9].fill(0xff);
        damaged[at] = 0x88;
        assert_ne!(CertificateInfo::parse(&damaged).as_ref(), Some(&leaf));
        assert_eq!(CertificateInfo::parse(&der[..at]), None);
    }
}
