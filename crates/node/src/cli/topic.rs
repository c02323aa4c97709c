//! `rivven-node topic`.
