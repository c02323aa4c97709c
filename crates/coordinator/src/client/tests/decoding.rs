use std::io::Write as _;

use bytes::Bytes;
use rivven_core_types::{Offset, RecordBatch};

use super::{orders, plain_batch, rewritten, values};
use crate::client::fetch;
use crate::client::messages::{FetchReply, FetchedSlice, MAX_FETCH_PARTITIONS, Refusal};
use crate::{ClientError, Record, peers};

fn decode(batch: &RecordBatch) -> Result<Vec<Record>, ClientError> {
    let decoded = fetch::decode(&orders(), 0, Offset::ZERO, batch.bytes().clone(), &mut 1);
    Ok(decoded?.0)
}

#[test]
fn every_codec_of_kafka_clients_is_read_and_corruption_is_an_error() {
    let batch = plain_batch("a value");
    let plain = batch.payload();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(plain).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(plain).unwrap();
    let snappy = |block| snap::raw::Encoder::new().compress_vec(block).unwrap();
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for block in plain.chunks(8).map(snappy) {
        xerial.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
        xerial.extend(block);
    }
    let payloads = [
        (1, gzip.finish().unwrap()),
        (2, snappy(plain)),
        (2, xerial),
        (3, lz4.finish().unwrap()),
        (4, zstd::encode_all(plain, 1).unwrap()),
    ];
    for (codec, payload) in payloads {
        let records = decode(&rewritten(&batch, codec, &payload)).unwrap();
        assert_eq!(values(&records), ["a value"], "codec {codec}");
        let torn = decode(&rewritten(&batch, codec, &payload[..payload.len() / 2]));
        assert!(matches!(torn, Err(ClientError::UnreadableBatch { .. })));
    }
    // A Snappy block that claims to hold 256 MiB.
    let huge = decode(&rewritten(&batch, 2, &[0x80, 0x80, 0x80, 0x80, 0x01]));
    assert!(huge.unwrap_err().to_string().contains("not valid snappy"));
}

#[test]
fn record_headers_are_decoded() {
    // Length, attributes, two deltas, a null key, a value, then two headers: h=x and n=null.
    let record = b"\x1c\0\0\0\x01\x02v\x04\x02h\x02x\x02n\x01";
    let records = decode(&rewritten(&plain_batch("v"), 0, record)).unwrap();
    let expected = [("h".into(), Some("x".into())), ("n".into(), None)];
    assert_eq!(records[0].headers, expected);
}

#[test]
fn a_fetch_response_fits_into_a_message_and_must_match_its_request() {
    let refusal = Refusal::retry("\u{e9}".repeat(500));
    let worst: FetchReply = vec![Err(refusal); MAX_FETCH_PARTITIONS];
    peers::encode(&worst).unwrap();

    let reply = vec![Ok(FetchedSlice {
        log_start: Offset::ZERO,
        high_watermark: Offset::ZERO,
        length: 3,
    })];
    let split = |body, count| fetch::split(reply.clone(), Bytes::from_static(body), count);
    assert!(split(b"abc", 1).is_some());
    assert!(split(b"ab", 1).is_none() && split(b"abcd", 1).is_none() && split(b"abc", 2).is_none());
}
