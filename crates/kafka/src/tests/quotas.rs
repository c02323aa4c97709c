//! DescribeClientQuotas and AlterClientQuotas.

use kafka_protocol::messages as kp;
use kp::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kp::describe_client_quotas_request::ComponentData;

use super::fake::{FakeBroker, call_in, context};
use super::handlers::text;
use super::record_rights::{add, enforcing};
use super::throttling::connect;
use crate::handlers::Context;
use crate::security::{Operation, Permission};
use crate::{BrokerError, CLUSTER_RESOURCE};

const PRODUCE: &str = "producer_byte_rate";
const FETCH: &str = "consumer_byte_rate";

/// `entity` is like `user=alice client-id`, where a type without a name is the default.
fn entry(entity: &str, values: &[(&str, Option<f64>)]) -> EntryData {
    let parts = entity.split_whitespace().map(|part| {
        let mut words = part.split('=').map(text);
        EntityData::default()
            .with_entity_type(words.next().unwrap())
            .with_entity_name(words.next())
    });
    let ops = values.iter().map(|(key, value)| {
        let op = OpData::default()
            .with_key(text(key))
            .with_remove(value.is_none());
        op.with_value(value.unwrap_or_default())
    });
    EntryData::default()
        .with_entity(parts.collect())
        .with_ops(ops.collect())
}

async fn alter(client: &Context, version: i16, entries: Vec<EntryData>) -> Vec<i16> {
    let request = kp::AlterClientQuotasRequest::default().with_entries(entries);
    let response = call_in(client, version, &request).await;
    response
        .entries
        .iter()
        .map(|entry| entry.error_code)
        .collect()
}

type Component<'a> = (&'a str, i8, Option<&'a str>);

