//! Block compression with zstd (RFC 8878), for network messages and stored data. Requires the
//! `compression` feature.

use std::cell::RefCell;

use zstd::bulk::{Compressor, Decompressor};

/// zstd's fastest regular level, so that compression keeps up with a fast network or disk.
const LEVEL: i32 = 1;

thread_local! {
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// Compresses `plain` into `room`. Returns the compressed length, or `None` if it does not fit.
pub fn compress_into(plain: &[u8], room: &mut [u8]) -> Option<usize> {
    COMPRESSOR.with_borrow_mut(|cached| {
        if cached.is_none() {
            *cached = Some(Compressor::new(LEVEL).ok()?);
        }
        cached.as_mut()?.compress_to_buffer(plain, room).ok()
    })
}

/// Decompresses a block whose expected size is `length` bytes. Returns `None` if the block is
/// invalid or has another size. At most `length` bytes are allocated and written, regardless of the
/// size in the block's header.
pub fn decompress(block: &[u8], length: usize) -> Option<Vec<u8>> {
    let plain = DECOMPRESSOR.with_borrow_mut(|cached| {
        if cached.is_none() {
            *cached = Decompressor::new().ok();
        }
        cached.as_mut()?.decompress(block, length).ok()
    });
    plain.filter(|plain| plain.len() == length)
}
