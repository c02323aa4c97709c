//! `rivven-node config`.
