//! The commands of metadata level 5.

use rivven_core_types::test_util::SeededEntropy;

use super::levels::{formed, raise, upgrade};
use super::support::{Cluster, b};
use crate::security::QuotaKey::{ConsumerByteRate, ProducerByteRate};
use crate::security::ScramMechanism::{Sha256, Sha512};
use crate::security::SecurityCommand::{AlterQuotas, CreateAcls, DeleteAcls};
use crate::security::{
    Acl, AclFilter, Endpoint, MAX_CHANGES, MAX_ENDPOINTS, MAX_FILTERS, QuotaChange, QuotaEntity,
    QuotaName, ResourceType, ScramCredential, ScramMechanism, SecurityCommand, SecurityError,
    SecurityRequest, SecurityResult,
};
use crate::{Command, CommandResult, LevelRange, Rejection, snapshot};

/// Parses a topic's ACL such as `Allow User:a * Read Prefixed orders`.
fn acl(text: &str) -> Acl {
    let words: Vec<_> = text.split(' ').collect();
    let (permission, principal) = (words[0].parse().unwrap(), words[1].parse().unwrap());
    let (operation, pattern) = (words[3].parse().unwrap(), words[4].parse().unwrap());
    Acl::new(
        ResourceType::Topic,
        words[5],
        pattern,
        principal,
        words[2],
        operation,
        permission,
    )
    .unwrap()
}

fn at_level(level: u16) -> Cluster {
    let mut c = formed(1, 5);
    c.ok(&upgrade(1, 1, 1, 5));
    c.ok(&raise(1, level));
    c
}

/// A request with an id that the cluster has not seen.
pub(super) fn request(c: &Cluster, command: SecurityCommand) -> Command {
    Command::Security(SecurityRequest::new(command, &SeededEntropy::new(c.index)))
}

