//! Tests of fetch sessions, which are too long for the end of `session.rs`.

mod rules;
