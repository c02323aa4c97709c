//! The frame codec. A frame consists of a 24-byte header, a postcard-encoded message (`meta`) and a
//! body of raw bytes. In the shared-secret mode, a 16-byte authentication tag follows.

mod codec;
mod header;
mod mac;
mod parts;

pub use codec::{
    Frame, FrameDecoder, FrameEncoder, GROWTH_STEP_BYTES, MAX_SLICES, PART_BYTES, WriteBatch,
    lane_limit,
};
pub use header::{FrameHeader, FrameType, HEADER_BYTES};
pub use mac::{FrameSeal, SEAL_BYTES};
pub use parts::{Assembler, MAX_OPEN_BODIES};
