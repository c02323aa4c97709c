//! Malformed requests cause an error. They never panic, and never allocate memory for a size that
//! they only declare.

use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;

use super::fake::{FakeBroker, context};
use super::handlers::{fetch, produce};
use crate::handlers;
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::reader::{DecodeError, MAX_ITEMS_PER_REQUEST, Reader};

fn decode(api: ApiKey, version: i16, rest: Bytes) -> Result<(), DecodeError> {
    let call = Call {
        api,
        version,
        correlation: 1,
    };
    let context = context(&FakeBroker::new());
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let mut reader = call.open(rest)?;
    let started = handlers::start(&context, call, &mut reader);
    runtime.unwrap().block_on(started).map(drop)
}

fn all() -> impl Iterator<Item = (ApiKey, i16)> {
    ApiKey::ALL
        .into_iter()
        .flat_map(|api| api.versions().map(move |version| (api, version)))
}

/// A null client id, no header tags, and then `body`.
fn framed(api: ApiKey, version: i16, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(-1);
    if api.is_flexible(version) {
        bytes.put_u8(0);
    }
    bytes.put_slice(body);
    bytes.freeze()
}

#[test]
fn array_counts_beyond_the_bytes_are_refused_before_anything_is_reserved() {
    for count in [0x7fff_ffff_i32, 100_000_000, 1_000_000, -2, i32::MIN] {
        for version in 0..=8 {
            let body = framed(ApiKey::Metadata, version, &count.to_be_bytes());
            assert!(decode(ApiKey::Metadata, version, body).is_err());
        }
    }
    for count in [
        [0xff, 0xff, 0xff, 0xff, 0x0f],
        [0xff; 5],
        [0xff, 0xff, 0xff, 0xff, 0x07],
    ] {
        for version in 9..=13 {
            let body = framed(ApiKey::Metadata, version, &count);
            assert!(decode(ApiKey::Metadata, version, body).is_err());
        }
    }
}

#[test]
fn arrays_are_bounded_by_their_maximum_even_if_the_bytes_are_there() {
    let mut body = BytesMut::new();
    body.put_i32(1_000_000);
    body.put_bytes(0, 2_000_000);
    let refused = decode(ApiKey::Metadata, 1, framed(ApiKey::Metadata, 1, &body));
    assert!(matches!(
        refused,
        Err(DecodeError::TooMany {
            count: 1_000_000,
            ..
        })
    ));
}

#[test]
fn nested_arrays_share_one_budget_of_items() {
    // Two inner arrays that are allowed alone, but not together with the first.
    let inner = MAX_ITEMS_PER_REQUEST / 2;
    let mut body = BytesMut::new();
    body.put_i32(2);
    for _ in 0..2 {
        body.put_i32(i32::try_from(inner).unwrap());
        body.put_bytes(0, inner);
    }
    let mut reader = Reader::new(body.freeze(), false);
    let read = reader.array("outer", 10, 4, |reader| {
        reader.array("inner", usize::MAX, 1, |reader| reader.i8("item"))
    });
    assert!(
        matches!(read, Err(DecodeError::TooMany { what: "inner", .. })),
        "{read:?}"
    );
}

#[test]
fn tagged_fields_are_skipped_and_bounded() {
    let read = |bytes: &[u8]| {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes), true);
        reader.skip_tags()
    };
    assert_eq!(read(&[1, 99, 2, 7, 7]), Ok(()));
    assert!(matches!(
        read(&[1, 99, 3, 7, 7]),
        Err(DecodeError::Truncated { .. })
    ));
    assert_eq!(read(&[&[100][..], &[0; 200]].concat()), Ok(()));
    assert!(matches!(
        read(&[0xff, 0xff, 0x7f]),
        Err(DecodeError::TooMany { .. })
    ));
    assert!(matches!(
        read(&[0xff; 6]),
        Err(DecodeError::BadVarint { .. })
    ));
}

