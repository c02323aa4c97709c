//! The Kafka requests about logins and ACLs, and the metadata that holds users, ACLs and quotas.

use bytes::Bytes;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::test_util::golden::unhex;

use super::{Samples, frame};
use crate::Failure;

pub(super) fn requests() -> Samples {
    let text = StrBytes::from_static_str;
    let handshake = kp::SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-512"));
    let token = Bytes::from_static(b"n,,n=alice,r=nonce");
    let authenticate = kp::SaslAuthenticateRequest::default().with_auth_bytes(token);
    // Each is about allowing alice to read a topic with a literal name.
    let creation = kp::create_acls_request::AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text("orders"))
        .with_resource_pattern_type(3)
        .with_principal(text("User:alice"))
        .with_host(text("192.0.2.7"))
        .with_operation(3)
        .with_permission_type(3);
    let create = kp::CreateAclsRequest::default().with_creations(vec![creation; 2]);
    let filter = kp::delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(2)
        .with_resource_name_filter(Some(text("orders")))
        .with_pattern_type_filter(3)
        .with_principal_filter(Some(text("User:alice")))
        .with_host_filter(None)
        .with_operation(3)
        .with_permission_type(3);
    let delete = kp::DeleteAclsRequest::default().with_filters(vec![filter; 2]);
    let describe = kp::DescribeAclsRequest::default()
        .with_resource_type_filter(2)
        .with_resource_name_filter(Some(text("orders")))
        .with_pattern_type_filter(3)
        .with_principal_filter(Some(text("User:alice")))
        .with_host_filter(None)
        .with_operation(3)
        .with_permission_type(3);
    let mut samples = vec![
        frame(&handshake, 0)?,
        frame(&handshake, 1)?,
        frame(&authenticate, 0)?,
        frame(&authenticate, 2)?,
    ];
    for version in [1, 3] {
        samples.push(frame(&create, version)?);
        samples.push(frame(&delete, version)?);
        samples.push(frame(&describe, version)?);
    }
    Ok(samples)
}

/// The golden bytes of the metadata whose names start with `prefix`, oldest first.
fn golden(prefix: &str) -> Samples {
    let golden = include_str!("../../../../crates/metadata/src/tests/golden.txt");
    let chosen = golden.lines().filter(|line| line.starts_with(prefix));
    let bytes = |line: &str| {
        let bytes = line.split(' ').nth(1).and_then(unhex);
        bytes.ok_or_else(|| Failure::new(format!("{line} is not hexadecimal")))
    };
    chosen.map(bytes).collect()
}

/// One security command of each kind.
pub(in crate::fuzz) fn commands() -> Samples {
    golden("Security.")
}

/// An image of the metadata with every kind of record.
pub(in crate::fuzz) fn image() -> Result<Vec<u8>, Failure> {
    let newest = golden("Image")?.pop();
    newest.ok_or_else(|| Failure::new("there is no golden image"))
}
