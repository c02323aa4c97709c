//! The codecs of Kafka's record batches.

use rivven_cluster::types::Compression;
use rivven_coordinator::batch_rules::MAX_PLAIN_BYTES;
use rivven_coordinator::codecs;
use rivven_coordinator::metadata::TopicOptions;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::None => Self::None,
            Codec::Gzip => Self::Gzip,
            Codec::Snappy => Self::Snappy,
            Codec::Lz4 => Self::Lz4,
            Codec::Zstd => Self::Zstd,
        }
    }
}

pub(crate) fn compress(codec: Compression, plain: &[u8]) -> Option<Vec<u8>> {
    codecs::compress(codec, plain, &TopicOptions::default())
}

pub(crate) fn decompress(codec: Compression, bytes: &[u8]) -> Result<Vec<u8>, String> {
    codecs::decompress(codec, bytes, MAX_PLAIN_BYTES).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use rivven_cluster::types::HEADER_BYTES;
    use rivven_kafka_client::{Data, Header, Outbox, Position, Record, next_batch};

    use super::*;

    #[test]
    fn records_survive_every_codec_and_stay_within_their_size() {
        let mut full = Record::new(i64::MAX, Some(Data::default()), Some(Data::copy([0; 500])));
        for value in [Some("a"), None] {
            let mut header = Header::new("", "");
            (header.key, header.value) = (Data::copy(b"\xff"), value.map(Data::copy));
            full.headers.push(header);
        }
        let records = [(0, full), (1, Record::default())];
        for (number, codec) in Codec::value_variants().iter().enumerate() {
            let mut outbox = Outbox::new((7, 0));
            records
                .iter()
                .for_each(|(_, record)| outbox.push((), record.clone()));
            let mut bytes = outbox.seal((*codec).into(), compress).unwrap();
            assert_eq!(usize::from(bytes[22]), number);
            assert!(bytes.len() <= HEADER_BYTES + records[0].1.size() + records[1].1.size());
            let batch = next_batch(&mut bytes).unwrap().unwrap();
            assert_eq!(
                Position::new(0, 2).read(&batch, decompress).unwrap(),
                records
            );
        }
    }
}
