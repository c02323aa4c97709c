//! Tests of the in-memory network.

mod delivery;
