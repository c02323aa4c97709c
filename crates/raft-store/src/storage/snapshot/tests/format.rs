//! The snapshot file format, and the errors for invalid files.

use rivven_core_types::Rng;
use rivven_core_types::test_util::golden::{hex, unhex};

use super::*;
use crate::storage::snapshot::frames::{CRC_BYTES, FRAME_BYTES};
use crate::types::LastMembership;

/// The size of a full, uncompressed frame.
const WHOLE_FRAME: usize = 9 + FRAME_BYTES + CRC_BYTES;

/// A header, an image of five bytes and the last frame, in the released format.
const GOLDEN: &str = "5256534e02001900000001000107070707070707070707070707070707010363000000\
    bf8f3ae40005000000050000007374617465c07f98550000000000080000000500000000000000f9ae61a7";

struct Image(Vec<u8>);

impl FrozenState for Image {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        sink.write_all(&self.0)
    }
}

fn header() -> SnapshotHeader {
    SnapshotHeader {
        group: 0,
        cluster: Some([7; 16]),
        last: Some(LogIdRecord { term: 3, index: 99 }),
        membership: (&LastMembership::default()).into(),
    }
}

fn dir() -> SnapshotDir {
    let vfs = Arc::new(MemVfs::new());
    SnapshotDir::open(vfs, Path::new("/data"), RaftGroupId::METADATA, MAX).unwrap()
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    let words = std::iter::repeat_with(|| rng.next_u64().to_le_bytes());
    words.flatten().take(bytes).collect()
}

fn written(dir: &SnapshotDir, image: Vec<u8>) -> Vec<u8> {
    let file = dir.write(&header(), &Image(image)).unwrap();
    let bytes = dir.vfs.read_file(&file.path, 1 << 30).unwrap();
    assert_eq!(bytes.len() as u64, file.bytes);
    bytes
}

/// Reads the image from a file with these bytes, and checks that `verify` has the same outcome.
fn read(dir: &SnapshotDir, bytes: &[u8]) -> Result<Vec<u8>, RaftStoreError> {
    let path = dir.path(None);
    dir.vfs.write_file_atomically(&path, bytes).unwrap();
    let verified = dir.verify(&path).map(drop).map_err(|e| e.to_string());
    let read = dir.open_snapshot(&path).and_then(|mut opened| {
        let mut image = Vec::new();
        match opened.image.read_to_end(&mut image) {
            Ok(_) => Ok(image),
            Err(_) => Err(opened.image.failure.take().unwrap()),
        }
    });
    let outcome = read.as_ref().map(drop).map_err(ToString::to_string);
    assert_eq!(verified, outcome);
    read
}

/// A file of the given frames {codec, plain length, stored bytes}, each with the right checksum.
fn of_frames(dir: &SnapshotDir, frames: &[(u8, usize, &[u8])]) -> Vec<u8> {
    let path = dir.temporary("made");
    let mut output = Output::new(dir.create(&path).unwrap(), u64::MAX);
    begin(&mut output, &header()).unwrap();
    for (codec, plain, stored) in frames {
        output.frame(*codec, *plain, stored).unwrap();
    }
    let length: usize = frames.iter().map(|(_, plain, _)| plain).sum();
    let length = (length as u64).to_le_bytes();
    output.frame(PLAIN, 0, &length).unwrap();
    dir.vfs.read_file(&path, 1 << 30).unwrap()
}

#[test]
fn golden_bytes_of_a_snapshot_never_change_and_are_understood() {
    let dir = dir();
    assert_eq!(hex(&written(&dir, b"state".to_vec())), GOLDEN);
    assert_eq!(read(&dir, &unhex(GOLDEN).unwrap()).unwrap(), b"state");
}

#[test]
fn an_image_of_any_length_comes_back() {
    let dir = dir();
    for length in [0, 1, FRAME_BYTES - 1, FRAME_BYTES, 3 * FRAME_BYTES + 5] {
        let image = noise(1, length);
        let bytes = written(&dir, image.clone());
        assert_eq!(read(&dir, &bytes).unwrap(), image);
    }
    let too_long = dir.write(&header(), &Image(noise(1, 5 << 20)));
    assert!(too_long.unwrap_err().to_string().contains("exceeds"));
}