#[test]
fn a_known_tag_must_be_read_to_its_end() {
    // Cluster id "a" in a field of three bytes.
    let body = [&[0u8; 21][..], &[1, 1, 1, 1, 0, 3, 2, b'a', 0]].concat();
    let whole = framed(ApiKey::Fetch, 15, &body);
    let mut short = body;
    short[26] = 2;
    short.truncate(29);
    let refused = decode(ApiKey::Fetch, 15, whole);
    assert!(
        matches!(refused, Err(DecodeError::BadTag { tag: 0, .. })),
        "{refused:?}"
    );
    assert_eq!(
        decode(ApiKey::Fetch, 15, framed(ApiKey::Fetch, 15, &short)),
        Ok(())
    );
}

#[test]
fn every_truncation_is_refused_and_trailing_bytes_are_ignored() {
    let cut_everywhere = |api: ApiKey, version: i16, frame: Bytes| {
        let rest = frame.slice(8..);
        assert_eq!(decode(api, version, rest.clone()), Ok(()));
        for length in 0..rest.len() {
            assert!(
                decode(api, version, rest.slice(..length)).is_err(),
                "{api:?} {version} {length}"
            );
        }
        let mut longer = BytesMut::from(rest.as_ref());
        longer.put_u8(0);
        assert_eq!(decode(api, version, longer.freeze()), Ok(()));
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let _guard = runtime.enter();
    for version in ApiKey::Produce.versions() {
        let frame = super::fake::encode(version, 1, &produce("v", -1));
        cut_everywhere(ApiKey::Produce, version, frame);
    }
    for version in ApiKey::Fetch.versions() {
        let frame = super::fake::encode(version, 1, &fetch(version, 0, 0));
        cut_everywhere(ApiKey::Fetch, version, frame);
    }
}

#[test]
fn a_client_id_need_not_be_utf8() {
    for (length, expected) in [(2_i16, 6), (i16::MAX, 32_766)] {
        let mut header = length.to_be_bytes().to_vec();
        header.resize(2 + usize::from(length.unsigned_abs()), 0xff);
        let mut reader = Reader::new(header.into(), false);
        reader.read_client_id().unwrap();
        let id = reader.client_id().unwrap();
        assert!(id.len() == expected && id.chars().all(|c| c == char::REPLACEMENT_CHARACTER));
    }
}

#[test]
fn strings_must_be_present() {
    let refused = decode(
        ApiKey::Metadata,
        1,
        framed(ApiKey::Metadata, 1, &[0, 0, 0, 1, 0xff, 0xff]),
    );
    assert!(matches!(refused, Err(DecodeError::Null { .. })));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn arbitrary_bytes_never_panic_a_decoder(
        body in prop::collection::vec(any::<u8>(), 0..600),
    ) {
        for (api, version) in all() {
            let _either = decode(api, version, Bytes::from(body.clone()));
            let _either = decode(api, version, framed(api, version, &body));
        }
    }

    /// Small numbers give counts and lengths that fit the input, so that decoding gets further.
    #[test]
    fn small_bytes_never_panic_a_decoder(
        body in prop::collection::vec(prop_oneof![Just(0u8), Just(0), Just(1), Just(2), 0u8..6], 0..300),
    ) {
        for (api, version) in all() {
            let _either = decode(api, version, framed(api, version, &body));
        }
    }
}

#[tokio::test]
async fn a_long_list_is_served_or_refused_with_a_code() {
    use kafka_protocol::messages as kp;

    use super::fake::call;
    use super::handlers::text;

    let topic = |n: i32| {
        kp::metadata_request::MetadataRequestTopic::default()
            .with_name(Some(text(&n.to_string()).into()))
    };
    let request =
        kp::MetadataRequest::default().with_topics(Some((0..10_001).map(topic).collect()));
    assert_eq!(
        call(
            &FakeBroker::new(),
            9,
            &request.with_allow_auto_topic_creation(false)
        )
        .await
        .topics
        .len(),
        10_001
    );
    let join = kp::JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_protocols(vec![Default::default(); 65]);
    assert_eq!(call(&FakeBroker::new(), 9, &join).await.error_code, 42);
}
