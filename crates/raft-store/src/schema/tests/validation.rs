//! Types with fields that reject the tracer's placeholders.
#![expect(dead_code, reason = "only the types' shapes are used")]

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::path::Path;
use std::time::Duration;

use rivven_core_types::Vfs as _;
use rivven_core_types::test_util::MemVfs;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::schema::shape::Shapes;
use crate::schema::stored::{self, Schema};

macro_rules! validated {
    ($name:ident, $from:literal, $raw:ty, $is_valid:expr) => {
        #[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
        #[serde(try_from = $from)]
        struct $name;

        impl TryFrom<$raw> for $name {
            type Error = &'static str;
            fn try_from(raw: $raw) -> Result<Self, Self::Error> {
                let is_valid: fn($raw) -> bool = $is_valid;
                is_valid(raw).then_some(Self).ok_or("invalid")
            }
        }
    };
}

validated!(Host, "String", String, |text| text.contains(':'));
validated!(Url, "String", String, |text| text.starts_with("https://"));
validated!(Port, "u16", u16, |port| port >= 1024);
validated!(Span, "(u64, u64)", (u64, u64), |(from, to)| from < to);
validated!(Hosts, "Vec<Host>", Vec<Host>, |hosts| hosts.len() > 1);
validated!(Account, "String", String, |text| text.starts_with("acct-"));

#[derive(Deserialize)]
enum Before {
    Allow,
    Deny,
}

#[derive(Deserialize)]
enum After {
    Audit,
    Allow,
    Deny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Named<A, B> {
    first: A,
    second: B,
}

#[derive(Deserialize)]
struct Aliased<T> {
    #[serde(alias = "owner")]
    account: Account,
    rule: T,
}

#[derive(Deserialize)]
enum Variants<T> {
    Account(Account),
    Tuple(Url, T),
}

#[derive(Deserialize)]
enum Fields<T> {
    Nothing,
    Set { from: Account, to: Account, rule: T },
}

#[derive(Deserialize)]
enum Expression {
    Sum(Box<Self>, Box<Self>),
    Product(Box<Self>, Box<Self>),
    Number(u64),
}

#[derive(Deserialize)]
#[serde(transparent)]
struct Tree(Vec<Self>);

fn complete<T: DeserializeOwned>() -> Shapes {
    let (shapes, missed) = Shapes::trace::<T>();
    assert_eq!(missed, [""; 0], "{}", std::any::type_name::<T>());
    assert_eq!(shapes.unsupported(), None);
    shapes
}

#[test]
fn a_change_behind_a_validating_field_is_a_conflict() {
    macro_rules! check {
        ($($around:ty;)*) => {$({
            type Around<T> = $around;
            let conflict = complete::<Around<After>>().conflict(&complete::<Around<Before>>());
            let conflict = conflict.expect(stringify!($around));
            assert!(conflict.contains("Allow in"), "{conflict}");
        })*};
    }
    check! {
        (Host, T);
        (Host, Url, Port, Span, Hosts, NonZeroU8, Duration, T);
        Named<Account, T>;
        Named<Named<Account, Account>, Named<Account, Option<T>>>;
        Aliased<T>;
        Variants<T>;
        Fields<T>;
        BTreeMap<Account, T>;
        BTreeMap<(Url, Port), Vec<(Span, T)>>;
        (Vec<Account>, Option<Account>, BTreeMap<Account, u8>, Variants<u8>, T);
        (Expression, Tree, T);
        Result<Result<Result<u8, T>, u8>, u8>;
    }
}

#[test]
fn a_place_that_cannot_be_reached_is_named() {
    let missed = Shapes::trace::<Named<(Account, Before), Vec<(Account, Before)>>>().1;
    assert_eq!(missed.len(), 2, "{missed:?}");
    assert!(missed[0].ends_with(".first.1"), "{missed:?}");
    assert!(missed[1].ends_with(".second[].1"), "{missed:?}");
}

#[test]
fn a_schema_file_with_truncated_shapes_opens_and_its_gaps_are_named() {
    let now = Schema::of::<BTreeMap<Host, Before>, Named<Host, Before>>(1, 1);
    let mut released = Schema::of::<BTreeMap<Host, Before>, Named<Host, Before>>(1, 1);
    (released.state.1.0).retain(|path, _| !path.starts_with(&[0, 1]));
    (released.command.1.0).retain(|path, _| !path.starts_with(&[1]));
    let (vfs, path) = (MemVfs::new(), Path::new("/raft/schema-0"));
    vfs.create_dir_all("/raft".as_ref()).unwrap();
    stored::write(&vfs, path, &released).unwrap();
    assert_eq!(now.check(&vfs, path).unwrap().as_ref(), Some(&released));
    assert_eq!(now.state.1.unrecorded(&released.state.1).len(), 1);
    let gaps = now.command.1.unrecorded(&released.command.1);
    assert!(matches!(&gaps[..], [gap] if gap.ends_with(".second")));
    assert_eq!(now.command.1.unrecorded(&now.command.1), [""; 0]);
}
