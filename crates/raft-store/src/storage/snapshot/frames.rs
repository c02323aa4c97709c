//! The frames that hold a state's image in a snapshot file.
//!
//! ```text
//! codec u8 | plain length u32 | stored length u32 | stored bytes | crc32c u32
//! ```
//!
//! Each checksum covers all earlier bytes of the file, so a frame that is missing, misplaced or
//! from another file is detected like a corrupt one. Earlier checksums are excluded, because the
//! CRC of any bytes followed by their own CRC is a constant.
//!
//! The last frame has a plain length of zero and stores the length of the image as a u64.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use rivven_core_types::VfsFile;

use crate::error::RaftStoreError;

/// Maximum uncompressed bytes per frame. A reader holds only one frame in memory, whatever the
/// input.
pub(super) const FRAME_BYTES: usize = 256 * 1024;
/// Size of a frame's head: the codec, the plain length and the stored length.
const HEAD_BYTES: usize = 9;
/// Length of a checksum.
pub(super) const CRC_BYTES: usize = 4;
/// Size of the image length in the last frame.
const LENGTH_BYTES: usize = 8;

/// Uncompressed.
pub(super) const PLAIN: u8 = 0;
/// Compressed with zstd; needs the feature `compression`.
pub(super) const ZSTD: u8 = 1;

/// Compresses a frame, if that saves at least an eighth.
#[cfg(feature = "compression")]
fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    let mut space = vec![0; plain.len() - plain.len() / 8];
    let length = rivven_core_types::compression::compress_into(plain, &mut space)?;
    space.truncate(length);
    Some(space)
}

#[cfg(not(feature = "compression"))]
const fn compress(_: &[u8]) -> Option<Vec<u8>> {
    None
}

/// A file that is written sequentially.
pub(super) struct Output {
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) offset: u64,
    crc: u32,
    /// Maximum size of the file, and of the uncompressed image.
    max: u64,
}

impl Output {
    pub(super) const fn new(file: Arc<dyn VfsFile>, max: u64) -> Self {
        Self {
            file,
            offset: 0,
            crc: 0,
            max,
        }
    }

    /// Writes `bytes`, followed by the running checksum.
    pub(super) fn put(&mut self, mut bytes: Vec<u8>) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        bytes.extend_from_slice(&self.crc.to_le_bytes());
        self.check(self.offset + bytes.len() as u64)?;
        self.file.write_all_at(&bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn check(&self, length: u64) -> io::Result<()> {
        if length > self.max {
            let text = format!("the snapshot exceeds {} bytes", self.max);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        Ok(())
    }

    /// Writes a frame.
    pub(super) fn frame(&mut self, codec: u8, plain: usize, stored: &[u8]) -> io::Result<()> {
        let length = |n: usize| u32::try_from(n).map_err(io::Error::other);
        let mut bytes = Vec::with_capacity(HEAD_BYTES + stored.len() + CRC_BYTES);
        bytes.push(codec);
        bytes.extend_from_slice(&length(plain)?.to_le_bytes());
        bytes.extend_from_slice(&length(stored.len())?.to_le_bytes());
        bytes.extend_from_slice(stored);
        self.put(bytes)
    }
}

/// Splits an image into frames and writes them.
pub(super) struct ImageWriter<'a> {
    output: &'a mut Output,
    buffer: Vec<u8>,
    written: u64,
}

impl<'a> ImageWriter<'a> {
    pub(super) fn new(output: &'a mut Output) -> Self {
        Self {
            output,
            buffer: Vec::with_capacity(FRAME_BYTES),
            written: 0,
        }
    }

    /// Writes the buffered bytes and the last frame.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        let length = self.written.to_le_bytes();
        self.output.frame(PLAIN, 0, &length)
    }
}

impl Write for ImageWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let space = FRAME_BYTES - self.buffer.len();
        let taken = bytes.get(..space).unwrap_or(bytes);
        self.buffer.extend_from_slice(taken);
        if self.buffer.len() == FRAME_BYTES {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let plain = self.buffer.len();
        self.written += plain as u64;
        self.output.check(self.written)?;
        match compress(&self.buffer) {
            Some(short) => self.output.frame(ZSTD, plain, &short)?,
            None => self.output.frame(PLAIN, plain, &self.buffer)?,
        }
        self.buffer.clear();
        Ok(())
    }
}

/// A file that is read sequentially and verified against its checksums.
pub(super) struct Input {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) offset: u64,
    pub(super) crc: u32,
}

impl Input {
    pub(super) fn corrupt(&self, reason: impl ToString) -> RaftStoreError {
        let reason = format!("at byte {}: {}", self.offset, reason.to_string());
        RaftStoreError::corrupt(&self.path, "snapshot", reason)
    }

