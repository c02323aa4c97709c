//! Compressed batches as clients write them. They are validated, and stored unchanged.

use std::io::Write as _;

use bytes::Bytes;
use rivven_coordinator::codecs::{CompressionError, decompress};
use rivven_core_types::{BatchBuilder, RecordBatch};

use super::fake::{FakeBroker, TOPIC, call};
use super::handlers::{fetch, produce_to, with_crc};
use crate::handlers::produce::validation::{
    MAX_DECOMPRESSED_BYTES, MAX_DECOMPRESSED_REQUEST_BYTES,
};
use crate::protocol::api::ApiKey;

const GZIP: u16 = 1;
const SNAPPY: u16 = 2;
const LZ4: u16 = 3;
const ZSTD: u16 = 4;

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

/// One block, as librdkafka writes it.
fn snappy(plain: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(plain).unwrap()
}

/// Blocks in xerial's framing, as the Java clients write them.
fn xerial(plain: &[u8]) -> Vec<u8> {
    let mut stream = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for block in plain.chunks(100).map(snappy) {
        stream.extend_from_slice(&u32::try_from(block.len()).unwrap().to_be_bytes());
        stream.extend_from_slice(&block);
    }
    stream
}

fn lz4(plain: &[u8]) -> Vec<u8> {
    let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn zstd(plain: &[u8]) -> Vec<u8> {
    zstd::stream::encode_all(plain, 3).unwrap()
}

fn many() -> RecordBatch {
    let batch = (0..100u8).fold(BatchBuilder::new(1_000), |batch, n| {
        batch.record(1_000 + i64::from(n), Some(&[n]), Some(b"a value, again"))
    });
    batch.build().unwrap()
}

/// The batch with another payload, and with attributes that name `codec`.
fn with_payload(batch: &RecordBatch, codec: u16, payload: &[u8]) -> Bytes {
    let header = batch.bytes().len() - batch.payload().len();
    let mut bytes = batch.bytes()[..header].to_vec();
    bytes.extend_from_slice(payload);
    let length = i32::try_from(bytes.len() - 12).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[21..23].copy_from_slice(&codec.to_be_bytes());
    with_crc(bytes)
}

fn plain_of(codec: u16, payload: &[u8]) -> Result<Vec<u8>, CompressionError> {
    let bytes = with_payload(&many(), codec, payload);
    let batch = RecordBatch::split_from(&mut { bytes }).unwrap();
    decompress(
        batch.header().compression(),
        payload,
        MAX_DECOMPRESSED_BYTES,
    )
}

async fn code(version: i16, records: Bytes) -> i16 {
    let request = produce_to(TOPIC, 0, records, -1);
    let response = call(&FakeBroker::new(), version, &request).await;
    response.responses[0].partition_responses[0].error_code
}

#[tokio::test]
async fn batches_of_every_codec_are_served_as_they_came() {
    let batch = many();
    let plain = batch.payload();
    for (codec, payload) in [
        (GZIP, gzip(plain)),
        (SNAPPY, snappy(plain)),
        (SNAPPY, xerial(plain)),
        (LZ4, lz4(plain)),
        (ZSTD, zstd(plain)),
    ] {
        assert_eq!(plain_of(codec, &payload).as_deref(), Ok(plain));
        let broker = FakeBroker::new();
        let records = with_payload(&batch, codec, &payload);
        let produced = call(&broker, 9, &produce_to(TOPIC, 0, records.clone(), -1)).await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
        let fetched = call(&broker, 12, &fetch(12, 0, 0)).await;
        let served = fetched.responses[0].partitions[0].records.clone().unwrap();
        // The broker sets the base offset and the leader epoch. All other bytes are the client's.
        assert_eq!(served[16..], records[16..]);
    }
}

#[tokio::test]
async fn forms_that_some_clients_cannot_read_are_refused_but_stored_ones_stay_readable() {
    let batch = many();
    let plain = batch.payload();
    let (first, second) = plain.split_at(plain.len() / 2);
    let block = lz4_flex::block::compress(plain);
    let length = u32::try_from(block.len()).unwrap().to_le_bytes();
    let legacy_frame = [b"\x02\x21\x4c\x18", &length[..], &block, &[0; 4]].concat();
    let mut ends_in_empty_block = lz4(plain);
    *ends_in_empty_block.last_mut().unwrap() = 0x80;
    for (codec, payload) in [
        (GZIP, [gzip(first), gzip(second)].concat()),
        (GZIP, [gzip(&[]), gzip(plain)].concat()),
        (LZ4, legacy_frame),
        (LZ4, ends_in_empty_block),
    ] {
        assert_eq!(plain_of(codec, &payload).as_deref(), Ok(plain));
        let refusal = code(9, with_payload(&batch, codec, &payload)).await;
        assert_eq!(refusal, 87, "codec {codec}");
    }
}

/// Sarama up to 1.45 writes -1 there.
#[tokio::test]
async fn a_wrong_max_timestamp_is_replaced_by_that_of_the_records() {
    let batch = many();
    let plain = batch.payload();
    for (codec, payload) in [
        (0, plain.to_vec()),
        (GZIP, gzip(plain)),
        (ZSTD, zstd(plain)),
    ] {
        let right = with_payload(&batch, codec, &payload);
        for claimed in [-1, 1_000, i64::MAX] {
            let mut wrong = right.to_vec();
            wrong[35..43].copy_from_slice(&i64::to_be_bytes(claimed));
            let broker = FakeBroker::new();
            call(&broker, 9, &produce_to(TOPIC, 0, with_crc(wrong), -1)).await;
            let fetched = call(&broker, 12, &fetch(12, 0, 0)).await;
            let served = fetched.responses[0].partitions[0].records.clone().unwrap();
            assert_eq!(served[16..], right[16..], "codec {codec}, {claimed}");
        }
    }
}

#[tokio::test]
async fn zstd_is_refused_to_producers_that_are_older_than_it() {
    for version in ApiKey::Produce.versions() {
        let records = with_payload(&many(), ZSTD, &zstd(many().payload()));
        let refused = if version < 7 { 76 } else { 0 };
        assert_eq!(code(version, records).await, refused);
    }
}

#[tokio::test]
async fn a_lie_about_compressed_records_reaches_no_log() {
    let batch = many();
    let mut short = batch.payload().to_vec();
    short.pop();
    let mut long = batch.payload().to_vec();
    long.push(0);
    for lie in [&short, &long, &Vec::new()] {
        for (codec, payload) in [
            (GZIP, gzip(lie)),
            (SNAPPY, snappy(lie)),
            (SNAPPY, xerial(lie)),
            (LZ4, lz4(lie)),
            (ZSTD, zstd(lie)),
        ] {
            let records = with_payload(&batch, codec, &payload);
            assert_eq!(code(9, records).await, 87, "codec {codec}");
        }
    }
}

#[test]
fn what_no_codec_wrote_is_broken() {
    let plain = many().payload().to_vec();
    for (codec, name, payload) in [
        (GZIP, "gzip", gzip(&plain)),
        (SNAPPY, "snappy", snappy(&plain)),
        (SNAPPY, "snappy", xerial(&plain)),
        (LZ4, "lz4", lz4(&plain)),
        (ZSTD, "zstd", zstd(&plain)),
    ] {
        let broken = Err(CompressionError::Corrupt(name));
        let cut = &payload[..payload.len() - 1];
        assert_eq!(plain_of(codec, cut), broken, "{name} truncated");
        let more = [&payload[..], b"more"].concat();
        assert_eq!(plain_of(codec, &more), broken, "{name} and more");
        assert_eq!(plain_of(codec, &plain), broken, "not {name}");
    }
    assert_eq!(plain_of(7, &plain), Err(CompressionError::UnknownCodec(7)));
}

#[tokio::test]
async fn a_decompression_bomb_is_cut_off_at_its_bound() {
    let bomb = vec![0; MAX_DECOMPRESSED_BYTES + 1];
    let once = zstd(&bomb);
    assert!(once.len() < 10_000);
    let too_long = Err(CompressionError::TooLong(MAX_DECOMPRESSED_BYTES));
    assert_eq!(plain_of(ZSTD, &once), too_long);
    assert_eq!(plain_of(GZIP, &gzip(&bomb)), too_long);
    assert_eq!(plain_of(LZ4, &lz4(&bomb)), too_long);
    // Five bytes that declare 4 GiB must not allocate that much.
    let claim = [0xff, 0xff, 0xff, 0xff, 0x0f];
    assert_eq!(
        plain_of(SNAPPY, &claim),
        Err(CompressionError::Corrupt("snappy"))
    );
    assert_eq!(code(9, with_payload(&many(), ZSTD, &once)).await, 10);
}

/// Runs on one thread, as on a node with two cores, with one large batch and many small ones.
#[tokio::test]
async fn others_are_served_while_records_are_decompressed() {
    for (batches, plain_bytes) in [(1, 8 << 20), (32, 256 << 10)] {
        let bomb = with_payload(&many(), ZSTD, &zstd(&vec![0; plain_bytes]));
        let mut request = produce_to(TOPIC, 0, bomb, -1);
        let partitions = &mut request.topic_data[0].partition_data;
        partitions.resize(batches, partitions[0].clone());
        let other = tokio::spawn(async {});
        call(&FakeBroker::new(), 9, &request).await;
        assert!(other.is_finished(), "{batches} of {plain_bytes} bytes");
    }
}

#[tokio::test]
async fn many_bombs_in_one_request_share_its_bound() {
    let bomb = with_payload(&many(), ZSTD, &zstd(&vec![0; MAX_DECOMPRESSED_BYTES]));
    let mut request = produce_to(TOPIC, 0, bomb, -1);
    let partitions = &mut request.topic_data[0].partition_data;
    let fit = MAX_DECOMPRESSED_REQUEST_BYTES / MAX_DECOMPRESSED_BYTES;
    let one = partitions[0].clone();
    partitions.resize(fit + 2, one);
    let response = call(&FakeBroker::new(), 9, &request).await;
    let replies = response.responses[0].partition_responses.iter();
    let codes: Vec<i16> = replies.map(|partition| partition.error_code).collect();
    // Zeros are not valid records. Batches beyond the request's limit are not even parsed.
    assert_eq!(codes[..fit], vec![87; fit]);
    assert_eq!(codes[fit..], [10, 10]);
}
