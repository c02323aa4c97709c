//! CreateAcls, DescribeAcls and DeleteAcls.

use kafka_protocol::messages as kp;

use super::{connection, enforced, errors};
use crate::protocol::api::ApiKey;
use crate::tests::fake::{FakeBroker, call_in};
use crate::tests::handlers::text;
use crate::{Broker as _, BrokerError};

/// Lets `User:alice` read each resource, given by its type, name and pattern type.
pub(super) fn create(patterns: &[(i8, &str, i8)]) -> kp::CreateAclsRequest {
    let creation = |&(kind, name, pattern): &(i8, &str, i8)| {
        kp::create_acls_request::AclCreation::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_resource_pattern_type(pattern)
            .with_principal(text("User:alice"))
            .with_host(text("*"))
            .with_operation(3)
            .with_permission_type(3)
    };
    kp::CreateAclsRequest::default().with_creations(patterns.iter().map(creation).collect())
}

pub(super) fn delete(patterns: &[(i8, Option<&str>, i8)]) -> kp::DeleteAclsRequest {
    let filter = |&(kind, name, pattern): &(i8, Option<&str>, i8)| {
        kp::delete_acls_request::DeleteAclsFilter::default()
            .with_resource_type_filter(kind)
            .with_resource_name_filter(name.map(text))
            .with_pattern_type_filter(pattern)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(1)
            .with_permission_type(1)
    };
    kp::DeleteAclsRequest::default().with_filters(patterns.iter().map(filter).collect())
}

#[tokio::test]
async fn acls_are_created_described_and_deleted_at_every_version() {
    for version in ApiKey::CreateAcls.versions() {
        let root = connection(&FakeBroker::new(), enforced(), "root", "default");
        let (literal, prefixed) = ((2, "ab", 3), (2, "a", 4));
        let mut request = create(&[
            literal,
            (2, "", 3),
            prefixed,
            (99, "x", 3),
            literal,
            (3, "g", 3),
        ]);
        request.creations[4].operation = 4;
        let results = call_in(&root, version, &request).await.results;
        let codes: Vec<i16> = results.iter().map(|result| result.error_code).collect();
        assert_eq!(codes, [0, 42, 0, 42, 0, 0]);
        assert_eq!(
            results[3].error_message,
            Some(text("unknown resource type 99"))
        );

        let applying_to_ab = kp::DescribeAclsRequest::default()
            .with_resource_type_filter(2)
            .with_resource_name_filter(Some(text("ab")))
            .with_pattern_type_filter(2)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(1)
            .with_permission_type(1);
        let found = call_in(&root, version, &applying_to_ab).await.resources;
        let shape = found
            .iter()
            .map(|r| (r.resource_name.as_str(), r.pattern_type, r.acls.len()));
        assert_eq!(shape.collect::<Vec<_>>(), [("a", 4, 1), ("ab", 3, 2)]);
        let acl = &found[1].acls[1];
        let fields = (
            &*acl.principal,
            &*acl.host,
            acl.operation,
            acl.permission_type,
        );
        assert_eq!(fields, ("User:alice", "*", 4, 3));

        let request = delete(&[(0, None, 1), (2, Some("ab"), 3), (3, Some("none"), 1)]);
        let results = call_in(&root, version, &request).await.filter_results;
        let shape = results
            .iter()
            .map(|r| (r.error_code, r.matching_acls.len()));
        assert_eq!(shape.collect::<Vec<_>>(), [(42, 0), (0, 2), (0, 0)]);
        assert_eq!(results[1].matching_acls[0].resource_name.as_str(), "ab");
        assert_eq!(root.broker.security().acls().len(), 2);
    }
}

#[tokio::test]
async fn a_failed_or_oversized_change_is_reported_for_each_entry() {
    let broker = FakeBroker::new();
    let root = connection(&broker, enforced(), "root", "default");
    let too_many = delete(&[(1, None, 1); 1_001]);
    assert_eq!(errors(&call_in(&root, 3, &too_many).await), [44; 1_001]);
    broker.fail(Some(BrokerError::UnsupportedVersion));
    let request = create(&[(2, "a", 3), (2, "a", 1)]);
    assert_eq!(errors(&call_in(&root, 3, &request).await), [35, 42]);
    assert_eq!(
        errors(&call_in(&root, 3, &delete(&[(1, None, 1)])).await),
        [35]
    );
    assert!(broker.security().acls().is_empty());
}
