//! `rivven-node status`.
