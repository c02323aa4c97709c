//! Collects the bytes of the input as UTF-8.

use std::io::{ErrorKind, Read};

use rivven_cluster::types::text::{Encoding, TextError};

/// The most bytes of input that are read at once.
const READ_BYTES: usize = 256 << 10;
/// How many bytes at the start of the input are needed to detect its encoding.
const MARK_BYTES: usize = 4;

pub(super) struct Source<R> {
    input: R,
    /// `None` until the first bytes have arrived.
    encoding: Option<Encoding>,
    /// Whether the input is known to be text, so that UTF-16 needs no byte order mark.
    is_text: bool,
    /// Its first `undecoded` bytes are an incomplete character or mark.
    block: Vec<u8>,
    undecoded: usize,
    text: Vec<u8>,
    /// The bytes of `text` that are consumed.
    start: usize,
    has_ended: bool,
}

impl<R: Read> Source<R> {
    pub(super) fn new(input: R, is_raw: bool, is_text: bool) -> Self {
        Self {
            input,
            encoding: is_raw.then_some(Encoding::Utf8),
            is_text,
            block: vec![0; READ_BYTES],
            undecoded: 0,
            text: Vec::new(),
            start: 0,
            has_ended: false,
        }
    }

    /// What has arrived and is not consumed.
    pub(super) fn pending(&self) -> &[u8] {
        &self.text[self.start..]
    }

    pub(super) const fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Waits for more input, or for its end.
    pub(super) fn fill(&mut self) -> Result<(), String> {
        self.text.drain(..std::mem::take(&mut self.start));
        let read = match self.input.read(&mut self.block[self.undecoded..]) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            read => read.map_err(|error| format!("cannot read it: {error}"))?,
        };
        self.undecoded += read;
        self.has_ended = read == 0;
        let advice = |error| format!("{error}, or pass --raw to send the bytes as they are");
        self.decode().map_err(advice)
    }

    fn decode(&mut self) -> Result<(), TextError> {
        let bytes = &self.block[..self.undecoded];
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None if bytes.len() < MARK_BYTES && !self.has_ended && !bytes.contains(&b'\n') => {
                return Ok(());
            }
            None => match Encoding::declared(bytes)? {
                Some(declared) => declared,
                None if self.is_text => Encoding::guess(bytes),
                None => Encoding::Utf8,
            },
        };
        self.encoding = Some(encoding);
        let used = encoding.transcode(bytes, &mut self.text)?;
        self.block.copy_within(used..self.undecoded, 0);
        self.undecoded -= used;
        if self.has_ended && self.undecoded > 0 {
            return Err(TextError::BrokenUtf16);
        }
        Ok(())
    }
}
