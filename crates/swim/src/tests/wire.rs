//! The edges of the wire format.

use rivven_core_types::{Address, NodeInfo};

use super::outgoing::{handle, zeros};
use super::peer::{at, config, detector, dropped, endpoint, info, name};
use crate::config::fnv1a;
use crate::wire::codec::Reader;
use crate::wire::envelope::{Binding, Envelope};
use crate::wire::keyring::KeyIds;
use crate::wire::message::{GossipItem, MAX_ACCUSERS};
use crate::wire::profile::{MAX_PROFILE_BYTES, MemberId, Profile};
use crate::{
    Destination, DropReason, Input, MAX_METADATA_BYTES, MAX_SWIM_DATAGRAM_BYTES, MemberState,
    SwimConfig,
};

use DropReason::{ForeignCluster, Malformed, Unauthenticated};

/// Builds a datagram from node 1 to node 0 with these boot ids, and edits it before it is tagged.
fn tagged(config: &SwimConfig, from: u64, to: u64, change: impl Fn(&mut Vec<u8>)) -> Vec<u8> {
    let mut envelope = Envelope::new(config, endpoint(1, from)).unwrap();
    let binding = Binding {
        receiver: Some(endpoint(0, to)),
        key: envelope.key_for(envelope.keys()),
        encrypted: false,
    };
    let mut bytes = envelope.begin(&binding);
    change(&mut bytes);
    envelope.finish(bytes, &binding).to_vec()
}

fn refusal(config: &SwimConfig, datagram: &[u8]) -> Option<DropReason> {
    Envelope::new(config, endpoint(0, 7))
        .unwrap()
        .open(datagram)
        .err()
}

fn profile(info: NodeInfo, boot_id: u64, metadata: usize) -> Option<Vec<u8>> {
    let profile = Profile::new(info, boot_id, 0, KeyIds::default(), zeros(metadata));
    profile.ok().map(|profile| profile.encoded().to_vec())
}

#[test]
fn a_varint_that_is_padded_or_overflows_is_malformed() {
    assert_eq!(Reader(&[0x81, 0]).varint(), Err(Malformed));
    let mut too_great = [0xff; 10];
    too_great[9] = 2;
    assert_eq!(Reader(&too_great).varint(), Err(Malformed));
}

#[test]
fn the_length_of_a_datagram_is_checked_before_its_cluster() {
    let most = MAX_SWIM_DATAGRAM_BYTES;
    for (length, reason) in [
        (14, Malformed),
        (15, ForeignCluster),
        (most, ForeignCluster),
        (most + 1, Malformed),
    ] {
        assert_eq!(refusal(&config(7), &vec![2; length]), Some(reason));
    }
}

#[test]
fn a_datagram_that_claims_the_other_kind_of_security_is_refused_although_its_tag_holds() {
    for config in [config(7), SwimConfig::default()] {
        let datagram = tagged(&config, 1, 7, |bytes| bytes[1] ^= 1);
        assert_eq!(refusal(&config, &datagram), Some(Unauthenticated));
    }
}

#[test]
fn boot_id_zero_is_rejected() {
    for (from, to, reason) in [
        (1, 7, None),
        (0, 7, Some(Malformed)),
        (1, 0, Some(Malformed)),
    ] {
        assert_eq!(
            refusal(&config(7), &tagged(&config(7), from, to, |_| {})),
            reason
        );
    }
    assert_eq!(
        Profile::decode(&profile(info(1), 0, 0).unwrap()).err(),
        Some(Malformed)
    );
}

#[test]
fn the_checksum_is_the_folded_fnv_of_datagram_and_receiver() {
    let datagram = tagged(&SwimConfig::default(), 1, 7, |_| {});
    let (signed, sum) = datagram.split_last_chunk::<4>().unwrap();
    let hash = fnv1a(&[signed, &endpoint(0, 7).id.0.to_be_bytes()].concat());
    assert_eq!(sum[..], (hash ^ (hash >> 32)).to_be_bytes()[4..]);
}

#[test]
fn a_suspicion_travels_with_all_its_accusers() {
    let detector = detector();
    let mut update = detector.members.local().update(false);
    update.state = MemberState::Suspect;
    for id in (1..).take(MAX_ACCUSERS) {
        update.accusers.add(MemberId(id));
    }
    let mut bytes = Vec::new();
    update.put(&mut bytes);
    let read = GossipItem::read(&mut Reader(&bytes)).unwrap();
    assert!(matches!(read, Some(GossipItem::Member(read)) if read.accusers == update.accusers));
}

#[test]
fn the_longest_metadata_can_be_set_and_read() {
    let (mut detector, metadata) = (detector(), zeros(MAX_METADATA_BYTES));
    let out = handle(&mut detector, at(0), Input::SetMetadata(metadata.clone()));
    assert_eq!(dropped(&out), None);
    assert_eq!(
        Profile::decode(detector.members.local().profile().encoded())
            .unwrap()
            .metadata,
        metadata
    );
}

#[test]
fn the_longest_profile_can_be_made_and_read() {
    let address = Address::new("h".repeat(240), 1).unwrap();
    let mut info = NodeInfo::new(name(1), address.clone(), address);
    info.rack = Some(rivven_core_types::RackId::new("r".repeat(128)).unwrap());
    let room = MAX_PROFILE_BYTES - profile(info.clone(), 1, 0).unwrap().len();
    let longest = profile(info.clone(), 1, room).unwrap();
    assert_eq!(Profile::skip(&mut Reader(&longest)), Ok(&longest[..]));
    assert_eq!(profile(info, 1, room + 1), None);
}

#[test]
fn an_ip_address_travels_as_octets_only_if_it_comes_back_as_written() {
    let length = |host| {
        let mut info = info(1);
        info.cluster_addr = Address::new(host, 1).unwrap();
        let bytes = profile(info.clone(), 1, 0).unwrap();
        assert_eq!(*Profile::decode(&bytes).unwrap().info, info);
        bytes.len()
    };
    // A text takes one more byte, for its length.
    let rest = length("h") - 2;
    assert_eq!(
        ["10.0.0.1", "::1", "0::1"].map(|host| length(host) - rest),
        [4, 16, 5]
    );
}

#[test]
fn a_destination_prints_as_its_address() {
    for text in ["10.0.0.1:1", "node-1:1"] {
        let address: Address = text.parse().unwrap();
        assert_eq!(Destination::from(&address).to_string(), text);
    }
}