/// Every frame here comes from a valid file.
#[test]
fn a_missing_moved_or_foreign_frame_is_detected_at_its_offset() {
    let dir = dir();
    let intact = written(&dir, noise(1, 3 * FRAME_BYTES));
    let other = written(&dir, noise(2, 3 * FRAME_BYTES));
    let begin = intact.len() - 3 * WHOLE_FRAME - (9 + 8 + CRC_BYTES);
    let [first, second, third, end] = [0, 1, 2, 3].map(|n| begin + n * WHOLE_FRAME);
    let head = &intact[..begin];
    let wrong = [
        ([head, &intact[second..]].concat(), first),
        (
            [
                head,
                &intact[second..third],
                &intact[first..second],
                &intact[third..],
            ]
            .concat(),
            first,
        ),
        (
            [&intact[..second], &other[second..third], &intact[third..]].concat(),
            second,
        ),
        ([&intact[..third], &intact[end..]].concat(), third),
        (intact[..end].to_vec(), end),
        (intact[..end + 5].to_vec(), end),
        ([&intact[..], &[0]].concat(), intact.len()),
    ];
    for (bytes, place) in wrong {
        let error = read(&dir, &bytes).unwrap_err();
        assert!(error.is_corruption(), "{error}");
        assert!(
            error.to_string().contains(&format!("at byte {place}:")),
            "{place}: {error}"
        );
    }
}

#[test]
fn every_flipped_bit_is_damage() {
    let dir = dir();
    let intact = written(&dir, b"state".to_vec());
    for bit in 0..intact.len() * 8 {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let error = read(&dir, &bytes).unwrap_err();
        assert!(error.is_corruption(), "bit {bit}: {error}");
    }
}

#[test]
fn a_later_format_and_an_unknown_codec_are_not_taken_for_damage() {
    let dir = dir();
    let path = dir.temporary("made");
    let mut later = Output::new(dir.create(&path).unwrap(), MAX);
    let format = (FORMAT + 1).to_le_bytes();
    let head = [&MAGIC[..], &format, &3u32.to_le_bytes(), b"new"].concat();
    later.put(head).unwrap();
    let error = read(&dir, &dir.vfs.read_file(&path, 1 << 20).unwrap()).unwrap_err();
    assert!(
        matches!(error, RaftStoreError::FormatTooNew { found: 3, .. }),
        "{error}"
    );

    let bytes = of_frames(&dir, &[(PLAIN, 3, b"abc"), (UNKNOWN, 100, b"short")]);
    let error = read(&dir, &bytes).unwrap_err();
    assert!(
        !error.is_corruption() && error.to_string().contains("`compression`"),
        "{error}"
    );
    assert!(matches!(error, RaftStoreError::UnknownCodec { codec, .. } if codec == UNKNOWN));
}

#[test]
fn no_frame_and_no_image_is_longer_than_a_reader_holds() {
    let dir = dir();
    let long = vec![0; FRAME_BYTES + 1];
    for frame in [
        (PLAIN, FRAME_BYTES + 1, &long[..]),
        (PLAIN, u32::MAX as usize, b"short"),
        (PLAIN, 5, b"longer than said"),
        (PLAIN, 50, b"shorter than said"),
    ] {
        let error = read(&dir, &of_frames(&dir, &[frame])).unwrap_err();
        assert!(error.is_corruption(), "{error}");
    }
}

#[cfg(feature = "compression")]
mod compressed {
    use rivven_core_types::compression::compress_into;

    use super::*;

    fn packed(plain: &[u8]) -> Vec<u8> {
        let mut space = vec![0; 64 * 1024];
        let length = compress_into(plain, &mut space).unwrap();
        space.truncate(length);
        space
    }

    #[test]
    fn an_image_that_repeats_itself_is_stored_short_and_noise_as_it_is() {
        let dir = dir();
        let image = b"topic-1 partition 7 leader 3 ".repeat(30_000);
        let bytes = written(&dir, image.clone());
        assert!(bytes.len() < image.len() / 20, "{} bytes", bytes.len());
        assert_eq!(read(&dir, &bytes).unwrap(), image);
        let noise = noise(1, FRAME_BYTES);
        assert!(written(&dir, noise).len() > FRAME_BYTES);
    }

    #[test]
    fn a_bomb_fills_neither_memory_nor_the_time_of_a_reader() {
        let dir = dir();
        // The frame decompresses to more than its declared length.
        let block = packed(&vec![0; 64 * FRAME_BYTES]);
        let error = read(&dir, &of_frames(&dir, &[(ZSTD, FRAME_BYTES, &block)]));
        assert!(error.unwrap_err().is_corruption());
        // Each frame is valid, but together they exceed the size limit.
        let block = packed(&vec![0; FRAME_BYTES]);
        let frames = vec![(ZSTD, FRAME_BYTES, &block[..]); 17];
        let bytes = of_frames(&dir, &frames);
        assert!(bytes.len() < 4096);
        let error = read(&dir, &bytes).unwrap_err();
        assert!(
            error.to_string().contains("an image of more than"),
            "{error}"
        );
    }
}
