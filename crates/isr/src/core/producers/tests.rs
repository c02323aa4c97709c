//! The producer table by itself.

mod table;
