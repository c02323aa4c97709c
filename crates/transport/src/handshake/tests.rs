//! Tests of complete handshakes.

mod exchange;