    /// Reads the next `length` bytes and verifies the checksum that follows them.
    pub(super) fn take(&mut self, length: usize) -> Result<Vec<u8>, RaftStoreError> {
        let mut bytes = vec![0; length + CRC_BYTES];
        self.peek(&mut bytes)?;
        let stored = bytes.split_off(length);
        let crc = crc32c::crc32c_append(self.crc, &bytes);
        if stored != crc.to_le_bytes() {
            return Err(self.corrupt("the checksum does not match"));
        }
        self.crc = crc;
        self.offset += (length + CRC_BYTES) as u64;
        Ok(bytes)
    }

    /// Fills `bytes` from the current offset, without verifying or advancing.
    pub(super) fn peek(&self, bytes: &mut [u8]) -> Result<(), RaftStoreError> {
        match self.file.read_exact_at(bytes, self.offset) {
            Ok(()) => Ok(()),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt("the file ends too early"))
            }
            Err(e) => Err(RaftStoreError::io("read", &self.path)(e)),
        }
    }
}

/// Reads the image from a file. It returns only bytes whose checksum was verified.
pub(super) struct ImageReader {
    input: Input,
    /// The uncompressed bytes of the current frame. `consumed` of them have been returned.
    frame: Vec<u8>,
    consumed: usize,
    /// The uncompressed size of all frames so far, limited to `max`.
    length: u64,
    max: u64,
    ended: bool,
    /// The error that made a read fail. [`Read`] can return only its text, as an `io::Error`.
    pub(super) failure: Option<RaftStoreError>,
}

impl ImageReader {
    pub(super) const fn new(input: Input, max: u64) -> Self {
        Self {
            input,
            frame: Vec::new(),
            consumed: 0,
            length: 0,
            max,
            ended: false,
            failure: None,
        }
    }

    /// Reads the next frame. Returns `false` at the end of the image.
    pub(super) fn advance(&mut self) -> Result<bool, RaftStoreError> {
        if self.ended {
            return Ok(false);
        }
        let mut head = [0; HEAD_BYTES];
        self.input.peek(&mut head)?;
        let [codec, p0, p1, p2, p3, s0, s1, s2, s3] = head;
        let length = |bytes| usize::try_from(u32::from_le_bytes(bytes)).unwrap_or(usize::MAX);
        let (plain, stored) = (length([p0, p1, p2, p3]), length([s0, s1, s2, s3]));
        if plain > FRAME_BYTES || stored > plain.max(LENGTH_BYTES) {
            let text = format!("a frame of {stored} bytes for {plain}");
            return Err(self.input.corrupt(text));
        }
        let mut bytes = self.input.take(HEAD_BYTES + stored)?;
        let bytes = bytes.split_off(HEAD_BYTES);
        if plain == 0 {
            return self.end(&bytes).map(|()| false);
        }
        self.length += plain as u64;
        if self.length > self.max {
            let text = format!("an image of more than {} bytes", self.max);
            return Err(self.input.corrupt(text));
        }
        self.frame = self.decode(codec, bytes, plain)?;
        self.consumed = 0;
        Ok(true)
    }

    fn end(&mut self, length: &[u8]) -> Result<(), RaftStoreError> {
        if length != self.length.to_le_bytes() {
            let text = format!("the image is not {} bytes long", self.length);
            return Err(self.input.corrupt(text));
        }
        let file = self.input.file.len();
        let file = file.map_err(RaftStoreError::io("read", &self.input.path))?;
        if file != self.input.offset {
            return Err(self.input.corrupt("bytes are left over"));
        }
        self.frame.clear();
        self.consumed = 0;
        self.ended = true;
        Ok(())
    }

    fn decode(&self, codec: u8, bytes: Vec<u8>, plain: usize) -> Result<Vec<u8>, RaftStoreError> {
        let decoded = match codec {
            PLAIN => Some(bytes).filter(|bytes| bytes.len() == plain),
            #[cfg(feature = "compression")]
            ZSTD => rivven_core_types::compression::decompress(&bytes, plain),
            codec => {
                return Err(RaftStoreError::UnknownCodec {
                    path: self.input.path.clone(),
                    codec,
                });
            }
        };
        decoded.ok_or_else(|| {
            self.input
                .corrupt(format!("a frame that is not {plain} bytes"))
        })
    }
}

impl Read for ImageReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.frame.len() && !self.ended {
            if let Err(error) = self.advance() {
                let text = error.to_string();
                self.failure = Some(error);
                return Err(io::Error::other(text));
            }
        }
        let left = self.frame.get(self.consumed..).unwrap_or_default();
        let n = left.len().min(buffer.len());
        if let (Some(to), Some(from)) = (buffer.get_mut(..n), left.get(..n)) {
            to.copy_from_slice(from);
        }
        self.consumed += n;
        Ok(n)
    }
}
