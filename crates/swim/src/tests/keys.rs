//! Which keys a ring holds, and for how long.

use super::outgoing::among;
use super::peer::{SECRET, at};
use crate::wire::codec::Reader;
use crate::wire::keyring::{KeyIds, Keyring};
use crate::wire::profile::MemberId;
use crate::{ClusterTag, SharedSecret, SwimEncryption};

fn secrets(numbers: &[u8]) -> SharedSecret {
    let first = SharedSecret::new([numbers[0]; 16]).unwrap();
    numbers[1..]
        .iter()
        .fold(first, |all, n| all.with_previous([*n; 16]).unwrap())
}

fn ring(numbers: &[u8]) -> Keyring {
    Keyring::new(
        &secrets(numbers),
        ClusterTag::default(),
        SwimEncryption::Off,
    )
    .unwrap()
}

fn opens(receiver: &Keyring, secret: u8) -> bool {
    let sender = ring(&[secret]);
    let tag = sender.tag(sender.primary(), b"x", MemberId(1)).unwrap();
    receiver.verify(sender.primary(), b"x", MemberId(1), &tag)
}

#[test]
fn a_key_that_is_removed_or_replaced_opens_for_ten_seconds_more() {
    let (mut removed, mut replaced) = (ring(&[1, 2]), ring(&[1, 2]));
    removed
        .remove(ring(&[2]).primary(), at(1_000).into())
        .unwrap();
    replaced.replace(&secrets(&[1]), at(1_000).into()).unwrap();
    for mut held in [removed, replaced] {
        assert_eq!(held.ids(), ring(&[1]).ids());
        held.expire(at(10_999).into());
        assert!(opens(&held, 2));
        held.expire(at(11_000).into());
        assert!(opens(&held, 1) && !opens(&held, 2));
    }
}

#[test]
fn at_most_eight_keys_are_installed_and_advertised() {
    let eight = secrets(&[1, 2, 3, 4, 5, 6, 7, 8]);
    let mut held = ring(&[9]);
    held.replace(&eight, at(0).into()).unwrap();
    assert!(opens(&held, 8) && !opens(&held, 9));
    assert!(eight.with_previous([9; 16]).is_err());
    let mut bytes = Vec::new();
    held.ids().put(&mut bytes);
    assert_eq!(KeyIds::read(&mut Reader(&bytes)), Ok(held.ids()));
    assert!(KeyIds::read(&mut Reader(&[9; 10])).is_err());
}

#[test]
fn the_same_secret_given_twice_is_one_key() {
    assert_eq!(ring(&[1, 1]).ids(), ring(&[1]).ids());
}

#[test]
fn members_that_lack_the_preferred_key_are_counted() {
    let mut detector = among(2);
    assert_eq!(detector.members_without_primary_key(), 0);
    let rotated = secrets(&[1]).with_previous(SECRET).unwrap();
    detector
        .replace_secrets(at(0), &rotated, &mut Vec::new())
        .unwrap();
    assert_eq!(detector.members_without_primary_key(), 2);
}