/// Returns the entities in the form of [`entry`], each followed by its values, or the error code.
async fn describe(
    client: &Context,
    version: i16,
    filter: &[Component<'_>],
    strict: bool,
) -> Result<Vec<String>, i16> {
    let components = filter.iter().map(|(entity_type, match_type, name)| {
        let component = ComponentData::default().with_entity_type(text(entity_type));
        component
            .with_match_type(*match_type)
            .with_match(name.map(text))
    });
    let request = kp::DescribeClientQuotasRequest::default().with_components(components.collect());
    let response = call_in(client, version, &request.with_strict(strict)).await;
    if response.error_code != 0 {
        return Err(response.error_code);
    }
    let entries = response.entries.unwrap().into_iter().map(|entry| {
        let parts = entry.entity.iter().map(|part| match &part.entity_name {
            Some(name) => format!("{}={name}", part.entity_type),
            None => part.entity_type.to_string(),
        });
        let values = entry
            .values
            .iter()
            .map(|v| format!("{}:{}", &v.key[..1], v.value));
        Vec::from_iter(parts.chain(values)).join(" ")
    });
    Ok(entries.collect())
}

#[tokio::test]
async fn quotas_are_set_filtered_and_removed_at_every_version() {
    let all = ["client-id=a", "user", "user=alice", "user=alice client-id"];
    for version in 0..=1 {
        let client = context(&FakeBroker::new());
        let set = all.map(|entity| entry(entity, &[(PRODUCE, Some(5.0)), (FETCH, Some(7.0))]));
        assert_eq!(alter(&client, version, set.to_vec()).await, [0; 4]);
        for (filter, strict, expected) in [
            (&[][..], false, &[0, 1, 2, 3][..]),
            (&[], true, &[]),
            (&[("user", 0, Some("alice"))], false, &[2, 3]),
            (&[("user", 0, Some("alice"))], true, &[2]),
            (&[("user", 1, None)], false, &[1]),
            (&[("user", 2, None)], true, &[1, 2]),
            (&[("client-id", 2, None)], false, &[0, 3]),
            (&[("user", 2, None), ("client-id", 1, None)], true, &[3]),
            (&[("ip", 2, None)], false, &[]),
        ] {
            let expected = expected.iter().map(|at| format!("{} p:5 c:7", all[*at]));
            let found = describe(&client, version, filter, strict).await;
            assert_eq!(found, Ok(expected.collect()), "{filter:?} {strict}");
        }
        let removals = vec![
            entry(
                "user",
                &[(PRODUCE, None), (FETCH, None), ("request_percentage", None)],
            ),
            entry("user=alice", &[(PRODUCE, None)]),
        ];
        assert_eq!(alter(&client, version, removals).await, [0; 2]);
        let left = describe(&client, version, &[("user", 2, None)], true).await;
        assert_eq!(left.unwrap(), ["user=alice c:7"]);
    }
}

#[tokio::test]
async fn invalid_filters_get_kafkas_codes() {
    let client = context(&FakeBroker::new());
    for (filter, code) in [
        (&[("", 2, None)][..], 42),
        (&[("group", 2, None)], 35),
        (&[("user", 0, None)], 42),
        (&[("user", 1, Some("a"))], 42),
        (&[("user", 2, Some("a"))], 42),
        (&[("user", 3, None)], 42),
        (&[("user", 1, None), ("user", 2, None)], 42),
        (&[("user", 1, None), ("ip", 2, None)], 42),
    ] {
        assert_eq!(
            describe(&client, 1, filter, false).await,
            Err(code),
            "{filter:?}"
        );
    }
}

#[tokio::test]
async fn an_invalid_entry_is_explained_changes_nothing_and_spares_the_others() {
    let client = context(&FakeBroker::new());
    let valid = (PRODUCE, Some(5.0));
    let with = |other| entry("user=a", &[valid, other]);
    for (invalid, reason) in [
        (entry("", &[valid]), "needs a user"),
        (entry("user=", &[valid]), "empty"),
        (entry("user=a user=b", &[valid]), "twice"),
        (entry("ip=127.0.0.1", &[valid]), "only to users"),
        (entry("ip=localhost", &[valid]), "not an IP address"),
        (entry("ip user", &[valid]), "no other part"),
        (with(("connection_creation_rate", Some(5.0))), "only to IP"),
        (with(("request_percentage", Some(0.0))), "above 0"),
        (with(valid), "twice"),
        (with(("speed", Some(5.0))), "\"speed\" is not supported"),
        (with((FETCH, Some(0.0))), "not 0.0"),
        (with((FETCH, Some(-1.0))), "not -1.0"),
        (with((FETCH, Some(1.5))), "not 1.5"),
        (with((FETCH, Some(1e30))), "not 1e30"),
        (with((FETCH, Some(f64::NAN))), "not NaN"),
    ] {
        let entries = vec![invalid, entry("user=b", &[valid])];
        let request = kp::AlterClientQuotasRequest::default().with_entries(entries);
        let [refused, accepted] = call_in(&client, 1, &request)
            .await
            .entries
            .try_into()
            .unwrap();
        assert_eq!((refused.error_code, accepted.error_code), (42, 0));
        let message = refused.error_message.unwrap();
        assert!(message.contains(reason), "{message}");
    }
    assert_eq!(
        alter(&client, 1, vec![entry("user=c", &[valid]); 2]).await,
        [42; 2]
    );
    let dry_run = kp::AlterClientQuotasRequest::default().with_validate_only(true);
    let dry_run = dry_run.with_entries(vec![entry("user=d", &[valid])]);
    assert_eq!(call_in(&client, 1, &dry_run).await.entries[0].error_code, 0);
    assert_eq!(
        describe(&client, 1, &[], false).await.unwrap(),
        ["user=b p:5"]
    );
}

#[tokio::test]
async fn a_cluster_that_cannot_store_quotas_fails_the_valid_entries() {
    let broker = FakeBroker::new();
    broker.fail(Some(BrokerError::UnsupportedVersion));
    let entries = ["user", "ip"].map(|entity| entry(entity, &[(FETCH, Some(1.0))]));
    assert_eq!(
        alter(&context(&broker), 1, entries.to_vec()).await,
        [35, 42]
    );
}

#[tokio::test]
async fn quotas_need_the_config_rights_on_the_cluster() {
    let alice = connect(&enforcing(&FakeBroker::new()), "alice");
    for (operation, described, altered) in [
        (Operation::Alter, Err(31), 31),
        (Operation::DescribeConfigs, Ok(Vec::new()), 31),
        (Operation::AlterConfigs, Ok(Vec::new()), 0),
    ] {
        add(&alice, Permission::Allow, operation, CLUSTER_RESOURCE).await;
        assert_eq!(describe(&alice, 1, &[], false).await, described);
        let entries = vec![entry("user", &[(FETCH, Some(1.0))])];
        assert_eq!(alter(&alice, 1, entries).await, [altered]);
    }
}

#[tokio::test]
async fn fractions_and_addresses_survive_a_snapshot_and_need_level_9() {
    use rivven_core_types::wire;

    use crate::security::{QuotaChange, SecurityCommand, SecurityState};

    let client = context(&FakeBroker::new());
    let connections = |rate| [("connection_creation_rate", Some(rate))];
    let entries = vec![
        entry("user", &[("request_percentage", Some(0.1))]),
        entry("ip", &connections(9.0)),
        entry("ip=::ffff:192.0.2.7", &connections(2.0)),
    ];
    assert_eq!(alter(&client, 1, entries).await, [0; 3]);
    assert_eq!(
        describe(&client, 1, &[], false).await.unwrap(),
        ["user r:0.1", "ip c:9", "ip=192.0.2.7 c:2"]
    );
    let (state, mut restored) = (client.broker.security(), SecurityState::default());
    for record in state.records() {
        let bytes = wire::encode(1, &record, 1_000).unwrap();
        restored
            .restore(wire::decode(1, &bytes, 1_000).unwrap())
            .unwrap();
    }
    assert_eq!(restored.hash(), state.hash());
    assert_eq!(
        [7, 8].map(|host| restored.quotas().connection_rate([192, 0, 2, host].into())),
        [Some(2), Some(9)]
    );
    for (entity, rates) in restored.quotas().iter() {
        let changes = rates
            .iter()
            .map(|(key, _)| QuotaChange::new(entity.clone(), key, None).unwrap());
        assert_eq!(SecurityCommand::AlterQuotas(changes.collect()).level(), 9);
    }
}
