//! The producer table by itself.

mod table;
mod transactions;