fn change(c: &mut Cluster, command: SecurityCommand) -> Result<SecurityResult, SecurityError> {
    match c.run(&request(c, command)) {
        CommandResult::Security(result) => Ok(result),
        CommandResult::Rejected(Rejection::Security(error)) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn credential(mechanism: ScramMechanism, byte: u8) -> ScramCredential {
    let key = vec![byte; mechanism.key_bytes()];
    ScramCredential::new(mechanism, &[byte; 16], 4_096, &key, &key).unwrap()
}

fn alter(set: &[(ScramMechanism, u8)], delete: &[ScramMechanism]) -> SecurityCommand {
    SecurityCommand::AlterUser {
        name: "admin".into(),
        set: set.iter().map(|(m, byte)| credential(*m, *byte)).collect(),
        delete: delete.to_vec(),
    }
}

fn bootstrap(byte: u8) -> SecurityCommand {
    SecurityCommand::Bootstrap {
        name: "admin".into(),
        credentials: vec![credential(Sha256, byte)],
    }
}

fn endpoints(c: &Cluster, broker: i32, names: &[&str]) -> SecurityCommand {
    let endpoint = |name: &&str| Endpoint::new(name, "host:9094".parse().unwrap()).unwrap();
    SecurityCommand::SetEndpoints {
        broker: b(broker),
        node_epoch: c.epoch(broker),
        endpoints: names.iter().map(endpoint).collect(),
    }
}

fn quota(user: QuotaName, client_id: QuotaName, rate: Option<u64>) -> QuotaChange {
    let entity = QuotaEntity::new(user, client_id).unwrap();
    QuotaChange::new(entity, ProducerByteRate, rate).unwrap()
}

/// One command of each kind. Applied in order, they leave a record of each kind.
pub(super) fn samples(c: &Cluster, broker: i32) -> [SecurityCommand; 6] {
    let allow = acl("Allow User:a * Read Prefixed orders");
    let deny = acl("Deny User:* 10.0.0.1 All Literal *");
    let user = QuotaName::Named("a".into());
    [
        bootstrap(201),
        CreateAcls(vec![allow, deny.clone()]),
        DeleteAcls(vec![(&deny).into()]),
        alter(&[(Sha512, 201)], &[Sha256]),
        AlterQuotas(vec![quota(user, QuotaName::Default, Some(1_024))]),
        endpoints(c, broker, &["inside", "outside"]),
    ]
}

fn filled() -> Cluster {
    let mut c = at_level(5);
    for command in samples(&c, 1) {
        change(&mut c, command).unwrap();
    }
    c
}

/// The cluster after a restart from its snapshot.
fn restarted(c: &Cluster) -> crate::ClusterState {
    let image = c.image();
    snapshot::read(&mut image.as_slice(), LevelRange::SUPPORTED).unwrap()
}

/// The byte from which the admin's SCRAM-SHA-256 credential was made.
fn password(c: &Cluster) -> Option<u8> {
    let user = c.state().security().user("admin")?;
    Some(user.credential(Sha256)?.salt()[0])
}

#[test]
fn every_security_command_needs_level_5() {
    let mut c = at_level(4);
    for command in samples(&c, 1) {
        let refusal = c.refused(&request(&c, command));
        assert!(matches!(refusal, Rejection::LevelTooLow { .. }));
    }
}

#[test]
fn a_repeated_request_does_not_undo_a_later_one() {
    let mut c = at_level(5);
    let create = request(&c, CreateAcls(vec![acl("Allow User:a * All Literal *")]));
    c.ok(&create);
    change(&mut c, DeleteAcls(vec![AclFilter::default()])).unwrap();
    let repeated = CommandResult::Security(SecurityResult::Repeated);
    assert_eq!(c.ok(&create), repeated);
    assert!(c.state().security().acls().is_empty());
    let mut state = restarted(&c);
    let index = rivven_core_types::LogIndex::new(99);
    assert_eq!(crate::apply::apply(&mut state, index, create), Ok(repeated));
}

#[test]
fn the_remembered_requests_are_bounded() {
    let mut c = at_level(5);
    for _ in 0..1_100 {
        change(&mut c, CreateAcls(Vec::new())).unwrap();
    }
    let decoy_seed = 1;
    assert_eq!(
        restarted(&c).security().records().count(),
        1_024 + decoy_seed
    );
}

#[test]
fn a_deletion_lists_what_each_filter_selected() {
    let mut c = at_level(5);
    let [x, y, z] = ["x", "y", "z"].map(|t| acl(&format!("Allow User:a * Read Literal {t}")));
    change(&mut c, CreateAcls(vec![x.clone(), y.clone(), x.clone()])).unwrap();
    let filters = vec![(&y).into(), (&z).into(), AclFilter::default()];
    let deleted = SecurityResult::AclsDeleted(vec![vec![y.clone()], vec![], vec![x, y]]);
    assert_eq!(change(&mut c, DeleteAcls(filters)), Ok(deleted));
}

#[test]
fn a_user_keeps_its_id_until_its_last_credential_is_deleted() {
    let mut c = at_level(5);
    let mut id_after = |command| {
        change(&mut c, command).unwrap();
        c.state().security().user("admin").map(|user| user.id())
    };
    let first = id_after(alter(&[(Sha256, 1)], &[])).unwrap();
    assert_eq!(id_after(alter(&[(Sha512, 2)], &[Sha256])), Some(first));
    assert_eq!(id_after(alter(&[], &[Sha512])), None);
    assert_ne!(id_after(alter(&[(Sha256, 1)], &[])).unwrap(), first);
}

#[test]
fn an_invalid_change_of_a_user_changes_nothing() {
    let mut c = at_level(5);
    let missing = change(&mut c, alter(&[(Sha256, 1)], &[Sha512]));
    assert!(matches!(
        missing,
        Err(SecurityError::UnknownCredential { .. })
    ));
    let twice = change(&mut c, alter(&[(Sha256, 1)], &[Sha256]));
    assert!(matches!(
        twice,
        Err(SecurityError::DuplicateCredential { .. })
    ));
    assert_eq!(password(&c), None);
    let is_valid = |salt: &[u8], iterations, key: &[u8]| {
        ScramCredential::new(Sha256, salt, iterations, key, &[0; 32]).is_ok()
    };
    let counts = [4_095, 4_096, 16_384, 16_385].map(|count| is_valid(b"s", count, &[0; 32]));
    assert_eq!(counts, [false, true, true, false]);
    assert!(!is_valid(b"", 4_096, &[0; 32]) && !is_valid(b"s", 4_096, &[0; 64]));
}

#[test]
fn a_bootstrap_credential_is_applied_once() {
    let mut c = at_level(5);
    let mut password_after = |command| {
        change(&mut c, command).unwrap();
        password(&c)
    };
    assert_eq!(password_after(bootstrap(1)), Some(1));
    assert_eq!(password_after(alter(&[(Sha256, 2)], &[])), Some(2));
    assert_eq!(password_after(bootstrap(1)), Some(2));
    assert_eq!(password_after(alter(&[], &[Sha256])), None);
    assert_eq!(password_after(bootstrap(1)), None);
    assert_eq!(password_after(bootstrap(3)), Some(3));
    assert_eq!(password_after(bootstrap(1)), Some(3));
    let other_mechanism = SecurityCommand::Bootstrap {
        name: "admin".into(),
        credentials: vec![credential(Sha512, 4)],
    };
    assert_eq!(password_after(other_mechanism), None);
}

#[test]
fn quotas_apply_in_kafkas_order() {
    use QuotaName::{Absent, Default, Named};
    let (user, client) = (|| Named("u".into()), || Named("c".into()));
    let order = [
        (user(), client()),
        (user(), Default),
        (user(), Absent),
        (Default, client()),
        (Default, Default),
        (Default, Absent),
        (Absent, client()),
        (Absent, Default),
    ];
    let mut c = at_level(5);
    let all = (1..).zip(order.clone());
    let all = all.map(|(rate, (user, client))| quota(user, client, Some(rate)));
    change(&mut c, AlterQuotas(all.collect())).unwrap();
    let quotas = c.state().security().quotas();
    assert_eq!(quotas.lookup("v", "d", ProducerByteRate).unwrap().1, 5);
    assert_eq!(quotas.lookup("u", "c", ConsumerByteRate), None);
    for (rate, (user, client)) in (1..).zip(order) {
        let (removal, state) = (quota(user, client, None), restarted(&c));
        let found = state.security().quotas().lookup("u", "c", ProducerByteRate);
        assert_eq!(found, Some((removal.entity(), rate)));
        change(&mut c, AlterQuotas(vec![removal])).unwrap();
    }
    assert!(c.state().security().quotas().is_empty());
    assert!(QuotaEntity::new(Absent, Absent).is_err());
    let entity = QuotaEntity::new(Default, Absent).unwrap();
    assert!(QuotaChange::new(entity, ProducerByteRate, Some(0)).is_err());
}

#[test]
fn endpoints_are_replaced_and_leave_with_their_broker() {
    let mut c = filled();
    let outdated = request(&c, endpoints(&c, 1, &["old"]));
    c.ok(&upgrade(1, 1, 1, 5));
    assert!(matches!(
        c.refused(&outdated),
        Rejection::StaleNodeEpoch { .. }
    ));
    assert!(c.state().security().endpoint(b(1), "inside").is_some());
    assert!(!c.state().security().uses_client_addr(b(1), "default"));
    c.ok(&request(&c, endpoints(&c, 1, &["new"])));
    assert!(c.state().security().endpoint(b(1), "inside").is_none());
    c.refused(&request(&c, endpoints(&c, 1, &["same", "same"])));
    c.ok(&Command::RemoveBroker {
        broker: b(1),
        node_epoch: c.epoch(1),
        accept_loss: false,
    });
    c.refused(&request(&c, endpoints(&c, 1, &["late"])));
    assert_eq!(restarted(&c).security().endpoints(b(1)), []);
}

#[test]
fn a_command_above_a_limit_changes_nothing() {
    let mut c = at_level(5);
    let numbered = |n| acl(&format!("Allow User:a * Read Literal {n}"));
    change(&mut c, CreateAcls((0..11).map(numbered).collect())).unwrap();
    for command in [
        CreateAcls(vec![numbered(11); MAX_CHANGES + 1]),
        DeleteAcls(vec![(&numbered(0)).into(); MAX_FILTERS + 1]),
        // These select 11,000 ACLs in all.
        DeleteAcls(vec![AclFilter::default(); MAX_FILTERS]),
        endpoints(&c, 1, &["a"; MAX_ENDPOINTS + 1]),
    ] {
        let refusal = change(&mut c, command);
        assert!(matches!(refusal, Err(SecurityError::LimitExceeded { .. })));
    }
}

#[test]
fn a_snapshot_holds_all_security_metadata() {
    let c = filled();
    let restored = restarted(&c);
    let (old, new) = (c.state().security(), restored.security());
    assert!(new.acls().iter().eq(old.acls().iter()) && new.acls().len() == 1);
    assert!(new.users().eq(old.users()) && new.user_count() == 1);
    assert!(new.quotas().iter().eq(old.quotas().iter()) && new.quotas().len() == 1);
    assert_eq!(new.endpoints(b(1)), old.endpoints(b(1)));
    assert!(new.decoy_seed() == old.decoy_seed() && *new.decoy_seed() != [0; 32]);
    assert!(new.is_bootstrapped("admin", &credential(Sha256, 201)));
}

#[test]
fn debug_output_shows_no_secret() {
    let c = filled();
    let security = c.state().security();
    let commands = c.history.iter().map(|e| Command::decode(&e.command));
    let (commands, user) = (commands.collect::<Vec<_>>(), security.user("admin"));
    let text = format!("{commands:?} {:?} {user:?}", c.state());
    assert!(text.contains("Bootstrap") && text.contains("4096"));
    let seed = format!("{:?}", security.decoy_seed());
    assert!(
        !text.contains("201, 201") && !text.contains(&seed),
        "{text}"
    );
}
