//! Tests of the read-only tools.

mod inspect;
